//! Tells load from sickness by what evictions achieve. A sick broker stays slow, while load moves on with the leadership.

use ringfence_protocol::slow_broker::{SlowBroker, SlowPart};

use super::MS;
use crate::{Canary, MonoTime, NodeId};

/// Clients have followed a handover within this time.
const HANDOVER_NS: u64 = 5_000 * MS;
/// Verdicts, and an overload, are forgotten once no broker has been slow for this long.
const MEMORY_NS: u64 = 600_000 * MS;

#[derive(Debug, Clone, Copy)]
struct Eviction {
    node: NodeId,
    at: MonoTime,
    last_slow_at: MonoTime,
}

impl Eviction {
    fn has_cured(self) -> bool {
        self.last_slow_at < self.at + HANDOVER_NS
    }
}

/// For one [`SlowPart`], so that full links never excuse a slow disk.
#[derive(Debug, Default)]
pub(super) struct Overload {
    /// The newest first.
    evictions: [Option<Eviction>; 2],
    last_slow_at: MonoTime,
    is_active: bool,
}

impl Overload {
    pub(super) fn is_active(&self) -> bool {
        self.is_active
    }

    pub(super) fn on_eviction(&mut self, now: MonoTime, node: NodeId) {
        self.evictions = [
            Some(Eviction {
                node,
                at: now,
                last_slow_at: now,
            }),
            self.evictions[0],
        ];
        self.last_slow_at = now;
    }

    /// The evicted broker has ended, which explains its slowness.
    pub(super) fn forget_last(&mut self) {
        self.evictions = [self.evictions[1], None];
    }

    /// `slow` is a lasting outlier, and `evicted` the broker under the present verdict.
    pub(super) fn review(&mut self, now: MonoTime, slow: Option<SlowBroker>, evicted: Option<NodeId>) {
        if now > self.last_slow_at + MEMORY_NS {
            *self = Overload::default();
        }
        let Some(slow) = slow else { return };
        self.last_slow_at = now;
        if evicted == Some(slow.node) {
            match self.evictions[0].as_mut().filter(|it| it.node == slow.node) {
                Some(last) => last.last_slow_at = now,
                // It was evicted for its other part.
                None => self.on_eviction(now, slow.node),
            }
        } else if !self.is_active && self.is_load(now, slow) && !Canary::EvictionChasesLoad.is_on() {
            tracing::warn!(
                part = slow.part.name(),
                "the cluster is overloaded, so slow brokers are no longer evicted; add capacity or set quotas"
            );
            self.is_active = true;
        }
    }

    fn is_load(&self, now: MonoTime, slow: SlowBroker) -> bool {
        let [Some(last), earlier] = self.evictions else {
            return false;
        };
        let has_moved = last.node != slow.node;
        let rotates = has_moved && earlier.is_some_and(|it| it.node != last.node);
        // An evicted broker writes as much as before, so only its link is relieved.
        let follows_leadership = slow.part == SlowPart::Link
            && last.has_cured()
            && ((has_moved && now < last.at + HANDOVER_NS) || earlier.is_some_and(Eviction::has_cured));
        rotates || follows_leadership
    }
}
