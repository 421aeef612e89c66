//! The typed settings of the coordinators and the balancer.

use super::Config;
use super::group::ConsumerTiming;

/// The settings of the group coordinator.
#[derive(Debug, Clone, Default)]
pub struct GroupConfig {
    pub(crate) session_timeout_ms: Bounds,
    pub(crate) initial_rebalance_delay_ms: i32,
    /// For groups without settings of their own.
    pub(crate) consumer: ConsumerTiming,
    /// What a group's own settings may be.
    pub(super) consumer_session_bounds: Bounds,
    pub(super) consumer_heartbeat_bounds: Bounds,
    pub(crate) share: super::share::ShareSettings,
    pub(super) share_bounds: super::share::ShareBounds,
    pub(crate) max_share_members: usize,
    pub(crate) max_members: usize,
    pub(crate) max_groups: usize,
    pub(crate) max_metadata_bytes: usize,
    pub(crate) retention_ms: i64,
    pub(crate) retention_check_ms: u64,
    pub(crate) commit_timeout_ms: u64,
    /// 0 is three, or as many as there are brokers.
    pub(crate) replication_factor: u16,
}

impl GroupConfig {
    /// Members that one LeaveGroup may name. A group can have more than `group.max.size`, from before that was lowered.
    pub(crate) fn max_leaving(&self) -> usize {
        self.max_members.max(Config::built_in().groups.max_members)
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub struct TransactionConfig {
    pub(crate) max_timeout_ms: i32,
    pub(crate) id_expiration_ms: u64,
    /// The epoch of a new transactional id: 0, unless a simulation wants the epochs to run out.
    pub(crate) first_epoch: i16,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BalanceConfig {
    pub is_continuous: bool,
    pub interval_ms: u64,
    pub dead_ms: u64,
    /// Bytes per second and broker; 0 is unlimited.
    pub throttle: u64,
    pub max_moves: usize,
}

/// An inclusive range whose ends are two settings.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Bounds {
    pub(super) min: i32,
    pub(super) max: i32,
}

impl Bounds {
    pub(crate) fn contains(self, value: &i32) -> bool {
        (self.min..=self.max).contains(value)
    }
}
