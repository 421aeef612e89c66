//! What a group sees and may do while it handles one event.

use std::cell::Cell;

use ringfence_engine::clock::WallTime;
use ringfence_protocol::native::transaction::Stamp;

use super::account::Account;
use super::records::{BATCH_OVERHEAD, Key, Record, Value};
use super::stored::Stored;
use super::{GroupConfig, GroupResult, Term, Ticket, weight};
use crate::coordinator::Producer;
use crate::limits::budget::Charge;
use crate::metadata_cache::MetadataCache;
use crate::settings::group::ConsumerTiming;
use crate::{MonoTime, Now};

/// The part of a client or instance id that a member id repeats.
const MAX_ID_PREFIX: usize = 255;

/// Nanoseconds to wait after a pass over so many members or partitions, which keeps such passes to a small share of the
/// shard's time. A small group does not wait.
pub(super) fn pause_after(items: usize) -> u64 {
    const SMALL: usize = 200;
    const NS_PER_ITEM: u64 = 20_000;
    items.saturating_sub(SMALL) as u64 * NS_PER_ITEM
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Env<'a> {
    pub(super) now: Now,
    /// By the clock of the group's partition.
    pub(super) time: WallTime,
    pub(super) metadata: &'a MetadataCache,
    pub(super) config: &'a GroupConfig,
    /// With the settings of the group that handles the event.
    pub(super) timing: ConsumerTiming,
    /// The earliest deadline that a group has set during the event.
    pub(super) earliest: Option<&'a Cell<MonoTime>>,
}

impl Env<'_> {
    /// A deadline. All of a group's come from here, so that its timer is set without a pass over its members.
    pub(super) fn after(&self, ms: i32) -> MonoTime {
        let deadline = self.now.instant().after_ms(u64::try_from(ms).unwrap_or(0));
        if let Some(earliest) = self.earliest {
            earliest.set(earliest.get().min(deadline));
        }
        deadline
    }
}

/// What the groups of one partition have decided and the partition has yet to carry out.
#[derive(Debug)]
pub(super) struct Effects {
    pub(super) term: Term,
    pub(super) max_batch_bytes: usize,
    pub(super) charge: Charge,
    pub(super) member_ids: u64,
    pub(super) last_token: u64,
    pub(super) records: Vec<Record>,
    /// They follow `records`.
    pub(super) transactional: Option<(Producer, Vec<Record>)>,
    pub(super) responses: Vec<(Ticket, GroupResult)>,
}

pub(super) struct Context<'a> {
    pub(super) env: Env<'a>,
    pub(super) group: &'a String,
    pub(super) account: Account,
    pub(super) stored: &'a mut Stored,
    pub(super) effects: &'a mut Effects,
}

impl Context<'_> {
    pub(super) fn respond(&mut self, ticket: Ticket, result: GroupResult) {
        self.effects.responses.push((ticket, result));
    }

    /// Whether the group may replace something that weighs `before` with something that weighs `after`.
    pub(super) fn may_grow(&self, before: usize, after: usize) -> bool {
        let budget = self.effects.charge.budget();
        (self.account).admits(self.env.now, budget, self.group, after.saturating_sub(before))
    }

    /// The weight of the record at `key`, if there is one.
    pub(super) fn stored_weight(&self, key: &Key) -> usize {
        self.stored.get(key).map_or(0, |value| weight::record(key, value))
    }

    /// Whether records of so many bytes fit into one batch.
    pub(super) fn fits(&self, bytes: usize) -> bool {
        BATCH_OVERHEAD + bytes <= self.effects.max_batch_bytes
    }

    /// The same, or whether they are no more than is stored at `key`: a limit that was lowered since evicts no member.
    pub(super) fn fits_at(&self, key: &Key, bytes: usize) -> bool {
        let size = |value: &Vec<u8>| key.record(self.group, None).size() + value.len();
        self.fits(bytes) || self.stored.get(key).is_some_and(|value| bytes <= size(value))
    }

    pub(super) fn can_store(&self, key: &Key, value: &impl Value) -> bool {
        self.fits_at(key, key.record(self.group, Some(value.encode())).size())
    }

    pub(super) fn append(&mut self, key: &Key, value: Option<Vec<u8>>) {
        self.effects.records.push(key.record(self.group, value));
    }

    /// Writes a membership record unless it is unchanged.
    pub(super) fn store(&mut self, key: Key, value: &impl Value) {
        let value = value.encode();
        if self.stored.get(&key) != Some(&value) {
            self.append(&key, Some(value.clone()));
            self.stored.insert(key, value);
        }
    }

    pub(super) fn erase(&mut self, key: &Key) {
        if self.stored.remove(key).is_some() {
            self.append(key, None);
        }
    }

    pub(super) fn erase_all(&mut self) {
        while let Some((key, _)) = self.stored.pop_last() {
            self.append(&key, None);
        }
    }

    pub(super) fn erase_all_but(&mut self, kept: &Key) {
        let value = self.stored.remove(kept);
        self.erase_all();
        if let Some(value) = value {
            self.stored.insert(kept.clone(), value);
        }
    }

    /// The clock keeps it unique when the partition is loaded again in the same epoch.
    pub(super) fn new_token(&mut self) -> Stamp {
        self.effects.last_token = self.env.now.mono.max(self.effects.last_token + 1);
        Stamp {
            coordinator_epoch: self.effects.term.epoch.0.cast_signed(),
            count: self.effects.last_token.cast_signed(),
        }
    }

    /// The leader epoch and a counter make it unique; the clock covers a restored data directory.
    pub(super) fn new_member_id(&mut self, prefix: &str) -> String {
        self.effects.member_ids += 1;
        let prefix: String = prefix.chars().take(MAX_ID_PREFIX).collect();
        let Effects { term, member_ids, .. } = &self.effects;
        format!(
            "{prefix}-{:08x}-{member_ids:012x}-{:012x}",
            term.epoch.0, self.env.now.wall_ms
        )
    }
}
