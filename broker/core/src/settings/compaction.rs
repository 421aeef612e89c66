//! What a topic's cleanup settings mean for its log.

use std::collections::BTreeSet;

use ringfence_engine::partition::compaction::CompactionPolicy;
use ringfence_engine::store::LogSettings;

use super::tier::Retention;
use super::{Durability, TopicConfig, TopicConfigError, TopicSettings};

pub const POLICY: &str = "cleanup.policy";
const MIN_LAG: &str = "min.compaction.lag.ms";
const MAX_LAG: &str = "max.compaction.lag.ms";

/// `cleanup.policy`. With neither, records stay for ever.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cleanup {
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

    /// Without spaces and repetitions, in the given order.
    pub(super) fn canonical(text: &str) -> String {
        let mut seen = BTreeSet::new();
        let items = text.split(',').map(str::trim).filter(|item| seen.insert(*item));
        items.collect::<Vec<_>>().join(",")
    }
}

/// Why a topic's retention and compaction wait, whatever its settings say.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeletionHold {
    /// The metadata was restored, and a missing broker may know newer settings.
    Unreconciled,
    /// The bucket may have newer settings.
    BucketIsAhead,
    /// The replica has lost its assignment without a move.
    Unassigned,
    /// A copy has records that may yet be truncated. They must neither expire nor supersede others.
    Tails,
}

impl TopicSettings {
    pub(crate) fn cleanup(&self) -> Cleanup {
        // A default can change after tiering was enabled.
        Cleanup {
            compacts: self.cleanup_policy.compacts && !self.tier.is_enabled,
            ..self.cleanup_policy
        }
    }

    /// `None` unless the topic is compacted.
    pub(crate) fn compaction(&self, hold: Option<DeletionHold>) -> Option<CompactionPolicy> {
        let unless_held = |ms| hold.map_or(ms, |_| u64::MAX);
        self.cleanup().compacts.then(|| {
            let mut policy = CompactionPolicy::default();
            policy.min_dirty_ratio = self.min_dirty_ratio.0;
            [policy.min_lag_ms, policy.max_lag_ms, policy.delete_retention_ms] =
                [self.min_lag_ms, self.max_lag_ms, self.delete_retention_ms].map(unless_held);
            policy
        })
    }

    /// The limits apply only with the policy `delete`.
    pub(crate) fn retention(&self) -> Retention {
        let deletes = self.cleanup().deletes;
        Retention {
            ms: self.retention_ms.filter(|_| deletes),
            bytes: self.retention_bytes.filter(|_| deletes),
        }
    }

    /// Those of the limits that the brokers apply. A copy's mirror applies the others, as far as the source has deleted.
    pub(crate) fn enforced_retention(&self) -> Retention {
        if self.is_copy { self.copy_retention } else { self.retention() }
    }

    /// The engine's part.
    pub fn log(&self, hold: Option<DeletionHold>) -> LogSettings {
        let retention = hold.map_or(self.enforced_retention(), |_| Retention::default());
        LogSettings {
            segment_bytes: self.segment_bytes,
            segment_ms: self.segment_ms,
            retention_bytes: retention.bytes,
            retention_ms: retention.ms,
            ages_from_append: !self.has_chosen_retention,
            max_message_bytes: self.max_message_bytes,
            timestamp_type: self.timestamp_type,
            memory: self.durability == Durability::Memory,
        }
    }
}

impl TopicConfig {
    /// Without regard to `log.cleanup.policy`.
    pub(crate) fn own_cleanup(&self) -> Cleanup {
        self.over(&TopicSettings::default()).cleanup()
    }

    pub(super) fn compacts_by_choice(&self) -> bool {
        self.is_chosen(POLICY) && self.over(&TopicSettings::default()).cleanup_policy.compacts
    }

    pub(crate) fn check_lags(&self) -> Result<(), TopicConfigError> {
        let TopicSettings {
            min_lag_ms,
            max_lag_ms,
            ..
        } = self.over(&TopicSettings::default());
        if min_lag_ms <= max_lag_ms {
            Ok(())
        } else {
            Err(TopicConfigError::BadValue {
                key: MIN_LAG.to_owned(),
                value: min_lag_ms.to_string(),
                reason: format!("expected at most {MAX_LAG}, which is {max_lag_ms}"),
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Config;

    #[test]
    fn retention_applies_only_with_delete() {
        for (policy, compacts, deletes) in [
            ("delete", false, true),
            ("compact", true, false),
            ("delete, compact", true, true),
            ("", false, false),
        ] {
            let config = TopicConfig::new([(POLICY, policy), ("retention.bytes", "1")]).unwrap();
            let settings = config.over(&TopicSettings::default());
            let log = settings.log(None);
            assert_eq!(settings.compaction(None).is_some(), compacts, "{policy}");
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
        let given = [
            ("log.cleaner.min.compaction.lag.ms", "5"),
            ("log.cleaner.delete.retention.ms", "7"),
        ]
        .map(|(key, value)| (key.to_owned(), value.to_owned()));
        let config = TopicConfig::new([(POLICY, "compact"), ("delete.retention.ms", "9")]).unwrap();
        let policy = config
            .over(&Config::of(&given.into()).topic_defaults)
            .compaction(None)
            .unwrap();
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
