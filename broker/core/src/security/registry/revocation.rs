//! Deletions of ACLs during a recovery. Their filters are stored, because a late copy may have ACLs that they select.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use ring::digest;
use ringfence_protocol::kafka::security::AclFilter;
use serde::{Deserialize, Serialize};

use super::{Edit, Entry, Serial};
use crate::Canary;
use crate::metadata::records::{decode, encode};
use crate::security::acl::{Acl, selects};
use crate::security::state::ACLS;

pub(super) const REVOCATIONS: &str = "revocations/";

#[derive(Serialize, Deserialize)]
#[serde(remote = "AclFilter")]
struct StoredFilter {
    resource_type: i8,
    name: Option<String>,
    pattern_type: i8,
    principal: Option<String>,
    host: Option<String>,
    operation: i8,
    permission: i8,
    #[serde(skip)]
    with_sources: Option<bool>,
}

#[derive(Serialize, Deserialize)]
struct RevocationRecord {
    #[serde(with = "StoredFilter")]
    filter: AclFilter,
}

pub(crate) fn write_revocation(filter: AclFilter) -> Edit {
    let value = encode(RevocationRecord { filter });
    let id = BASE64_URL_SAFE_NO_PAD.encode(digest::digest(&digest::SHA256, &value));
    (format!("{REVOCATIONS}{id}"), Some(value)).into()
}

/// Stored filters, each with the serial of its deletion.
pub(super) struct Revocations(Vec<(AclFilter, Serial)>);

impl Revocations {
    pub(super) fn of<'a>(entries: impl Iterator<Item = (&'a String, &'a Entry)>) -> Revocations {
        let filters = entries.filter_map(|(key, entry)| {
            let RevocationRecord { filter } = decode(key, entry.value()?).ok()?;
            Some((filter, entry.latest()))
        });
        Revocations(filters.collect())
    }

    /// What remains of an entry if it is an ACL that a later deletion selects.
    pub(super) fn revoke(&self, key: &str, entry: &Entry) -> Option<Entry> {
        if self.0.is_empty() || !key.starts_with(ACLS) || Canary::LateAclOutlivesRevocation.is_on() {
            return None;
        }
        let acl: Acl = decode(key, entry.value()?).ok()?;
        let (_, serial) = self
            .0
            .iter()
            .find(|(filter, serial)| *serial > entry.latest() && selects(filter, &acl))?;
        Some(entry.edited(&Edit::from((key.to_owned(), None)), *serial))
    }
}
