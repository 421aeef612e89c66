//! A broker with several drives. With D drives, shard `s` keeps its journal and segments on drive `s % D`.
//!
//! The shard count is a multiple of D, so a partition's drive does not depend on it.

pub mod identity;
mod shard_store;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use self::shard_store::{ShardKind, ShardStore};

/// Random, and new when the drive is replaced.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriveId(pub(crate) u64);
