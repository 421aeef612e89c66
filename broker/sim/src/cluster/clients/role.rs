//! What a simulated client does, apart from connections and protocols.

use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::NodeId;

use super::calls::{Call, Leader, Reply};
use super::wide::Accumulator;
use crate::Violation;
use crate::cluster::Summary;
use crate::cluster::judge::Judge;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    AnyNode,
    LeaderOf(PartitionId),
    /// For all the partitions that this node leads.
    Node(NodeId),
}

/// What a client does after a response.
pub(super) enum Next {
    Continue,
    /// Continue after this many nanoseconds.
    Sleep(u64),
    Reconnect,
}

/// The part of the simulation that a role can access.
pub(super) struct Context<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) judge: &'a mut Judge,
    pub(super) summary: &'a mut Summary,
    pub(super) accumulator: &'a mut Accumulator,
    /// Clients start no new writes.
    pub(super) is_finishing: bool,
    /// Simulated nanoseconds.
    pub(super) now: u64,
    /// See [`crate::cluster::Plan::plain`].
    pub(super) plain: bool,
    /// The run injects bit rot.
    pub(super) rots: bool,
    /// The connected node has never known the right time.
    pub(super) is_node_in_the_past: bool,
    pub(super) speaks_kafka: bool,
    /// The connected node, and the partitions that it leads as far as the client knows.
    pub(super) node: NodeId,
    pub(super) leads: &'a [Leader],
    /// The latest leader epoch that clients know for the route's partition.
    pub(super) epoch: Option<u32>,
}

/// The behaviour of a producer, a consumer or an administrator.
pub(super) trait Role {
    fn route(&self) -> Route;

    /// Returns the next request, or `None` to be polled again later.
    fn call(&mut self, cx: &mut Context<'_>) -> Option<Call>;

    fn on_reply(&mut self, cx: &mut Context<'_>, reply: Reply) -> Result<Next, Violation>;

    /// Describes an operation that the client must still finish, if there is one.
    fn unfinished(&self) -> Option<String>;

    /// Returns whether the client begins changes of the log by itself, and so must be stopped when the run winds down.
    fn writes(&self) -> bool;

    /// Whether it claims the rack of the node that it is connected to.
    fn has_rack(&self) -> bool {
        false
    }

    fn deletes(&self) -> bool {
        false
    }
}

/// Retries a retriable error; any other response that a role did not expect is a violation.
pub(super) fn retry(
    cx: &Context<'_>,
    who: &str,
    partition: PartitionId,
    reply: &Reply,
) -> Result<Next, Violation> {
    match reply {
        // The replica with an intact copy may be down.
        Reply::Failed(WireError::DamagedRange | WireError::CorruptMessage) if cx.rots => Ok(Next::Reconnect),
        Reply::Failed(WireError::InvalidTimestamp) if cx.is_node_in_the_past => Ok(Next::Reconnect),
        Reply::Failed(error) if error.retriable() && *error != WireError::CorruptMessage => {
            Ok(Next::Reconnect)
        }
        other => Err(Violation(format!(
            "{partition}: {who} gets {other:?} from node {}",
            cx.node
        ))),
    }
}
