//! Users, ACLs and the addresses of further listeners: their records, and an immutable index of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use ring::digest;
use serde::{Deserialize, Serialize};

use super::ResourceType;
use super::acl::Acl;
use super::authorizer::Patterns;
use super::scram::{Hash, Verifier};
use crate::metadata::records::{decode, encode};
use crate::metadata::{MetadataError, Versioned};

/// Keys below are relative to this.
pub(crate) const PREFIX: &str = "security/";
const ACLS: &str = "acls/";
const USERS: &str = "users/";
const LISTENERS: &str = "listeners/";
pub(super) const MAX_RECORDS: usize = 100_000;

/// A key and its new value; `None` removes it.
pub(crate) type Write = (String, Option<Vec<u8>>);

#[derive(Serialize, Deserialize)]
struct UserRecord {
    name: String,
    verifier: Verifier,
}

/// Advertised host and port of a broker's Kafka listeners after the first, by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ListenersRecord {
    pub(crate) node: u32,
    pub(crate) addresses: BTreeMap<String, (String, u16)>,
}

impl ListenersRecord {
    pub(crate) fn write(&self) -> Write {
        (
            format!("{LISTENERS}{}", self.node),
            (!self.addresses.is_empty()).then(|| encode(self)),
        )
    }
}

pub(super) fn write_acl(acl: &Acl, exists: bool) -> Write {
    let Acl {
        resource_type,
        name,
        pattern_type,
        principal,
        host,
        operation,
        permission,
    } = acl;
    let fields = format!(
        "{resource_type} {pattern_type} {operation} {permission} {} {} {name}{principal}{host}",
        name.len(),
        principal.len()
    );
    let id = BASE64_URL_SAFE_NO_PAD.encode(digest::digest(&digest::SHA256, fields.as_bytes()));
    (format!("{ACLS}{id}"), exists.then(|| encode(acl)))
}

pub(crate) fn write_user(name: &str, hash: Hash, verifier: Option<Verifier>) -> Write {
    (
        format!("{USERS}{}/{name}", hash as i8),
        verifier.map(|verifier| {
            encode(UserRecord {
                name: name.to_owned(),
                verifier,
            })
        }),
    )
}

#[derive(Debug, Default)]
pub(crate) struct SecurityState {
    acls: BTreeSet<Arc<Acl>>,
    patterns: BTreeMap<i8, Patterns>,
    users: BTreeMap<String, BTreeMap<Hash, Verifier>>,
    listeners: BTreeMap<u32, ListenersRecord>,
}

impl SecurityState {
    /// A record that cannot be read fails the whole: it may be a denial.
    pub(crate) fn from_records(records: &[(String, Versioned)]) -> Result<SecurityState, MetadataError> {
        let mut state = SecurityState::default();
        for (key, Versioned { value, .. }) in records {
            let name = key.strip_prefix(PREFIX).unwrap_or(key);
            if name.starts_with(ACLS) {
                let acl: Arc<Acl> = Arc::new(decode(key, value)?);
                state.patterns.entry(acl.resource_type).or_default().add(&acl);
                state.acls.insert(acl);
            } else if name.starts_with(USERS) {
                let UserRecord { name, verifier } = decode(key, value)?;
                state
                    .users
                    .entry(name)
                    .or_default()
                    .insert(verifier.hash, verifier);
            } else if name.starts_with(LISTENERS) {
                let record: ListenersRecord = decode(key, value)?;
                state.listeners.insert(record.node, record);
            }
        }
        Ok(state)
    }

    pub(super) fn acls(&self) -> &BTreeSet<Arc<Acl>> {
        &self.acls
    }

    pub(super) fn patterns(&self, kind: ResourceType) -> Option<&Patterns> {
        self.patterns.get(&(kind as i8))
    }

    pub(crate) fn users(&self) -> &BTreeMap<String, BTreeMap<Hash, Verifier>> {
        &self.users
    }

    /// With any hash, unless one is named. An unknown user gets a decoy, so that the exchange and its cost look the same.
    pub(crate) fn verifier(&self, user: &str, hash: Option<Hash>) -> Verifier {
        let decoy = Verifier::decoy(hash.unwrap_or(Hash::Sha256), user);
        let mut own = self.users.get(user).into_iter().flat_map(BTreeMap::values);
        own.find(|verifier| hash.is_none_or(|hash| hash == verifier.hash))
            .cloned()
            .unwrap_or(decoy)
    }

    pub(crate) fn listeners(&self, node: u32) -> Option<&ListenersRecord> {
        self.listeners.get(&node)
    }

    pub(super) fn room(&self) -> usize {
        MAX_RECORDS.saturating_sub(self.acls.len() + self.users.len())
    }
}
