//! Users, ACLs, quotas, stored settings and the addresses of further listeners: their records, and an immutable index of them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use ring::digest;
use serde::{Deserialize, Serialize};

use super::acl::Acl;
use super::authorizer::Patterns;
use super::broker_settings::SettingsRecord;
use super::group_settings::GroupRecord;
use super::quotas::QuotaRecord;
use super::scram::{Hash, Verifier};
use crate::core::metadata::records::{decode, encode};
use crate::core::metadata::{MetadataError, Version, Versioned};
use crate::core::quota::Quotas;
use crate::protocol::acl::ResourceType;
use crate::settings::group::GroupOverrides;
use crate::settings::live::{Scope, StoredSettings};
use crate::settings::security::{Settings, bootstrap_user, has_authorizer};

/// Keys below are relative to this.
pub(crate) const PREFIX: &str = "security/";
const ACLS: &str = "acls/";
const USERS: &str = "users/";
pub(super) const GROUPS: &str = "groups/";
pub(super) const SETTINGS: &str = "settings/";
pub(super) const QUOTAS: &str = "quotas/";
pub(crate) const LISTENERS: &str = "listeners/";
pub(super) const MAX_RECORDS: usize = 100_000;

/// A key and its new value; `None` removes it.
pub(crate) type Write = (String, Option<Vec<u8>>);

#[derive(Serialize, Deserialize)]
struct UserRecord {
    name: String,
    verifier: Verifier,
    /// The user's other credential was set later. Earlier releases neither write nor read this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    superseded: bool,
}

/// Advertised host and port of a broker's Kafka listeners after the first, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ListenersRecord {
    pub(crate) node: u32,
    pub(crate) addresses: BTreeMap<String, (String, u16)>,
    /// The advertised port of each shard, for the shard-aware ones among them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) shard_ports: BTreeMap<String, Vec<u16>>,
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
    user_record(name, hash, verifier, false)
}

fn user_record(name: &str, hash: Hash, verifier: Option<Verifier>, superseded: bool) -> Write {
    (
        format!("{USERS}{}/{name}", hash as i8),
        verifier.map(|verifier| {
            encode(UserRecord {
                name: name.to_owned(),
                verifier,
                superseded,
            })
        }),
    )
}

/// Orders a user's credentials, newest first. `superseded` survives a rebuild of the metadata, which `version` does
/// not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Age {
    superseded: bool,
    version: Reverse<Version>,
    hash: Hash,
}

#[derive(Debug, Default)]
pub(crate) struct SecurityState {
    acls: BTreeSet<Arc<Acl>>,
    patterns: BTreeMap<i8, Patterns>,
    users: BTreeMap<String, BTreeMap<Hash, Verifier>>,
    /// Which credential of each user was set last.
    latest: BTreeMap<String, Age>,
    listeners: BTreeMap<u32, ListenersRecord>,
    groups: BTreeMap<String, GroupOverrides>,
    settings: StoredSettings,
    quotas: Quotas,
}

impl SecurityState {
    /// Fails if any record is unreadable, because that record may be a DENY.
    pub(crate) fn from_records(records: &[(String, Versioned)]) -> Result<SecurityState, MetadataError> {
        let mut state = SecurityState::default();
        for (key, Versioned { value, version }) in records {
            let name = key.strip_prefix(PREFIX).unwrap_or(key);
            if name.starts_with(ACLS) {
                let acl: Arc<Acl> = Arc::new(decode(key, value)?);
                state.patterns.entry(acl.resource_type).or_default().add(&acl);
                state.acls.insert(acl);
            } else if name.starts_with(USERS) {
                let UserRecord {
                    name,
                    verifier,
                    superseded,
                } = decode(key, value)?;
                let age = Age {
                    superseded,
                    version: Reverse(*version),
                    hash: verifier.hash,
                };
                let latest = state.latest.entry(name.clone()).or_insert(age);
                *latest = age.min(*latest);
                state
                    .users
                    .entry(name)
                    .or_default()
                    .insert(verifier.hash, verifier);
            } else if name.starts_with(LISTENERS) {
                let record: ListenersRecord = decode(key, value)?;
                state.listeners.insert(record.node, record);
            } else if name.starts_with(GROUPS) {
                let record: GroupRecord = decode(key, value)?;
                state.groups.insert(record.group, record.settings);
            } else if name.starts_with(SETTINGS) {
                let record: SettingsRecord = decode(key, value)?;
                state
                    .settings
                    .set(record.node.map_or(Scope::Cluster, Scope::Broker), record.settings);
            } else if name.starts_with(QUOTAS) {
                let record: QuotaRecord = decode(key, value)?;
                state.quotas.insert(record.entity, record.limits);
            }
        }
        Ok(state)
    }

    /// Whether there are neither users nor ACLs.
    pub(crate) fn is_empty(&self) -> bool {
        self.users.is_empty() && self.acls.is_empty()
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

    /// Returns the user's credential for `hash`, or the newest one. An unknown user gets a decoy, so that the exchange
    /// and its cost look the same.
    pub(crate) fn verifier(&self, user: &str, hash: Option<Hash>) -> Verifier {
        let hash = hash
            .or_else(|| Some(self.latest.get(user)?.hash))
            .unwrap_or(Hash::Sha256);
        let decoy = Verifier::decoy(hash, user);
        let own = self.users.get(user).and_then(|own| own.get(&hash));
        own.cloned().unwrap_or(decoy)
    }

    /// The credential that a user keeps when the one with `hash` is set.
    pub(super) fn other_credential(&self, user: &str, hash: Hash) -> Option<&Verifier> {
        self.users.get(user)?.values().find(|other| other.hash != hash)
    }

    /// Returns the write that marks the user's other credential as older than the one with `hash`.
    pub(super) fn supersede(&self, user: &str, hash: Hash) -> Option<Write> {
        let other = self.other_credential(user, hash)?;
        Some(user_record(user, other.hash, Some(other.clone()), true))
    }

    /// Warns of stored users and ACLs that the settings of a starting broker disagree with. Takes milliseconds.
    pub(crate) fn warn_of_idle_settings(&self, settings: &Settings) {
        if !self.acls.is_empty() && !has_authorizer(settings) {
            tracing::warn!(
                "there are ACLs, but this broker enforces none; set authorizer.class.name=StandardAuthorizer"
            );
        }
        if let Some((user, password)) = bootstrap_user(settings)
            && !self.users.is_empty()
            && !self.verifier(user, None).accepts(password)
        {
            tracing::warn!(
                "sasl.bootstrap.password has no effect, because users exist; remove it, and change passwords with `ringfence users set`"
            );
        }
    }

    pub(crate) fn listeners(&self, node: u32) -> Option<&ListenersRecord> {
        self.listeners.get(&node)
    }

    pub(crate) fn group_settings(&self, group: &str) -> Option<&GroupOverrides> {
        self.groups.get(group)
    }

    pub(crate) fn groups_with_settings(&self) -> impl Iterator<Item = &String> {
        self.groups.keys()
    }

    pub(crate) fn settings(&self) -> &StoredSettings {
        &self.settings
    }

    pub(crate) fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    pub(super) fn room(&self) -> usize {
        MAX_RECORDS.saturating_sub(
            self.acls.len() + self.users.len() + self.groups.len() + self.quotas.entries().len(),
        )
    }
}
