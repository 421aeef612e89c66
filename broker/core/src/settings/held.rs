//! Changes that a recovery has held back, and the limits by which they are judged. The gate itself is `metadata::topic::gate`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::agreement::{self, Rule, combine};
use super::compaction::POLICY;
use super::deletion::Deletes;
use super::live::Overrides;
use super::stored::StoredHeldChange;
use super::tier::TierState;
use super::topic::TOPIC_KEYS;
use super::{TopicConfig, TopicSettings};

/// Where a held change came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// One broker's copy of the metadata, which the other brokers do not bear out.
    BrokerCopy,
    /// Metadata from a backup, where the bucket has newer settings.
    OutdatedBackup,
    /// A default that a broker's configuration no longer gives.
    #[serde(alias = "missing_file")]
    MissingSetting,
}

impl Cause {
    /// Completes "It comes from".
    pub fn origin(self) -> &'static str {
        match self {
            Cause::BrokerCopy => {
                "a broker's copy of the metadata, which may belong to a clone of this cluster"
            }
            Cause::OutdatedBackup => "a backup that is older than the settings in the bucket",
            Cause::MissingSetting => {
                "a setting that the configuration file, the environment or the flags no longer give"
            }
        }
    }
}

/// What a recovery would have done to a topic or to a broker's defaults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredHeldChange", into = "StoredHeldChange")]
pub struct HeldChange {
    pub cause: Cause,
    /// `None` returns a setting to its default.
    pub settings: BTreeMap<String, Option<String>>,
    /// The state with which the topic's tiering would end, which empties its part of the bucket.
    pub tier: Option<TierState>,
    pub deletes_topic: bool,
}

impl HeldChange {
    pub(crate) fn new(cause: Cause) -> HeldChange {
        HeldChange {
            cause,
            settings: BTreeMap::new(),
            tier: None,
            deletes_topic: false,
        }
    }
}

/// The values that decide what a topic's replicas delete, as [ranks](super::agreement).
#[derive(Debug, Clone, Default)]
pub(crate) struct Limits(BTreeMap<&'static str, u64>);

fn rules() -> impl Iterator<Item = (Rule, Deletes)> {
    let rows = TOPIC_KEYS.iter();
    rows.filter(|row| row.deletes.is_limit() || row.deletes == Deletes::ByElection)
        .filter_map(|row| Some((agreement::rule(row.name)?, row.deletes)))
}

impl Limits {
    /// Built-in defaults fill in what `rank` lacks.
    pub(crate) fn new(rank: impl Fn(&'static str) -> Option<u64>) -> Limits {
        let built_in = TopicSettings::default();
        let mut limits = Limits::default();
        for (rule, _) in rules() {
            limits
                .0
                .insert(rule.key, rank(rule.key).unwrap_or_else(|| rule.get(&built_in)));
        }
        limits
    }

    /// These defaults, with a topic's overrides.
    pub(crate) fn under(&self, config: &TopicConfig) -> Limits {
        let mut limits = self.clone();
        limits.read(config.overrides());
        limits
    }

    pub(crate) fn with(mut self, settings: &Overrides) -> Limits {
        self.read(settings.iter().map(|(key, value)| (&**key, &**value)));
        self
    }

    /// The settings that a topic with `config` over these defaults needs to keep as much as replicas that follow `kept`.
    pub(crate) fn corrections(
        &self,
        config: &TopicConfig,
        kept: &Limits,
    ) -> Vec<(&'static str, Option<String>)> {
        let own = self.under(config);
        let in_use = rules().filter(|(_, deletes)| own.is_in_use(*deletes));
        let corrections = in_use.filter_map(|(rule, _)| {
            let ranks = [own.0[rule.key], kept.0[rule.key]];
            let rank = combine(rule.key, ranks).filter(|rank| *rank != ranks[0])?;
            // A value of its own would keep the topic from following later changes of the default.
            Some((rule.key, (rank != self.0[rule.key]).then(|| rule.show_rank(rank))))
        });
        corrections.collect()
    }

    fn read<'a>(&mut self, values: impl Iterator<Item = (&'a str, &'a str)>) {
        for (key, value) in values {
            if let Some((own, rule)) = self.0.get_mut(key).zip(agreement::rule(key)) {
                *own = rule.rank_of(value).unwrap_or(*own);
            }
        }
    }

    /// Whether a setting of this kind has an effect under the cleanup policy.
    fn is_in_use(&self, deletes: Deletes) -> bool {
        let policy = agreement::rule(POLICY).map(|rule| rule.show_rank(self.0[POLICY]));
        let has = |word| policy.as_ref().is_none_or(|it| it.contains(word));
        match deletes {
            Deletes::ByAge | Deletes::BySize => has("delete"),
            Deletes::ByCompaction => has("compact"),
            _ => true,
        }
    }
}
