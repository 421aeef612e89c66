//! `topic.memory.bytes`: what topics take of a broker's memory without their records.

use ringfence_protocol::topic_name::is_internal_topic;

use super::topic::Topic;
use super::topic::rules::NewTopic;
use super::validation::TopicError;
use crate::limits::budget::{Budget, Budgets};
use crate::settings::TopicConfigError;
use crate::settings::memory::{StateKind, TOPIC_MEMORY};

/// Every broker has the metadata of all topics and partitions.
const TOPIC_BYTES: usize = 4 << 10;
const PARTITION_BYTES: usize = 512;
/// A setting is in the metadata store, the controller, the broker's view and its stored copy, and in messages between them.
const SETTING_COPIES: usize = 6;
/// An idle replica, on the broker that hosts it.
const REPLICA_BYTES: usize = 8 << 10;

/// What the memory of a topic depends on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TopicShape {
    is_internal: bool,
    settings_bytes: usize,
    partitions: u32,
    factor: u16,
}

impl TopicShape {
    pub(crate) fn of(topic: &Topic) -> TopicShape {
        let own = topic
            .config
            .overrides()
            .map(|(key, value)| key.len() + value.len());
        let state = topic.state.settings().map(|(key, value)| key.len() + value.len());
        TopicShape {
            is_internal: is_internal_topic(&topic.name),
            settings_bytes: own.chain(state).sum(),
            partitions: topic.partitions.len() as u32,
            factor: topic
                .partitions
                .first()
                .map_or(1, |first| first.replicas.len() as u16),
        }
    }

    pub(crate) fn of_new(new: &NewTopic) -> TopicShape {
        TopicShape {
            partitions: new.partitions,
            factor: new.factor,
            ..TopicShape::of(&new.topic)
        }
    }

    pub(crate) fn with_partitions(self, partitions: u32) -> TopicShape {
        TopicShape { partitions, ..self }
    }

    /// How much more it weighs than `before`.
    pub(crate) fn growth(self, before: Option<TopicShape>, brokers: u16) -> usize {
        self.weight(brokers)
            .saturating_sub(before.map_or(0, |it| it.weight(brokers)))
    }

    /// Bytes on each of `brokers`, if replicas are spread evenly. The fixed part covers ordinary settings, so they can
    /// change at the limit. Internal topics are free, so that groups and transactions can start there.
    pub(crate) fn weight(self, brokers: u16) -> usize {
        if self.is_internal {
            return 0;
        }
        let replicas =
            REPLICA_BYTES * usize::from(self.factor) / usize::from(brokers.max(self.factor).max(1));
        TOPIC_BYTES.max(SETTING_COPIES * self.settings_bytes)
            + self.partitions as usize * (PARTITION_BYTES + replicas)
    }
}

#[derive(Debug, Clone)]
pub struct TopicBudget(Budget);

impl Default for TopicBudget {
    fn default() -> TopicBudget {
        TopicBudget::new(&Budgets::default())
    }
}

impl TopicBudget {
    pub fn new(budgets: &Budgets) -> TopicBudget {
        TopicBudget(budgets.topics.clone())
    }

    pub(crate) fn fits(&self, used: usize, growth: usize) -> bool {
        growth == 0 || used + growth <= self.0.limit()
    }

    pub(crate) fn check(&self, used: usize, growth: usize) -> Result<(), TopicError> {
        if self.fits(used, growth) {
            return Ok(());
        }
        self.0.count_refusal();
        Err(TopicError::Config(TopicConfigError::BadValue {
            key: TOPIC_MEMORY.to_owned(),
            value: self.0.limit().to_string(),
            reason: format!(
                "topics use {used} bytes and this needs {growth} more; {}",
                StateKind::Topics.refusal()
            ),
        }))
    }
}

/// The weight of a single node's topics, which takes a pass over its store to find.
#[derive(Debug, Clone, Copy, Default)]
pub(super) enum TopicTotal {
    #[default]
    Unknown,
    AtMost(usize),
    Exactly(usize),
}

impl TopicTotal {
    pub(super) fn on_deletion(&mut self) {
        if let TopicTotal::Exactly(used) = *self {
            *self = TopicTotal::AtMost(used);
        }
    }

    /// Admits growth. `measure` is called only if the result depends on it.
    pub(super) fn admit(
        &mut self,
        budget: &TopicBudget,
        growth: usize,
        measure: impl FnOnce() -> Result<usize, TopicError>,
    ) -> Result<(), TopicError> {
        let used = match *self {
            TopicTotal::Exactly(used) => used,
            TopicTotal::AtMost(used) if budget.fits(used, growth) => used,
            _ => measure()?,
        };
        let result = budget.check(used, growth);
        *self = match result {
            Ok(()) => TopicTotal::AtMost(used + growth),
            Err(_) => TopicTotal::Exactly(used),
        };
        result
    }
}
