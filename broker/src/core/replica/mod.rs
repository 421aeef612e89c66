//! The replication rules for the leader and the followers of a partition.

pub(crate) mod acceptance;
pub(crate) mod copy_check;
pub(crate) mod failed;
pub(crate) mod follower;
pub(crate) mod leader;
pub(crate) mod log_start;
pub(crate) mod moves;
pub(crate) mod read_failures;
pub(crate) mod resync;
pub(crate) mod safety_stop;
pub(crate) mod throttle;
pub(crate) mod unknown_producers;
