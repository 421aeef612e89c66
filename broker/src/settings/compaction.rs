//! Compaction settings. New fields in the public `TopicSettings` would break programs, so these are parsed from the
//! topic's or broker's settings as text.
use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::compaction::CompactionPolicy;
use ringfence_engine::store::LogSettings;

use super::keys::number;
use super::topic::{TopicConfig, TopicConfigError, TopicSettings};

pub(super) const POLICY: &str = "cleanup.policy";
pub(crate) const DIRTY_RATIO: &str = "min.cleanable.dirty.ratio";
pub(crate) const MIN_LAG: &str = "min.compaction.lag.ms";
pub(crate) const MAX_LAG: &str = "max.compaction.lag.ms";
pub(crate) const DELETE_RETENTION: &str = "delete.retention.ms";
/// Each topic setting with the broker setting that gives its default.
pub(super) const TUNING: [(&str, &str); 4] = [
    (DIRTY_RATIO, "log.cleaner.min.cleanable.ratio"),
    (MIN_LAG, "log.cleaner.min.compaction.lag.ms"),
    (MAX_LAG, "log.cleaner.max.compaction.lag.ms"),
    (DELETE_RETENTION, "log.cleaner.delete.retention.ms"),
];

/// `cleanup.policy`. With neither, records stay for ever.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cleanup {
    pub(crate) compacts: bool,
    pub(crate) deletes: bool,
}

impl Cleanup {
    /// The default, and the only policy in releases without compaction.
    pub(crate) const DELETE: Cleanup = Cleanup {
        compacts: false,
        deletes: true,
    };

    pub(super) fn parse(text: &str) -> Result<Cleanup, String> {
        let items: Vec<&str> = text
            .split(',')
            .map(str::trim)
            .filter(|_| !text.is_empty())
            .collect();
        if items.iter().any(|item| !["compact", "delete"].contains(item)) {
            return Err("expected delete, compact, or compact,delete".to_owned());
        }
        Ok(Cleanup {
            compacts: items.contains(&"compact"),
            deletes: items.contains(&"delete"),
        })
    }
}

/// Sets one of [`TUNING`] by its topic name.
pub(super) fn tune(policy: &mut CompactionPolicy, key: &str, text: &str) -> Result<(), String> {
    let milliseconds = |min| number(text, min, i64::MAX as u64);
    match key {
        DIRTY_RATIO => {
            let ratio = text.parse().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
            policy.min_dirty_ratio = ratio.ok_or("expected a number between 0 and 1")?;
        }
        MIN_LAG => policy.min_lag_ms = milliseconds(0)?,
        MAX_LAG => policy.max_lag_ms = milliseconds(1)?,
        DELETE_RETENTION => policy.delete_retention_ms = milliseconds(0)?,
        _ => {}
    }
    Ok(())
}

/// A valid value as Kafka describes it, so that tools which compare settings find no drift.
pub(super) fn canonical(key: &str, text: &str) -> String {
    match (key, text.parse::<f64>()) {
        (DIRTY_RATIO, Ok(ratio)) => format!("{ratio:?}"),
        (POLICY, _) => {
            let mut seen = BTreeSet::new();
            let items = text.split(',').map(str::trim).filter(|item| seen.insert(*item));
            items.collect::<Vec<_>>().join(",")
        }
        _ => text.to_owned(),
    }
}

pub(super) fn check(key: &str, text: &str) -> Result<(), String> {
    tune(&mut CompactionPolicy::default(), key, text)
}

/// The broker's defaults for topics without their own settings.
pub(crate) fn defaults(given: &BTreeMap<String, String>) -> CompactionPolicy {
    let mut policy = CompactionPolicy::default();
    for (key, text) in TUNING
        .iter()
        .filter_map(|(key, broker_key)| Some((key, given.get(*broker_key)?)))
    {
        // It was validated at startup.
        let _ = tune(&mut policy, key, text);
    }
    policy
}

/// One shard's part of `log.cleaner.dedupe.buffer.size`, if that is set.
pub(crate) fn cleaner_memory(given: &BTreeMap<String, String>, shards: u16) -> Option<usize> {
    let bytes = number(given.get("log.cleaner.dedupe.buffer.size")?, 0, u64::MAX).ok()?;
    usize::try_from(bytes / u64::from(shards.max(1))).ok()
}

impl TopicConfig {
    pub(crate) fn cleanup(&self) -> Cleanup {
        let own = self.get(POLICY).and_then(|text| Cleanup::parse(text).ok());
        own.unwrap_or(Cleanup::DELETE)
    }

    /// `None` unless the topic is compacted.
    pub(crate) fn compaction(&self, defaults: CompactionPolicy) -> Option<CompactionPolicy> {
        let mut policy = self.cleanup().compacts.then(|| self.tuned(defaults))?;
        if self.is_suspended {
            (policy.min_lag_ms, policy.max_lag_ms, policy.delete_retention_ms) =
                (u64::MAX, u64::MAX, u64::MAX);
        }
        Some(policy)
    }

    fn tuned(&self, mut policy: CompactionPolicy) -> CompactionPolicy {
        for (key, text) in self.overrides() {
            // A record written by another version may hold a value unknown here: the default stays.
            let _ = tune(&mut policy, key, text);
        }
        policy
    }

    /// The engine's part of `settings`: retention applies only with the policy `delete`.
    pub(crate) fn log(&self, settings: &TopicSettings) -> LogSettings {
        let mut log = settings.log();
        if !self.cleanup().deletes || self.is_suspended {
            (log.retention_ms, log.retention_bytes) = (None, None);
        }
        log
    }

    pub(crate) fn check_lags(&self) -> Result<(), TopicConfigError> {
        let CompactionPolicy {
            min_lag_ms,
            max_lag_ms,
            ..
        } = self.tuned(CompactionPolicy::default());
        match min_lag_ms <= max_lag_ms {
            true => Ok(()),
            false => Err(TopicConfigError::BadValue {
                key: MIN_LAG.to_owned(),
                value: min_lag_ms.to_string(),
                reason: format!("expected at most {MAX_LAG}, which is {max_lag_ms}"),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_applies_only_with_delete() {
        for (policy, compacts, deletes) in [
            ("delete", false, true),
            ("compact", true, false),
            ("delete, compact", true, true),
            ("", false, false),
        ] {
            let config = TopicConfig::new([(POLICY, policy), ("retention.bytes", "1")]).unwrap();
            let log = config.log(&config.over(&TopicSettings::default()));
            assert_eq!(
                config.compaction(CompactionPolicy::default()).is_some(),
                compacts,
                "{policy}"
            );
            assert_eq!(
                (log.retention_ms.is_some(), log.retention_bytes.is_some()),
                (deletes, deletes)
            );
        }
        for policy in ["Compact", "compact,", "none"] {
            assert!(TopicConfig::new([(POLICY, policy)]).is_err(), "{policy}");
        }
    }

    #[test]
    fn a_topic_overrides_the_brokers_defaults() {
        let given =
            [(TUNING[1].1, "5"), (TUNING[3].1, "7")].map(|(key, value)| (key.to_owned(), value.to_owned()));
        let config = TopicConfig::new([(POLICY, "compact"), (DELETE_RETENTION, "9")]).unwrap();
        let policy = config.compaction(defaults(&given.into())).unwrap();
        assert_eq!(
            (
                policy.min_lag_ms,
                policy.delete_retention_ms,
                policy.min_dirty_ratio
            ),
            (5, 9, 0.5)
        );
    }

    #[test]
    fn the_least_lag_must_not_exceed_the_largest() {
        let check = |min| {
            TopicConfig::new([(MIN_LAG, min), (MAX_LAG, "10")])
                .unwrap()
                .check_lags()
        };
        assert!(check("10").is_ok() && check("11").is_err());
    }
}
