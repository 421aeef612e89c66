//! The values that protocol version 1 has no place for, as one JSON object in each direction.
//!
//! A new value gets a named field here. Readers skip the fields that they do not know, and give missing ones their default.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_protocol::native::ControllerEpoch;
use serde::{Deserialize, Serialize};

use super::{Heartbeat, Reach, RemoteStart, Update};
use crate::host::clock::{AgreedTime, ClockVote};
use crate::metadata::handovers::{HandoverId, Phase, PlannedHandover};
use crate::metadata::silence::{SilentPeer, Suspect};
use crate::metadata::unreached::UnreachedBrokers;
use crate::settings::held::HeldChange;
use crate::settings::lifetimes::Lifetimes;
use crate::settings::tier::ClosingId;
use crate::{LeaderEpoch, NodeId, Offset, PartitionId, TopicId};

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
    /// Of the logs that it reports.
    #[serde(skip_serializing_if = "RemoteStarts::is_empty")]
    remote_starts: RemoteStarts,
}

/// Partition number, generation, offset, and whether that is inherited.
type StartRow = (u32, u32, u64, bool);

/// By topic. A message may have thousands, so each is a short list.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct RemoteStarts(Vec<([u8; 16], Vec<StartRow>)>);

impl RemoteStarts {
    fn of(starts: impl Iterator<Item = (PartitionId, Option<RemoteStart>)>) -> RemoteStarts {
        let mut topics = BTreeMap::<_, Vec<StartRow>>::new();
        for (id, start) in starts.filter_map(|(id, start)| Some((id, start?))) {
            let row = (id.index, start.generation, start.offset.0, start.is_inherited);
            topics.entry(id.topic.0).or_default().push(row);
        }
        RemoteStarts(topics.into_iter().collect())
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn by_partition(self) -> BTreeMap<PartitionId, RemoteStart> {
        let mut starts = BTreeMap::new();
        for (topic, rows) in self.0 {
            starts.extend(rows.into_iter().map(|(index, generation, offset, is_inherited)| {
                let (topic, offset) = (TopicId(topic), Offset(offset));
                (
                    PartitionId { topic, index },
                    RemoteStart {
                        generation,
                        offset,
                        is_inherited,
                    },
                )
            }));
        }
        starts
    }
}

impl HeartbeatExtension {
    pub(super) fn of(
        Heartbeat {
            reach,
            latencies,
            ready_handovers,
            keeps_spares,
            clock,
            logs,
            ..
        }: &Heartbeat,
    ) -> HeartbeatExtension {
        HeartbeatExtension {
            reach: reach.clone(),
            ready_handovers: ready_handovers.clone(),
            keeps_spares: *keeps_spares,
            clock: *clock,
            lossy_peers: latencies.lossy_peers.clone(),
            congested_peers: latencies.congested_peers.clone(),
            is_catching_up: latencies.is_catching_up,
            lacks_cpu: latencies.lacks_cpu,
            is_draining: latencies.is_draining,
            silent_peer: latencies.silent_peer,
            is_rejoining: latencies.is_rejoining,
            remote_starts: RemoteStarts::of(logs.iter().map(|it| (it.partition, it.remote_start))),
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
        let starts = self.remote_starts.by_partition();
        for log in &mut heartbeat.logs {
            log.remote_start = starts.get(&log.partition).copied();
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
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
    deposable: Option<Deposable>,
    /// Of its log requests.
    #[serde(skip_serializing_if = "RemoteStarts::is_empty")]
    remote_starts: RemoteStarts,
    #[serde(skip_serializing_if = "Option::is_none")]
    lifetimes: Option<Lifetimes>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Deposable {
    node: NodeId,
    epoch: u32,
}

/// A stopping broker may hand over thousands of partitions, so each is a short list.
#[derive(Debug, Serialize, Deserialize)]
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
    pub(super) fn of(
        Update {
            metadata: page,
            time,
            deposable,
            log_requests,
            ..
        }: &Update,
    ) -> Option<UpdateExtension> {
        let slow_broker_keeps_rack = page.slow.is_some_and(|it| it.keeps_rack);
        let topics = page.topics.iter();
        let held: BTreeMap<_, _> = topics
            .filter_map(|it| it.state.held.clone().map(|held| (it.name.clone(), held)))
            .collect();
        let closed = page
            .topics
            .iter()
            .filter_map(|it| it.closing.map(|id| (it.name.clone(), id)));
        let closing: BTreeMap<_, _> = closed.collect();
        let by_topic = page
            .handovers
            .chunk_by(|a, b| a.partition.topic == b.partition.topic);
        let lifetimes = Some(page.lifetimes).filter(|it| *it != Lifetimes::default());
        let remote_starts = RemoteStarts::of(log_requests.iter().map(|it| (it.partition, it.remote_start)));
        let is_empty = remote_starts.is_empty()
            && page.unreached.is_empty()
            && held.is_empty()
            && closing.is_empty()
            && page.handovers.is_empty()
            && lifetimes.is_none();
        (!is_empty || slow_broker_keeps_rack || time.is_some() || deposable.is_some()).then(|| {
            UpdateExtension {
                deposable: deposable.map(|it| Deposable {
                    node: it.node,
                    epoch: it.epoch.0,
                }),
                time: *time,
                lifetimes,
                handovers: by_topic.map(TopicHandovers::of).collect(),
                held,
                closing,
                remote_starts,
                slow_broker_keeps_rack,
                unreached: page.unreached.clone(),
            }
        })
    }

    pub(super) fn add_to(
        mut self,
        Update {
            metadata: page,
            time,
            deposable,
            log_requests,
            ..
        }: &mut Update,
    ) {
        *time = self.time;
        let starts = self.remote_starts.by_partition();
        for request in log_requests {
            request.remote_start = starts.get(&request.partition).copied();
        }
        *deposable = self.deposable.map(|it| Suspect {
            node: it.node,
            epoch: ControllerEpoch(it.epoch),
        });
        for topic in &mut page.topics {
            topic.state.held = self.held.remove(&topic.name);
            topic.closing = self.closing.remove(&topic.name);
        }
        page.unreached = self.unreached;
        page.lifetimes = self.lifetimes.unwrap_or_default();
        page.handovers = self
            .handovers
            .into_iter()
            .flat_map(TopicHandovers::into_handovers)
            .collect::<Vec<_>>();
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
        let known = r#""reach":{"is_reached":true,"connected":[{"node":2,"id":9}]},"lossy_peers":[3],"is_catching_up":true,"congested_peers":[4],"lacks_cpu":true,"ready_handovers":[5],"is_draining":true,"keeps_spares":true,"silent_peer":{"node":6,"patience_ns":7},"is_rejoining":true,"remote_starts":[[[1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1],[[2,3,4,false]]]]"#;
        let heartbeat: HeartbeatExtension =
            serde_json::from_str(&format!(r#"{{{known},"later":1}}"#)).unwrap();
        assert_eq!(serde_json::to_string(&heartbeat).unwrap(), format!("{{{known}}}"));
        let update: UpdateExtension = serde_json::from_str(r#"{"later":1,"unreached":{"2":9}}"#).unwrap();
        assert!(update.unreached.contains(NodeId(2)));
        assert_eq!(
            serde_json::from_str::<HeartbeatExtension>("{}").unwrap(),
            HeartbeatExtension::default()
        );
    }
}
