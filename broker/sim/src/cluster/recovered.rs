//! Recovers a node's disk as a restart would, so that the judge can read it.

use ringfence_engine::config::StoreConfig;
use ringfence_engine::io::sim::SimDisk;
use ringfence_engine::store::{
    LogSettings, Outbox, PartitionView, ReadBytes, ReadRequest, Store, StoreEvent,
};
use ringfence_engine::types::{Now, Offset, PartitionId, ShardId};
use ringfence_protocol::native::NodeId;

use super::process;
use super::tiering::checks::Starts;
use crate::{Violation, shared_disk};

/// A replica's log. Its first batch may begin below its start.
pub(super) struct Log {
    pub(super) start: u64,
    remote_start: u64,
    pub(super) batches: Vec<u8>,
}

impl Log {
    pub(super) fn starts(&self) -> Starts {
        Starts {
            local: self.start,
            remote: self.remote_start,
        }
    }
}

/// The stores of a node, by shard.
pub(super) struct Recovered {
    disk: SimDisk,
    stores: Vec<Store>,
    drives: u16,
}

impl Recovered {
    pub(super) fn new(node: NodeId, shards: u16, disk: SimDisk) -> Result<Recovered, Violation> {
        Recovered::of_drive(node, shards, (0, 1), disk)
    }

    /// Only the partitions of this drive can be read.
    pub(super) fn of_drive(
        node: NodeId,
        shards: u16,
        (drive, drives): (u16, u16),
        mut disk: SimDisk,
    ) -> Result<Recovered, Violation> {
        let (config, now) = (StoreConfig::new(node.0, ShardId(0)), now_of(&disk));
        let stores = process::recover(&mut disk, &config, shards, (drive, drives), now)
            .map_err(|error| Violation(format!("node {node} does not start: {error}")))?;
        Ok(Recovered { disk, stores, drives })
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.stores.iter().flat_map(Store::partitions).map(|(id, _)| id)
    }

    fn shard_of(&self, id: PartitionId) -> ShardId {
        id.shard(self.stores.len() as u16 * self.drives)
    }

    /// Opens a partition; one that the disk lacks is empty.
    pub(super) fn open(&mut self, id: PartitionId) -> Result<PartitionView, Violation> {
        let shard = self.shard_of(id);
        let store = &mut self.stores[usize::from(shard.0 / self.drives)];
        store.create(id, "", LogSettings::default());
        store.view(id).ok_or_else(|| Violation(format!("{id} is gone")))
    }

    /// The start of a log, and its batches that end at or below `limit`.
    pub(super) fn read_log(&mut self, id: PartitionId, limit: u64) -> Result<Log, Violation> {
        let view = self.open(id)?;
        let end = view.log_end.min(Offset(limit));
        let (mut next, mut bytes) = (view.log_start, Vec::new());
        while next < end {
            let read = self.read(id, next, end)?;
            read.batches
                .iter()
                .for_each(|piece| bytes.extend_from_slice(piece));
            if read.next == next {
                // The next batch extends beyond the limit.
                break;
            }
            next = read.next;
        }
        let shard = self.shard_of(id);
        let store = &mut self.stores[usize::from(shard.0 / self.drives)];
        // A store shows its span only for a tiered log.
        store.set_tiered(id, Some(0));
        Ok(Log {
            remote_start: store.remote_span(id).unwrap_or_default().start.0,
            start: view.log_start.0,
            batches: bytes,
        })
    }

    /// Whether the first record cannot be read because the scan of its segment, which begins in deleted records, fails.
    pub(super) fn is_unreadable_below_start(&mut self, id: PartitionId) -> bool {
        let Ok(view) = self.open(id) else { return false };
        let fails =
            view.log_start < view.log_end && self.read(id, view.log_start, view.log_start.plus(1)).is_err();
        let losses = self.stores[usize::from(self.shard_of(id).0 / self.drives)].losses(id);
        fails
            && losses
                .iter()
                .any(|loss| loss.bytes.start == 0 && loss.segment < view.log_start)
    }

    fn read(&mut self, id: PartitionId, offset: Offset, limit: Offset) -> Result<ReadBytes, Violation> {
        let request = ReadRequest {
            token: 1,
            partition: id,
            offset,
            limit,
            max_bytes: 1 << 20,
        };
        let (mut shard, mut out) = (self.shard_of(id), Outbox::default());
        self.stores[usize::from(shard.0 / self.drives)].read(now_of(&self.disk), request, &mut out);
        loop {
            shared_disk::submit(&mut self.disk, shard, out.ops.drain(..));
            for event in out.events.drain(..) {
                if let StoreEvent::Read { result, .. } = event {
                    return result.map_err(|error| Violation(format!("{id} at {offset}: {error}")));
                }
            }
            let done = self.disk.step(u64::MAX >> 1);
            let mut done = done.ok_or_else(|| Violation(format!("{id}: a read never completes")))?;
            (shard, done) = shared_disk::route(done);
            self.stores[usize::from(shard.0 / self.drives)].handle(now_of(&self.disk), done, &mut out);
        }
    }
}

fn now_of(disk: &SimDisk) -> Now {
    Now {
        mono: disk.now(),
        wall_ms: 0,
    }
}
