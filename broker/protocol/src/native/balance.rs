//! Balance: an operator's commands to the controller's balancer, and its status.

use serde::{Deserialize, Serialize};

use super::Api;
use super::json::JsonRequest;
use crate::native::NodeId;

/// Repeating a request changes nothing, so it may be retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "snake_case")]
pub enum BalanceRequest {
    Status,
    /// With `force`, replicas may come to share a rack.
    Decommission {
        node: NodeId,
        force: bool,
        throttle: Option<u64>,
    },
    CancelDecommission {
        node: NodeId,
    },
    /// With `force`, partitions that nobody else can lead stay.
    Drain {
        node: NodeId,
        force: bool,
    },
    CancelDrain {
        node: NodeId,
    },
    Rebalance {
        throttle: Option<u64>,
    },
    CancelRebalance,
}

impl JsonRequest for BalanceRequest {
    const API: Api = Api::Balance;
    type Response = BalanceStatus;
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BalanceStatus {
    /// All registered brokers.
    pub brokers: Vec<BrokerStatus>,
    /// Decommissioned brokers, whose data directories may not join again.
    pub removed: Vec<NodeId>,
    pub rebalancing: bool,
    pub moves_running: usize,
    pub moves_waiting: usize,
    /// What those moves still have to copy. The controller estimates it, and a client with a view of the cluster measures it.
    pub bytes_left: u64,
    /// The share of the moves that have not started.
    pub bytes_waiting: u64,
    /// Bytes per second and broker; 0 is unlimited.
    pub throttle: u64,
    /// Why the work cannot finish.
    pub blocked: Option<String>,
}

impl BalanceStatus {
    pub fn broker(&self, node: NodeId) -> Option<&BrokerStatus> {
        self.brokers.iter().find(|broker| broker.node == node)
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BrokerStatus {
    pub node: NodeId,
    pub rack: String,
    pub live: bool,
    pub takes_replicas: bool,
    pub drained: bool,
    pub decommissioning: bool,
    pub replicas: usize,
    pub leaders: usize,
    pub drives: u16,
    pub failed_drives: Vec<u16>,
    /// The failed or full drives of a broker that takes replicas on its others.
    pub excluded_drives: Vec<u16>,
}

impl BrokerStatus {
    /// What an operator has asked of the broker.
    pub fn mode(&self) -> Option<&'static str> {
        (self.decommissioning.then_some("decommissioning")).or(self.drained.then_some("drained"))
    }
}
