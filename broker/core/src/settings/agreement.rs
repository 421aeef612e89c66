//! The settings that all brokers of a cluster must use alike: the rows that are marked `agreed`.
//!
//! Each is a number at a position in the profile that a broker reports to the controller, which [combines](combine) them.
//! Positions are part of the protocol: never change one, and give a new row the next after the last [`Extra`].

use std::sync::LazyLock;

use super::compaction::POLICY;
use super::deletion::TOPIC_DELETION;
use super::topic::{Ranking, TOPIC_KEYS, TopicKey};
use super::{Config, KEYS, TopicConfig, TopicSettings};
use crate::Canary;

const FIRST_EXTRA: u32 = 100;

/// The defaults that the controller's own broker has a say in, in the order of their positions.
pub(crate) static RULES: LazyLock<Vec<Rule>> = LazyLock::new(|| {
    topic_rules()
        .filter(|rule| rule.position() < FIRST_EXTRA)
        .collect()
});

/// In the order of their positions.
pub(crate) static EXTRAS: LazyLock<Vec<Extra>> = LazyLock::new(|| {
    let options = topic_rules().filter(|rule| rule.position() >= FIRST_EXTRA);
    let options = options.map(|rule| Extra {
        key: rule.key,
        position: rule.position(),
        kind: Kind::Topic(rule),
    });
    let others = KEYS.iter().filter_map(|key| {
        let (position, value) = key.agreement?;
        Some(Extra {
            key: key.name,
            position,
            kind: Kind::Broker(value),
        })
    });
    let mut extras: Vec<Extra> = options.chain(others).collect();
    extras.sort_by_key(|extra| extra.position);
    extras
});

/// The rule for the default of a topic setting.
pub fn rule(key: &str) -> Option<Rule> {
    topic_rules().find(|rule| rule.key == key)
}

/// The value of any agreed setting that has this rank.
pub(crate) fn show(key: &str, rank: u64) -> Option<String> {
    let of_extra = || Some(EXTRAS.iter().find(|extra| extra.key == key)?.show(rank));
    rule(key).map(|rule| rule.show_rank(rank)).or_else(of_extra)
}

/// The rank that applies among these: it keeps every record that any of them keeps. That is the largest, except for the
/// cleanup policy. Retention and compaction delete different records, so each runs only if all ranks have it.
pub(crate) fn combine(key: &str, ranks: impl IntoIterator<Item = u64>) -> Option<u64> {
    let is_set = key == POLICY && !Canary::CompactOutranksDelete.is_on();
    ranks
        .into_iter()
        .reduce(|all, rank| if is_set { all | rank } else { all.max(rank) })
}

/// The least rank that `other` must be combined with to keep all that `rank` keeps; `None` if it does so alone.
pub(crate) fn excess(key: &str, rank: u64, other: u64) -> Option<u64> {
    let excess = if key == POLICY { rank & !other } else { rank };
    (combine(key, [rank, other]) != Some(other)).then_some(excess)
}

fn topic_rules() -> impl Iterator<Item = Rule> {
    TOPIC_KEYS.iter().filter_map(|row| {
        Some(Rule {
            key: row.name,
            row,
            ranking: row.field.ranking?,
        })
    })
}

/// The default of a topic setting.
pub struct Rule {
    pub(crate) key: &'static str,
    row: &'static TopicKey,
    ranking: Ranking,
}

impl Rule {
    pub(crate) fn position(&self) -> u32 {
        self.ranking.position
    }

    pub(crate) fn get(&self, defaults: &TopicSettings) -> u64 {
        (self.ranking.get)(defaults)
    }

    pub(crate) fn set(&self, defaults: &mut TopicSettings, rank: u64) {
        (self.ranking.set)(defaults, rank);
    }

    pub(crate) fn show(&self, defaults: &TopicSettings) -> String {
        self.row.show(defaults)
    }

    /// The value that applies unless a broker is configured.
    pub fn built_in(&self) -> &'static str {
        self.row.default
    }

    /// `None` for an invalid value.
    pub(crate) fn rank_of(&self, text: &str) -> Option<u64> {
        let mut values = TopicSettings::default();
        self.row.set(&mut values, text).ok()?;
        Some(self.get(&values))
    }

    pub(crate) fn show_rank(&self, rank: u64) -> String {
        let mut values = TopicSettings::default();
        self.set(&mut values, rank);
        self.show(&values)
    }
}

/// A setting that the controller knows only from the brokers' profiles.
pub(crate) struct Extra {
    pub(crate) key: &'static str,
    pub(crate) position: u32,
    kind: Kind,
}

enum Kind {
    Topic(Rule),
    Broker(fn(&Config) -> u64),
}

impl Extra {
    pub(crate) fn get(&self, settings: &Config) -> u64 {
        match &self.kind {
            Kind::Topic(rule) => rule.get(&settings.topic_defaults),
            Kind::Broker(value) => value(settings),
        }
    }

    pub(crate) fn show(&self, rank: u64) -> String {
        match &self.kind {
            Kind::Topic(rule) => rule.show_rank(rank),
            Kind::Broker(_) if self.key == TOPIC_DELETION => (rank == 0).to_string(),
            Kind::Broker(_) => rank.to_string(),
        }
    }

    /// Whether it is a topic setting that has an effect on this topic.
    pub(crate) fn applies_to(&self, topic: &TopicConfig, defaults: &TopicSettings) -> bool {
        matches!(&self.kind, Kind::Topic(rule) if !rule.row.is_of_compaction || self.key == POLICY || topic.over(defaults).cleanup().compacts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_those_that_other_releases_use() {
        let rules = RULES.iter().map(|rule| (rule.position(), rule.key));
        let extras = EXTRAS.iter().map(|extra| (extra.position, extra.key));
        let all: Vec<_> = rules.chain(extras).collect();
        let released = [
            (1, "retention.ms"),
            (2, "retention.bytes"),
            (3, "segment.bytes"),
            (4, "segment.ms"),
            (5, "max.message.bytes"),
            (6, "min.insync.replicas"),
            (7, "message.timestamp.type"),
            (8, "message.timestamp.before.max.ms"),
            (9, "message.timestamp.after.max.ms"),
            (10, "unclean.leader.election.enable"),
            (11, "durability"),
            (100, "delete.retention.ms"),
            (101, "min.compaction.lag.ms"),
            (102, "max.compaction.lag.ms"),
            (103, "min.cleanable.dirty.ratio"),
            (104, "default.replication.factor"),
            (105, "offsets.topic.replication.factor"),
            (106, "num.partitions"),
        ];
        assert_eq!(all[..released.len()], released);
        assert!(all.is_sorted_by(|earlier, later| earlier.0 < later.0), "{all:?}");
    }
}
