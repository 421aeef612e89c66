//! The target replication factor of a topic that was created with the default factor while there were too few brokers.

use ringfence_protocol::native::CreateTopic;
use ringfence_protocol::topic_name::is_internal_topic;
use serde::{Deserialize, Serialize};

use super::Config;

/// The meaning of factor 0, given enough brokers.
pub(crate) const DEFAULT_REPLICAS: u16 = 3;
pub const MIN_ISR: &str = "min.insync.replicas";
pub(crate) const DEFAULT_FACTOR: &str = "default.replication.factor";
pub(crate) const OFFSETS_FACTOR: &str = "offsets.topic.replication.factor";

/// Stored in the topic's record until the goal is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaGoal {
    pub(crate) replicas: u16,
    /// The explicitly configured factor. Fewer replicas are a shortfall even while there are too few brokers.
    pub(crate) configured: u16,
    /// `min.insync.replicas` was not set, so it rises with the number of replicas.
    pub(crate) derives_min_isr: bool,
}

impl ReplicaGoal {
    /// Marks an offsets topic whose replicas an operator has reduced. Without a goal it would get the default one.
    pub(crate) const NONE: ReplicaGoal = ReplicaGoal {
        replicas: 0,
        configured: 0,
        derives_min_isr: false,
    };

    /// The number of replicas that a partition should have with this many brokers.
    pub(crate) fn due(self, brokers: usize) -> usize {
        usize::from(self.replicas)
            .min(brokers)
            .max(self.configured.into())
    }
}

/// The configured default replication factors; 0 is unset.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Factors {
    pub(crate) default: u16,
    pub(crate) offsets: u16,
}

impl Factors {
    pub(crate) fn new(settings: &Config) -> Factors {
        Factors {
            default: settings.cluster.replication_factor,
            offsets: settings.groups.replication_factor,
        }
    }

    /// The goal of a topic that chooses neither its factor nor its minimum ISR.
    pub(crate) fn goal(self, topic: &str) -> ReplicaGoal {
        let (replicas, configured) = match (is_internal_topic(topic), self.offsets, self.default) {
            (true, 0, default) => (default.max(DEFAULT_REPLICAS), default),
            (true, own, _) | (false, _, own @ 1..) => (own, own),
            (false, _, 0) => (DEFAULT_REPLICAS, 0),
        };
        ReplicaGoal {
            replicas,
            configured,
            derives_min_isr: true,
        }
    }

    /// The factor of a new topic that chooses none, in a cluster. A configured factor that cannot be met is refused
    /// later, except for the internal topics, for which no client could choose another.
    pub(crate) fn initial(self, topic: &str, brokers: impl FnOnce() -> u16) -> u16 {
        let goal = self.goal(topic);
        if goal.configured == 0 || is_internal_topic(topic) {
            brokers().clamp(1, goal.replicas)
        } else {
            goal.replicas
        }
    }

    /// The goal of a new topic that gets `factor` replicas, if that is less than its default.
    pub(crate) fn shortfall(self, request: &CreateTopic, factor: u16) -> Option<ReplicaGoal> {
        let is_default = request.replication_factor == 0 && request.assignment.is_empty();
        let goal = ReplicaGoal {
            derives_min_isr: request.settings.iter().all(|setting| setting.key != MIN_ISR),
            ..self.goal(&request.name)
        };
        (is_default && factor < goal.replicas).then_some(goal)
    }
}

/// Logs that a new topic has fewer replicas than a setting asks for.
pub(crate) fn warn_of_shortfall(topic: &str, replicas: u16, goal: Option<ReplicaGoal>) {
    if let Some(configured) = goal
        .map(|goal| goal.configured)
        .filter(|configured| *configured > replicas)
    {
        tracing::warn!(
            topic,
            replicas,
            configured,
            "too few brokers for the default replication factor (default.replication.factor, or \
             offsets.topic.replication.factor for the offsets topic); replicas are added when brokers join"
        );
    }
}
