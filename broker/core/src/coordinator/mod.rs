//! What the group and the transaction coordinator share. Each keeps its state in a compacted internal topic, loads a
//! partition when it becomes its leader or is about to, and responds only when what a response reveals is committed there.

mod loader;
mod log;
mod record;
pub mod topic;

use crate::listener::call::CallRef;
use crate::{LeaderEpoch, PartitionId};
pub(crate) use loader::{Loader, Replay};
pub(crate) use log::{LogOperation, LogResult, LogWriter, Position};
pub(crate) use record::{BATCH_OVERHEAD, RECORD_OVERHEAD, Record, RecordError, Value};

/// The size of each read while a coordinator loads a partition.
pub(crate) const READ_BYTES: u32 = 256 << 10;

/// Where a response goes.
pub(crate) type Ticket = CallRef;

/// One leadership of one partition of an internal topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(test, derive(Default))]
pub(crate) struct Term {
    pub(crate) partition: PartitionId,
    pub(crate) epoch: LeaderEpoch,
}

/// One instance of a transactional producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Producer {
    pub(crate) id: i64,
    pub(crate) epoch: i16,
}
