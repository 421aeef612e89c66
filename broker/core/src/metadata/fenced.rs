//! Brokers that are registered but not in session.

use ringfence_protocol::native::BrokerInfo;

use crate::{MonoTime, Now};

/// Longer than a restart, and than the 9 s for which Kafka lists a broker that has crashed.
const RECENT_MS: u64 = 30_000;

/// Each with the time until which it counts as recently fenced.
#[derive(Debug, Default)]
pub(crate) struct FencedBrokers(Vec<(BrokerInfo, MonoTime)>);

impl FencedBrokers {
    pub(crate) fn set(&mut self, now: Now, brokers: Vec<BrokerInfo>) {
        let dated = brokers.into_iter().map(|broker| {
            let known = self
                .0
                .iter()
                .find(|(known, _)| (known.node, known.generation) == (broker.node, broker.generation));
            (
                broker,
                known.map_or(now.instant().after_ms(RECENT_MS), |(_, until)| *until),
            )
        });
        self.0 = dated.collect();
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &BrokerInfo> {
        self.0.iter().map(|(broker, _)| broker)
    }

    pub(crate) fn recent(&self, mono: MonoTime) -> impl Iterator<Item = &BrokerInfo> {
        self.0
            .iter()
            .filter(move |(_, until)| mono < *until)
            .map(|(broker, _)| broker)
    }
}

#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
pub struct RegisteredBrokers {
    pub(crate) live: Vec<BrokerInfo>,
    pub(crate) fenced: Vec<BrokerInfo>,
}

impl RegisteredBrokers {
    pub fn iter(&self) -> impl Iterator<Item = &BrokerInfo> {
        self.live.iter().chain(&self.fenced)
    }
}

#[cfg(test)]
impl From<Vec<BrokerInfo>> for RegisteredBrokers {
    fn from(live: Vec<BrokerInfo>) -> RegisteredBrokers {
        RegisteredBrokers {
            live,
            fenced: Vec::new(),
        }
    }
}
