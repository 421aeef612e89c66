//! A modelled drive, which all its shards share: what each operation asks of the device, and what it returns.

use std::collections::{BTreeMap, HashMap};

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::scheduler::DeviceQueue;
use ringfence_engine::io::sim::SimDisk;
use ringfence_engine::io::{Completion, Disk, DiskOp, Done, FileId, OpId};
use ringfence_engine::types::TopicId;

use super::device::{Device, Service, Spec};
use crate::subject::Outcome;

/// Only the records of this topic are kept, and can be read.
pub(super) const BACKLOG: TopicId = TopicId([2; 16]);
/// When this topic is deleted, its segments are too large to ever be gone.
pub(super) const ENDLESS: TopicId = TopicId([3; 16]);
const ENDLESS_BYTES: u64 = 1 << 60;
const MAX_BACKLOG_SEGMENT: usize = 20 << 20;
/// What a commit of the file system writes.
const METADATA_BYTES: u64 = 8 << 10;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Traffic {
    pub(super) written: u64,
    pub(super) read: u64,
    pub(super) freed: u64,
}

enum Segment {
    /// With its contents, once they were read. Slices of them cost no copy.
    Backlog(Option<BufSlice>),
    Endless {
        len: u64,
    },
}

pub(super) struct Drive {
    device: Device,
    pub(super) queue: DeviceQueue,
    pub(super) traffic: Traffic,
    /// The file system's latest.
    commit: Service,
    /// By shard and file.
    segments: HashMap<(usize, FileId), Segment>,
    /// By time of completion, shard and operation; with whether the file system commits then.
    pending: BTreeMap<(u64, usize, u64), (Completion, bool)>,
}

impl Drive {
    pub(super) fn new(spec: Spec) -> Drive {
        Drive {
            device: Device::new(spec),
            queue: DeviceQueue::default(),
            traffic: Traffic::default(),
            commit: Service::default(),
            segments: HashMap::new(),
            pending: BTreeMap::new(),
        }
    }

    fn write(&mut self, now: u64, bytes: u64) -> Service {
        self.traffic.written += bytes;
        self.device.write(now, bytes)
    }

    /// The shard's simulated `files` serve the operations that take no time.
    pub(super) fn submit(
        &mut self,
        now: u64,
        shard: usize,
        files: &mut SimDisk,
        op: OpId,
        what: DiskOp,
    ) -> Outcome<()> {
        let (at, result, commits) = match what {
            DiskOp::Write {
                file, ref bufs, sync, ..
            } => {
                let at = self.write(now, bufs.iter().map(|buf| buf.len() as u64).sum()).end;
                if let Some(Segment::Backlog(_)) = self.segments.get(&(shard, file)) {
                    files.run(vec![what])?.remove(0)?;
                }
                (at, Ok(Done::Ok), sync)
            }
            DiskOp::Read { file, pos, len } => {
                self.traffic.read += len as u64;
                let bytes = self.contents((shard, file), files)?;
                let range = pos as usize..bytes.len().min(pos as usize + len);
                let done = Done::Read(bytes.slice(range));
                (self.device.read(now, len as u64).end, Ok(done), false)
            }
            DiskOp::Resize { file, len } => (self.truncate(now, (shard, file), len), Ok(Done::Ok), false),
            DiskOp::Sync { .. } | DiskOp::SyncAll | DiskOp::Allocate { .. } | DiskOp::PunchHole { .. } => {
                (now, Ok(Done::Ok), true)
            }
            DiskOp::Open { file, ref path, .. } => {
                let endless = self.open((shard, file), path);
                let opened = files.run(vec![what])?.remove(0);
                (now, opened.map(|done| endless.unwrap_or(done)), false)
            }
            other => (now, files.run(vec![other])?.remove(0), false),
        };
        self.pending
            .insert((at, shard, op.0), (Completion { op, result }, commits));
        Ok(())
    }

    /// Returns the result for an endless segment.
    fn open(&mut self, key: (usize, FileId), path: &str) -> Option<Done> {
        let is_of = |topic: TopicId| path.contains(&topic.to_string()) && path.contains(".log");
        self.segments.remove(&key);
        if is_of(BACKLOG) {
            self.segments.insert(key, Segment::Backlog(None));
        }
        (is_of(ENDLESS) && path.contains("-delete")).then(|| {
            self.segments.insert(key, Segment::Endless { len: ENDLESS_BYTES });
            Done::Opened { len: ENDLESS_BYTES }
        })
    }

    fn contents(&mut self, key: (usize, FileId), files: &mut SimDisk) -> Outcome<&BufSlice> {
        let Some(Segment::Backlog(contents)) = self.segments.get_mut(&key) else {
            return Err("a store reads a file whose bytes the model has dropped".into());
        };
        let (file, pos, len) = (key.1, 0, MAX_BACKLOG_SEGMENT);
        if contents.is_none()
            && let Done::Read(bytes) = files.run(vec![DiskOp::Read { file, pos, len }])?.remove(0)?
        {
            *contents = Some(bytes);
        }
        Ok(contents.as_ref().ok_or("a read returns no bytes")?)
    }

    fn truncate(&mut self, now: u64, key: (usize, FileId), to: u64) -> u64 {
        let Some(Segment::Endless { len }) = self.segments.get_mut(&key) else {
            return now;
        };
        let freed = std::mem::replace(len, to) - to;
        self.traffic.freed += freed;
        self.device.truncate(now, freed).end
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
            // As on ext4 and XFS, the syncs that wait for a commit share it.
            if self.commit.start <= now {
                self.commit = self.write(now, METADATA_BYTES);
            }
            self.pending
                .insert((self.commit.end, shard, op), (completion, false));
        }
        None
    }
}
