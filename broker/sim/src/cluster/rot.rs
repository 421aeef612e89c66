//! Corruption at rest: bit flips, unreadable sectors and lost files in committed segments of one replica, while another
//! replica has the same records.
//!
//! Only one node's disk is corrupted in a run, and none is wiped, so an intact copy always exists. By the end the
//! brokers must have found all damage, by scrubs or reads, and repaired it from each other.

use std::collections::BTreeMap;

use ringfence_core::stats::TruncationKind;
use ringfence_engine::formats::batch;
use ringfence_engine::io::fault::{Fault, FaultKind, OpKind, When};
use ringfence_engine::io::sim::{Crash, SimDisk};
use ringfence_engine::io::{DiskError, FileClass};
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::recovered::Recovered;
use super::{CONVERGENCE_NS, Cluster, MS, SECOND};
use crate::Violation;

/// A batch in a segment file, and its position.
struct StoredBatch {
    path: String,
    pos: u64,
    bytes: Vec<u8>,
}

/// A batch this many bytes before the end of a segment lies in a closed index interval, which the scrub covers. The
/// scrub leaves the last intervals of a sealed segment to readers while they are in memory, so after a power cut the
/// judge would be the first to see damage there.
const CLOSED_INTERVAL_BYTES: u64 = 40_000;

fn is_sealed(disk: &SimDisk, id: PartitionId, path: &str) -> bool {
    batches_on(disk, id, 0)
        .values()
        .any(|stored| *stored.path > *path)
}

/// Whether a file ends with the beginning of a batch, which [`batches_on`] does not see.
fn has_partial_batch(disk: &SimDisk, path: &str) -> bool {
    let bytes = disk.peek(path).unwrap_or_default();
    let whole = batch::batches(&bytes).map_while(Result::ok);
    let end: usize = whole.map(|(_, batch)| batch.len()).sum();
    bytes[end..].iter().any(|byte| *byte != 0)
}

/// Returns whether every batch of a file is committed and also in another node's files.
fn is_elsewhere(
    disk: &SimDisk,
    id: PartitionId,
    path: &str,
    committed: u64,
    others: &BTreeMap<u64, StoredBatch>,
) -> bool {
    let own = batches_on(disk, id, 0);
    let mut held = own.iter().filter(|(_, stored)| stored.path == path);
    held.all(|(offset, stored)| {
        let copy = others.get(offset);
        *offset < committed && copy.is_some_and(|copy| copy.bytes == stored.bytes)
    })
}

/// Returns a partition's batches on disk by base offset, except those within `open` bytes of each file's last batch.
fn batches_on(disk: &SimDisk, id: PartitionId, open: u64) -> BTreeMap<u64, StoredBatch> {
    let dir = format!("logs/{}", id.dir_name());
    let mut found = BTreeMap::new();
    for name in disk.names(&dir).unwrap_or_default() {
        let path = format!("{dir}/{}", name.name);
        let bytes = disk.peek(&path).filter(|_| path.ends_with(".log"));
        let bytes = bytes.unwrap_or_default();
        let batches = || batch::batches(&bytes).map_while(Result::ok);
        let end: u64 = batches().map(|(_, batch)| batch.len() as u64).sum();
        // A large last batch shares its interval with those before it.
        let last = end - batches().last().map_or(0, |(_, batch)| batch.len() as u64);
        let mut pos = 0;
        for (header, batch) in batches() {
            if pos + open <= last {
                let stored = StoredBatch {
                    path: path.clone(),
                    pos,
                    bytes: batch.to_vec(),
                };
                found.insert(header.base_offset.0, stored);
            }
            pos += batch.len() as u64;
        }
    }
    found
}

/// Removes all indexes, which is the worst that a power cut can do to them.
fn lose_indexes(disk: &mut SimDisk, partitions: &[PartitionId]) {
    for id in partitions {
        let dir = format!("logs/{}", id.dir_name());
        let names = disk.names(&dir).unwrap_or_default();
        for name in names.iter().filter(|name| name.name.ends_with(".index")) {
            disk.lose_file(&format!("{dir}/{}", name.name));
        }
    }
}

impl Cluster {
    pub(super) fn disk_of(&mut self, node: NodeId) -> Option<&mut SimDisk> {
        let host = self.hosts.get_mut(&node)?;
        let running = host.process.as_mut().map(|process| &mut process.disk);
        running.or(host.disk.as_mut())
    }

    /// Corrupts a few adjacent batches, a sector or a whole file on a node.
    pub(super) fn rot(&mut self, node: NodeId) {
        let index = self.rng.below(2) as u32;
        let Some(topic) = self.topics().first().map(|topic| topic.id) else {
            return;
        };
        let id = PartitionId { topic, index };
        let committed = self.judge.committed(id);
        let Some(record) = self.record(id) else { return };
        // A replica that a reassignment is about to remove is no source for a repair.
        let stays = |other: &NodeId| *other != node && !record.removing.contains(other);
        let others: Vec<NodeId> = record.replicas.iter().copied().filter(stays).collect();
        let (mut elsewhere, mut everything) = (BTreeMap::new(), BTreeMap::new());
        for other in others {
            if let Some(disk) = self.disk_of(other) {
                elsewhere.extend(batches_on(disk, id, CLOSED_INTERVAL_BYTES));
                everything.extend(batches_on(disk, id, 0));
            }
        }
        let own = self.disk_of(node).map_or(BTreeMap::new(), |disk| {
            batches_on(disk, id, CLOSED_INTERVAL_BYTES)
        });
        let is_safe = |(offset, stored): &(u64, StoredBatch)| {
            let copy = elsewhere.get(offset);
            *offset < committed && copy.is_some_and(|copy: &StoredBatch| copy.bytes == stored.bytes)
        };
        let safe: Vec<(u64, StoredBatch)> = own.into_iter().filter(is_safe).collect();
        if safe.is_empty() {
            return;
        }
        let from = self.rng.index(safe.len());
        let is_whole = |path: &str| {
            let host = self.hosts.get(&node);
            let running = host
                .and_then(|host| host.process.as_ref())
                .map(|process| &process.disk);
            let disk = running.or(host.and_then(|host| host.disk.as_ref()));
            disk.is_some_and(|disk| {
                is_elsewhere(disk, id, path, committed, &everything)
                    && (is_sealed(disk, id, path) || (running.is_none() && !has_partial_batch(disk, path)))
            })
        };
        let (path, pos) = (safe[from].1.path.clone(), safe[from].1.pos);
        if (!self.is_up(node) || self.rng.odds(1, 2)) && is_whole(&path) {
            let is_up = self.is_up(node);
            self.count(if is_up { "bad sector" } else { "lost file" });
            tracing::debug!(us = self.now / 1000, node = node.0, %id, path, pos, "a file is bad");
            match self.disk_of(node) {
                Some(disk) if is_up => disk.spoil(&path, pos),
                // Only while the node is down: a running process would keep the file open.
                Some(disk) => disk.lose_file(&path),
                None => {}
            }
            return;
        }
        let count = self.rng.between(1, 6) as usize;
        self.count("rotten range");
        for (offset, stored) in safe.iter().skip(from).take(count) {
            tracing::debug!(us = self.now / 1000, node = node.0, %id, offset, "rots");
            let at = stored.pos + self.rng.below(stored.bytes.len() as u64);
            let bit = self.rng.below(8) as u8;
            if let Some(disk) = self.disk_of(node) {
                disk.flip_bit(&stored.path, at, bit);
            }
        }
    }

    /// Removes a partition's newest segment file from a node that is down.
    pub(super) fn lose_newest_file(&mut self, node: NodeId, id: PartitionId) {
        let Some(disk) = self.disk_of(node) else { return };
        let newest = batches_on(disk, id, 0).into_values().next_back();
        if let Some(stored) = newest {
            disk.lose_file(&stored.path);
            self.count("lost file");
        }
    }

    /// Makes the sector unreadable in which the batch at `offset` begins.
    pub(super) fn spoil_batch(&mut self, node: NodeId, id: PartitionId, offset: u64) {
        let Some(disk) = self.disk_of(node) else { return };
        if let Some(stored) = batches_on(disk, id, 0).get(&offset) {
            disk.spoil(&stored.path, stored.pos);
            self.count("bad sector");
        }
    }

    /// Flips a bit in the last byte of the batches at `offsets`.
    pub(super) fn corrupt_batches(&mut self, node: NodeId, id: PartitionId, offsets: &[u64]) {
        let Some(disk) = self.disk_of(node) else { return };
        let batches = batches_on(disk, id, 0);
        for stored in offsets.iter().filter_map(|offset| batches.get(offset)) {
            disk.flip_bit(&stored.path, stored.pos + stored.bytes.len() as u64 - 1, 0);
        }
        self.count("rotten range");
    }

    /// Runs [`super::Scenario::FailedSource`].
    pub(super) fn fail_source(&mut self) -> Result<(), Violation> {
        self.leave_two_replicas()?;
        // A restart empties node 2's cache, which would hide the damage.
        self.crash(NodeId(2), Crash::Kill);
        self.await_isr(1)?;
        self.start(NodeId(2));
        self.await_isr(2)?;
        self.damage_one_and_fail_other(2)?;
        // This pauses the producers, which could outrun a throttled resync.
        self.set_minimum(2);
        self.await_isr(2)?;
        self.crash(NodeId(2), Crash::Kill);
        Ok(())
    }

    /// Runs [`super::Scenario::CachedSource`].
    pub(super) fn fail_cached_source(&mut self) -> Result<(), Violation> {
        self.leave_two_replicas()?;
        self.damage_one_and_fail_other(1)?;
        // Otherwise the leader crashes while it is being read, and returns with a stale high watermark.
        if self.plan.has("crash after the deletion") {
            self.expect("a failed replica is deleted", |cluster| {
                let mut running = cluster.hosts[&NodeId(1)].process.iter();
                running.any(|it| it.total(|stats| stats.cuts[TruncationKind::Suspect as usize].get()) > 0)
            })?;
        }
        self.crash(NodeId(2), Crash::Kill);
        self.set_minimum(2);
        Ok(())
    }

    fn leave_two_replicas(&mut self) -> Result<(), Violation> {
        self.healed = true;
        self.await_isr(3)?;
        self.crash(NodeId(3), Crash::Kill);
        self.await_isr(2)?;
        self.run_for(3 * SECOND)
    }

    /// Damages node 2 unnoticed, fails node 1's writes, and waits until `resyncs` of node 1's replicas ask for a resync.
    fn damage_one_and_fail_other(&mut self, resyncs: u64) -> Result<(), Violation> {
        self.set_minimum(1);
        self.run_for(500 * MS)?;
        // Node 2 does not scrub by itself before it restarts again.
        self.rotting = Some(NodeId(2));
        (0..4).for_each(|_| self.rot(NodeId(2)));
        for id in self.partitions() {
            let fault = Fault::new(FaultKind::Error(DiskError::Io(5)), When::From(0)).at_most(1);
            let fault = fault.class(FileClass::Segment).kind(OpKind::Write);
            self.inject_fault(NodeId(1), fault.path(&id.dir_name()));
        }
        if self.wait(CONVERGENCE_NS, |cluster| cluster.summary.renewed >= resyncs)? {
            Ok(())
        } else {
            Err(Violation("node 1 is never resynced".to_owned()))
        }
    }

    /// Runs [`super::Scenario::DamagedEligible`].
    pub(super) fn damage_eligible(&mut self) -> Result<(), Violation> {
        let at = PartitionId {
            topic: self.topic,
            index: 0,
        };
        self.healed = true;
        self.await_isr(3)?;
        self.crash(NodeId(3), Crash::Kill);
        self.await_isr(2)?;
        self.run_for(SECOND)?;
        self.clients.finish();
        self.await_idle_clients()?;
        let old = self
            .record(at)
            .and_then(|record| record.leader)
            .unwrap_or(NodeId(1));
        self.network.fail_link(old, NodeId(3 - old.0));
        self.clients.resume();
        self.run_for(200 * MS)?;
        // The block in which the logs diverge is then only in the file that gets lost.
        self.process(old).expect("it leads").roll_and_checkpoint(at);
        self.run_for(200 * MS)?;
        self.crash(old, Crash::Kill);
        self.rotting = Some(old);
        self.lose_newest_file(old, at);
        self.await_isr(1)?;
        self.run_for(200 * MS)?;
        self.network.heal(self.now);
        self.start(old);
        self.await_isr(2)
    }

    /// Waits until the node has repaired all that the judge will read.
    pub(super) fn await_repair(&mut self, node: NodeId) -> Result<(), Violation> {
        self.await_scrub(node)?;
        if self.hides_damage_in_deleted_records(node)? {
            self.count("bad sector in deleted records");
            self.crash(node, Crash::Power);
            let partitions = self.partitions();
            if let Some(disk) = self.disk_of(node) {
                lose_indexes(disk, &partitions);
            }
            self.start(node);
            self.converge()?;
            self.await_scrub(node)?;
        }
        Ok(())
    }

    /// Returns whether damage below a log's start would break a read after a power cut. The scrub skips those records.
    /// They are read only to rebuild a lost index, and a running broker then repairs what it finds.
    fn hides_damage_in_deleted_records(&self, node: NodeId) -> Result<bool, Violation> {
        let host = &self.hosts[&node];
        let process = host.process.as_ref().expect("everything is healed");
        let mut trimmed = self.partitions();
        trimmed.retain(|id| process.view(*id).is_some_and(|view| view.log_start.0 > 0));
        if trimmed.is_empty() {
            return Ok(false);
        }
        let mut disk = process.disk.clone().crash(Crash::Power, self.now);
        lose_indexes(&mut disk, &trimmed);
        let mut found = Recovered::new(node, host.settings.shards, disk)?;
        Ok(trimmed.into_iter().any(|id| found.is_unreadable_below_start(id)))
    }

    /// Waits until a scrub that began after healing leaves no damaged range.
    fn await_scrub(&mut self, node: NodeId) -> Result<(), Violation> {
        let end = self.now + CONVERGENCE_NS;
        let metrics = |cluster: &Cluster| {
            let process = cluster.hosts.get(&node).and_then(|host| host.process.as_ref());
            let process = process.expect("everything is healed");
            let rounds: Vec<u64> = process.stats().map(|stats| stats.scrub_rounds.get()).collect();
            (
                rounds,
                process.total(|stats| stats.damaged_ranges.get()),
                process.total(|stats| stats.restored_ranges.get()),
            )
        };
        loop {
            let (before, ..) = metrics(self);
            let is_scrubbing =
                |rounds: Vec<u64>| rounds.iter().zip(&before).any(|(now, before)| *now < before + 2);
            while is_scrubbing(metrics(self).0) && self.now < end {
                self.run_for(100 * MS)?;
            }
            // Metrics are published twice a second.
            self.run_for(SECOND)?;
            match metrics(self) {
                (_, 0, restored) => {
                    self.summary.restored += restored;
                    // Wait for a checkpoint to record the repair, because the judge cuts the power.
                    return self.run_for(SECOND);
                }
                (_, damaged, _) if self.now >= end => {
                    return Err(Violation(format!("node {node} keeps {damaged} damaged ranges")));
                }
                _ => {}
            }
        }
    }
}
