//! The replication rules for the leader and the followers of a partition.

pub(crate) mod acceptance;
pub mod follower;
pub(crate) mod horizon;
pub mod leader;
pub(crate) mod log_start;
pub(crate) mod resync;
pub mod strangers;
pub mod throttle;
