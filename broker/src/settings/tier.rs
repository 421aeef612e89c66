//! The settings of tiered storage, of a broker and of a topic.

use std::fmt;
use std::str::FromStr;

use ringfence_engine::types::TopicId;

use super::{Durability, TopicConfig, TopicConfigError, TopicSettings, is_internal_topic};

pub(crate) const URL: &str = "remote.storage.url";
pub(crate) const OPTIONS: &str = "remote.storage.options";
pub(crate) const ENABLE: &str = "remote.storage.enable";
pub(super) const DELETE_ON_DISABLE: &str = "remote.log.delete.on.disable";
/// Holds a [`TierState`]. Only brokers and `topics restore` set it, and it is never described.
pub(crate) const STATE: &str = "remote.storage.state";
/// Where it is set, on a topic or else on the broker, it replaces [`DEFAULT_GRACE_MS`].
pub(crate) const DELETE_DELAY: &str = "file.delete.delay.ms";
/// How long the bucket keeps the objects of deleted records.
pub(crate) const DEFAULT_GRACE_MS: u64 = 86_400_000;
const SCHEMES: [&str; 4] = ["s3", "gs", "az", "file"];

#[derive(Debug, Clone, Default)]
pub(crate) struct TierConfig {
    pub(crate) url: Option<BucketUrl>,
    pub(crate) options: BucketOptions,
    /// Of each shard.
    pub(crate) memory_bytes: usize,
    pub(crate) copy_rate: u64,
    pub(crate) fetch_rate: u64,
    pub(super) local_ms: LocalLimit,
    pub(super) local_bytes: LocalLimit,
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
pub(crate) struct BucketUrl {
    pub(crate) scheme: &'static str,
    /// Empty for a directory.
    pub(crate) bucket: String,
    pub(crate) path: String,
}

impl BucketUrl {
    pub(super) fn parse(text: &str) -> Result<Option<BucketUrl>, String> {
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
        match url.is_some() || text.is_empty() {
            true => Ok(url),
            false => Err(format!(
                "expected s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///DIRECTORY; an endpoint and credentials belong in {OPTIONS}"
            )),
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
pub(crate) struct BucketOptions(pub(super) String);

impl BucketOptions {
    /// `None` stands for an item that is not `NAME=VALUE`.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = Option<(&str, &str)>> {
        super::security::list(&self.0).map(|item| item.split_once('='))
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
pub(crate) struct TierOptions {
    pub(crate) is_enabled: bool,
    pub(crate) is_copy_disabled: bool,
    pub(super) deletes_on_disable: bool,
    pub(super) local_ms: LocalLimit,
    pub(super) local_bytes: LocalLimit,
}

/// Limits by age and by size; `None` is unlimited.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Retention {
    pub(crate) ms: Option<u64>,
    pub(crate) bytes: Option<u64>,
}

/// A bucket's identity, which its copies share. It is the random id of the first topic that was tiered in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BucketId(pub(crate) TopicId);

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

/// What the metadata knows about a topic's place in the bucket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TierState {
    /// How often tiering was disabled. The objects of earlier generations are deleted.
    pub(crate) generation: u32,
    /// The bucket has this generation's descriptor, so a bucket without it is the wrong one. Uploads wait for that.
    pub(crate) is_created: bool,
    /// The id of a topic that came from the bucket, and a leader epoch above all that it had before.
    pub(crate) restored: Option<(TopicId, u32)>,
    /// It follows the second `@` in the text, where 0.4.0 does not look.
    pub(crate) bucket: Option<BucketId>,
    /// The highest revision of the settings that the descriptor may have. It follows the third `@`, where 0.5.0 does not look.
    pub(crate) revision: Option<u32>,
}

impl TierState {
    pub(super) fn parse(text: &str) -> Option<TierState> {
        let mut fields = text.split('@').next()?.split(':');
        let state = TierState {
            bucket: text.split('@').nth(2).and_then(BucketId::parse),
            revision: text.split('@').nth(3).and_then(|it| it.parse().ok()),
            generation: fields.next()?.parse::<u16>().ok()?.into(),
            is_created: fields.next()?.parse().ok()?,
            restored: match fields.next() {
                Some(id) => Some((
                    TopicId::parse(id)?,
                    fields.next()?.parse().ok().filter(|epoch| *epoch < 3 << 29)?,
                )),
                None => None,
            },
        };
        fields.next().is_none().then_some(state)
    }

    /// The value by which a leader reports the descriptor. The id keeps a late report from another topic of the same name.
    pub(crate) fn report(self, id: TopicId) -> String {
        let known = TierState {
            is_created: true,
            bucket: None,
            revision: None,
            ..self
        };
        format!("{known}@{id}{}", self.suffix())
    }

    /// The fields that earlier releases ignore.
    fn suffix(self) -> String {
        let bucket = self.bucket.map(|it| it.to_string());
        match (bucket, self.revision) {
            (bucket, Some(revision)) => format!("@{}@{revision}", bucket.unwrap_or_default()),
            (Some(bucket), None) => format!("@{bucket}"),
            (None, None) => String::new(),
        }
    }

    /// A report only adds to what is known. Returns whether it counts, which means that the topic is tiered.
    ///
    /// The end of tiering raises the generation. So a report for one that has not begun here shows that the metadata is from a backup.
    fn apply_report(&mut self, id: TopicId, text: &str) -> bool {
        let is_own = text.split('@').nth(1).and_then(TopicId::parse) == Some(id);
        let Some(report) = TierState::parse(text).filter(|it| is_own && it.generation >= self.generation)
        else {
            return false;
        };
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

    fn begin_generation(&mut self, generation: u32) {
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

impl fmt::Display for TierState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.generation, self.is_created)?;
        self.restored
            .map_or(Ok(()), |(id, epoch)| write!(f, ":{id}:{epoch}"))?;
        match self.suffix().as_str() {
            "" => Ok(()),
            suffix => write!(f, "@{suffix}"),
        }
    }
}

fn refused(key: &str, value: impl ToString, reason: &str) -> Result<(), TopicConfigError> {
    Err(TopicConfigError::BadValue {
        key: key.to_owned(),
        value: value.to_string(),
        reason: reason.to_owned(),
    })
}

impl TopicConfig {
    pub(crate) fn tier(&self) -> &TierOptions {
        &self.options().tier
    }

    pub(crate) fn tier_state(&self) -> TierState {
        self.overrides()
            .find(|(key, _)| *key == STATE)
            .and_then(|(_, text)| TierState::parse(text))
            .unwrap_or_default()
    }

    /// The topic's own [`DELETE_DELAY`].
    pub(crate) fn delete_delay(&self) -> Option<&str> {
        self.overrides()
            .find(|(key, _)| *key == DELETE_DELAY)
            .map(|it| it.1)
    }

    /// Whether the bucket may hold records that the brokers lack.
    pub(crate) fn is_tiered(&self) -> bool {
        self.tier().is_enabled && self.tier_state().is_created
    }

    /// Whether a release without tiered storage would misread these settings.
    pub(crate) fn needs_tiering(&self) -> bool {
        let tier = self.tier();
        tier.is_enabled
            || self.is_chosen(STATE)
            || [tier.local_ms, tier.local_bytes] != [LocalLimit::AsTotal; 2]
    }

    pub(crate) fn local_retention(&self, total: Retention, broker: &TierConfig) -> Retention {
        Retention {
            ms: self.tier().local_ms.within(broker.local_ms, total.ms),
            bytes: self.tier().local_bytes.within(broker.local_bytes, total.bytes),
        }
    }

    /// Checks a change from `before`, and derives the state. A request can only carry a report, because
    /// AlterConfigs removes every setting that it does not name.
    fn follow_tier_change(&mut self, id: TopicId, before: &TopicConfig) -> Result<(), TopicConfigError> {
        let mut state = before.tier_state();
        let report = self.overrides().find(|(key, _)| *key == STATE);
        if report.is_some_and(|(_, it)| state.apply_report(id, it)) && !before.tier().is_enabled {
            self.set(ENABLE, "true")?;
        }
        if before.tier().is_enabled && !self.tier().is_enabled {
            if !self.tier().deletes_on_disable {
                return refused(
                    ENABLE,
                    false,
                    "this deletes the records in the bucket; confirm it with remote.log.delete.on.disable=true, or only stop uploads with remote.log.copy.disable=true",
                );
            }
            state.begin_generation(state.generation + 1);
        }
        match state == TierState::default() {
            true => self.unset(STATE).map(drop),
            false => self.set(STATE, &state.to_string()),
        }
    }

    /// Checks a new topic. Returns its id if it comes from the bucket.
    pub(crate) fn begin_tier(
        &mut self,
        name: &str,
        settings: &TopicSettings,
        broker: TierSupport,
    ) -> Result<Option<TopicId>, TopicConfigError> {
        self.check_tier(name, settings, Some(broker))?;
        match self.tier_state().restored.filter(|_| self.is_tiered()) {
            Some((id, _)) => Ok(Some(id)),
            None => self.unset(STATE).map(|_| None),
        }
    }

    /// Checks a changed topic, and derives its state.
    pub(crate) fn change_tier(
        &mut self,
        (id, name): (TopicId, &str),
        before: &TopicConfig,
        settings: &TopicSettings,
        broker: TierSupport,
    ) -> Result<(), TopicConfigError> {
        self.follow_tier_change(id, before)?;
        self.check_tier(name, settings, (!before.tier().is_enabled).then_some(broker))
    }

    /// `broker` is the broker that decides, unless the topic is tiered already.
    fn check_tier(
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
                || broker.is_some_and(|it| {
                    it.compacts_by_default && !self.is_chosen(super::compaction::POLICY)
                }) =>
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
    has_url: bool,
    compacts_by_default: bool,
}

impl TierSupport {
    pub(crate) fn of(settings: &super::BrokerSettings) -> TierSupport {
        TierSupport {
            has_url: settings.tier.url.is_some(),
            compacts_by_default: TopicConfig::default().cleanup(&settings.topic.options).compacts,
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
    fn no_request_loses_or_forges_the_state() {
        const RECORDED: &str = "2:true@@02020202020202020202020202020202";
        let config = |pairs: &[(&str, &str)]| TopicConfig::new(pairs.iter().copied()).unwrap();
        let (on, deletes) = ((ENABLE, "true"), ("remote.log.delete.on.disable", "true"));
        for (before, after, expected) in [
            (
                "2:false",
                &[on, (STATE, "2:true@00000000000000000000000000000000")][..],
                Some("2:true"),
            ),
            (
                "2:false",
                &[on, (STATE, "2:true@01010101010101010101010101010101")],
                Some("2:false"),
            ),
            ("2:true", &[on, (STATE, "9:true")], Some("2:true")),
            ("2:true", &[on], Some("2:true")),
            (
                "2:true",
                &[
                    on,
                    (
                        STATE,
                        "2:true@00000000000000000000000000000000@02020202020202020202020202020202",
                    ),
                ],
                Some(RECORDED),
            ),
            (
                RECORDED,
                &[
                    on,
                    (
                        STATE,
                        "2:true@00000000000000000000000000000000@03030303030303030303030303030303",
                    ),
                ],
                Some(RECORDED),
            ),
            (RECORDED, &[deletes], Some("3:false")),
            ("2:true", &[], None),
            ("2:true", &[deletes], Some("3:false")),
        ] {
            let mut after = config(after);
            let state = after
                .follow_tier_change(TopicId::default(), &config(&[on, (STATE, before)]))
                .map(|()| after.tier_state().to_string());
            assert_eq!(state.ok().as_deref(), expected);
        }
    }

    #[test]
    fn a_report_brings_back_tiering_that_a_backup_lacks_but_none_that_has_ended() {
        let id = TopicId::default();
        for (is_enabled, before, report, expected) in [
            ("false", "0:false", "0:true@ID@@0", (true, "0:true@@@0")),
            ("true", "0:true@@ID@7", "1:true@ID@@0", (true, "1:true@@@0")),
            ("true", "0:true@@ID@7", "0:true@ID@@3", (true, "0:true@@ID@7")),
            ("true", "0:true@@ID@7", "0:true@ID@@8", (true, "0:true@@ID@8")),
            ("false", "1:false", "0:true@ID@@0", (false, "1:false")),
        ] {
            let with_id = |text: &str| text.replace("ID", &id.to_string());
            let config = |state| TopicConfig::new([(ENABLE, is_enabled), (STATE, &*with_id(state))]).unwrap();
            let mut after = config(report);
            after.follow_tier_change(id, &config(before)).unwrap();
            assert_eq!(
                (after.is_tiered(), after.tier_state().to_string()),
                (expected.0, with_id(expected.1))
            );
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
