//! The values that protocol version 1 has no place for, as one JSON object in each direction.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::host::clock::{AgreedTime, ClockVote};
use crate::metadata::handovers::{HandoverId, Phase, PlannedHandover};
use crate::metadata::silence::{SilentPeer, Suspect};
use crate::metadata::unreached::UnreachedBrokers;
use crate::settings::held::HeldChange;
use crate::settings::tier::ClosingId;
use crate::wire::{Heartbeat, Reach, Update};
use crate::{LeaderEpoch, NodeId, PartitionId, TopicId};

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct HeartbeatExtension {
    reach: Reach,
    lossy_peers: BTreeSet<NodeId>,
    is_catching_up: bool,
    congested_peers: BTreeSet<NodeId>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    lacks_cpu: bool,
    ready_handovers: BTreeSet<HandoverId>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_draining: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    keeps_spares: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    clock: Option<ClockVote>,
    #[serde(skip_serializing_if = "Option::is_none")]
    silent_peer: Option<SilentPeer>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_rejoining: bool,
}

impl HeartbeatExtension {
    pub(super) fn of(heartbeat: &Heartbeat) -> HeartbeatExtension {
        let latencies = &heartbeat.latencies;
        HeartbeatExtension {
            reach: heartbeat.reach.clone(),
            ready_handovers: heartbeat.ready_handovers.clone(),
            keeps_spares: heartbeat.keeps_spares,
            clock: heartbeat.clock,
            lossy_peers: latencies.lossy_peers.clone(),
            congested_peers: latencies.congested_peers.clone(),
            is_catching_up: latencies.is_catching_up,
            lacks_cpu: latencies.lacks_cpu,
            is_draining: latencies.is_draining,
            silent_peer: latencies.silent_peer,
            is_rejoining: latencies.is_rejoining,
        }
    }

    pub(super) fn add_to(self, heartbeat: &mut Heartbeat) {
        (heartbeat.reach, heartbeat.clock) = (self.reach, self.clock);
        (heartbeat.ready_handovers, heartbeat.keeps_spares) = (self.ready_handovers, self.keeps_spares);
        heartbeat.latencies.lossy_peers = self.lossy_peers;
        heartbeat.latencies.congested_peers = self.congested_peers;
        heartbeat.latencies.is_catching_up = self.is_catching_up;
        heartbeat.latencies.lacks_cpu = self.lacks_cpu;
        heartbeat.latencies.is_draining = self.is_draining;
        heartbeat.latencies.silent_peer = self.silent_peer;
        heartbeat.latencies.is_rejoining = self.is_rejoining;
    }
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct UpdateExtension {
    unreached: UnreachedBrokers,
    slow_broker_keeps_rack: bool,
    /// By the name of a topic in the page.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    held: BTreeMap<String, Box<HeldChange>>,
    /// Likewise.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    closing: BTreeMap<String, ClosingId>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    handovers: Vec<TopicHandovers>,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<AgreedTime>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deposable: Option<Suspect>,
}

/// A stopping broker may hand over thousands of partitions, so each is a short list.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct TopicHandovers {
    topic: [u8; 16],
    /// Id, partition number, leader epoch, successor and phase.
    partitions: Vec<(HandoverId, u32, u32, NodeId, Phase)>,
}

impl TopicHandovers {
    /// They all belong to one topic.
    fn of(handovers: &[PlannedHandover]) -> TopicHandovers {
        let row = |it: &PlannedHandover| (it.id, it.partition.index, it.epoch.0, it.successor, it.phase);
        TopicHandovers {
            topic: handovers[0].partition.topic.0,
            partitions: handovers.iter().map(row).collect(),
        }
    }

    fn into_handovers(self) -> impl Iterator<Item = PlannedHandover> {
        let topic = TopicId(self.topic);
        let handover = move |(id, index, epoch, successor, phase)| PlannedHandover {
            id,
            partition: PartitionId { topic, index },
            epoch: LeaderEpoch(epoch),
            successor,
            phase,
        };
        self.partitions.into_iter().map(handover)
    }
}

impl UpdateExtension {
    pub(super) fn of(update: &Update) -> Option<UpdateExtension> {
        let (page, mut extension) = (&update.metadata, UpdateExtension::default());
        for topic in &page.topics {
            extension
                .held
                .extend(topic.state.held.clone().map(|held| (topic.name.clone(), held)));
            extension
                .closing
                .extend(topic.closing.map(|id| (topic.name.clone(), id)));
        }
        let by_topic = page
            .handovers
            .chunk_by(|a, b| a.partition.topic == b.partition.topic);
        extension.handovers = by_topic.map(TopicHandovers::of).collect();
        extension.unreached = page.unreached.clone();
        extension.slow_broker_keeps_rack = page.slow.is_some_and(|it| it.keeps_rack);
        (extension.time, extension.deposable) = (update.time, update.deposable);
        (extension != UpdateExtension::default()).then_some(extension)
    }

    pub(super) fn add_to(mut self, update: &mut Update) {
        (update.time, update.deposable) = (self.time, self.deposable);
        let page = &mut update.metadata;
        for topic in &mut page.topics {
            topic.state.held = self.held.remove(&topic.name);
            topic.closing = self.closing.remove(&topic.name);
        }
        page.unreached = self.unreached;
        let handovers = self.handovers.into_iter();
        page.handovers = handovers.flat_map(TopicHandovers::into_handovers).collect();
        if let Some(slow) = &mut page.slow {
            slow.keeps_rack = self.slow_broker_keeps_rack;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fields_keep_their_names_and_unknown_ones_are_skipped() {
        let known = r#""reach":{"is_reached":true,"connected":[{"node":2,"id":9}]},"lossy_peers":[3],"is_catching_up":true,"congested_peers":[4],"lacks_cpu":true,"ready_handovers":[5],"is_draining":true,"keeps_spares":true,"silent_peer":{"node":6,"patience_ns":7},"is_rejoining":true"#;
        let heartbeat: HeartbeatExtension =
            serde_json::from_str(&format!(r#"{{{known},"later":1}}"#)).unwrap();
        assert_eq!(serde_json::to_string(&heartbeat).unwrap(), format!("{{{known}}}"));
        let update: UpdateExtension =
            serde_json::from_str(r#"{"later":1,"unreached":{"2":9},"deposable":{"node":3,"epoch":4}}"#)
                .unwrap();
        assert!(update.unreached.contains(NodeId(2)));
        assert_eq!(update.deposable.map(|it| (it.node.0, it.epoch.0)), Some((3, 4)));
        assert_eq!(
            serde_json::from_str::<HeartbeatExtension>("{}").unwrap(),
            HeartbeatExtension::default()
        );
    }
}
