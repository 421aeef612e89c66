//! Users, ACLs, quotas, stored settings and the addresses of further listeners: their records, and an immutable index of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use ring::digest;
use ringfence_protocol::acl::ResourceType;
use ringfence_protocol::connection::security::Settings;
use ringfence_protocol::sasl::Hash;
use ringfence_protocol::scram::Verifier;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use serde::{Deserialize, Serialize};

use super::acl::Acl;
use super::authorizer::Patterns;
use super::broker_settings::SettingsRecord;
use super::group_settings::GroupRecord;
use super::quotas::QuotaRecord;
use crate::NodeId;
use crate::limits::quota::{Entity, Quotas};
use crate::metadata::records::{decode, encode};
use crate::metadata::{MetadataError, Versioned};
use crate::settings::group::GroupOverrides;
use crate::settings::live::{Scope, StoredSettings};
use crate::settings::security::{bootstrap_user, has_authorizer};

/// Keys below are relative to this.
pub const PREFIX: &str = "security/";
pub(super) const ACLS: &str = "acls/";
pub(super) const USERS: &str = "users/";
pub(super) const GROUPS: &str = "groups/";
pub(super) const SETTINGS: &str = "settings/";
pub(super) const QUOTAS: &str = "quotas/";
pub(crate) const LISTENERS: &str = "listeners/";
/// The one record that tells the brokers which of them are drained. The controller derives it from its goals.
pub(crate) const DRAINED: &str = "drained";
pub(super) const MAX_RECORDS: usize = 100_000;

/// A key and its new value; `None` removes it.
pub(crate) type Write = (String, Option<Vec<u8>>);

#[derive(Serialize, Deserialize)]
pub(crate) struct DrainedRecord {
    pub(crate) brokers: BTreeSet<NodeId>,
}

/// The ids of the clusters that a mirror has copied an ACL or a quota from.
pub(super) type Sources = BTreeSet<String>;

#[derive(Serialize, Deserialize)]
struct AclRecord {
    #[serde(flatten)]
    acl: Acl,
    #[serde(default, skip_serializing_if = "Sources::is_empty")]
    sources: Sources,
}

#[derive(Serialize, Deserialize)]
struct UserRecord {
    name: String,
    verifier: Verifier,
    /// The user's other credential was set later.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    superseded: bool,
}

/// Advertised host and port of a broker's Kafka listeners after the first, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListenersRecord {
    pub node: NodeId,
    pub addresses: BTreeMap<String, (String, u16)>,
    /// The advertised port of each shard, for the shard-aware ones among them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shard_ports: BTreeMap<String, Vec<u16>>,
}

impl ListenersRecord {
    pub(crate) fn write(&self) -> Write {
        (
            format!("{LISTENERS}{}", self.node),
            (!self.addresses.is_empty()).then(|| encode(self)),
        )
    }
}

/// `None` removes it.
pub(super) fn write_acl(acl: &Acl, sources: Option<Sources>) -> Write {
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
    let acl = acl.clone();
    (
        format!("{ACLS}{id}"),
        sources.map(|sources| encode(AclRecord { acl, sources })),
    )
}

pub fn write_user(name: &str, hash: Hash, verifier: Option<Verifier>) -> Write {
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

/// Marks the older credential of each user whose records are ordered only by their versions, which no copy preserves.
/// A release without `superseded` wrote those.
pub(super) fn superseded_by_version<'a>(
    records: impl Iterator<Item = (&'a str, &'a Versioned)>,
) -> Vec<Write> {
    let mut first = BTreeMap::new();
    let marked = records.filter_map(|(key, found)| {
        let (_, name) = key.strip_prefix(USERS)?.split_once('/')?;
        let mut pair = [
            first
                .insert(name, found)
                .filter(|other| other.version != found.version)?,
            found,
        ];
        pair.sort_by_key(|record| record.version);
        let unmarked = |record: &Versioned| {
            decode::<UserRecord>(key, &record.value)
                .ok()
                .filter(|user| !user.superseded)
        };
        let older = unmarked(pair[0])
            .filter(|_| unmarked(pair[1]).is_some())?
            .verifier;
        Some(user_record(name, older.hash, Some(older), true))
    });
    marked.collect()
}

type Credentials = BTreeMap<Hash, Verifier>;

/// A clone shares the users, ACLs, quotas and groups, so a change does not copy them.
#[derive(Debug, Clone, Default)]
pub struct SecurityState {
    /// The controller awaits a broker's copy, which may have more records.
    pub(super) is_recovering: bool,
    acls: RedBlackTreeSetSync<Arc<Acl>>,
    patterns: BTreeMap<i8, Patterns>,
    copied_acls: RedBlackTreeMapSync<Arc<Acl>, Sources>,
    /// By the limit's key.
    copied_quotas: RedBlackTreeMapSync<Entity, BTreeMap<String, Sources>>,
    users: RedBlackTreeMapSync<String, Credentials>,
    superseded: RedBlackTreeSetSync<(String, Hash)>,
    listeners: RedBlackTreeMapSync<NodeId, ListenersRecord>,
    groups: RedBlackTreeMapSync<String, GroupOverrides>,
    settings: Arc<StoredSettings>,
    quotas: Quotas,
    drained: BTreeSet<NodeId>,
    /// Of all records.
    weight: usize,
}

impl SecurityState {
    #[cfg(test)]
    pub(crate) fn from_records(records: &[(String, Versioned)]) -> Result<SecurityState, MetadataError> {
        let mut mirror = super::registry::Mirror::default();
        mirror.on_listing(&super::registry::Listing::of("", records)?.registry);
        Ok(SecurityState::clone(mirror.state()?))
    }

    /// Replaces the record `old` with `new`. Records of a later release are ignored.
    pub(super) fn replace(
        &mut self,
        key: &str,
        old: Option<&[u8]>,
        new: Option<&[u8]>,
    ) -> Result<(), MetadataError> {
        let Some(value) = new.or(old).filter(|_| old != new) else {
            return Ok(());
        };
        let weigh = |value: &[u8]| super::room::weight(key.len() + value.len());
        self.weight = self.weight + new.map_or(0, weigh) - old.map_or(0, weigh);
        let exists = new.is_some();
        match key.split_inclusive('/').next() {
            Some(ACLS) => self.set_acl(decode(key, value)?, exists),
            Some(USERS) => self.set_user(decode(key, value)?, exists),
            Some(LISTENERS) => {
                let record: ListenersRecord = decode(key, value)?;
                set(&mut self.listeners, record.node, exists.then_some(record));
            }
            Some(GROUPS) => {
                let record: GroupRecord = decode(key, value)?;
                set(&mut self.groups, record.group, exists.then_some(record.settings));
            }
            Some(SETTINGS) => {
                let SettingsRecord { node, mut settings } = decode(key, value)?;
                settings.retain(|_, _| exists);
                Arc::make_mut(&mut self.settings).set(node.map_or(Scope::Cluster, Scope::Broker), settings);
            }
            Some(DRAINED) if exists => self.drained = decode::<DrainedRecord>(key, value)?.brokers,
            Some(DRAINED) => self.drained.clear(),
            Some(QUOTAS) => self.set_quota(decode(key, value)?, exists),
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn is_drained(&self, node: NodeId) -> bool {
        self.drained.contains(&node)
    }

    fn set_quota(&mut self, record: QuotaRecord, exists: bool) {
        let sources = Some(record.sources).filter(|it| exists && !it.is_empty());
        set(&mut self.copied_quotas, record.entity.clone(), sources);
        if exists {
            self.quotas.insert(record.entity, record.limits);
        } else {
            self.quotas.remove(&record.entity);
        }
    }

    pub(super) fn quota_sources(&self, entity: &Entity) -> BTreeMap<String, Sources> {
        self.copied_quotas.get(entity).cloned().unwrap_or_default()
    }

    pub(super) fn acl_sources(&self, acl: &Acl) -> Sources {
        self.copied_acls.get(acl).cloned().unwrap_or_default()
    }

    fn set_acl(&mut self, record: AclRecord, exists: bool) {
        let (acl, sources) = (Arc::new(record.acl), Some(record.sources));
        set(
            &mut self.copied_acls,
            Arc::clone(&acl),
            sources.filter(|it| exists && !it.is_empty()),
        );
        if self.acls.contains(&acl) == exists {
            return;
        }
        self.patterns
            .entry(acl.resource_type)
            .or_default()
            .set(&acl, exists);
        set_member(&mut self.acls, acl, exists);
    }

    fn set_user(&mut self, record: UserRecord, exists: bool) {
        let UserRecord {
            name,
            verifier,
            superseded,
        } = record;
        set_member(
            &mut self.superseded,
            (name.clone(), verifier.hash),
            exists && superseded,
        );
        let mut own = self.users.get(&name).cloned().unwrap_or_default();
        if exists {
            own.insert(verifier.hash, verifier)
        } else {
            own.remove(&verifier.hash)
        };
        set(&mut self.users, name, Some(own).filter(|own| !own.is_empty()));
    }

    pub(super) fn acls(&self) -> &RedBlackTreeSetSync<Arc<Acl>> {
        &self.acls
    }

    pub fn has_acls(&self) -> bool {
        !self.acls.is_empty()
    }

    pub(super) fn patterns(&self, kind: ResourceType) -> Option<&Patterns> {
        self.patterns.get(&(kind as i8))
    }

    pub fn users(&self) -> &RedBlackTreeMapSync<String, Credentials> {
        &self.users
    }

    /// Returns the user's credential for `hash`, or the newest one. An unknown user gets a decoy, so that the exchange
    /// and its cost look the same.
    pub(crate) fn verifier(&self, user: &str, hash: Option<Hash>) -> Verifier {
        let decoy = Verifier::decoy(hash.unwrap_or(Hash::Sha256), user);
        self.credential(user, hash).cloned().unwrap_or(decoy)
    }

    /// The same without a decoy.
    pub(super) fn credential(&self, user: &str, hash: Option<Hash>) -> Option<&Verifier> {
        self.users
            .get(user)?
            .get(&hash.or_else(|| self.latest_hash(user))?)
    }

    /// Whether the user has two credentials that were set together.
    pub(super) fn has_pair(&self, user: &str) -> bool {
        Hash::ALL.into_iter().all(|hash| {
            self.credential(user, Some(hash)).is_some() && !self.superseded.contains(&(user.to_owned(), hash))
        })
    }

    /// Which credential of a user was set last.
    fn latest_hash(&self, user: &str) -> Option<Hash> {
        let hashes = self.users.get(user)?.keys().copied();
        hashes.min_by_key(|hash| self.superseded.contains(&(user.to_owned(), *hash)))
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
    pub fn warn_of_idle_settings(&self, settings: &Settings) {
        if self.has_acls() && !has_authorizer(settings) {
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

    pub(crate) fn listeners(&self, node: NodeId) -> Option<&ListenersRecord> {
        self.listeners.get(&node)
    }

    pub fn group_settings(&self, group: &str) -> Option<&GroupOverrides> {
        self.groups.get(group)
    }

    pub(crate) fn groups_with_settings(&self) -> impl Iterator<Item = &String> {
        self.groups.keys()
    }

    pub fn settings(&self) -> &StoredSettings {
        &self.settings
    }

    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    pub(crate) fn weight(&self) -> usize {
        self.weight
    }

    pub(super) fn room(&self) -> usize {
        MAX_RECORDS.saturating_sub(
            self.acls.size() + self.users.size() + self.groups.size() + self.quotas.entries().size(),
        )
    }
}

pub(super) fn set<K: Ord + Clone, V>(map: &mut RedBlackTreeMapSync<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert_mut(key, value),
        None => _ = map.remove_mut(&key),
    }
}

pub(super) fn set_member<T: Ord + Clone>(set: &mut RedBlackTreeSetSync<T>, item: T, is_member: bool) {
    if is_member {
        set.insert_mut(item);
    } else {
        _ = set.remove_mut(&item);
    }
}
