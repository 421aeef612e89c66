//! Several shards on one simulated disk.
//!
//! In the real process each shard has its own ring. Here the shard number in the upper bits keeps file and operation
//! ids apart.

use ringfence_engine::io::sim::SimDisk;
use ringfence_engine::io::{Completion, Disk, DiskError, DiskGone, DiskOp, Done, FileId, OpId};
use ringfence_engine::types::ShardId;

const FILE_BITS: u32 = 24;
const OP_BITS: u32 = 48;

pub fn submit(disk: &mut SimDisk, shard: ShardId, ops: impl IntoIterator<Item = (OpId, DiskOp)>) {
    for (id, op) in ops {
        disk.submit(
            OpId((u64::from(shard.0) << OP_BITS) | id.0),
            on_shard(op, shard.0),
        );
    }
}

/// The shard that submitted an operation, and the completion under the id that it used.
pub fn route(mut done: Completion) -> (ShardId, Completion) {
    let shard = ShardId((done.op.0 >> OP_BITS) as u16);
    done.op.0 &= (1 << OP_BITS) - 1;
    (shard, done)
}

/// One shard's view of the disk during recovery.
pub struct ShardPort<'a> {
    disk: &'a mut SimDisk,
    shard: u16,
    calls: u32,
}

impl ShardPort<'_> {
    pub fn new(disk: &mut SimDisk, shard: ShardId) -> ShardPort<'_> {
        ShardPort {
            disk,
            shard: shard.0,
            calls: 0,
        }
    }
}

impl Disk for ShardPort<'_> {
    fn run(&mut self, ops: Vec<DiskOp>) -> Result<Vec<Result<Done, DiskError>>, DiskGone> {
        self.calls += 1;
        assert!(self.calls < 100_000, "recovery does not end");
        let ops = ops.into_iter().map(|op| on_shard(op, self.shard)).collect();
        self.disk.run(ops)
    }

    fn grain(&self) -> usize {
        self.disk.grain()
    }

    fn secret(&mut self) -> u128 {
        self.disk.secret()
    }
}

fn on_shard(mut op: DiskOp, shard: u16) -> DiskOp {
    match &mut op {
        DiskOp::Open { file, .. }
        | DiskOp::Close { file }
        | DiskOp::Write { file, .. }
        | DiskOp::Read { file, .. }
        | DiskOp::Sync { file }
        | DiskOp::Resize { file, .. }
        | DiskOp::Allocate { file, .. }
        | DiskOp::PunchHole { file, .. } => {
            assert!(file.0 < 1 << FILE_BITS, "file ids of a shard stay small");
            *file = FileId((u32::from(shard) << FILE_BITS) | file.0);
        }
        DiskOp::Rename { .. }
        | DiskOp::Unlink { .. }
        | DiskOp::MakeDir { .. }
        | DiskOp::RemoveDir { .. }
        | DiskOp::SyncDir { .. }
        | DiskOp::SyncAll
        | DiskOp::List { .. } => {}
    }
    op
}
