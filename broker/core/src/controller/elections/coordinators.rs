//! What the planned handover of a coordinator waits for, besides its leader.

use ringfence_protocol::topic_name::is_internal_topic;

use super::Context;
use crate::controller::MS;
use crate::{MonoTime, NodeId, PartitionId};

/// The old coordinator serves meanwhile. A successor that needs longer parks requests until it has loaded the rest.
const MAX_LOADING_NS: u64 = 5_000 * MS;
/// Requests are held meanwhile. A broker that hears of the hold later may cost a client a second redirection.
const MAX_SPREADING_NS: u64 = 250 * MS;

#[derive(Debug)]
pub(super) struct CoordinatorHandover {
    loads_until: MonoTime,
    loaded_by: Option<NodeId>,
    holds_since: Option<MonoTime>,
    /// The revision with which brokers hear of the hold.
    hold_revision: Option<u64>,
}

impl CoordinatorHandover {
    pub(super) fn of(cx: &Context<'_>, at: PartitionId, leader: NodeId) -> Option<CoordinatorHandover> {
        // Clients gain little from a leader that is being evicted. Any other needs part of the controller's patience for its hold.
        let loading_ns = if cx.brokers.is_slow(leader, at) {
            0
        } else {
            MAX_LOADING_NS.min(cx.settings.handover_ms * MS / 2)
        };
        is_internal_topic(&cx.topics.get(&at.topic)?.topic.name).then(|| CoordinatorHandover {
            loads_until: cx.now + loading_ns,
            loaded_by: None,
            holds_since: None,
            hold_revision: None,
        })
    }

    pub(super) fn on_loaded(&mut self, node: NodeId) {
        self.loaded_by = Some(node);
    }

    /// Returns whether the hold begins now.
    pub(super) fn begin_hold(&mut self, cx: &Context<'_>, successor: NodeId) -> bool {
        let begins = self.loaded_by == Some(successor) || self.loads_until <= cx.now;
        self.holds_since = begins.then_some(cx.now);
        begins
    }

    pub(super) fn on_published(&mut self, revision: u64) {
        if self.holds_since.is_some() {
            self.hold_revision.get_or_insert(revision);
        }
    }

    /// Whether every broker names the successor to clients.
    pub(super) fn may_elect(&self, cx: &Context<'_>) -> bool {
        self.holds_since
            .zip(self.hold_revision)
            .is_none_or(|(since, revision)| {
                since + MAX_SPREADING_NS <= cx.now
                    || cx
                        .brokers
                        .live()
                        .all(|it| cx.sessions.has_acknowledged(it.info.node, revision))
            })
    }
}
