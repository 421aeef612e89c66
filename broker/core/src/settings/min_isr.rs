//! The `min.insync.replicas` of a topic that has not chosen one.

use ringfence_protocol::topic_name::is_internal_topic;

use super::goal::MIN_ISR;
use super::{TopicConfig, ValueSource};

/// The brokers' default.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MinIsrDefault {
    pub(crate) replicas: u32,
    /// It was stored for the cluster, so even 1 applies to topics with three replicas.
    pub(crate) is_stored: bool,
}

impl MinIsrDefault {
    /// The value for a partition with `factor` replicas. It never exceeds that factor.
    pub(crate) fn for_factor(self, topic: &str, factor: u16) -> u32 {
        let (factor, is_internal) = (u32::from(factor.max(1)), is_internal_topic(topic));
        let least = if factor >= 3 && (is_internal || !self.is_stored) { 2 } else { 1 };
        // Whatever users' topics ask for, groups and transactions survive the loss of a minority.
        let most = if is_internal { factor / 2 + 1 } else { factor };
        self.replicas.clamp(least, most)
    }

    /// Makes a topic inherit its value where that is not the default.
    pub(crate) fn apply(self, topic: &str, factor: u16, config: &mut TopicConfig) {
        let replicas = self.for_factor(topic, factor);
        if replicas != self.replicas && !config.is_chosen(MIN_ISR) {
            config.inherit(MIN_ISR, replicas, ValueSource::ReplicationFactor);
        }
    }
}

#[cfg(test)]
mod tests {
    use ringfence_protocol::topic_name::OFFSETS_TOPIC;

    use super::*;

    #[test]
    fn it_follows_the_default_within_the_factor() {
        for (topic, replicas, is_stored, by_factor) in [
            ("t", 1, false, [1, 1, 2, 2, 2]),
            ("t", 1, true, [1, 1, 1, 1, 1]),
            ("t", 2, true, [1, 2, 2, 2, 2]),
            ("t", 1000, false, [1, 2, 3, 4, 5]),
            (OFFSETS_TOPIC, 1, true, [1, 1, 2, 2, 2]),
            (OFFSETS_TOPIC, 1000, true, [1, 2, 2, 3, 3]),
        ] {
            let default = MinIsrDefault { replicas, is_stored };
            assert_eq!(
                [1, 2, 3, 4, 5].map(|factor| default.for_factor(topic, factor)),
                by_factor
            );
        }
    }
}
