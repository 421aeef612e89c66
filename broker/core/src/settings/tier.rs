//! The settings of tiered storage, of a broker and of a topic.

use std::fmt;
use std::str::FromStr;

use ringfence_protocol::native::ClusterId;
use ringfence_protocol::topic_name::is_internal_topic;
use serde::{Deserialize, Serialize};

use super::compaction::POLICY;
use super::live::Overrides;
use super::{Durability, TopicConfig, TopicConfigError, TopicSettings};
use crate::TopicId;

pub const URL: &str = "remote.storage.url";
pub const OPTIONS: &str = "remote.storage.options";
pub const ENABLE: &str = "remote.storage.enable";
pub const COPY_DISABLE: &str = "remote.log.copy.disable";
pub(crate) const DELETE_ON_DISABLE: &str = "remote.log.delete.on.disable";
/// How long the bucket keeps the objects of deleted records; of a topic, or else of the broker.
pub const GRACE: &str = "remote.storage.delete.delay.ms";
pub const DEFAULT_GRACE_MS: u64 = 86_400_000;
/// Kafka's delay for local files.
pub(super) const FILE_DELAY: &str = "file.delete.delay.ms";
/// The settings that [`grace_ms`] reads.
pub(crate) const GRACE_KEYS: [&str; 2] = [GRACE, FILE_DELAY];
const SCHEMES: [&str; 4] = ["s3", "gs", "az", "file"];

/// The grace period under a topic's `own` settings and its broker's. Kafka's delay can only lengthen the default.
pub(crate) fn grace_ms<'a>(own: impl Fn(&str) -> Option<&'a str>, broker: &'a Overrides) -> u64 {
    let number = |key: &str| {
        let text = own(key).or_else(|| broker.get(key).map(String::as_str))?;
        text.trim().parse::<u64>().ok()
    };
    number(GRACE).unwrap_or_else(|| number(FILE_DELAY).unwrap_or(0).max(DEFAULT_GRACE_MS))
}

#[derive(Debug, Clone, Default)]
pub struct TierConfig {
    pub url: Option<BucketUrl>,
    pub options: BucketOptions,
    /// Of each shard.
    pub(crate) memory_bytes: usize,
    pub copy_rate: u64,
    pub fetch_rate: u64,
    pub(super) local_ms: LocalLimit,
    pub(super) local_bytes: LocalLimit,
    pub(super) grace_ms: u64,
    pub copy: Option<CopyTag>,
}

/// A checksum of `cluster.copy.name`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyTag(pub u32);

impl CopyTag {
    pub(crate) fn of(name: &str) -> Option<CopyTag> {
        (!name.is_empty()).then(|| CopyTag(crc32fast::hash(name.as_bytes())))
    }

    /// Turns the id on a copy's disks and in its bucket into the one that etcd, brokers and clients see, and back.
    ///
    /// So the brokers of a copy agree on its id without a word, and none of their files changes.
    pub fn swap(tag: Option<CopyTag>, ClusterId(id): ClusterId) -> ClusterId {
        let mask = tag.map_or(0, |it| it.0).to_be_bytes();
        ClusterId(std::array::from_fn(|at| id[at] ^ mask[at % mask.len()]))
    }
}

impl TierConfig {
    /// A checksum of the bucket's address, without the credentials.
    pub(crate) fn location(&self) -> u32 {
        let mut address = self.url.as_ref().map(BucketUrl::to_string).unwrap_or_default();
        for (name, value) in self.options.pairs().flatten() {
            if ["endpoint", "base_url", "account_name"]
                .iter()
                .any(|it| name.contains(it))
            {
                address += value;
            }
        }
        crc32fast::hash(address.as_bytes())
    }
}

#[derive(Debug, Clone)]
pub struct BucketUrl {
    pub scheme: &'static str,
    /// Empty for a directory.
    pub bucket: String,
    pub path: String,
}

impl BucketUrl {
    pub(super) fn parse(text: &str) -> Result<Option<BucketUrl>, String> {
        text.strip_prefix("file://").map(super::parse::path).transpose()?;
        let url = text.split_once("://").and_then(|(scheme, rest)| {
            let scheme = SCHEMES.into_iter().find(|it| *it == scheme)?;
            let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
            let is_valid = match scheme {
                "file" => bucket.is_empty() && !path.is_empty(),
                _ => !bucket.is_empty() && !rest.contains(['@', ':', '?']),
            };
            is_valid.then(|| BucketUrl {
                scheme,
                bucket: bucket.to_owned(),
                path: path.to_owned(),
            })
        });
        if url.is_some() || text.is_empty() {
            Ok(url)
        } else {
            Err(format!(
                "expected s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///DIRECTORY; an endpoint and credentials belong in {OPTIONS}"
            ))
        }
    }
}

impl fmt::Display for BucketUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}/{}", self.scheme, self.bucket, self.path)
    }
}

/// They may hold credentials, and so are never printed.
#[derive(Clone, Default)]
pub struct BucketOptions(pub(super) String);

impl BucketOptions {
    /// `None` stands for an item that is not `NAME=VALUE`.
    pub fn pairs(&self) -> impl Iterator<Item = Option<(&str, &str)>> {
        ringfence_protocol::connection::security::list(&self.0).map(|item| item.split_once('='))
    }
}

impl fmt::Debug for BucketOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

/// `local.retention.ms` or `local.retention.bytes`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum LocalLimit {
    #[default]
    AsTotal,
    Unlimited,
    Most(u64),
}

impl LocalLimit {
    pub(super) fn parse(text: &str) -> Result<LocalLimit, String> {
        match i64::from_str(text) {
            Ok(-2) => Ok(LocalLimit::AsTotal),
            Ok(-1) => Ok(LocalLimit::Unlimited),
            Ok(most @ 0..) => Ok(LocalLimit::Most(most.unsigned_abs())),
            _ => Err(
                "expected a number of at least 0, -1 for unlimited, or -2 for the total retention".to_owned(),
            ),
        }
    }

    fn within(self, default: LocalLimit, total: Option<u64>) -> Option<u64> {
        match (self, default) {
            (LocalLimit::Most(most), _) | (LocalLimit::AsTotal, LocalLimit::Most(most)) => {
                Some(most.min(total.unwrap_or(most)))
            }
            _ => total,
        }
    }
}

/// A topic's own settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TierOptions {
    pub is_enabled: bool,
    pub is_copy_disabled: bool,
    pub(crate) deletes_on_disable: bool,
    pub(super) grace_ms: u64,
    pub(super) local_ms: LocalLimit,
    pub(super) local_bytes: LocalLimit,
}

/// Limits by age and by size; `None` is unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Retention {
    pub ms: Option<u64>,
    pub bytes: Option<u64>,
}

/// A bucket's identity, which its copies share. It is the random id of the first topic that was tiered in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BucketId(pub(crate) TopicId);

impl BucketId {
    pub(crate) fn parse(text: &str) -> Option<BucketId> {
        TopicId::parse(text).map(BucketId)
    }
}

impl fmt::Display for BucketId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// One request to delete a tiered topic. A report for an earlier one does not count, because the topic has taken records since.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClosingId {
    pub(crate) term: u64,
    pub(crate) count: u64,
}

/// What the metadata knows about a topic's place in the bucket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TierState {
    /// How often tiering was disabled. The objects of earlier generations are deleted.
    pub generation: u32,
    /// The bucket has this generation's descriptor, so a bucket without it is the wrong one. Uploads wait for that.
    pub is_created: bool,
    /// The id of a topic that came from the bucket, and a leader epoch above all that it had before.
    pub restored: Option<(TopicId, u32)>,
    pub bucket: Option<BucketId>,
    /// The highest revision of the settings that the descriptor may have.
    pub revision: Option<u32>,
    /// The own settings of a restored topic that only stand in for its former cluster's defaults.
    pub stand_ins: Limits,
}

/// Some of the settings that decide what a tiered topic keeps, with a bit for each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits(pub(super) u8);

impl Limits {
    const KEYS: [&str; 3] = ["retention.ms", "retention.bytes", POLICY];

    pub fn such_that(has: impl Fn(&str) -> bool) -> Limits {
        Limits(
            (0..)
                .zip(Limits::KEYS)
                .filter(|(_, key)| has(key))
                .map(|(bit, _)| 1 << bit)
                .sum(),
        )
    }

    pub(crate) fn keys(self) -> impl Iterator<Item = &'static str> {
        (0..)
            .zip(Limits::KEYS)
            .filter(move |(bit, _)| self.0 & 1 << bit != 0)
            .map(|(_, key)| key)
    }

    pub(crate) fn has(self, key: &str) -> bool {
        self.keys().any(|it| it == key)
    }

    pub(crate) fn remove(&mut self, key: &str) {
        *self = Limits::such_that(|it| it != key && self.has(it));
    }
}

impl TierState {
    /// A report only adds to what is known. Returns whether it counts, which means that the topic is tiered.
    ///
    /// The end of tiering raises the generation. So a report for one that has not begun here shows that the metadata is from a backup.
    pub(crate) fn apply_report(&mut self, id: TopicId, report: TierState) -> bool {
        self.stand_ins.0 &= report.stand_ins.0;
        if report.generation < self.generation {
            return false;
        }
        if report.generation > self.generation {
            self.begin_generation(report.generation);
        }
        self.is_created |= report.is_created;
        self.bucket = self.bucket.or(report.bucket);
        self.revision = self.revision.max(report.revision);
        self.restored = self
            .restored
            .max(report.restored.filter(|(topic, _)| *topic == id));
        true
    }

    pub(crate) fn begin_generation(&mut self, generation: u32) {
        *self = TierState {
            generation,
            restored: self.restored,
            ..TierState::default()
        };
    }

    pub(crate) fn first_epoch(self) -> u32 {
        self.restored.map_or(0, |(_, epoch)| epoch)
    }
}

pub(crate) fn refused(key: &str, value: impl ToString, reason: &str) -> Result<(), TopicConfigError> {
    Err(TopicConfigError::BadValue {
        key: key.to_owned(),
        value: value.to_string(),
        reason: reason.to_owned(),
    })
}

impl TopicConfig {
    pub fn tier(&self) -> &TierOptions {
        &self.tier
    }

    /// Whether a release without tiered storage would misread these settings.
    pub(crate) fn mentions_tiering(&self) -> bool {
        let tier = self.tier();
        tier.is_enabled || [tier.local_ms, tier.local_bytes] != [LocalLimit::AsTotal; 2]
    }

    pub(crate) fn local_retention(&self, total: Retention, broker: &TierConfig) -> Retention {
        Retention {
            ms: self.tier().local_ms.within(broker.local_ms, total.ms),
            bytes: self.tier().local_bytes.within(broker.local_bytes, total.bytes),
        }
    }

    /// Those of the `stand_ins` for which this broker has a default that keeps as much.
    pub(crate) fn needless(&self, stand_ins: Limits, broker: TierSupport) -> Limits {
        let keeps = |key: &str, default: Option<u64>| {
            let own = self.chosen(key).and_then(|it| it.parse::<i64>().ok());
            // -1 is unlimited.
            own.map(i64::cast_unsigned) <= Some(default.unwrap_or(u64::MAX))
        };
        Limits::such_that(|key| match key {
            _ if !stand_ins.has(key) || !broker.has_url => false,
            POLICY => !broker.compacts_by_default,
            "retention.ms" => keeps(key, broker.retention.ms),
            _ => keeps(key, broker.retention.bytes),
        })
    }

    /// `broker` is the broker that decides, unless the topic is tiered already.
    pub(crate) fn check_tier(
        &self,
        name: &str,
        settings: &TopicSettings,
        broker: Option<TierSupport>,
    ) -> Result<(), TopicConfigError> {
        let tier = self.tier();
        let reason = match broker {
            _ if !tier.is_enabled => return Ok(()),
            Some(it) if !it.has_url => {
                "the brokers have no bucket; set remote.storage.url on all of them, and restart them"
            }
            _ if is_internal_topic(name) => "internal topics cannot be tiered",
            _ if self.compacts_by_choice()
                || broker.is_some_and(|it| it.compacts_by_default && !self.is_chosen(POLICY)) =>
            {
                "compacted topics cannot be tiered; set cleanup.policy=delete"
            }
            _ if settings.durability == Durability::Memory => {
                "a topic with durability=memory cannot be tiered; set durability=sync"
            }
            _ => return tier.check_limits(settings),
        };
        refused(ENABLE, true, reason)
    }
}

/// What a broker's settings mean for a topic that asks for tiering.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TierSupport {
    pub(crate) has_url: bool,
    pub(crate) compacts_by_default: bool,
    /// That of its cluster keeps at least as much.
    pub(crate) retention: Retention,
}

impl TierSupport {
    pub(crate) fn of(settings: &super::Config) -> TierSupport {
        TierSupport {
            has_url: settings.tier.url.is_some(),
            compacts_by_default: settings.topic_defaults.cleanup().compacts,
            retention: Retention {
                ms: settings.topic_defaults.retention_ms,
                bytes: settings.topic_defaults.retention_bytes,
            },
        }
    }
}

impl TierOptions {
    fn check_limits(&self, settings: &TopicSettings) -> Result<(), TopicConfigError> {
        for (key, local, total) in [
            ("retention.ms", self.local_ms, settings.retention_ms),
            ("retention.bytes", self.local_bytes, settings.retention_bytes),
        ] {
            let (value, total) = match (local, total) {
                (LocalLimit::Most(most), Some(total)) if most > total => (most.cast_signed(), total),
                (LocalLimit::Unlimited, Some(total)) => (-1, total),
                _ => continue,
            };
            return refused(
                &format!("local.{key}"),
                value,
                &format!("expected at most {key}, which is {total}"),
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_own_setting_shortens_the_grace_period() {
        const DAY: u64 = DEFAULT_GRACE_MS;
        for (of_topic, of_broker, expected) in [
            (None, None, DAY),
            (Some((FILE_DELAY, 0)), None, DAY),
            (None, Some((FILE_DELAY, 60_000)), DAY),
            (None, Some((FILE_DELAY, 7 * DAY)), 7 * DAY),
            (Some((FILE_DELAY, 7 * DAY)), Some((GRACE, 5)), 5),
            (Some((FILE_DELAY, 0)), Some((GRACE, 2 * DAY)), 2 * DAY),
            (Some((GRACE, 0)), Some((GRACE, 2 * DAY)), 0),
        ] {
            let [own, broker] = [of_topic, of_broker]
                .map(|it| Overrides::from_iter(it.map(|(key, ms)| (key.to_owned(), ms.to_string()))));
            let found = grace_ms(|key| own.get(key).map(String::as_str), &broker);
            assert_eq!(found, expected, "{own:?} over {broker:?}");
        }
    }

    #[test]
    fn a_url_names_a_bucket_or_an_absolute_directory() {
        for url in ["s3://b/p/q", "gs://b/", "az://c/p", "file:///mnt/a b"] {
            assert_eq!(BucketUrl::parse(url).unwrap().unwrap().to_string(), url);
        }
        for url in [
            "b",
            "http://b",
            "s3://",
            "s3://key:secret@b",
            "file://relative",
            "file:///",
        ] {
            assert!(BucketUrl::parse(url).is_err(), "{url}");
        }
    }
}
