//! The sans-IO state machines. The server drives them with io_uring, and the simulator with simulated time and faults.

#![forbid(unsafe_code)]

pub mod control_thread;
pub mod controller;
pub mod coordinator;
pub mod faults;
pub mod frontend;
pub(crate) mod group;
pub mod host;
pub mod limits;
pub mod listener;
pub mod mailbox;
pub mod metadata;
pub mod metadata_cache;
pub mod mirror;
pub mod replica;
pub mod security;
pub mod settings;
pub mod shard;
pub(crate) mod share;
pub mod stats;
pub mod testing;
pub mod tier;
pub(crate) mod transaction;
pub mod util;
pub mod wire;
pub(crate) mod work;

// The vocabulary of every module.
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{LeaderEpoch, MonoTime, Now, Offset, PartitionId, ShardId, TopicId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::group_error::GroupError;
use ringfence_protocol::native::NodeId;
#[cfg(costs)]
use shard::tests::costs::main;
use testing::canary::Canary;
