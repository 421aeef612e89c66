//! The judge checks the cluster's invariants: a record that was acknowledged or read keeps its offset across leader
//! changes, and all replicas end up identical.

mod deletions;
mod requests;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use ringfence_core::metadata::records::PartitionRecord;
use ringfence_engine::formats::batch::Record;
use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::clients::number;
use super::compaction::Keyed;
use super::recovered::{Log, Recovered};
use super::refusals::Refusals;
use super::tiering::checks::{self as tier_checks, Starts};
use super::{Cluster, RETENTION_BYTES, SECOND, Scenario, SimEvent, TICK_NS};
use crate::{Violation, batch};
use deletions::Deletions;
use requests::Requests;

/// The guarantees that the cluster has given so far, and the state needed to check them.
#[derive(Debug, Default)]
pub(super) struct Judge {
    /// Record numbers by offset.
    promised: BTreeMap<PartitionId, BTreeMap<u64, u64>>,
    /// The leader of each epoch, and the highest high watermark that it reported.
    leaderships: BTreeMap<(PartitionId, u32), (NodeId, u64)>,
    /// The latest leader epoch, partition epoch and leader of each partition.
    epochs: BTreeMap<PartitionId, (u32, u32, Option<NodeId>)>,
    /// Offsets that have no record. They must not have been promised.
    pub(super) given_up: BTreeSet<(PartitionId, u64)>,
    /// Records without a value may lie between the numbered ones. The log start must not pass them.
    pub(super) accepts_unnumbered: bool,
    pub(super) deletions: Deletions,
    pub(super) requests: Requests,
    /// Present in a run with compacted topics.
    pub(super) keyed: Option<Keyed>,
    /// All replicas have lost their state of producers.
    pub(super) has_lost_producers: bool,
    /// Consumers go back to old records now and then.
    pub(super) rewinds: bool,
    /// The furthest position of any consumer.
    pub(super) positions: BTreeMap<PartitionId, u64>,
    /// The highest log start that a consumer was told to continue at.
    pub(super) listed_starts: BTreeMap<PartitionId, u64>,
    producer_ids: BTreeSet<i64>,
    pub(super) refusals: Refusals<PartitionId>,
    /// Nodes that lost records and are in no ISR, but may still join one through the progress of their previous
    /// incarnation.
    may_join_after_loss: BTreeSet<NodeId>,
    /// A node whose only source is a leader that lost records. It stays in `data_lost` even outside the ISR.
    pub(super) follows_lossy_leader: Option<NodeId>,
    /// The store was restored, and the controller has not yet acted on that.
    pub(super) is_suspended: bool,
    /// A restore may have lost a pending replica deletion.
    pub(super) expects_strays: bool,
    /// The highest offset up to which any replica has served a consumer with a rack.
    served: BTreeMap<PartitionId, u64>,
    /// The leader epoch and ISR of each partition at the last check.
    isrs: BTreeMap<PartitionId, (u32, Vec<NodeId>)>,
    /// Producers multiply the number of records per batch by one more than this.
    pub(super) extra_records: u64,
    /// Disks may lose synced data, so a leader may lack records that an ISR member knows to be committed.
    expects_losses: bool,
}

impl Judge {
    pub(super) fn new(expects_losses: bool, keyed: Option<Keyed>) -> Judge {
        Judge {
            keyed,
            expects_losses,
            ..Judge::default()
        }
    }

    fn promise(&mut self, partition: PartitionId, offset: u64, number: u64) -> Result<(), Violation> {
        let known = self.promised.entry(partition).or_default();
        match known.insert(offset, number) {
            Some(other) if other != number => Err(Violation(format!(
                "{partition}: offset {offset} was record {other} and is {number}"
            ))),
            _ => Ok(()),
        }
    }

    pub(super) fn acknowledged(
        &mut self,
        partition: PartitionId,
        base: u64,
        first: u64,
        count: u64,
    ) -> Result<(), Violation> {
        (0..count).try_for_each(|i| self.promise(partition, base + i, first + i))
    }

    pub(super) fn consumed(
        &mut self,
        partition: PartitionId,
        first: u64,
        records: &[Record<'_>],
    ) -> Result<(), Violation> {
        for (offset, record) in (first..).zip(records) {
            let found = record.value.and_then(number);
            let Some(found) = found.filter(|_| record.offset.0 == offset) else {
                return Err(Violation(format!(
                    "{partition}: {record:?} was read at offset {offset}"
                )));
            };
            self.refusals.check(partition, record.value)?;
            self.promise(partition, offset, found)?;
        }
        Ok(())
    }

    pub(super) fn has_promised(&self, partition: PartitionId, offset: u64) -> bool {
        self.promised
            .get(&partition)
            .is_some_and(|known| known.contains_key(&offset))
    }

    pub(super) fn has_promised_from(&self, partition: PartitionId, offset: u64) -> bool {
        self.promised
            .get(&partition)
            .is_some_and(|known| known.range(offset..).next().is_some())
    }

    /// Leaves the check of all records so far to the caller. Returns their numbers by offset.
    pub(super) fn take_promises(&mut self) -> BTreeMap<PartitionId, BTreeMap<u64, u64>> {
        self.leaderships.clear();
        self.served.clear();
        std::mem::take(&mut self.promised)
    }

    pub(super) fn served(&mut self, partition: PartitionId, end: u64) {
        let known = self.served.entry(partition).or_default();
        *known = end.max(*known);
    }

    /// Returns the highest high watermark that any replica has reported, or that an acknowledgement implies.
    pub(super) fn committed(&self, partition: PartitionId) -> u64 {
        let leaderships = self.leaderships.iter().filter(|((id, _), _)| *id == partition);
        let promised = self.promised.get(&partition).and_then(BTreeMap::last_key_value);
        leaderships
            .map(|(_, (_, watermark))| *watermark)
            .chain(self.served.get(&partition).copied())
            .chain(promised.map(|(offset, _)| offset + 1))
            .max()
            .unwrap_or(0)
    }

    /// Suspends the checks of epochs and ISRs after a restore of the store.
    pub(super) fn suspend(&mut self) {
        self.epochs.clear();
        self.requests.on_store_restored();
        (self.is_suspended, self.expects_strays) = (true, true);
    }

    /// Checks that a partition's epochs never decrease, and that each leader epoch has one leader.
    pub(super) fn recorded(
        &mut self,
        partition: PartitionId,
        record: &PartitionRecord,
    ) -> Result<(), Violation> {
        let now = (record.leader_epoch, record.partition_epoch, record.leader);
        let Some(before) = self.epochs.insert(partition, now) else {
            return Ok(());
        };
        let is_other = before.0 == now.0 && before.2.is_some() && now.2.is_some() && before.2 != now.2;
        if before.0 > now.0 || before.1 > now.1 || is_other {
            Err(Violation(format!(
                "{partition}: its record went from leader epoch, partition epoch and leader {before:?} to {now:?}"
            )))
        } else {
            Ok(())
        }
    }

    /// Records that a node served a fetch as the leader of an epoch, and checks that no other node did.
    pub(super) fn led(
        &mut self,
        id: PartitionId,
        epoch: u32,
        node: NodeId,
        watermark: u64,
    ) -> Result<(), Violation> {
        let leadership = self.leaderships.entry((id, epoch)).or_insert((node, 0));
        if leadership.0 != node {
            return Err(Violation(format!(
                "{id}: nodes {} and {node} both lead epoch {epoch}",
                leadership.0
            )));
        }
        leadership.1 = leadership.1.max(watermark);
        Ok(())
    }

    /// Whether the node was the partition's leader at the last check of the records.
    pub(super) fn is_leader(&self, partition: PartitionId, node: NodeId) -> bool {
        self.epochs
            .get(&partition)
            .is_some_and(|(_, _, leader)| *leader == Some(node))
    }

    /// Checks that no producer id is issued twice.
    pub(super) fn producer_id(&mut self, id: i64) -> Result<(), Violation> {
        if self.producer_ids.insert(id) {
            Ok(())
        } else {
            Err(Violation(format!("producer id {id} was handed out twice")))
        }
    }
}

impl Cluster {
    /// Checks the invariants that always hold: epochs increase, and every ISR member has synced all committed records.
    pub(super) fn check_records(&mut self) -> Result<(), Violation> {
        let stopped = |process: &super::Process| process.total(|stats| stats.replicas_stopped.get()) > 0;
        let stopped = self
            .hosts
            .iter()
            .find(|(_, host)| host.process.as_ref().is_some_and(stopped));
        if let Some((node, _)) = stopped.filter(|_| !self.judge.expects_losses) {
            return Err(Violation(format!(
                "a leader lacks committed records that node {node} has, which stopped following it"
            )));
        }
        self.note_late_joins();
        let mut settings = self.wanted.settings.iter();
        let memory = settings.any(|setting| setting.key == "durability" && setting.value == "memory");
        for at in self.partitions() {
            let Some(record) = self.record(at) else { continue };
            self.judge.recorded(at, &record)?;
            self.check_commit_rule(at, &record)?;
            self.check_joined(at, &record)?;
            if self.now % (5 * SECOND) < TICK_NS {
                self.log_replicas(at, &record);
            }
            self.check_synced(at, &record, memory)?;
        }
        if self.plan.is_tiered() {
            tier_checks::check_replicas(self)?;
        }
        self.release_data_lost();
        Ok(())
    }

    /// The other checks let one voter lack records, so a partition may have voters only if the run has asked for them.
    fn check_commit_rule(&self, at: PartitionId, record: &PartitionRecord) -> Result<(), Violation> {
        let is_requested = self.plan.has_quorum() || self.plan.scenario == Some(Scenario::QuorumFailover);
        if record.has_voters() && !is_requested {
            Err(Violation(format!(
                "{at} has voters, and nobody asked for quorum commit"
            )))
        } else {
            Ok(())
        }
    }

    /// Checks that no ISR member lacks committed records, or at most one voter. The same holds for the log start, and
    /// that may be another voter, because the winner of a comparison adopts the highest one.
    fn check_synced(&self, at: PartitionId, record: &PartitionRecord, memory: bool) -> Result<(), Violation> {
        let committed = self.judge.committed(at);
        let [mut may_lack_records, mut may_lack_start] = [record.has_voters(); 2];
        for node in complete_replicas(record) {
            let host = &self.hosts[&node];
            let process = host.process.as_ref();
            let process = process.filter(|_| host.session.is_some() && !self.data_lost.contains(&node));
            let Some(view) = process.and_then(|process| process.view(at)) else {
                continue;
            };
            let synced = if memory { view.log_end.0 } else { view.durable_end.0 };
            // A restarted replica shows its span once it has its settings.
            let remote = if self.plan.is_tiered() {
                process
                    .and_then(|it| it.store(at).remote_span(at))
                    .map(|span| span.start.0)
            } else {
                Some(0)
            };
            let lacks_records = synced < committed;
            // The skipped voter may copy the batch in which the log starts.
            let start = match remote
                .filter(|_| record.isr.contains(&node) || (lacks_records && record.has_voters()))
            {
                Some(remote) => self.check_start(
                    at,
                    node,
                    Starts {
                        local: view.log_start.0,
                        remote,
                    },
                ),
                None => Ok(()),
            };
            if start.is_err() && !std::mem::take(&mut may_lack_start) {
                return start;
            }
            if lacks_records && !std::mem::take(&mut may_lack_records) {
                return Err(Violation(format!(
                    "{at}: node {node} is in sync with {synced} records, and {committed} are committed: {record:?}"
                )));
            }
        }
        Ok(())
    }

    fn in_any_isr(&self) -> BTreeSet<NodeId> {
        let records = self.partitions().into_iter().filter_map(|at| self.record(at));
        records.flat_map(|record| complete_replicas(&record)).collect()
    }

    /// An ISR expansion may be in flight when the node's disk is wiped. Once it is granted, the node returns to `data_lost`.
    fn note_late_joins(&mut self) {
        self.data_lost.extend(self.judge.follows_lossy_leader);
        if !self.judge.may_join_after_loss.is_empty() {
            let in_sync = self.in_any_isr();
            self.data_lost
                .extend(self.judge.may_join_after_loss.intersection(&in_sync));
            self.judge
                .may_join_after_loss
                .retain(|node| !in_sync.contains(node));
        }
    }

    /// Ends the exemption of `data_lost` nodes that are in no ISR. The controller's decisions are checked again once it
    /// knows their new incarnation.
    fn release_data_lost(&mut self) {
        let (in_sync, mut waiting) = (
            self.in_any_isr(),
            std::mem::take(&mut self.judge.may_join_after_loss),
        );
        // While there is no controller, the ISRs may be unknown.
        if !in_sync.is_empty() {
            waiting.extend(self.data_lost.difference(&in_sync));
            self.data_lost.retain(|node| in_sync.contains(node));
        }
        let is_commit = |event: &SimEvent| matches!(event, SimEvent::Commit { .. });
        // A node that is down still has the generation of its previous incarnation.
        let is_known = |node: NodeId| self.is_up(node) && self.control.is_live(&self.info(node));
        waiting.retain(|node| !is_known(*node) || self.queue.values().any(is_commit));
        self.judge.may_join_after_loss = waiting;
    }

    /// Checks that a replica that joins the ISR has accepted the leader's epoch, unless it has no records.
    fn check_joined(&mut self, at: PartitionId, record: &PartitionRecord) -> Result<(), Violation> {
        let before = self
            .judge
            .isrs
            .insert(at, (record.leader_epoch, record.isr.clone()));
        let Some((epoch, before)) = before.filter(|(epoch, _)| *epoch == record.leader_epoch) else {
            return Ok(());
        };
        for node in record
            .isr
            .iter()
            .filter(|node| !before.contains(node) && !self.data_lost.contains(node))
        {
            let host = &self.hosts[node];
            let view = host
                .session
                .as_ref()
                .and(host.process.as_ref())
                .and_then(|process| process.view(at));
            if view.is_some_and(|view| view.log_end > view.log_start && view.epoch.0 < epoch) {
                return Err(Violation(format!(
                    "{at}: node {node} joins the ISR without having accepted epoch {epoch}"
                )));
            }
        }
        Ok(())
    }

    /// Logs the state of each replica, to help debug a run that gets stuck.
    pub(super) fn log_replicas(&self, at: PartitionId, record: &PartitionRecord) {
        for node in &record.replicas {
            let view = self.hosts[node]
                .process
                .as_ref()
                .and_then(|process| process.view(at));
            tracing::debug!(us = self.now / 1000, %at, node = node.0, ?record.leader, ?record.isr, ?view, "replica");
        }
    }

    pub(super) fn check_start(&self, id: PartitionId, node: NodeId, starts: Starts) -> Result<(), Violation> {
        let has_retention =
            id.topic == self.topic && (self.plan.retains() || self.judge.requests.allows_expiry());
        let deleted = self.judge.deletions.get(id);
        let checked = tier_checks::visible_starts(self, id, starts)
            .into_iter()
            .try_for_each(|start| deleted.check(start, has_retention))
            .and_then(|()| tier_checks::check_complete(self, id, starts));
        checked.map_err(|what| Violation(format!("{id}: node {node} is in sync and {what}")))
    }

    /// Checks the data that a power cut would leave on the ISR members now: their committed prefixes are identical, and
    /// hold every record that was acknowledged or read.
    pub(super) fn inspect(&mut self) -> Result<(), Violation> {
        let is_fit = |cluster: &Cluster, node: &NodeId| {
            !cluster.data_lost.contains(node) && cluster.rotting != Some(*node)
        };
        let mut disks = BTreeMap::new();
        for id in self.partitions() {
            let (committed, record) = (self.judge.committed(id), self.record(id));
            let has_voters = record.as_ref().is_some_and(PartitionRecord::has_voters);
            let in_sync = record.map_or(Vec::new(), |record| record.isr);
            let mut copies = Vec::new();
            for node in in_sync.into_iter().filter(|node| is_fit(self, node)) {
                let host = &self.hosts[&node];
                let disk = host
                    .process
                    .as_ref()
                    .filter(|_| host.session.is_some())
                    .map(|process| &process.disk);
                let Some(disk) = disk else { continue };
                let found = match disks.entry(node) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(entry) => {
                        let mut disk = disk.clone().crash(Crash::Power, self.now);
                        disk.clear_faults();
                        entry.insert(Recovered::new(node, host.settings.shards, disk)?)
                    }
                };
                copies.push((node, found.read_log(id, committed)?));
            }
            self.summary.inspected += copies.len() as u64;
            if has_voters {
                self.compare_voters(id, copies, committed)?;
            } else if !copies.is_empty() {
                self.compare(id, &copies, committed)?;
            }
        }
        Ok(())
    }

    /// All logs but one must pass.
    fn compare_voters(
        &self,
        id: PartitionId,
        mut copies: Vec<(NodeId, Log)>,
        end: u64,
    ) -> Result<(), Violation> {
        let mut result = Ok(());
        if copies.len() < 2 {
            return result;
        }
        for _ in 0..copies.len() {
            result = self.compare(id, &copies[1..], end).map(drop);
            if result.is_ok() {
                break;
            }
            copies.rotate_left(1);
        }
        result
    }

    /// Cuts the power of all nodes, then checks that the replicas of each partition are identical and hold every record
    /// that was acknowledged or read.
    pub(super) fn compare_logs(&mut self) -> Result<(), Violation> {
        let logs = self.final_logs()?;
        self.compare_final(&logs)
    }

    /// Cuts the power, and reads every replica.
    pub(super) fn final_logs(&mut self) -> Result<BTreeMap<PartitionId, Vec<(NodeId, Log)>>, Violation> {
        let nodes: Vec<NodeId> = self.hosts.keys().copied().collect();
        nodes.iter().for_each(|node| self.crash(*node, Crash::Power));
        let mut logs: BTreeMap<PartitionId, Vec<(NodeId, Log)>> = BTreeMap::new();
        let drives = self.plan.drives();
        let disks = self.hosts.iter_mut().flat_map(|(node, host)| {
            let disks = host.disk.take().into_iter().chain(host.other_disks.drain(..));
            (0..).zip(disks).map(|(drive, disk)| (*node, drive, disk))
        });
        for (node, drive, disk) in Vec::from_iter(disks) {
            let mut found =
                Recovered::of_drive(node, self.hosts[&node].settings.shards, (drive, drives), disk)?;
            self.check_leftovers(node, &found)?;
            for topic in self.topics() {
                for (index, record) in (0u32..).zip(&topic.partitions) {
                    let id = PartitionId {
                        topic: topic.id,
                        index,
                    };
                    if record.replicas.contains(&node) && id.shard(drives).0 == drive {
                        let log = found.read_log(id, u64::MAX)?;
                        logs.entry(id).or_default().push((node, log));
                    }
                }
            }
        }
        Ok(logs)
    }

    pub(super) fn compare_final(
        &mut self,
        logs: &BTreeMap<PartitionId, Vec<(NodeId, Log)>>,
    ) -> Result<(), Violation> {
        for (id, copies) in logs {
            self.summary.retired += self.compare(*id, copies, u64::MAX)?;
        }
        Ok(())
    }

    /// Checks that a node has no files of deleted or reassigned partitions.
    pub(super) fn check_leftovers(&self, node: NodeId, found: &Recovered) -> Result<(), Violation> {
        let is_wanted = |at: PartitionId| {
            let record = self.record(at);
            record.is_some_and(|record| record.replicas.contains(&node))
        };
        let mut left = found.partitions().filter(|id| !is_wanted(*id));
        match left.next().filter(|_| !self.judge.expects_strays) {
            Some(id) => Err(Violation(format!("node {node} has files of {id}, and shall not"))),
            None => Ok(()),
        }
    }

    /// Compares the logs from the highest log start on, with each other and with the known records below `end`. Returns
    /// that log start.
    fn compare(&self, id: PartitionId, copies: &[(NodeId, Log)], end: u64) -> Result<u64, Violation> {
        for (node, log) in copies {
            self.check_start(id, *node, log.starts())?;
        }
        let start = copies.iter().map(|(_, log)| log.start).max().unwrap_or(0);
        let (first, log) = &copies[0];
        let log = from_offset(&log.batches, start);
        if let Some((other, _)) = copies
            .iter()
            .find(|(_, other)| from_offset(&other.batches, start) != log)
        {
            return Err(Violation(format!(
                "{id}: the logs of nodes {first} and {other} differ"
            )));
        }
        let kept: u64 = RETENTION_BYTES.parse().expect("a number");
        let mut starts = copies
            .iter()
            .flat_map(|(_, log)| tier_checks::visible_starts(self, id, log.starts()));
        if starts.any(|start| start > self.judge.deletions.get(id).requested())
            && log.len() as u64 + self.tiering.bytes(id) < kept
            && end == u64::MAX
        {
            let left = log.len();
            return Err(Violation(format!(
                "{id}: it begins at {start} with {left} bytes left of {kept}"
            )));
        }
        let mut records = batch::records(log);
        records.retain(|record| record.offset.0 >= start);
        let offsets = (start..).filter(|offset| !self.judge.given_up.contains(&(id, *offset)));
        let skipped = self.judge.given_up.range((id, 0)..(id, start)).count() as u64;
        let numbered = offsets
            .zip(&records)
            .filter(|(_, it)| it.value.is_some() || !self.judge.accepts_unnumbered);
        let first = if id.topic == self.topic { self.first } else { 0 };
        for (expected, (offset, record)) in (first + start - skipped..).zip(numbered) {
            let found = record.value.and_then(number);
            self.judge.refusals.check(id, record.value)?;
            // Each record is written once, in order.
            if record.offset.0 != offset || found != Some(expected) {
                return Err(Violation(format!(
                    "{id}: record {found:?} is at offset {}, where {expected} belongs to {offset}",
                    record.offset
                )));
            }
        }
        let promised = self.judge.promised.get(&id).into_iter();
        for (offset, number) in promised.flat_map(|known| known.range(start..end.max(start))) {
            let found = records
                .binary_search_by_key(offset, |record| record.offset.0)
                .ok();
            let found = found.and_then(|at| records[at].value).and_then(self::number);
            if found != Some(*number) {
                return Err(Violation(format!(
                    "{id}: record {number} was promised at offset {offset}, where {found:?} is"
                )));
            }
        }
        Ok(start)
    }
}

/// The replicas that the metadata counts on: the ISR, or the voters.
fn complete_replicas(record: &PartitionRecord) -> Vec<NodeId> {
    let absent = record.eligible.iter().copied().filter(|_| record.has_voters());
    record.isr.iter().copied().chain(absent).collect()
}

/// Returns the suffix of a log that begins with the batch containing `start`.
pub(super) fn from_offset(log: &[u8], start: u64) -> &[u8] {
    let below = ringfence_engine::formats::batch::batches(log)
        .map_while(Result::ok)
        .take_while(|(header, _)| header.next_offset().0 <= start);
    let len: usize = below.map(|(_, batch)| batch.len()).sum();
    &log[len..]
}
