//! How long a new controller waits for the brokers. It decides nothing until it knows which of them are alive.
//!
//! After a full outage it waits up to a session timeout for missing brokers; otherwise the first one back would lead
//! everything. A dead host neither sends heartbeats nor refuses connections, so it costs a session timeout too: the broker
//! may be alive, and would lose its partitions.
//!
//! A broker that is no leader, ISR member or eligible replica has none to lose, and gets only [`SHORT_SESSION_NS`].
//! Otherwise one long-dead host would delay every controller failover. If it is merely late, it rejoins like any returning
//! broker. It cannot lead anything that the records omit, because they are read after the previous term's last write.
//!
//! A predecessor that was deposed for [silence](crate::metadata::silence) may renew sessions until its lease would have ended, so
//! the timeouts begin only then. The takeover does not wait for its broker, which is evicted like any silent one meanwhile.

use std::collections::BTreeSet;

use super::SHORT_SESSION_NS;
use super::brokers::Brokers;
use crate::{Canary, MonoTime, NodeId};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Readiness {
    Waiting,
    /// The brokers that have not been heard count as dead.
    Ready,
    /// Not even the local broker has reached this controller. Proceeding would leave every partition without a leader.
    Isolated,
}

#[derive(Debug, Default)]
pub(super) struct Takeover {
    /// In monotonic nanoseconds.
    began_at: MonoTime,
    is_complete: bool,
    /// Its session is only [`SHORT_SESSION_NS`] long.
    previous_controller: Option<NodeId>,
    /// The same broker, if its lease was cut short.
    deposed: Option<NodeId>,
    /// Of each controller.
    lease_ns: u64,
    /// Brokers that were a leader, an ISR member or an eligible replica when the term began.
    candidates: BTreeSet<NodeId>,
    /// Some broker still runs its registered incarnation, so the whole cluster was not down.
    has_survivor: bool,
    /// Such a broker has unverified replicas: it may have lost records in a power cut.
    has_unverified_survivor: bool,
}

impl Takeover {
    pub(super) fn begin_at(&mut self, now: MonoTime) {
        self.began_at = now;
    }

    pub(super) fn age_ns(&self, now: MonoTime) -> u64 {
        now.since(self.began_at)
    }

    pub(super) fn set_previous_controller(&mut self, node: NodeId) {
        self.previous_controller = Some(node);
    }

    pub(super) fn set_deposed(&mut self, node: Option<NodeId>) {
        self.deposed = node;
    }

    pub(super) fn set_lease(&mut self, nanos: u64) {
        self.lease_ns = nanos;
    }

    /// For how long the previous controller has certainly not responded to anybody.
    fn sole_rule_ns(&self, now: MonoTime) -> u64 {
        let overlaps = self.deposed.is_some() && !Canary::SuccessorIgnoresLease.is_on();
        now.since(self.began_at + if overlaps { self.lease_ns } else { 0 })
    }

    /// Whether an unheard broker must not be declared dead yet, although the takeover is complete.
    pub(super) fn may_have_session(&self, now: MonoTime, node: NodeId) -> bool {
        self.deposed == Some(node) && self.sole_rule_ns(now) < SHORT_SESSION_NS
    }

    pub(super) fn set_candidates(&mut self, nodes: impl Iterator<Item = NodeId>) {
        self.candidates = nodes.collect();
    }

    /// A registered incarnation has sent its first heartbeat of this term.
    pub(super) fn on_survivor(&mut self, is_unverified: bool) {
        self.has_survivor = true;
        self.has_unverified_survivor |= is_unverified && !Canary::UnverifiedBrokerEndsWait.is_on();
    }

    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(super) fn complete(&mut self) {
        self.is_complete = true;
    }

    /// The records have turned out to be from a backup.
    pub(super) fn revoke(&mut self) {
        self.is_complete = false;
    }

    pub(super) fn review(&self, now: MonoTime, session_ns: u64, brokers: &Brokers) -> Readiness {
        // After a cluster-wide power cut, the first broker back may have lost records that its disk had acknowledged.
        // It must not lead alone while brokers with longer logs are still starting.
        let has_survivor = self.has_survivor && !self.has_unverified_survivor;
        let has_short_wait = |node| {
            Some(node) == self.previous_controller || (has_survivor && !self.candidates.contains(&node))
        };
        let age = self.age_ns(now);
        let knows_enough = brokers
            .unheard()
            .filter(|it| self.deposed != Some(it.info.node))
            .all(|it| age >= SHORT_SESSION_NS && has_short_wait(it.info.node))
            && (has_survivor || !brokers.has_dead_broker());
        match brokers.has_any_heartbeat() {
            true if self.sole_rule_ns(now) >= session_ns || knows_enough => Readiness::Ready,
            false if age >= session_ns => Readiness::Isolated,
            _ => Readiness::Waiting,
        }
    }
}
