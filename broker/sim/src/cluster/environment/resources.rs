//! Nodes that run out of space or descriptors, or whose file system refuses new files.

use std::collections::BTreeMap;

use ringfence_core::metadata::records::PartitionRecord;
use ringfence_engine::io::DiskError;
use ringfence_engine::io::fault::{Fault, FaultKind, OpKind, When};
use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::Workload;
use crate::Violation;
use crate::cluster::{Cluster, SECOND};

const READ_ONLY: DiskError = DiskError::Denied(30);
/// Longer than the delay before leadership returns to the preferred leader.
const WATCH_NS: u64 = 6 * SECOND;

/// The end time of each node's shortage. A restart also ends it.
#[derive(Default)]
pub(super) struct Resources(BTreeMap<NodeId, u64>);

impl Cluster {
    fn has_exhausted_shard(&self, node: NodeId) -> bool {
        let mut shards = self.hosts[&node]
            .process
            .iter()
            .flat_map(|process| process.stats());
        shards.any(|stats| stats.shortage().is_some())
    }

    pub(super) fn exhaust(&mut self, node: NodeId, until: u64) {
        let (kind, room) = (
            self.environment.rng.below(6),
            self.environment.rng.below(4) * 40_000,
        );
        let Some(process) = self.process(node) else { return };
        let fault = |error, operation| Fault::new(FaultKind::Error(error), When::From(0)).kind(operation);
        let name = match kind {
            0 => {
                process
                    .disk
                    .add_fault(fault(DiskError::TooManyFiles, OpKind::Open));
                process
                    .disk
                    .add_fault(fault(DiskError::TooManyFiles, OpKind::List));
                "no descriptors"
            }
            1 => {
                process
                    .disk
                    .add_fault(fault(READ_ONLY, OpKind::Allocate).path("logs/"));
                "allocations refused"
            }
            _ => {
                process.disk.set_capacity(Some(process.disk.used() + room));
                if room == 0 {
                    process.disk.require_space_for_renames();
                }
                "full disk"
            }
        };
        self.environment.resources.0.insert(node, until);
        self.count(name);
    }

    /// Ends the shortages that are due by `now`.
    pub(super) fn replenish(&mut self, now: u64) {
        let all = std::mem::take(&mut self.environment.resources.0).into_iter();
        let (due, lasting): (BTreeMap<_, _>, _) = all.partition(|(_, until)| *until <= now);
        self.environment.resources.0 = lasting;
        for node in due.into_keys() {
            if let Some(disk) = self.disk_of(node) {
                disk.set_capacity(None);
                disk.clear_faults();
            }
        }
    }

    /// Fills the disk so that not even a deletion frees space.
    fn fill_completely(&mut self, node: NodeId) {
        if let Some(process) = self.process(node) {
            process.disk.set_capacity(Some(0));
            self.environment.resources.0.insert(node, u64::MAX);
        }
    }

    pub(in crate::cluster) fn high_watermark(&self, at: PartitionId) -> u64 {
        self.leader_view(at).map_or(0, |view| view.high_watermark.0)
    }

    fn min_isr(&self, at: PartitionId) -> usize {
        let topic = self.topics().into_iter().find(|topic| topic.id == at.topic);
        topic.map_or(1, |topic| topic.settings.min_insync_replicas as usize)
    }
}

/// Fills the leader's disk, then all disks, and then frees the space again.
pub(super) fn drill(workload: &mut impl Workload, at: PartitionId) -> Result<(), Violation> {
    workload.expect("the topic is in sync", |cluster| cluster.is_whole(at))?;
    workload.cluster().count("full disks drill");
    fill_leader(workload, at)?;
    fill_all(workload, at)?;
    let cluster = workload.cluster();
    let (nodes, before) = (cluster.nodes(), cluster.high_watermark(at));
    cluster.replenish(u64::MAX);
    nodes.iter().for_each(|node| cluster.start(*node));
    workload.expect("writes resume once there is space", |cluster| {
        cluster.high_watermark(at) > before
    })?;
    // A throttled replica does not catch up with producers.
    workload.cluster().clients.finish();
    workload.expect("the cluster is back to normal", |cluster| {
        nodes.iter().all(|node| !cluster.has_exhausted_shard(*node)) && cluster.is_whole(at)
    })?;
    workload.cluster().clients.resume();
    Ok(())
}

fn fill_leader(workload: &mut impl Workload, at: PartitionId) -> Result<(), Violation> {
    let cluster = workload.cluster();
    let record = cluster.record(at).expect("it is in sync");
    let (full, others) = (record.leader.expect("it is in sync"), record.replicas.len() - 1);
    cluster.fill_completely(full);
    if others == 0 {
        return Ok(());
    }
    workload.expect("a full leader hands over", |cluster| {
        cluster.leader_of(at) != Some(full)
    })?;
    let cluster = workload.cluster();
    let (before, end) = (cluster.high_watermark(at), cluster.now + WATCH_NS);
    while workload.cluster().now < end {
        workload.step()?;
        if workload.cluster().leader_of(at) == Some(full) {
            return Err(Violation(format!(
                "{at}: node {full} leads again although its disk is full"
            )));
        }
    }
    workload.expect("the other replicas take writes", |cluster| {
        others < cluster.min_isr(at) || cluster.high_watermark(at) > before
    })
}

fn fill_all(workload: &mut impl Workload, at: PartitionId) -> Result<(), Violation> {
    let cluster = workload.cluster();
    cluster
        .nodes()
        .into_iter()
        .for_each(|node| cluster.fill_completely(node));
    let end = cluster.now + WATCH_NS / 2;
    workload.expect("time has passed", |cluster| cluster.now >= end)?;
    let requested = workload.cluster().judge.deletions.get(at).requested();
    workload.expect("records can be deleted while all disks are full", |cluster| {
        // Below the minimum ISR a new leader's high watermark stays behind the old one's, and a deletion beyond it is
        // refused, as in Kafka.
        let is_short = cluster
            .record(at)
            .is_some_and(|record| record.isr.len() < cluster.min_isr(at));
        let is_refused = is_short
            && cluster
                .leader_view(at)
                .is_some_and(|view| view.high_watermark.0 < requested);
        cluster.leader_of(at).is_some()
            && (is_refused || cluster.judge.deletions.get(at).promised().1 >= requested)
    })?;
    let cluster = workload.cluster();
    let record = cluster.record(at).expect("it has a leader");
    let Some(leader) = record.leader.filter(|_| record.isr.len() > 1) else {
        return Ok(());
    };
    cluster.crash(leader, Crash::Kill);
    workload.expect("another full replica takes over", |cluster| {
        // A follower that has only just run out of space can leave the ISR before the controller learns of the crash.
        let was_left_alone = |it: PartitionRecord| it.leader == Some(leader) && it.isr == [leader];
        cluster.leader_of(at).is_some_and(|node| node != leader)
            || cluster.record(at).is_some_and(was_left_alone)
    })
}
