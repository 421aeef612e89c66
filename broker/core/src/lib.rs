//! The sans-IO state machines. The server drives them with io_uring, and the simulator with simulated time and faults.

#![forbid(unsafe_code)]

pub mod admin;
pub mod budget;
pub(crate) mod call;
pub mod canary;
pub mod clock;
pub mod command;
pub mod controller;
pub mod coordinator;
pub mod drives;
pub mod event;
pub mod fault;
pub mod features;
pub mod frontend;
pub(crate) mod group;
pub mod health;
pub(crate) mod in_doubt;
#[cfg(any(test, feature = "sim"))]
pub mod invariants;
pub mod listener;
pub mod member;
pub mod message;
pub mod metadata;
pub mod metadata_cache;
pub mod mirror;
pub(crate) mod peers;
pub mod pieces;
pub mod planner;
pub mod quota;
pub mod replica;
pub mod scenario;
pub mod security;
pub mod settings;
pub mod shard;
pub(crate) mod share;
pub mod space;
pub mod stats;
pub(crate) mod table;
pub mod text;
pub mod tier;
pub(crate) mod timeline;
pub(crate) mod traffic;
pub(crate) mod transaction;
pub mod tuning;
pub mod wire;
pub(crate) mod work;

// The vocabulary of every module.
use canary::Canary;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{LeaderEpoch, MonoTime, Now, Offset, PartitionId, ShardId, TopicId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::group_error::GroupError;
use ringfence_protocol::native::NodeId;
#[cfg(costs)]
use shard::tests::costs::main;
