//! A partition's replica: the rules of leading it and of following its leader.

pub(crate) mod acceptance;
pub mod follower;
pub(crate) mod horizon;
pub mod leader;
pub(crate) mod log_start;
pub mod strangers;
pub mod throttle;
