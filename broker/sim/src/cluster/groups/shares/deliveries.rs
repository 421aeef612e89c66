//! What the consumers of the share group have seen of each record, and the checks of that.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::types::LeaderEpoch;
use ringfence_protocol::native::transaction::Stamp;

use super::{DELIVERY_LIMIT, LOCK_MS};
use crate::Violation;
use crate::cluster::MS;
use crate::cluster::groups::ledger::Ledger;

/// A partition and an offset.
pub(super) type RecordId = (u32, i64);

/// The state of the broker to which a client is connected.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Moment {
    pub(super) now: u64,
    pub(super) epoch: Option<LeaderEpoch>,
    pub(super) token: Option<Stamp>,
}

#[derive(Debug, Default)]
pub(in crate::cluster::groups) struct Deliveries {
    pub(super) moment: Moment,
    /// Clients cause no further trouble.
    pub(super) is_draining: bool,
    /// One consumer has done so while draining.
    pub(super) has_abandoned_locks: bool,
    pub(super) is_log_complete: bool,
    pub(super) added_partitions: u32,
    pub(super) events: BTreeMap<&'static str, u64>,
    /// Acknowledged outside transactions.
    pub(super) fed: Vec<RecordId>,
    sessions: u64,
    /// Earlier sessions may have met the state from before the last reset.
    valid_from_session: u64,
    /// The holder's session, and when it sent its fetch.
    locks: BTreeMap<RecordId, (u64, Moment)>,
    /// Accepted or rejected, or delivered so often that lost responses explain the rest.
    handled: BTreeSet<RecordId>,
    /// When the confirmation arrived.
    confirmed: BTreeMap<RecordId, Moment>,
}

impl Deliveries {
    pub(super) fn count(&mut self, event: &'static str) {
        *self.events.entry(event).or_default() += 1;
    }

    pub(super) fn new_session(&mut self) -> u64 {
        self.sessions += 1;
        self.sessions
    }

    pub(super) fn on_session_end(&mut self, session: u64) {
        self.locks.retain(|_, (holder, _)| *holder != session);
    }

    pub(super) fn on_delivery(
        &mut self,
        record: RecordId,
        count: i16,
        (session, sent): (u64, Moment),
    ) -> Result<(), Violation> {
        self.count(if count == 1 { "share deliveries" } else { "share redeliveries" });
        // A deposed leader cannot know what its successor has confirmed.
        let is_known = |it: &Moment| it.now <= sent.now && it.epoch.is_some() && it.epoch <= sent.epoch;
        if self.confirmed.get(&record).is_some_and(is_known) {
            return Err(Violation(format!(
                "a confirmed record is delivered again: {record:?}"
            )));
        }
        if let Some((holder, locked)) = self.locks.insert(record, (session, sent))
            && locked.token.is_some()
            && (locked.token, sent.token) == (self.moment.token, self.moment.token)
            && self.moment.now < locked.now.min(sent.now) + LOCK_MS * MS
        {
            return Err(Violation(format!(
                "locks overlap: sessions {holder} and {session} have {record:?}"
            )));
        }
        if count > DELIVERY_LIMIT {
            return Err(Violation(format!("{record:?} is delivered {count} times")));
        }
        self.handled
            .extend((count >= DELIVERY_LIMIT - 2).then_some(record));
        Ok(())
    }

    /// A consumer sends an acknowledgement that ends its lock.
    pub(super) fn on_unlock(&mut self, record: RecordId, session: u64, is_final: bool) {
        if self
            .locks
            .get(&record)
            .is_some_and(|(holder, _)| *holder == session)
        {
            self.locks.remove(&record);
        }
        self.handled.extend(is_final.then_some(record));
    }

    pub(super) fn on_confirmation(&mut self, record: RecordId, session: u64) {
        self.count("share confirmations");
        if session >= self.valid_from_session {
            self.confirmed.entry(record).or_insert(self.moment);
        }
    }

    /// The group is rewound to the beginning.
    pub(super) fn on_reset_sent(&mut self) {
        self.valid_from_session = u64::MAX;
        self.confirmed.clear();
        self.handled.clear();
    }

    pub(super) fn on_reset_done(&mut self) {
        self.count("share resets");
        self.valid_from_session = self.sessions + 1;
    }

    pub(super) fn check_complete(&self, ledger: &Ledger) -> Result<(), Violation> {
        let skipped = ledger
            .committed_offsets()
            .chain(self.fed.iter().copied())
            .find(|it| !self.handled.contains(it));
        skipped.map_or(Ok(()), |record| {
            Err(Violation(format!("the share group has skipped {record:?}")))
        })
    }
}
