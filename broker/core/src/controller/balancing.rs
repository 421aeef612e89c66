//! Connects the [balancer](super::balancer) to requests, the store and the driver.

use std::collections::VecDeque;

use ringfence_protocol::native::balance::{BalanceRequest, BalanceStatus};
use ringfence_protocol::native::{Refusal, Response};

use super::balancer::{Action, ClusterState, GOALS, Goals};
use super::changes::Item;
use super::jobs::Finish;
use super::registrar::Registrar;
use super::writes::Waiter;
use super::{Controller, Outbox, chunk_of, respond};
use crate::controller::planner::Layout;
use crate::metadata::Transaction;
use crate::metadata::records::{broker_key, encode};
use crate::{MonoTime, NodeId, PartitionId, WireError};

const RESTORED: &str = "the metadata was restored, and some brokers have not reported since; start them, or `ringfence cluster forget` them";

impl Controller {
    pub fn balance_status(&self) -> BalanceStatus {
        let status = self.balancer.status(self.state());
        BalanceStatus {
            throttle: self.effective_throttle(),
            ..status
        }
    }

    /// The input of a plan that is due. The driver adds the sizes, and returns the plan as [`Event::Planned`](super::Event::Planned).
    pub fn take_layout(&mut self) -> Option<Layout> {
        self.balancer.take_layout()
    }

    /// An operator's throttle takes precedence over the balancer's.
    pub(super) fn effective_throttle(&self) -> u64 {
        if self.throttle > 0 { self.throttle } else { self.balancer_throttle }
    }

    fn state(&self) -> ClusterState<'_> {
        ClusterState {
            topics: &self.topics,
            brokers: &self.brokers,
        }
    }

    pub(super) fn drive_balancer(&mut self, now: MonoTime, out: &mut Outbox) {
        if !self.has_taken_over() {
            return;
        }
        while !self.is_storing_goals
            && let Some((call, request)) = self.balance_requests.pop_front()
        {
            self.on_balance_request(call, request, out);
        }
        if self.is_storing_goals || self.unreconciled() > 0 || now < self.paused_until {
            return;
        }
        let state = ClusterState {
            topics: &self.topics,
            brokers: &self.brokers,
        };
        let is_pending = |at: PartitionId| {
            self.elections.is_moving(at)
                || self.elections.awaits_handover(at)
                || self.writes.is_writing(chunk_of(at))
        };
        for action in self.balancer.poll(now, state, is_pending) {
            self.apply(action, out);
        }
        if std::mem::replace(&mut self.balancer_throttle, self.balancer.throttle()) != self.balancer_throttle
        {
            // The throttle is sent with the broker list.
            self.changes.note(Item::Brokers);
        }
    }

    fn on_balance_request(&mut self, call: u64, request: BalanceRequest, out: &mut Outbox) {
        let moves = matches!(
            request,
            BalanceRequest::Decommission { .. } | BalanceRequest::Rebalance { .. }
        );
        let goals = if moves && self.unreconciled() > 0 {
            Err(RESTORED.to_owned())
        } else {
            self.balancer.goals_after(request, self.state())
        };
        if let (BalanceRequest::Drain { node, .. }, Ok(_)) = (request, &goals) {
            self.restore.note_drain(node);
        }
        match goals {
            Ok(goals) if goals == *self.balancer.goals() => respond(call, Response::Reassign, out),
            Ok(goals) => self.store_goals(Some(call), goals, None, out),
            Err(why) => respond(
                call,
                Response::Refused(Refusal::because(WireError::InvalidRequest, why)),
                out,
            ),
        }
    }

    fn apply(&mut self, action: Action, out: &mut Outbox) {
        match action {
            Action::Reassign(at, target) => {
                self.elections.reassign([(at, target)]);
            }
            Action::ElectPreferred(at) => {
                self.elections.prefer_first_replica(at);
            }
            Action::Store(goals) => self.store_goals(None, goals, None, out),
            // A pending write may give it a replica. The balancer asks again.
            Action::Unregister(..) if !self.is_quiet() => {}
            Action::Unregister(node, goals) => self.store_goals(None, goals, Some(node), out),
        }
    }

    fn store_goals(&mut self, call: Option<u64>, goals: Goals, removed: Option<NodeId>, out: &mut Outbox) {
        let mut transaction = Transaction::default();
        transaction.put(GOALS, encode(&goals));
        if let Some(node) = removed {
            transaction.remove(broker_key(node));
            Registrar::mark_removed(node, &mut transaction);
            self.brokers.set_removing(node, true);
            self.waiters.retain(|waiter| !waiter.admits(node));
        }
        self.is_storing_goals = true;
        self.begin(
            call,
            VecDeque::from([(transaction, Vec::new())]),
            Finish::Goals(goals, removed),
            out,
        );
    }

    /// Applies committed goals. The response waits for the elections that follow from them.
    pub(super) fn on_goals_stored(
        &mut self,
        call: Option<u64>,
        goals: Goals,
        removed: Option<NodeId>,
        out: &mut Outbox,
    ) {
        self.is_storing_goals = false;
        if let Some(node) = removed {
            self.on_forgotten(node, out);
        }
        for node in &goals.drained ^ &self.balancer.goals().drained {
            self.mark_broker_dirty(node);
        }
        self.brokers.set_goals(&goals);
        self.registrar.set_drained(goals.drained.clone());
        let state = ClusterState {
            topics: &self.topics,
            brokers: &self.brokers,
        };
        for action in self.balancer.on_stored(goals, state) {
            self.apply(action, out);
        }
        self.waiters
            .extend(call.map(|call| Waiter::chunks(call, self.elections.dirty().clone())));
    }
}
