//! What a topic's cleanup settings mean for its log.

use std::collections::BTreeSet;

use ringfence_engine::partition::compaction::CompactionPolicy;
use ringfence_engine::store::LogSettings;

use super::{TopicConfig, TopicConfigError, TopicOptions, TopicSettings};

pub const POLICY: &str = "cleanup.policy";
const MIN_LAG: &str = "min.compaction.lag.ms";
const MAX_LAG: &str = "max.compaction.lag.ms";

/// `cleanup.policy`. With neither, records stay for ever.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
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

    /// Without spaces and repetitions, in the given order.
    pub(super) fn canonical(text: &str) -> String {
        let mut seen = BTreeSet::new();
        let items = text.split(',').map(str::trim).filter(|item| seen.insert(*item));
        items.collect::<Vec<_>>().join(",")
    }
}

impl TopicConfig {
    /// Without regard to `log.cleanup.policy`.
    pub(crate) fn own_cleanup(&self) -> Cleanup {
        self.cleanup(TopicOptions::built_in())
    }

    pub(crate) fn cleanup(&self, defaults: &TopicOptions) -> Cleanup {
        let cleanup = self.options().cleanup.over(defaults.cleanup);
        // A default can change after tiering was enabled.
        Cleanup {
            compacts: cleanup.compacts && !self.tier().is_enabled,
            ..cleanup
        }
    }

    pub(super) fn compacts_by_choice(&self) -> bool {
        self.is_chosen(POLICY) && self.options().cleanup.over(Cleanup::DELETE.into()).compacts
    }

    /// `None` unless the topic is compacted.
    pub(crate) fn compaction(&self, defaults: TopicOptions) -> Option<CompactionPolicy> {
        let mut policy = self.cleanup(&defaults).compacts.then(|| self.tuned(&defaults))?;
        if self.is_suspended {
            (policy.min_lag_ms, policy.max_lag_ms, policy.delete_retention_ms) =
                (u64::MAX, u64::MAX, u64::MAX);
        }
        Some(policy)
    }

    fn tuned(&self, defaults: &TopicOptions) -> CompactionPolicy {
        let (own, mut policy) = (self.options(), CompactionPolicy::default());
        policy.min_dirty_ratio = own.min_dirty_ratio.over(defaults.min_dirty_ratio).0;
        policy.min_lag_ms = own.min_lag_ms.over(defaults.min_lag_ms);
        policy.max_lag_ms = own.max_lag_ms.over(defaults.max_lag_ms);
        policy.delete_retention_ms = own.delete_retention_ms.over(defaults.delete_retention_ms);
        policy
    }

    /// The engine's part of `settings`: retention applies only with the policy `delete`.
    pub fn log(&self, settings: &TopicSettings, defaults: &TopicOptions) -> LogSettings {
        let mut log = settings.log();
        log.ages_from_append = self.ages_from_append(defaults);
        if !self.cleanup(defaults).deletes || self.is_suspended {
            (log.retention_ms, log.retention_bytes) = (None, None);
        }
        log
    }

    pub(crate) fn check_lags(&self) -> Result<(), TopicConfigError> {
        let CompactionPolicy {
            min_lag_ms,
            max_lag_ms,
            ..
        } = self.tuned(TopicOptions::built_in());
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
    use crate::settings::BrokerSettings;

    #[test]
    fn retention_applies_only_with_delete() {
        for (policy, compacts, deletes) in [
            ("delete", false, true),
            ("compact", true, false),
            ("delete, compact", true, true),
            ("", false, false),
        ] {
            let config = TopicConfig::new([(POLICY, policy), ("retention.bytes", "1")]).unwrap();
            let log = config.log(&config.over(&TopicSettings::default()), TopicOptions::built_in());
            assert_eq!(
                config.compaction(*TopicOptions::built_in()).is_some(),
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
        let given = [
            ("log.cleaner.min.compaction.lag.ms", "5"),
            ("log.cleaner.delete.retention.ms", "7"),
        ]
        .map(|(key, value)| (key.to_owned(), value.to_owned()));
        let config = TopicConfig::new([(POLICY, "compact"), ("delete.retention.ms", "9")]).unwrap();
        let policy = config
            .compaction(BrokerSettings::of(&given.into()).topic.options)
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
