//! Scripted timelines for compacted topics, on three nodes. Each fails if it does not reach the state that it tests.

use std::ops::Range;

use ringfence_core::stats::TruncationKind;
use ringfence_engine::io::sim::Crash;
use ringfence_engine::store::PartitionView;
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_protocol::native::{ElectRequest, ElectionKind, NodeId, Request};

use super::{REPAIRS, files, metric};
use crate::Violation;
use crate::cluster::clients::Clients;
use crate::cluster::judge::Judge;
use crate::cluster::{CONVERGENCE_NS, Cluster, MS, SECOND, resumed_snapshot};

/// What happens to a cluster with a compacted topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum Compaction {
    /// Random settings and faults.
    Random,
    /// A replica is away for longer than `delete.retention.ms`, returns, and leads.
    AbsentReplica,
    /// The leader dies while a replica has copied only a part of its cleaned log.
    InterruptedResync,
    /// A follower returns whose log ends inside one of its leader's fillers.
    InsideFiller,
    /// A leader cleans while its last batch cannot be committed.
    Uncommitted,
    /// A replica that lacks the records because of which the others have cleaned wins an unclean election.
    UncleanElection,
    /// A replica that has copied only a part of a cleaned log wins an unclean election.
    UncleanPartialCopy,
    /// One partition of the only running replica is damaged.
    Damage,
    /// A replica that has not cleaned yet is repaired from replicas that have purged their tombstones.
    Splice,
    /// The judge cuts the power of a copy of the disk at every step of some swaps; then the disk fills up.
    SwapSteps,
    /// A broker loses its session during a pass, and the minimum lag is raised during another.
    OutdatedSettings,
    /// The repair of a segment that holds a value and its tombstone fails once.
    FailedSplice,
    /// A follower stalls in copying such a segment, while its leader removes the tombstones that the repair left.
    UncleanCopy,
    /// A deposed leader resumes old memory, and writes other records at offsets that its successor has compacted.
    CompactedFork,
    /// Only one broker's `log.cleanup.policy` keeps retention away from the topic, and then that broker is rebuilt without it.
    /// The other brokers' policy keeps compaction away.
    DefaultPolicy,
}

/// How often a scenario tries to reach the state that it tests.
pub(super) const ATTEMPTS: u32 = 30;

impl Cluster {
    /// Runs the fault phase.
    pub(super) fn play(&mut self, compaction: Compaction) -> Result<(), Violation> {
        let script = match compaction {
            Compaction::Random => return self.break_cleaners(self.plan.faults),
            Compaction::AbsentReplica => Cluster::absent_replica,
            Compaction::InterruptedResync => Cluster::interrupted_resync,
            Compaction::InsideFiller => Cluster::inside_filler,
            Compaction::Uncommitted => Cluster::uncommitted,
            Compaction::UncleanElection => Cluster::unclean_election,
            Compaction::UncleanPartialCopy => Cluster::unclean_partial_copy,
            Compaction::Damage => Cluster::blocked_by_damage,
            Compaction::Splice => Cluster::splice,
            Compaction::SwapSteps => Cluster::swap_steps,
            Compaction::OutdatedSettings => super::outdated::run,
            Compaction::FailedSplice => super::failed_splice::run,
            Compaction::UncleanCopy => super::unclean_copy::run,
            Compaction::CompactedFork => Cluster::compacted_fork,
            Compaction::DefaultPolicy => crate::cluster::rebuilt_host::run_with_cleanup_policy,
        };
        let node = self.begin_script()?;
        script(self, node)?;
        self.inspect_tables()
    }

    /// Runs some load, and returns the node that the script is about.
    fn begin_script(&mut self) -> Result<NodeId, Violation> {
        // Disable random message loss, so that the script injects the only faults.
        self.healed = true;
        self.await_isr(3)?;
        let load = self.rng.between(500, 2_500) * MS;
        self.run_for(load)?;
        Ok(self.rotting.unwrap_or(NodeId(self.rng.between(1, 3) as u32)))
    }

    fn compacted_fork(&mut self, _: NodeId) -> Result<(), Violation> {
        let mut snapshot = Cluster::boot(self.plan)?;
        snapshot.begin_script()?;
        assert_eq!(
            (snapshot.now, snapshot.scheduled),
            (self.now, self.scheduled),
            "a seed repeats"
        );
        let leader = self.leader().expect("all replicas are in sync");
        self.run_for(SECOND)?;
        self.crash(leader, Crash::Power);
        self.await_isr(2)?;
        let (fork, others) = (snapshot.end_on(leader), self.others(leader));
        self.wait(15 * SECOND, |it| {
            it.fillers().iter().any(|filler| filler.contains(&fork))
        })?;
        self.clients.finish();
        self.await_idle_clients()?;
        self.isolated.insert(leader);
        others
            .iter()
            .for_each(|node| self.network.fail_link(*node, leader));
        self.keyed().stale.insert(leader);
        resumed_snapshot::resume_undetected(self, snapshot, leader);
        resumed_snapshot::write_fork(self, leader, 1)?;
        self.crash(leader, Crash::Power);
        self.heal();
        self.await_isr(3)?;
        self.keyed().stale.clear();
        Ok(())
    }

    pub(in crate::cluster) fn await_isr(&mut self, size: usize) -> Result<(), Violation> {
        self.expect(&format!("each ISR has {size} members"), |cluster| {
            cluster.has_in_sync(size)
        })
    }

    fn first_partition(&self) -> PartitionId {
        self.partitions()[0]
    }

    fn leader(&self) -> Option<NodeId> {
        self.record(self.first_partition())?.leader
    }

    pub(super) fn others(&self, node: NodeId) -> Vec<NodeId> {
        self.nodes().into_iter().filter(|other| *other != node).collect()
    }

    fn view_on(&self, node: NodeId) -> Option<PartitionView> {
        self.hosts[&node].process.as_ref()?.view(self.first_partition())
    }

    pub(super) fn end_on(&self, node: NodeId) -> u64 {
        self.view_on(node).map_or(0, |view| view.log_end.0)
    }

    pub(super) fn metric_on(&self, node: NodeId, name: &str) -> u64 {
        let process = self.hosts[&node].process.as_ref();
        process.map_or(0, |process| metric(process, name))
    }

    fn resyncs_on(&self, node: NodeId) -> u64 {
        let process = self.hosts[&node].process.as_ref();
        process.map_or(0, |process| {
            process.total(|stats| stats.cuts[TruncationKind::BegunAnew as usize].get())
        })
    }

    fn cleaned_end_on(&self, node: NodeId, id: PartitionId) -> u64 {
        let process = self.hosts[&node].process.as_ref();
        process.map_or(0, |process| files::cleaned_end(&process.disk, id))
    }

    /// Stops the producers, and waits until these nodes have removed all that they may.
    pub(super) fn clean_completely(&mut self, nodes: &[NodeId]) -> Result<(), Violation> {
        self.clients.finish();
        self.expect("all writes are acknowledged", |cluster| {
            cluster.clients.unfinished().is_none()
        })?;
        let deadline = self.now + CONVERGENCE_NS;
        for node in nodes {
            while let Some(what) = self.uncleaned_on(*node)? {
                if self.now > deadline {
                    return Err(Violation(format!(
                        "an idle log is not cleaned: node {node} {what}"
                    )));
                }
                self.run_for(SECOND)?;
            }
        }
        Ok(())
    }

    /// Takes a node down while the others keep writing and purge their tombstones.
    fn outlast_tombstones(&mut self, node: NodeId) -> Result<(), Violation> {
        self.crash(node, Crash::Power);
        self.await_isr(2)?;
        let load = self.rng.between(1_000, 2_000) * MS;
        self.run_for(load)?;
        self.clean_completely(&self.others(node))?;
        self.clients.resume();
        Ok(())
    }

    pub(super) fn lead_alone(&mut self, node: NodeId) -> Result<(), Violation> {
        self.others(node)
            .into_iter()
            .for_each(|other| self.crash(other, Crash::Kill));
        self.await_isr(1)
    }

    fn absent_replica(&mut self, node: NodeId) -> Result<(), Violation> {
        self.outlast_tombstones(node)?;
        self.start(node);
        self.await_isr(3)?;
        self.lead_alone(node)?;
        self.run_for(2 * SECOND)?;
        self.inspect_node(node)?;
        self.expect("the replica has resynced", |cluster| cluster.resyncs_on(node) > 0)
    }

    /// Runs until a node has resynced a part of its leader's cleaned log; returns that leader.
    fn resync_half(&mut self, node: NodeId) -> Result<NodeId, Violation> {
        for _ in 0..ATTEMPTS {
            self.outlast_tombstones(node)?;
            let leader = self.leader().unwrap_or(node);
            let cleaned = self.cleaned_end_on(leader, self.first_partition());
            self.network.slow(leader, node, 50 * MS);
            self.start(node);
            // The metric counts both partitions, so the log itself has to show that it was cleared.
            self.wait(3 * SECOND, |it| {
                it.view_on(node).is_some() && it.end_on(node) == 0
            })?;
            let is_partial = |it: &Cluster| {
                let copied = it.view_on(node).map_or(0, |view| view.durable_end.0);
                it.resyncs_on(node) > 0 && copied > 0 && it.end_on(node) < cleaned
            };
            let is_met = self.wait(3 * SECOND, is_partial)?;
            self.network.heal(self.now);
            if is_met {
                return Ok(leader);
            }
            self.await_isr(3)?;
        }
        Err(Violation("no resync was ever seen half done".to_owned()))
    }

    fn interrupted_resync(&mut self, node: NodeId) -> Result<(), Violation> {
        let leader = self.resync_half(node)?;
        self.count("leader killed during a resync");
        self.crash(leader, Crash::Kill);
        if self.rng.odds(1, 2) {
            self.crash(node, Crash::Power);
            self.start(node);
        }
        self.run_for(3 * SECOND)?;
        self.start(leader);
        self.await_isr(3)
    }

    /// The offsets of the leader's empty batches.
    fn fillers(&self) -> Vec<Range<u64>> {
        let Some(process) = self
            .leader()
            .and_then(|leader| self.hosts[&leader].process.as_ref())
        else {
            return Vec::new();
        };
        let sealed = files::sealed(&process.disk, self.first_partition()).into_iter();
        let headers = sealed.flat_map(|segment| files::headers(&process.disk, &segment.path));
        let empty = headers.filter(|header| header.count == 0);
        empty
            .map(|header| header.base_offset.0..header.next_offset().0)
            .collect()
    }

    /// Returns the log end of a node that is down.
    fn end_on_disk(&mut self, node: NodeId, id: PartitionId) -> Result<u64, Violation> {
        let disk = self.hosts[&node].disk.clone().expect("it is down");
        Ok(self.recover(node, disk)?.open(id)?.log_end.0)
    }

    fn inside_filler(&mut self, node: NodeId) -> Result<(), Violation> {
        for _ in 0..ATTEMPTS {
            self.run_for(300 * MS)?;
            self.crash(node, Crash::Power);
            let end = self.end_on_disk(node, self.first_partition())?;
            self.await_isr(2)?;
            let is_inside = |it: &Cluster| {
                it.fillers()
                    .iter()
                    .any(|filler| filler.start < end && end < filler.end)
            };
            let is_met = self.wait(15 * SECOND, is_inside)?;
            self.start(node);
            self.await_isr(3)?;
            if self.resyncs_on(node) > 0 {
                return Err(Violation(format!(
                    "node {node} resyncs although no tombstone was purged"
                )));
            }
            if is_met {
                self.count("follower inside a filler");
                return self.lead_alone(node);
            }
        }
        Err(Violation("the follower never ended inside a filler".to_owned()))
    }

    fn uncommitted(&mut self, _: NodeId) -> Result<(), Violation> {
        let id = self.first_partition();
        for _ in 0..ATTEMPTS {
            let Some(leader) = self.leader() else { break };
            let is_ahead = |it: &Cluster| {
                it.view_on(leader)
                    .is_some_and(|view| view.high_watermark < view.log_end)
            };
            self.others(leader)
                .into_iter()
                .for_each(|other| self.crash(other, Crash::Kill));
            // Wait longer than the clock skew, so that `max.compaction.lag.ms` has sealed the batch.
            self.run_for(15 * SECOND)?;
            let is_met = is_ahead(self) && self.cleaned_end_on(leader, id) > 0;
            self.inspect_node(leader)?;
            self.nodes().into_iter().for_each(|node| self.start(node));
            self.await_isr(3)?;
            if is_met {
                self.count("cleaning below an uncommitted batch");
                return Ok(());
            }
            self.run_for(SECOND)?;
        }
        Err(Violation("the leader never held an uncommitted batch".to_owned()))
    }

    fn unclean_election(&mut self, node: NodeId) -> Result<(), Violation> {
        self.outlast_tombstones(node)?;
        self.lose_others(node, false)
    }

    fn unclean_partial_copy(&mut self, node: NodeId) -> Result<(), Violation> {
        self.resync_half(node)?;
        self.crash(node, Crash::Power);
        self.lose_others(node, true)
    }

    /// Lets a node that is down win an unclean election. The judge forgets the offsets beyond its log end, and new
    /// clients write other records there. Only a partial copy may lack lower offsets too.
    fn lose_others(&mut self, node: NodeId, is_partial: bool) -> Result<(), Violation> {
        let others = self.others(node);
        others.iter().for_each(|other| self.crash(*other, Crash::Kill));
        let disk = self.hosts[&node].disk.clone().expect("it is down");
        let mut found = self.recover(node, disk)?;
        for (id, scan) in self.scan_replicas(node, &mut found)? {
            let mut scan = scan.expect("no disk rots");
            scan.removed.retain(|_| is_partial);
            self.keyed().history(id).truncate(scan.next, scan.removed);
        }
        self.keyed().stale.extend(&others);
        self.judge = Judge::new(true, self.judge.keyed.take());
        self.clients = Clients::new(self.rng.fork(), &self.partitions(), 0, self.plan);
        self.start(node);
        self.elect_uncleanly(node)?;
        let load = self.rng.between(0, 3_000) * MS;
        self.run_for(load)?;
        others.iter().for_each(|other| self.start(*other));
        self.await_isr(3)?;
        self.keyed().stale.clear();
        self.inspect_tables()?;
        self.lead_alone(others[0])
    }

    fn elect_uncleanly(&mut self, node: NodeId) -> Result<(), Violation> {
        let leads = |it: &Cluster, id| it.record(id).is_some_and(|record| record.leader == Some(node));
        for _ in 0..ATTEMPTS {
            let request = Request::Elect(ElectRequest {
                kind: ElectionKind::Unclean,
                topic: self.wanted.name.clone(),
                partitions: (0..self.wanted.partitions).collect(),
            });
            self.control
                .administer(self.now_at(NodeId(0)), request, TopicId::default());
            self.flush_controller();
            if self.wait(SECOND, |it| it.partitions().into_iter().all(|id| leads(it, id)))? {
                self.count("unclean election");
                return Ok(());
            }
        }
        Err(Violation(format!("node {node} is not elected")))
    }

    fn blocked_by_damage(&mut self, node: NodeId) -> Result<(), Violation> {
        let (damaged, healthy) = (self.partitions()[0], self.partitions()[1]);
        // The other replicas must have every record that gets damaged, so writes stop until then.
        self.clean_to(node, damaged)?;
        self.lead_alone(node)?;
        self.crash(node, Crash::Kill);
        let mut segments = self.committed_segments(node, damaged);
        segments.retain(|segment| segment.is_cleaned);
        let segment = self.rng.pick(&segments).clone();
        self.damage(node, &segment);
        self.start(node);
        self.expect("the crashed replica waits for the others", |it| {
            it.record(healthy).is_some_and(|record| record.leader.is_none())
        })?;
        self.elect_uncleanly(node)?;
        self.clients.resume();
        let is_blocked = |it: &Cluster| it.metric_on(node, "cleaner_blocked_partitions") == 1;
        let is_reported = self.wait(CONVERGENCE_NS / 3, is_blocked)?;
        self.inspect_node(node)?;
        if !is_reported {
            return Err(Violation(
                "damage is not reported as one blocked partition".to_owned(),
            ));
        }
        let stopped_at = self.cleaned_end_on(node, damaged);
        let target = self.keyed().history(healthy).end() + 100;
        self.expect("the other partition is cleaned", |it| {
            it.cleaned_end_on(node, healthy) > target
        })?;
        if !is_blocked(self) || self.cleaned_end_on(node, damaged) != stopped_at {
            return Err(Violation(
                "the damaged partition does not stay blocked".to_owned(),
            ));
        }
        self.others(node).into_iter().for_each(|other| self.start(other));
        self.expect("the repaired partition is cleaned", |it| {
            !is_blocked(it) && it.cleaned_end_on(node, damaged) > stopped_at
        })
    }

    /// Waits until a node has cleaned a segment, and stops the producers with all replicas in the ISR.
    fn clean_to(&mut self, node: NodeId, id: PartitionId) -> Result<(), Violation> {
        self.expect("a segment is cleaned", |it| it.cleaned_end_on(node, id) > 0)?;
        self.await_isr(3)?;
        self.clients.finish();
        self.expect("all writes are acknowledged", |it| {
            it.clients.unfinished().is_none()
        })?;
        // Give the consumers time to report the last high watermark.
        self.run_for(100 * MS)
    }

    /// Leaves a node down with all records, and with values whose tombstones the others have purged.
    pub(super) fn fall_behind_in_cleaning(&mut self, node: NodeId, id: PartitionId) -> Result<(), Violation> {
        self.expect("a segment is cleaned", |it| it.cleaned_end_on(node, id) > 0)?;
        self.stop_cleaner(node);
        self.run_for(1_500 * MS)?;
        self.clean_to(node, id)?;
        self.crash(node, Crash::Power);
        self.await_isr(2)?;
        self.clean_completely(&self.others(node))
    }

    fn splice(&mut self, node: NodeId) -> Result<(), Violation> {
        let id = self.first_partition();
        for _ in 0..ATTEMPTS {
            self.fall_behind_in_cleaning(node, id)?;
            // Values in the older segments outlive the tombstones in the newer ones.
            let mut segments = self.committed_segments(node, id);
            let newer = segments.split_off(segments.len() / 2);
            newer.iter().for_each(|segment| self.damage(node, segment));
            self.start(node);
            self.await_isr(3)?;
            self.clean_completely(&[node])?;
            self.clients.resume();
            self.run_for(SECOND)?;
            // Without a repair, the journal still had the damaged records, so try again.
            if self.metric_on(node, REPAIRS) > 0 {
                self.count("splice");
                return self.lead_alone(node);
            }
        }
        Err(Violation("nothing was ever spliced".to_owned()))
    }

    fn swap_steps(&mut self, node: NodeId) -> Result<(), Violation> {
        let changes = |it: &Cluster| {
            it.hosts[&node]
                .process
                .as_ref()
                .map(|process| process.disk.boundaries())
        };
        self.expect("a segment is cleaned", |it| {
            it.cleaned_end_on(node, it.first_partition()) > 0
        })?;
        let mut steps = 0;
        for _ in 0..ATTEMPTS {
            self.await_swap(node)?;
            while self.is_mid_swap(node) && steps < 40 {
                self.inspect_node(node)?;
                self.count("power cut of a copy during a swap");
                steps += 1;
                let before = changes(self);
                while changes(self) == before {
                    self.run_for(10_000)?;
                }
            }
            if steps == 40 {
                return self.fill_disk(node);
            }
        }
        Err(Violation(format!("only {steps} steps of swaps were seen")))
    }
}
