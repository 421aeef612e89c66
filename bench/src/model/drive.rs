//! The timing of one modelled drive, which all its shards share.

use std::collections::BTreeMap;

use ringfence_engine::io::sim::SimDisk;
use ringfence_engine::io::{Completion, Disk, DiskOp, Done, OpId};
use ringfence_engine::scheduler::DeviceQueue;

use super::ModelArgs;
use crate::subject::Outcome;

/// What a commit of the file system writes.
const METADATA_BYTES: usize = 8 << 10;

pub(super) struct Drive<'a> {
    model: &'a ModelArgs,
    pub(super) queue: DeviceQueue,
    pub(super) written: u64,
    free_at: u64,
    /// By time of completion, shard and operation; with whether the file system commits then.
    pending: BTreeMap<(u64, usize, u64), (Completion, bool)>,
}

impl<'a> Drive<'a> {
    pub(super) fn new(model: &'a ModelArgs) -> Drive<'a> {
        Drive {
            model,
            queue: DeviceQueue::default(),
            written: 0,
            free_at: 0,
            pending: BTreeMap::new(),
        }
    }

    /// When a write that is issued at `now` completes.
    fn write(&mut self, now: u64, bytes: usize) -> u64 {
        let transfer = bytes as u64 * 1000 / u64::from(self.model.bandwidth);
        self.free_at = self.free_at.max(now) + transfer.max(1_000_000_000 / u64::from(self.model.iops));
        self.written += bytes as u64;
        self.free_at + u64::from(self.model.latency) * 1000
    }

    /// Written bytes are dropped; the shard's simulated `files` serve the other operations.
    pub(super) fn submit(
        &mut self,
        now: u64,
        shard: usize,
        files: &mut SimDisk,
        op: OpId,
        what: DiskOp,
    ) -> Outcome<()> {
        let (at, result, commits) = match what {
            DiskOp::Write { bufs, sync, .. } => (
                self.write(now, bufs.iter().map(|buf| buf.len()).sum()),
                Ok(Done::Ok),
                sync,
            ),
            DiskOp::Sync { .. } | DiskOp::SyncAll | DiskOp::Allocate { .. } => (now, Ok(Done::Ok), true),
            other => (now, files.run(vec![other])?.remove(0), false),
        };
        self.pending
            .insert((at, shard, op.0), (Completion { op, result }, commits));
        Ok(())
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        self.pending.keys().next().map(|(at, ..)| *at)
    }

    /// The next completion that is due, and its shard.
    pub(super) fn complete(&mut self, now: u64) -> Option<(usize, Completion)> {
        while self.next_at()? <= now {
            let ((_, shard, op), (completion, commits)) = self.pending.pop_first()?;
            if !commits {
                return Some((shard, completion));
            }
            let at = self.write(now, METADATA_BYTES);
            self.pending.insert((at, shard, op), (completion, false));
        }
        None
    }
}
