//! Balance: an operator's commands to the controller's balancer, and its status.

use serde::{Deserialize, Serialize};

use super::ApiVersions;
use super::json::JsonRequest;

/// Repeating a request changes nothing, so it may be retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "snake_case")]
pub(crate) enum BalanceRequest {
    Status,
    /// With `force`, replicas may come to share a rack.
    Decommission {
        node: u32,
        force: bool,
        throttle: Option<u64>,
    },
    CancelDecommission {
        node: u32,
    },
    /// With `force`, partitions that nobody else can lead stay.
    Drain {
        node: u32,
        force: bool,
    },
    CancelDrain {
        node: u32,
    },
    Rebalance {
        throttle: Option<u64>,
    },
    CancelRebalance,
}

impl JsonRequest for BalanceRequest {
    const API: ApiVersions = ApiVersions {
        api: 67,
        first: 1,
        last: 1,
    };
    type Response = BalanceStatus;
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BalanceStatus {
    /// All registered brokers.
    pub(crate) brokers: Vec<BrokerStatus>,
    /// Decommissioned brokers, whose data directories may not join again.
    pub(crate) removed: Vec<u32>,
    pub(crate) rebalancing: bool,
    pub(crate) moves_running: usize,
    pub(crate) moves_waiting: usize,
    /// What those moves still have to copy. The controller estimates it, and a client with a view of the cluster measures it.
    pub(crate) bytes_left: u64,
    /// The share of the moves that have not started; `None` from a controller before 0.3.0.
    pub(crate) bytes_waiting: Option<u64>,
    /// Bytes per second and broker; 0 is unlimited.
    pub(crate) throttle: u64,
    /// Why the work cannot finish.
    pub(crate) blocked: Option<String>,
}

impl BalanceStatus {
    pub(crate) fn broker(&self, node: u32) -> Option<&BrokerStatus> {
        self.brokers.iter().find(|broker| broker.node == node)
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BrokerStatus {
    pub(crate) node: u32,
    pub(crate) rack: String,
    pub(crate) live: bool,
    pub(crate) takes_replicas: bool,
    pub(crate) drained: bool,
    pub(crate) decommissioning: bool,
    pub(crate) replicas: usize,
    pub(crate) leaders: usize,
    /// 0 from a controller before 0.4.0.
    pub(crate) drives: u16,
    pub(crate) failed_drives: Vec<u16>,
    /// The failed or full drives of a broker that takes replicas on its others.
    pub(crate) excluded_drives: Vec<u16>,
}

impl BrokerStatus {
    /// What an operator has asked of the broker.
    pub(crate) fn mode(&self) -> Option<&'static str> {
        (self.decommissioning.then_some("decommissioning")).or(self.drained.then_some("drained"))
    }
}
