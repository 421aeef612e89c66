//! A queue: one partition for one share group, under one leader and under one token.

mod storage;
mod waiters;

use std::collections::VecDeque;
use std::sync::Arc;

use ringfence_protocol::native::share::StateResponse;
use ringfence_protocol::native::{FetchPartition, Isolation};

use super::acknowledgements::Acknowledgements;
use super::context::{Context, LogView, Purpose, ShareIo};
use super::delivery::{Delivery, horizon};
use super::message::{Allowance, Interest, Outcome, SessionEvent};
use super::pace::Pace;
use super::window::{Lock, Window};
use crate::limits::budget::{Budget, Charge, Owner};
use crate::listener::call::CallRef;
use crate::settings::memory::StateKind;
use crate::settings::share::{MAX_LOCKS, ShareSettings};
use crate::util::pieces::headers;
use crate::work::FetchResult;
use crate::{Canary, GroupError, LeaderEpoch, MonoTime, Now, Offset, PartitionId, WireError};
use storage::{Fenced, Storage};
use waiters::{Wait, Waiters};

const QUEUE_BYTES: usize = 2 << 10;
/// A queue without locks gets so many whatever the budget says, so that its group goes on.
const FREE_LOCKS: u64 = 8;
const MIN_READ_BYTES: usize = 16 << 10;
/// The pause after a read that brought nothing.
const PAUSE_MS: u64 = 20;
/// An unused queue is dropped after this long.
const IDLE_MS: u64 = 60_000;
/// The errors of a read that met a deletion or a new epoch. The queue follows both by itself.
const TRANSIENT: [WireError; 3] = [
    WireError::OffsetOutOfRange,
    WireError::FencedLeaderEpoch,
    WireError::LeaderNotAvailable,
];
const NO_RENEWAL: GroupError =
    GroupError::INVALID_RECORD_STATE.because("the group has share.renew.acknowledge.enable=false");
const UNCONFIRMED: &str =
    "the acknowledgement may or may not be stored; check the leaders, ISR and disks of __consumer_offsets";

#[derive(Debug)]
pub(super) struct Identity {
    pub(super) partition: PartitionId,
    pub(super) group: Arc<str>,
    pub(super) epoch: LeaderEpoch,
}

/// An acknowledgement that waits until a version of the window is stored.
#[derive(Debug)]
struct Unconfirmed {
    request: CallRef,
    version: i64,
    deadline: MonoTime,
}

/// What a fetch finds.
pub(super) enum Offer {
    Nothing,
    Loading,
    /// It begins at this offset. The result goes to [`Queue::on_read`].
    Read(u64, ShareIo),
}

#[derive(Debug)]
pub(super) struct Queue {
    identity: Identity,
    settings: ShareSettings,
    window: Window,
    storage: Storage,
    waiters: Waiters,
    unconfirmed: VecDeque<Unconfirmed>,
    /// One fetch reads at a time, because a second would read the same records.
    is_reading: bool,
    paused_until: Option<MonoTime>,
    idle_at: MonoTime,
    charge: Charge,
}

impl Queue {
    pub(super) fn new(now: Now, identity: Identity, budget: &Budget) -> Result<Queue, GroupError> {
        // Share consumers take the errors of a coordinator for fatal here. They log this one, and retry.
        let no_room = GroupError::from(WireError::UnknownServerError).because(StateKind::Groups.refusal());
        let bytes = QUEUE_BYTES + identity.group.len();
        no_room.unless(budget.admits(now, Owner::Existing(bytes), bytes))?;
        Ok(Queue {
            identity,
            settings: ShareSettings::default(),
            window: Window::default(),
            storage: Storage::default(),
            waiters: Waiters::default(),
            unconfirmed: VecDeque::new(),
            is_reading: false,
            paused_until: None,
            idle_at: now.instant().after_ms(IDLE_MS),
            charge: Charge::new(budget),
        })
    }

    pub(super) fn identity(&self) -> &Identity {
        &self.identity
    }

    #[cfg(feature = "sim")]
    pub(super) fn token(&self) -> Option<ringfence_protocol::native::transaction::Stamp> {
        self.storage.is_loaded().then_some(self.storage.token)
    }

    /// Catches up with the log and the time. An error ends the queue.
    pub(super) fn refresh(&mut self, cx: &Context<'_>) -> Result<LogView, WireError> {
        let log = cx
            .logs
            .view(self.identity.partition, self.settings.reads_committed)?;
        // The next epoch, as after a follower's move, leaves no room for another leader in between.
        if !matches!(log.epoch.0.checked_sub(self.identity.epoch.0), Some(0 | 1)) {
            return Err(WireError::NotLeaderOrFollower);
        }
        self.identity.epoch = log.epoch;
        if self.storage.is_loaded() {
            self.window.advance_to(log.start.0);
            self.window.assume_epoch(log.epoch.0.cast_signed());
        }
        if self.window.next_expiry().is_some_and(|at| at <= cx.now.instant()) {
            self.release_where(|lock| lock.deadline <= cx.now.instant());
        }
        self.paused_until.take_if(|until| *until <= cx.now.instant());
        Ok(log)
    }

    /// Called for each request, so that changed settings apply to a running group.
    pub(super) fn on_use(&mut self, now: Now, settings: ShareSettings) {
        (self.settings, self.idle_at) = (settings, now.instant().after_ms(IDLE_MS));
    }

    /// Carries out what an event has made possible. Returns when [`Self::poll`] is due.
    pub(super) fn review(&mut self, cx: &mut Context<'_>, log: LogView) -> MonoTime {
        self.confirm(cx);
        self.charge
            .set(QUEUE_BYTES + self.identity.group.len() + self.window.weight());
        self.waiters.wake_all(
            cx,
            |wait| matches!(wait, Wait::Verdict(since) if self.storage.verdict(since).is_some()),
        );
        if !self.waiters.is_empty()
            && let Some(first) = self.first_deliverable(log, 0)
        {
            let bytes = self.backlog_bytes(cx, log, first);
            self.waiters.wake_one(cx, bytes);
        }
        let timeout = self.unconfirmed.front().map(|it| it.deadline);
        let timers = [
            self.storage.next_wake(&self.window),
            self.window.next_expiry(),
            self.paused_until,
            timeout,
        ];
        timers.into_iter().flatten().fold(self.idle_at, MonoTime::min)
    }

    /// Makes the call that is due. Returns false if the queue is no longer needed.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, id: u64, log: LogView) -> bool {
        if self.idle_at <= cx.now.instant() {
            let is_dirty = self.storage.is_loaded() && !self.storage.has_stored(self.window.version());
            if !is_dirty && !self.window.has_locks() && self.waiters.is_empty() {
                return false;
            }
            self.idle_at = cx.now.instant().after_ms(IDLE_MS);
        }
        match self.storage.next_wake(&self.window) {
            Some(due) if due > cx.now.instant() => {}
            Some(_) if log.is_served || self.storage.is_loaded() => {
                let call = self
                    .storage
                    .next_call(cx.now, &self.identity, &self.settings, &self.window);
                cx.submit(Purpose::Queue(id), call);
            }
            Some(_) => self.storage.postpone(cx.now),
            None => {}
        }
        true
    }

    /// Returns false if the queue has lost its token.
    pub(super) fn on_state(&mut self, now: Now, response: StateResponse) -> bool {
        !matches!(
            self.storage
                .on_response(now, response, self.settings.reset, &mut self.window),
            Err(Fenced)
        )
    }

    /// The waiting fetches come again, and find the error or a new queue.
    pub(super) fn close(mut self, cx: &mut Context<'_>, error: WireError) {
        self.waiters.wake_all(cx, |_| true);
        for it in self.unconfirmed {
            cx.tell_session(
                it.request,
                SessionEvent::Acknowledged(self.identity.partition, Some(error.into())),
            );
        }
    }

    /// Unless it fails, [`Self::review`] responds once the window is stored.
    pub(super) fn acknowledge(
        &mut self,
        cx: &Context<'_>,
        request: CallRef,
        member: &Arc<str>,
        all: &Acknowledgements,
    ) -> Result<(), GroupError> {
        GroupError::INVALID_RECORD_STATE.unless(self.storage.is_loaded())?;
        NO_RENEWAL.unless(!(self.settings.refuses_renewal && all.renews()))?;
        let renewed = self.new_lock(cx.now, member);
        self.window
            .acknowledge(all, &renewed, self.settings.delivery_limit)?;
        let version = self.window.version();
        self.storage.want_stored(version);
        let deadline = cx
            .now
            .instant()
            .after_ms(cx.metadata.group_config().commit_timeout_ms);
        self.unconfirmed.push_back(Unconfirmed {
            request,
            version,
            deadline,
        });
        Ok(())
    }

    fn confirm(&mut self, cx: &mut Context<'_>) {
        while let Some(first) = self.unconfirmed.front() {
            let error =
                match self.storage.has_stored(first.version) || Canary::ShareConfirmsBeforeStore.is_on() {
                    true => None,
                    false if first.deadline > cx.now.instant() => return,
                    false => Some(GroupError::from(WireError::RequestTimedOut).because(UNCONFIRMED)),
                };
            cx.tell_session(
                first.request,
                SessionEvent::Acknowledged(self.identity.partition, error),
            );
            self.unconfirmed.pop_front();
        }
    }

    pub(super) fn release(&mut self, member: &str) {
        self.release_where(|lock| *lock.member == *member || Canary::ShareCloseReleasesAll.is_on());
    }

    fn release_where(&mut self, is_over: impl Fn(&Lock) -> bool) {
        if self.window.release_where(self.settings.delivery_limit, is_over) {
            self.storage.want_stored(self.window.version());
        }
    }

    pub(super) fn leave(&mut self, request: CallRef) {
        self.waiters.remove(request);
    }

    /// Looks for records at or after `from`. A fetch that has none yet, and gets none, becomes a waiter.
    pub(super) fn offer(
        &mut self,
        cx: &Context<'_>,
        log: LogView,
        interest: &Interest,
        (from, allowance): (u64, Allowance),
    ) -> Result<Offer, GroupError> {
        self.waiters.remove(interest.request);
        self.storage.want_verdict(cx.now, interest.since);
        if self.storage.verdict(interest.since).transpose()?.is_none() {
            self.waiters.push(interest.request, Wait::Verdict(interest.since));
            return Ok(Offer::Loading);
        }
        let least = allowance.min_bytes as usize;
        match self.first_deliverable(log, from) {
            _ if allowance.is_spent() => {}
            Some(first) if self.backlog_bytes(cx, log, first) >= least => {
                return Ok(Offer::Read(first, self.begin_read(cx, log, first, allowance)));
            }
            _ if allowance.has_records => {}
            _ => self.waiters.push(interest.request, Wait::Records(least)),
        }
        Ok(Offer::Nothing)
    }

    fn first_deliverable(&self, log: LogView, from: u64) -> Option<u64> {
        let first = self.window.available(from).0.start;
        let may_read = self.storage.is_loaded() && !self.is_reading && self.paused_until.is_none();
        (may_read && first < log.end.0.min(horizon(&self.window, &self.settings))).then_some(first)
    }

    fn backlog_bytes(&self, cx: &Context<'_>, log: LogView, first: u64) -> usize {
        cx.logs.bytes(self.identity.partition, first..log.end.0).max(1)
    }

    fn begin_read(&mut self, cx: &Context<'_>, log: LogView, first: u64, allowance: Allowance) -> ShareIo {
        self.is_reading = true;
        let end = log
            .end
            .0
            .min(horizon(&self.window, &self.settings))
            .min(first + u64::from(allowance.records));
        let expected = cx.logs.bytes(self.identity.partition, first..end);
        let isolation =
            if self.settings.reads_committed { Isolation::Committed } else { Isolation::Uncommitted };
        let part = FetchPartition {
            partition: self.identity.partition,
            epoch: Some(self.identity.epoch),
            offset: Offset(first),
            max_bytes: (expected + expected / 4 + MIN_READ_BYTES).min(allowance.bytes as usize) as u32,
            last_fetched_epoch: None,
            durable_end: None,
        };
        ShareIo::Read(isolation, part)
    }

    /// Acquires what is still available of a read. Returns the offset at which the fetch goes on, if it does.
    pub(super) fn on_read(
        &mut self,
        now: Now,
        (member, from): (&Arc<str>, u64),
        read: &FetchResult,
        (pace, allowance, outcome): (&mut Pace, &mut Allowance, &mut Outcome),
    ) -> Option<u64> {
        self.is_reading = false;
        if allowance.is_spent() {
            return None;
        }
        let end = headers(&read.fetched.records)
            .last()
            .map_or(from, |last| last.next_offset().0);
        let room = self.room_for_locks(now, end.saturating_sub(from));
        if room == 0 {
            self.paused_until = Some(now.instant().after_ms(PAUSE_MS));
            // Clients discard records that come with an error.
            let is_reported = |error: &WireError| !TRANSIENT.contains(error) && outcome.acquired.is_empty();
            outcome.error = read.fetched.error.filter(is_reported).map(GroupError::from);
            return Some(from);
        }
        let delivery = Delivery {
            lock: self.new_lock(now, member),
            window: &mut self.window,
            settings: &self.settings,
            room,
            pace,
            allowance,
            outcome,
        };
        // A window that was full of skipped offsets has moved on.
        delivery
            .run(from, read)
            .or((!allowance.has_records).then_some(from))
    }

    fn room_for_locks(&self, now: Now, offsets: u64) -> u64 {
        let wanted = offsets.min(2 * MAX_LOCKS);
        let bytes = wanted as usize * Window::SPAN_BYTES;
        match self
            .charge
            .budget()
            .admits(now, Owner::Existing(self.charge.bytes() + bytes), bytes)
        {
            true => wanted,
            false if self.window.has_locks() => 0,
            false => FREE_LOCKS,
        }
    }

    fn new_lock(&self, now: Now, member: &Arc<str>) -> Lock {
        Lock {
            member: Arc::clone(member),
            deadline: now
                .instant()
                .after_ms(self.settings.lock_ms.unsigned_abs().into()),
        }
    }
}
