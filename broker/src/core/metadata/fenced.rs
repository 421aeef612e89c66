//! Brokers that are registered but not in session.
//!
//! Protocol version 1 lists only live brokers. A fenced one travels in that list with a shard count of 0, and only to
//! brokers that report a [stamp](super::stamp).

use ringfence_engine::types::Now;

use crate::protocol::native::BrokerInfo;

/// Longer than a restart, and than the 9 s for which Kafka lists a broker that has crashed.
const RECENT_MS: u64 = 30_000;

/// Each with the time until which it counts as recently fenced.
#[derive(Debug, Default)]
pub(crate) struct FencedBrokers(Vec<(BrokerInfo, u64)>);

impl FencedBrokers {
    pub(crate) fn set(&mut self, now: Now, brokers: Vec<BrokerInfo>) {
        let dated = brokers.into_iter().map(|broker| {
            let known = self
                .0
                .iter()
                .find(|(known, _)| (known.node, known.generation) == (broker.node, broker.generation));
            (broker, known.map_or(now.after_ms(RECENT_MS), |(_, until)| *until))
        });
        self.0 = dated.collect();
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &BrokerInfo> {
        self.0.iter().map(|(broker, _)| broker)
    }

    pub(crate) fn recent(&self, mono: u64) -> impl Iterator<Item = &BrokerInfo> {
        self.0
            .iter()
            .filter(move |(_, until)| mono < *until)
            .map(|(broker, _)| broker)
    }
}

pub(crate) fn mark(broker: &BrokerInfo) -> BrokerInfo {
    BrokerInfo {
        shards: 0,
        ..broker.clone()
    }
}

/// Splits a list into its live and its fenced brokers.
pub(crate) fn split(brokers: Vec<BrokerInfo>) -> (Vec<BrokerInfo>, Vec<BrokerInfo>) {
    brokers.into_iter().partition(|broker| broker.shards > 0)
}
