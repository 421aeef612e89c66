//! An operator who copies data directories, restores them, and starts clones of running brokers.
//!
//! A directory is restored only while another replica has every committed record, so the judge allows no loss.

use std::collections::BTreeMap;

use ringfence_core::controller::Event as ControlEvent;
use ringfence_core::host::clock::NodeClock;
use ringfence_core::metadata::records::PartitionRecord;
use ringfence_core::metadata_cache::NodeInfo;
use ringfence_engine::io::sim::{Crash, SimDisk};
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_protocol::native::{BrokerInfo, CreateTopic, ElectRequest, ElectionKind, NodeId, Request};

use super::broker_session::BrokerSession;
use super::fault_rng::FaultRng;
use super::persisted::PersistedState;
use super::{CONVERGENCE_NS, Cluster, MS};
use crate::Violation;

/// A copy of a data directory: a snapshot if its broker was running.
#[derive(Clone)]
pub(super) struct Backup {
    disk: SimDisk,
    disk_id: u64,
    persisted: PersistedState,
    is_file_copy: bool,
    /// The partitions that the copy may contain.
    partitions: Vec<PartitionId>,
}

pub(super) struct Operator {
    rng: FaultRng,
    backups: BTreeMap<NodeId, Backup>,
}

impl Operator {
    pub(super) fn new(seed: u64) -> Operator {
        Operator {
            rng: FaultRng::new(seed.rotate_left(32)),
            backups: BTreeMap::new(),
        }
    }

    /// Performs a random action between two faults.
    pub(super) fn act(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        let nodes: Vec<NodeId> = cluster.hosts.keys().copied().collect();
        self.rng.next_fault();
        let node = *self.rng.pick(&nodes);
        match self.rng.below(10) {
            0..2 => nodes.iter().for_each(|node| self.back_up(cluster, *node)),
            2..4 => self.back_up(cluster, node),
            4..7 => self.restore(cluster, node)?,
            7 => start_clone(cluster, node)?,
            _ => {}
        }
        Ok(())
    }

    fn back_up(&mut self, cluster: &mut Cluster, node: NodeId) {
        // Files of a deleted topic would come back as strays, which the judge would report as an unfinished deletion.
        if cluster.control.deletions() > 0 {
            return;
        }
        // A copy of the files includes the page cache; a volume snapshot does not.
        let crash = *self.rng.pick(&[Crash::Kill, Crash::Power]);
        if let Some(backup) = cluster.snapshot(node, crash) {
            self.backups.insert(node, backup);
        }
    }

    fn restore(&mut self, cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
        let backup = self
            .backups
            .get(&node)
            .filter(|backup| may_restore(cluster, node, backup));
        let Some(backup) = backup.cloned() else {
            return Ok(());
        };
        cluster.count("restored directory");
        let mut nodes: Vec<NodeId> = cluster.hosts.keys().copied().collect();
        cluster.crash(node, Crash::Kill);
        if self.rng.odds(2, 3) {
            nodes.iter().for_each(|node| cluster.crash(*node, Crash::Kill));
        }
        if self.rng.odds(1, 2) {
            cluster.control.kill();
        }
        cluster.put_back(node, backup);
        cluster.isolated.clear();
        cluster.network.heal(cluster.now);
        let running = cluster
            .hosts
            .values_mut()
            .filter_map(|host| host.process.as_mut());
        running.for_each(|process| process.disk.clear_faults());
        while !nodes.is_empty() {
            cluster.start(nodes.swap_remove(self.rng.index(nodes.len())));
            cluster.run_for(self.rng.between(1, 300) * MS)?;
        }
        await_recovery(cluster, node)
    }
}

impl Cluster {
    /// Copies a node's directory. A running node's directory is copied as `crash` would leave it.
    /// A kill stands for a copy of the files, and a power cut for a volume snapshot, which keeps the directory's fingerprint.
    pub(super) fn snapshot(&mut self, node: NodeId, crash: Crash) -> Option<Backup> {
        let host = &self.hosts[&node];
        let (disk, kind) = match &host.process {
            Some(process) => (process.disk.clone().crash(crash, self.now), "hot snapshot"),
            None => (host.disk.clone()?, "cold backup"),
        };
        let hosted = records(self)
            .filter(|(_, record)| record.replicas.contains(&node) || record.dropping.contains(&node));
        let backup = Backup {
            disk,
            disk_id: host.disk_id,
            persisted: host.persisted.clone(),
            is_file_copy: crash == Crash::Kill,
            partitions: hosted.map(|(at, _)| at).collect(),
        };
        self.count(kind);
        Some(backup)
    }

    /// Replaces the directory of a node that is down.
    pub(super) fn put_back(&mut self, node: NodeId, backup: Backup) {
        let host = self.hosts.get_mut(&node).expect("it has a backup");
        (host.disk, host.disk_id) = (Some(backup.disk), backup.disk_id);
        let replaced = std::mem::replace(&mut host.persisted, backup.persisted);
        host.persisted.machine = replaced.machine;
        if backup.is_file_copy {
            host.persisted.directory = self.now;
        }
        self.data_lost.insert(node);
        self.judge.requests.on_directory_lost(node);
        super::tiering::inherited::on_directory_replaced(self, node);
    }
}

fn records(cluster: &Cluster) -> impl Iterator<Item = (PartitionId, PartitionRecord)> {
    cluster
        .partitions()
        .into_iter()
        .filter_map(|at| Some((at, cluster.record(at)?)))
}

/// Whether the backup has no stray partitions, and every partition has a complete, healthy replica elsewhere.
fn may_restore(cluster: &Cluster, node: NodeId, backup: &Backup) -> bool {
    let is_hosted = |at: &PartitionId| {
        cluster
            .record(*at)
            .is_some_and(|record| record.replicas.contains(&node))
    };
    let mut running = cluster.hosts.values().filter_map(|host| host.process.as_ref());
    cluster.data_lost.is_empty()
        && backup.partitions.iter().all(is_hosted)
        && running.all(|process| {
            process.suspects().is_empty() && process.total(|stats| stats.shard_fenced.get()) == 0
        })
        && records(cluster).all(|(_, record)| {
            let others = record
                .isr
                .iter()
                .copied()
                .chain(record.eligible.iter().copied())
                .filter(|other| *other != node);
            others.count() > usize::from(record.has_voters())
        })
}

/// Waits until every partition has a leader and none lists the restored node as eligible.
fn await_recovery(cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
    let nodes: Vec<NodeId> = cluster.hosts.keys().copied().collect();
    let deadline = cluster.now + CONVERGENCE_NS;
    while cluster.now < deadline {
        // A controlled shutdown may have been under way.
        nodes.iter().for_each(|node| cluster.start(*node));
        cluster.run_for(100 * MS)?;
        if !nodes
            .iter()
            .all(|node| cluster.control.is_live(&cluster.info(*node)))
        {
            continue;
        }
        if records(cluster).all(|(_, record)| record.leader.is_some() && !record.eligible.contains(&node)) {
            cluster.data_lost.remove(&node);
            return Ok(());
        }
        elect_abandoned(cluster);
    }
    let records: Vec<_> = records(cluster).collect();
    Err(Violation(format!(
        "no recovery after node {node} was restored: {records:?}"
    )))
}

/// Requests unclean elections for partitions without a candidate. A backup from before the last start is known to be
/// stale, so if its broker was the last ISR member, only an operator can elect a leader.
fn elect_abandoned(cluster: &mut Cluster) {
    let request = |(id, topic): (TopicId, &CreateTopic)| {
        let abandoned = records(cluster).filter(|(at, record)| at.topic == id && record.has_no_candidate());
        let partitions: Vec<u32> = abandoned.map(|(at, _)| at.index).collect();
        (!partitions.is_empty()).then(|| ElectRequest {
            kind: ElectionKind::Unclean,
            topic: topic.name.clone(),
            partitions,
        })
    };
    for request in cluster.client_topics().filter_map(request).collect::<Vec<_>>() {
        cluster.control.administer(
            cluster.now_at(NodeId(0)),
            Request::Elect(request),
            TopicId::default(),
        );
        cluster.flush_controller();
    }
}

/// Lets a clone of a running broker try to register from another host. The clone needs no shards, because it must be
/// rejected.
fn start_clone(cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
    let (now, original) = (cluster.now_at(NodeId(0)), cluster.info(node));
    cluster.control.step(now, ControlEvent::Tick);
    if !cluster.is_up(node) || !cluster.control.is_live(&original) {
        return Ok(());
    }
    cluster.count("clone started");
    let host = &cluster.hosts[&node];
    let info = NodeInfo {
        node: original.node,
        generation: u64::MAX,
        ..NodeInfo::default()
    };
    let (boot, mut admin) = host.persisted.clone().boot(&info, &host.settings.config, &[]);
    let mut identity = cluster.identity(node, &boot);
    identity.broker = BrokerInfo {
        generation: original.generation + 1,
        host: format!("clone-{node}"),
        ..original.clone()
    };
    let mut session = BrokerSession::join(
        identity,
        Vec::new(),
        &mut admin,
        &host.settings,
        super::broker_session::timing(&cluster.plan),
        cluster.tuning.clone(),
    );
    let own = cluster.now_at(node);
    let heartbeat =
        session.next_heartbeat(cluster.now, own, &mut NodeClock::new(own, None, true), &mut admin);
    let (from, heartbeat) = heartbeat.expect("the first heartbeat is due at once");
    cluster.control.on_heartbeat(now, from, heartbeat);
    if cluster.control.is_live(&original) {
        Ok(())
    } else {
        Err(Violation(format!("a clone displaced node {node}")))
    }
}
