//! The replication rules for the leader and the followers of a partition.

pub(crate) mod acceptance;
pub(crate) mod copy_check;
pub mod failed;
pub mod follower;
pub mod leader;
pub(crate) mod log_start;
pub(crate) mod moves;
pub mod parts;
pub(crate) mod read_failures;
pub(crate) mod resync;
pub(crate) mod safety_stop;
pub(crate) mod throttle;
pub mod unknown_producers;
