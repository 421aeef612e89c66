//! The random faults of a simulated cluster, and the admin operations that run between them.

use ringfence_engine::io::fault::{Fault, FaultKind, OpKind, When};
use ringfence_engine::io::sim::{Crash, SimConfig, SimDisk};
use ringfence_engine::io::{DiskError, FileClass};
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_protocol::native::{AlterTopic, DeleteTopic, Move, NodeId, ReassignRequest, Request, Setting};

use super::persisted::PersistedState;
use super::{Cluster, MS, Process, SECOND, SESSION_MS};
use crate::Violation;

impl Cluster {
    pub(super) fn count(&mut self, fault: &'static str) {
        tracing::debug!(us = self.now / 1000, fault, "fault");
        *self.summary.faults.entry(fault).or_default() += 1;
    }

    pub(super) fn inject_random_fault(&mut self) {
        let nodes: Vec<NodeId> = self.hosts.keys().copied().collect();
        let node = *self.rng.pick(&nodes);
        let other = *self.rng.pick(&nodes);
        match self.rng.below(128) {
            0..35 if self.is_up(node) => {
                let kind = match *self.rng.pick(&[Crash::Kill, Crash::Power]) {
                    // A wiped node stays in the ISR until its first heartbeat. A replica that lost power meanwhile
                    // would be removed in favour of the wiped one, leaving no complete replica in the ISR.
                    Crash::Power if !self.data_lost.is_empty() => Crash::Kill,
                    kind => kind,
                };
                self.count(if kind == Crash::Kill { "kill" } else { "power cut" });
                self.crash(node, kind);
                if self.rng.odds(1, 2) {
                    self.start(node);
                }
            }
            0..60 if !self.is_up(node) => {
                let down = self.hosts.values().filter(|host| host.process.is_none()).count();
                // One replica of three may be wiped, but never the last complete one.
                if down == 1 && self.rotting.is_none() && self.may_wipe(node) && self.rng.odds(1, 4) {
                    self.count("wiped disk");
                    self.wipe(node);
                    // Otherwise the complete replica could fail before the wiped node's first heartbeat, and the wiped
                    // node would lead.
                    let running = self.hosts.values_mut().filter_map(|host| host.process.as_mut());
                    running.flat_map(Process::disks).for_each(SimDisk::clear_faults);
                }
                self.start(node);
            }
            0..70 if node != other => {
                self.count("one way cut");
                self.network.fail_link(node, other);
            }
            0..78 if node != other => {
                self.count("link cut");
                self.network.fail_link(node, other);
                self.network.fail_link(other, node);
            }
            0..90 => {
                self.count("links healed");
                self.network.heal(self.now);
                self.isolated.clear();
            }
            90..94 => {
                self.count("controller killed");
                self.control.kill();
            }
            94..96 => {
                self.count("partition moved");
                self.move_partition();
            }
            96 => {
                self.count("minimum changed");
                self.change_minimum();
            }
            97..100 => {
                self.count("controller cut");
                self.isolated.insert(node);
            }
            100..105 if node != other => {
                self.count("slow link");
                let delay = self.rng.between(20, 600) * MS;
                self.network.slow(node, other, delay);
            }
            kind @ 105..118 => self.break_disk(node, kind),
            118..125 if self.is_up(node) => {
                self.count("polite stop");
                self.begin_shutdown(node);
            }
            125.. => {
                self.count("topic deleted");
                self.delete_topic();
            }
            _ => {}
        }
    }

    /// Injects a stall or a write error into a node's disk.
    fn break_disk(&mut self, node: NodeId, kind: u64) {
        match kind {
            105..110 => {
                self.count("hanging disk");
                let stall = FaultKind::Stall(self.rng.between(50, 1_500) * MS);
                let times = self.rng.between(1, 5);
                self.inject_journal_fault(node, Fault::new(stall, When::From(0)).at_most(times));
            }
            110..115 if self.rotting.is_none() && self.data_lost.is_empty() => {
                self.count("failed journal write");
                let error = FaultKind::Error(DiskError::Io(5));
                self.inject_journal_fault(node, Fault::new(error, When::From(0)).at_most(1));
            }
            115.. if self.rotting.is_none() && self.data_lost.is_empty() => {
                self.count("failed segment write");
                let error = FaultKind::Error(DiskError::Io(5));
                let fault = Fault::new(error, When::From(0)).at_most(1);
                self.inject_fault(node, fault.class(FileClass::Segment).kind(OpKind::Write));
            }
            _ => {}
        }
    }

    /// Replaces the disk of a node that is down with an empty one.
    pub(super) fn wipe(&mut self, node: NodeId) {
        let seed = self.rng.bits();
        self.data_lost.insert(node);
        if self.plan.drives() > 1 {
            return super::drives::replace(self, node, (seed % u64::from(self.plan.drives())) as u16);
        }
        self.judge.requests.on_directory_lost(node);
        super::tiering::inherited::on_directory_replaced(self, node);
        if let Some(host) = self.hosts.get_mut(&node) {
            let mut disk = SimDisk::new(seed, SimConfig::default());
            disk.pass_time(self.now);
            (host.disk, host.disk_id) = (Some(disk), seed | 1 << 40);
            host.persisted = PersistedState::new(host.disk_id);
        }
    }

    pub(super) fn inject_journal_fault(&mut self, node: NodeId, fault: Fault) {
        self.inject_fault(node, fault.class(FileClass::Journal).kind(OpKind::Write));
    }

    /// Restarts these nodes with the partition's records on their disks only.
    pub(super) fn restart_uncached(&mut self, nodes: &[NodeId], id: PartitionId) -> Result<(), Violation> {
        for node in nodes {
            self.process(*node).expect("it runs").roll_and_checkpoint(id);
        }
        self.run_for(300 * MS)?;
        for node in nodes {
            self.crash(*node, Crash::Kill);
            self.start(*node);
        }
        Ok(())
    }

    /// Fails all reads of the partition's segments on these nodes for a while.
    pub(super) fn interrupt_reads(
        &mut self,
        nodes: &[NodeId],
        id: PartitionId,
        seconds: u64,
    ) -> Result<(), Violation> {
        let fault = Fault::new(FaultKind::Error(DiskError::Io(5)), When::From(0));
        let fault = fault
            .class(FileClass::Segment)
            .kind(OpKind::Read)
            .path(&id.dir_name());
        nodes
            .iter()
            .for_each(|node| self.inject_fault(*node, fault.clone()));
        self.count("read outage");
        self.run_for(seconds * SECOND)?;
        for node in nodes {
            self.disk_of(*node).into_iter().for_each(SimDisk::clear_faults);
        }
        Ok(())
    }

    pub(super) fn inject_fault(&mut self, node: NodeId, fault: Fault) {
        if let Some(process) = self.hosts.get_mut(&node).and_then(|host| host.process.as_mut()) {
            process.disk.add_fault(fault);
        }
    }

    fn move_partition(&mut self) {
        let topic = if self.side_topics.is_empty() || self.rng.odds(1, 2) {
            &self.wanted
        } else {
            &self.rng.pick(&self.side_topics).1
        };
        self.move_partition_of(topic.name.clone(), topic.replication_factor);
    }

    pub(super) fn move_partition_of(&mut self, topic: String, replication_factor: u16) {
        let mut nodes: Vec<NodeId> = self.hosts.keys().copied().collect();
        let first = self.rng.below(nodes.len() as u64) as usize;
        nodes.rotate_left(first);
        nodes.truncate(usize::from(replication_factor));
        let request = Request::Reassign(ReassignRequest {
            topic,
            moves: vec![Move {
                partition: self.rng.below(2) as u32,
                // An empty list cancels a reassignment in progress.
                replicas: if self.rng.odds(1, 3) { Vec::new() } else { nodes },
            }],
        });
        let now = self.now_at(NodeId(0));
        self.control.administer(now, request, TopicId::default());
        self.flush_controller();
    }

    pub(super) fn delete_topic(&mut self) {
        let request = Request::DeleteTopic(DeleteTopic {
            name: self.wanted.name.clone(),
            id: self.topic,
        });
        let now = self.now_at(NodeId(0));
        self.control.administer(now, request, TopicId::default());
        self.flush_controller();
    }

    /// Sets a random `min.insync.replicas`.
    fn change_minimum(&mut self) {
        let highest = u64::from(self.wanted.replication_factor.min(2));
        let min_isr = self.rng.between(1, highest);
        self.set_minimum(min_isr);
    }

    pub(super) fn set_minimum(&mut self, min_isr: u64) {
        let request = Request::AlterTopic(AlterTopic {
            name: self.wanted.name.clone(),
            set: vec![Setting {
                key: "min.insync.replicas".to_owned(),
                value: min_isr.to_string(),
            }],
            unset: Vec::new(),
        });
        let now = self.now_at(NodeId(0));
        self.control.administer(now, request, TopicId::default());
        self.flush_controller();
    }

    /// Returns whether a node's disk can be wiped without loss: each of its partitions has enough other ISR members.
    ///
    /// No node may be partitioned from the controller or have just lost power. The controller could remove such a node
    /// from the ISR before it learns of the wipe, and leave the wiped node as the last member.
    fn may_wipe(&self, node: NodeId) -> bool {
        let just_booted = |other: &NodeId| self.clock_of(*other, self.now) < 2 * SESSION_MS * MS;
        !self.hosts.keys().any(just_booted)
            && self.isolated.is_empty()
            && self.topics().iter().all(|topic| {
                topic.partitions.iter().all(|record| {
                    // The controller may not have stored yet that another member was wiped.
                    let is_intact = |other: &&NodeId| **other != node && !self.data_lost.contains(other);
                    let others = record.isr.iter().filter(is_intact).count();
                    let min_isr = topic.settings.min_insync_replicas as usize;
                    !record.replicas.contains(&node)
                        || others >= min_isr.max(1 + usize::from(record.has_voters()))
                })
            })
    }

    /// Restarts the brokers with a replica that refuses appends. While other replicas may need it, such a replica
    /// resyncs only after an operator's restart.
    pub(super) fn restart_damaged(&mut self) {
        let damaged = self.hosts.iter().filter(|(_, host)| {
            let mut running = host.process.iter();
            running.any(|process| !process.suspects().is_empty())
        });
        for node in damaged.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.crash(node, Crash::Kill);
            self.start(node);
        }
    }

    pub(super) fn heal(&mut self) {
        self.healed = true;
        self.isolated.clear();
        self.network.heal(self.now);
        for node in self.hosts.keys().copied().collect::<Vec<_>>() {
            let host = self.hosts.get_mut(&node).expect("it was just listed");
            if let Some(process) = &mut host.process {
                process.disks().for_each(SimDisk::clear_faults);
            }
            // A fenced shard accepts writes again only after a restart.
            let fenced = |process: &Process| process.total(|stats| stats.shard_fenced.get()) > 0;
            if host.process.as_ref().is_some_and(fenced) {
                self.crash(node, Crash::Kill);
            }
        }
        let down: Vec<NodeId> = self
            .hosts
            .keys()
            .copied()
            .filter(|node| !self.is_up(*node))
            .collect();
        down.into_iter().for_each(|node| self.start(node));
    }
}
