//! Share groups (KIP-932) outside their coordinator: sessions, and the locks on a leader's records.
//!
//! A request goes from the shard with its connection to the shard with its [session](sessions), which visits the shards that
//! [own its partitions](queues). [`Shares`] is sans-IO: it takes messages, time and results, and leaves [`Output`]s.

mod acknowledgements;
mod context;
mod delivery;
mod lag;
mod lots;
mod message;
mod pace;
mod queue;
mod queues;
mod request;
mod sessions;
mod starts;
mod window;

use crate::coordinator::Ticket;
use crate::group::GroupResult;
use crate::limits::budget::Budgets;
use crate::{MonoTime, PartitionId};
pub(crate) use acknowledgements::Acknowledgements;
pub(crate) use context::target_of;
use context::{Context, Effects, Purpose};
pub(crate) use context::{Env, LogView, Logs, Output, ShareIo, ShareIoResult};
use lag::LagLookups;
pub(crate) use message::{
    Allowance, FetchOptions, Outcome, SessionKey, ShareCall, ShareMessage, ShareResult,
};
use queues::Queues;
pub(crate) use request::authorize;
use sessions::Sessions;

#[derive(Debug)]
#[allow(unreachable_pub, reason = "only the simulator reaches it")]
pub struct Shares {
    sessions: Sessions,
    queues: Queues,
    lags: LagLookups,
    effects: Effects,
    /// Cached, because the shard asks in every turn.
    wake_at: Option<MonoTime>,
}

impl Shares {
    pub(crate) fn new(budgets: &Budgets) -> Shares {
        Shares {
            sessions: Sessions::new(budgets.fetch_sessions.clone()),
            queues: Queues::new(budgets.groups.clone()),
            lags: LagLookups::default(),
            effects: Effects::default(),
            wake_at: None,
        }
    }

    pub(crate) fn on_message(&mut self, env: Env<'_>, message: ShareMessage) {
        let cx = &mut Context::new(env, &mut self.effects);
        match message {
            ShareMessage::Call(ticket, call) => self.sessions.on_call(cx, ticket, call),
            ShareMessage::Hurry(ticket) => self.sessions.hurry(cx, ticket),
            ShareMessage::Disconnected(connection) => self.sessions.on_disconnect(cx, connection),
            ShareMessage::Owner(message) => self.queues.on_message(cx, message),
            ShareMessage::Session(request, event) => self.sessions.on_event(cx, request, event),
        }
        self.update_wake();
    }

    /// Takes the result of an [`Output::Io`].
    pub(crate) fn on_result(&mut self, env: Env<'_>, token: u64, result: ShareIoResult) {
        let cx = &mut Context::new(env, &mut self.effects);
        match (cx.take_purpose(token), result) {
            (Some(Purpose::Queue(id)), ShareIoResult::State(it)) => self.queues.on_state(cx, id, it),
            (Some(Purpose::Lag(place)), ShareIoResult::State(it)) => self.lags.on_end(cx, place, &it),
            (Some(Purpose::Start(lookup)), ShareIoResult::State(it)) => lookup.on_end(cx, &it),
            (Some(Purpose::Proposal), ShareIoResult::State(_)) => {}
            (Some(Purpose::Visit(id)), ShareIoResult::Read(it)) => self.queues.on_read(cx, id, it),
            unexpected => debug_assert!(false, "a result of another kind than its request: {unexpected:?}"),
        }
        self.update_wake();
    }

    /// Returns a response of the group coordinator, unless it must wait for the lag of a share group.
    pub(crate) fn on_group_response(
        &mut self,
        env: Env<'_>,
        ticket: Ticket,
        result: GroupResult,
    ) -> Option<GroupResult> {
        let cx = &mut Context::new(env, &mut self.effects);
        let result = result.map(|response| starts::begin(cx, response));
        self.lags.begin(cx, ticket, result)
    }

    /// Whether any share group reads a partition of this shard.
    #[inline]
    pub(crate) fn has_queues(&self) -> bool {
        !self.queues.is_empty()
    }

    /// Notes that a log may have changed, or with `None` any leadership.
    #[cold]
    pub(crate) fn touch(&mut self, at: Option<PartitionId>) {
        self.queues.touch(at);
        self.update_wake();
    }

    /// When [`Self::poll`] has work, in monotonic nanoseconds.
    #[inline]
    pub(crate) fn next_wake(&self) -> Option<MonoTime> {
        self.wake_at
    }

    /// Called at the end of a turn, so that its acknowledgements share one store.
    pub(crate) fn poll(&mut self, env: Env<'_>) {
        let cx = &mut Context::new(env, &mut self.effects);
        self.queues.poll(cx);
        self.sessions.poll(cx);
        self.update_wake();
    }

    fn update_wake(&mut self) {
        self.wake_at = self
            .queues
            .next_wake()
            .into_iter()
            .chain(self.sessions.next_wake())
            .min();
    }

    #[inline]
    pub(crate) fn has_outputs(&self) -> bool {
        !self.effects.outputs.is_empty()
    }

    pub(crate) fn next_output(&mut self) -> Option<Output> {
        self.effects.outputs.pop_front()
    }

    pub(crate) fn session_count(&self) -> usize {
        self.sessions.len()
    }
}

#[cfg(feature = "sim")]
impl Shares {
    pub fn token(
        &self,
        at: PartitionId,
        group: &str,
    ) -> Option<ringfence_protocol::native::transaction::Stamp> {
        self.queues.token(at, group)
    }
}
