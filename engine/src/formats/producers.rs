//! The idempotent-producer state of a partition: each producer's next sequence, and the detection of retries.
//!
//! Per producer id: its epoch, its last `CACHED_BATCHES` batches (sequences and offsets), the wall time of the last
//! one. The rules are Kafka's: the next sequence follows the last one (wrapping from `i32::MAX` to 0), a new epoch
//! starts at 0, a lower epoch is fenced, a batch equal to a cached one in epoch and sequences is a duplicate and is
//! answered with the offsets of the original.
//!
//! One rule is stricter than Kafka's: a producer id without state may only start at sequence 0. Kafka accepts any
//! sequence then, which lets a later batch overtake the first, and stores a retry twice when the state has expired. The
//! caller may lift the rule for a batch ([`crate::partition::requests::AppendRequest`]).
//!
//! Invariants:
//! - A producer has up to `CACHED_BATCHES` batches, contiguous in sequence, ascending in offset, and all of one
//!   epoch.
//! - A producer is *incomplete* if its earlier batches are only in the log, as after a truncation. The table is then
//!   stale, and must be rebuilt (`crate::store::producer_rebuild`) before a producer's batch is checked.
//! - A complete producer without batches has lost them for good, and its epoch is refused. A retry is never stored
//!   twice.
//! - A batch that continues no known batch makes its producer incomplete, unless it has sequence 0 and the producer was
//!   not incomplete before. Replay meets such batches if the table was stale in the snapshot and was rebuilt, in memory
//!   only, before they were appended.
//! - State is removed only by expiry. `max_producers` limits which producers a leader admits. Replicated and replayed
//!   batches are recorded beyond it, so replicas with different limits know the same producers.
//! - `ProducerTable::truncate` never leaves a batch of the removed part behind.

mod codec;
#[cfg(test)]
mod tests;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use crate::canary::Canary;
use crate::clock::Correction;
use crate::formats::batch::BatchHeader;
use crate::formats::transactions::TransactionTable;
use crate::types::Offset;

pub use codec::{ProducersError, decode_file, encode_file};

/// Batches remembered per producer: Kafka's bound on requests in flight of an idempotent producer.
pub(crate) const CACHED_BATCHES: usize = 5;

/// `producer.id.expiration.ms`: how long an idle producer's state is kept by default.
pub(crate) const DEFAULT_EXPIRATION_MS: u64 = 24 * 60 * 60 * 1000;

/// Default bound of a partition's table.
pub(crate) const DEFAULT_MAX_PRODUCERS: usize = 1000;

/// A batch that a producer appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ProducedBatch {
    /// Sequence of its first record.
    pub first_sequence: i32,
    /// Sequence of its last record; below the first when the sequence wrapped.
    pub last_sequence: i32,
    /// Offset of its first record.
    pub base: Offset,
    /// Offset after its last record.
    pub end: Offset,
}

impl ProducedBatch {
    fn of(header: &BatchHeader, base: Offset) -> ProducedBatch {
        ProducedBatch {
            first_sequence: header.base_sequence,
            last_sequence: header.last_sequence(),
            base,
            end: base.plus(u64::from(header.last_offset_delta) + 1),
        }
    }
}

/// State of one producer; see the module's invariants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Producer {
    /// Epoch of its batches.
    pub epoch: i16,
    /// Wall time (milliseconds since 1970) at which its last batch was recorded.
    pub last_ms: i64,
    batches: [ProducedBatch; CACHED_BATCHES],
    cached: u8,
    /// The batches before the cached ones are unknown, because of a truncation or because the producer was first seen
    /// in the middle of its sequence.
    incomplete: bool,
}

impl Producer {
    fn new(epoch: i16) -> Producer {
        Producer {
            epoch,
            last_ms: 0,
            batches: [ProducedBatch::default(); CACHED_BATCHES],
            cached: 0,
            incomplete: false,
        }
    }

    /// The cached batches, oldest first.
    #[must_use]
    pub fn batches(&self) -> &[ProducedBatch] {
        &self.batches[..usize::from(self.cached)]
    }

    fn push(&mut self, batch: ProducedBatch) {
        if usize::from(self.cached) == CACHED_BATCHES {
            self.batches.copy_within(1.., 0);
            self.cached -= 1;
        }
        self.batches[usize::from(self.cached)] = batch;
        self.cached += 1;
        self.incomplete &= usize::from(self.cached) < CACHED_BATCHES;
    }

    /// Drops the batch that `retry` stores again because it was given up, and the later ones. Returns whether an earlier one is left.
    #[cold]
    fn rewind_to(&mut self, epoch: i16, retry: &ProducedBatch) -> bool {
        let original = self
            .batches()
            .iter()
            .position(|batch| batch.first_sequence == retry.first_sequence);
        let Some(kept) = original.filter(|kept| *kept > 0 && epoch == self.epoch && retry.base >= self.end())
        else {
            return false;
        };
        self.batches[kept..].fill(ProducedBatch::default());
        self.cached = kept as u8;
        true
    }

    /// Whether the cached batches are all that the producer wrote in its epoch.
    fn has_whole_epoch(&self) -> bool {
        let may_follow_others = self.incomplete || usize::from(self.cached) == CACHED_BATCHES;
        self.batches().first().is_some_and(|first| {
            let may_have_wrapped = may_follow_others && first.base.0 > i32::MAX as u64;
            first.first_sequence == 0 && !may_have_wrapped
        })
    }

    /// End of the last batch.
    fn end(&self) -> Offset {
        self.batches().last().map_or(Offset(0), |batch| batch.end)
    }
}

/// What to do with a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The batch has the expected sequence, or no producer id.
    Append,
    /// The batch is already in the log at these offsets. The response must wait until the original could be
    /// acknowledged.
    Duplicate { base: Offset, end: Offset },
    /// Its first sequence is not the expected one.
    OutOfOrder { expected: i32 },
    /// Nothing is known of the producer, and it does not begin at sequence 0 or the table is full.
    Unknown,
    /// A newer instance of the producer has taken over.
    Fenced { current: i16 },
}

/// The table; see the module's invariants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProducerTable {
    producers: BTreeMap<i64, Producer>,
    /// The number of incomplete producers.
    incomplete: usize,
    max_producers: usize,
    /// Only snapshots store it, at the end of their entry.
    pub(crate) transactions: TransactionTable,
}

impl Default for ProducerTable {
    fn default() -> ProducerTable {
        ProducerTable::new(DEFAULT_MAX_PRODUCERS)
    }
}

impl ProducerTable {
    /// An empty table that admits up to `max_producers` (at least 1) producers.
    #[must_use]
    pub(crate) fn new(max_producers: usize) -> ProducerTable {
        ProducerTable {
            producers: BTreeMap::new(),
            incomplete: 0,
            max_producers: max_producers.max(1),
            transactions: TransactionTable::default(),
        }
    }

    /// What to do with a batch whose header passed [`crate::formats::batch::validate`]. Changes nothing.
    #[must_use]
    pub(crate) fn check(&self, header: &BatchHeader) -> Verdict {
        if !header.has_producer() {
            return Verdict::Append;
        }
        let Some(producer) = self.producers.get(&header.producer_id) else {
            return match header.base_sequence {
                0 if !self.is_full() || Canary::EvictProducers.is_on() => Verdict::Append,
                _ => Verdict::Unknown,
            };
        };
        if header.producer_epoch < producer.epoch {
            return Verdict::Fenced {
                current: producer.epoch,
            };
        }
        if header.producer_epoch > producer.epoch {
            return expect_sequence(header, 0);
        }
        let sequences = (header.base_sequence, header.last_sequence());
        let original = producer
            .batches()
            .iter()
            .find(|batch| (batch.first_sequence, batch.last_sequence) == sequences);
        if let Some(original) = original {
            return Verdict::Duplicate {
                base: original.base,
                end: original.end,
            };
        }
        match producer.batches().last() {
            Some(last) => expect_sequence(header, next_sequence(last.last_sequence)),
            None => Verdict::OutOfOrder { expected: -1 },
        }
    }

    /// Records a batch that was appended or replayed at `base`, at wall time `now_ms`. A batch without a producer id
    /// changes nothing.
    pub(crate) fn record(&mut self, header: &BatchHeader, base: Offset, now_ms: i64) {
        if !header.has_producer() {
            return;
        }
        let batch = ProducedBatch::of(header, base);
        let fresh = |was_incomplete: bool| Producer {
            incomplete: batch.first_sequence != 0 || was_incomplete,
            ..Producer::new(header.producer_epoch)
        };
        let producer = match self.producers.entry(header.producer_id) {
            Entry::Vacant(unknown) => unknown.insert(fresh(false)),
            Entry::Occupied(known) => {
                let known = known.into_mut();
                self.incomplete -= usize::from(known.incomplete);
                if !continues(known, header.producer_epoch, &batch)
                    && !known.rewind_to(header.producer_epoch, &batch)
                {
                    *known = fresh(known.incomplete);
                }
                known
            }
        };
        producer.push(batch);
        producer.last_ms = now_ms;
        self.incomplete += usize::from(producer.incomplete);
        if Canary::EvictProducers.is_on()
            && self.len() > self.max_producers
            && let Some((_, oldest)) = self.producers.iter().map(|(id, it)| (it.end(), *id)).min()
        {
            self.remove(oldest);
        }
    }

    fn insert(&mut self, id: i64, producer: Producer) {
        self.incomplete += usize::from(producer.incomplete);
        self.producers.insert(id, producer);
    }

    fn remove(&mut self, id: i64) -> Option<Producer> {
        let producer = self.producers.remove(&id)?;
        self.incomplete -= usize::from(producer.incomplete);
        Some(producer)
    }

    /// Drops the producers that have been idle for `expiration_ms` at wall time `now_ms`, and returns their number. A
    /// clock that went back expires nothing, and no producer expires inside its transaction.
    #[cfg(test)]
    pub(crate) fn expire(&mut self, now_ms: i64, expiration_ms: u64) -> usize {
        self.expire_if(|last_ms| {
            u64::try_from(now_ms.saturating_sub(last_ms)).is_ok_and(|silent| silent >= expiration_ms)
        })
    }

    /// Drops producers by the time of their last batch, and returns their number. A transactional one stays as long as
    /// [its transactions](TransactionTable::expire_if) do.
    pub(crate) fn expire_if(&mut self, is_expired: impl Fn(i64) -> bool) -> usize {
        let before = self.producers.len();
        self.transactions.expire_if(&is_expired);
        let kept: BTreeSet<i64> = self.transactions.participants().map(|(id, _)| id).collect();
        self.retain(|id, producer| kept.contains(&id) || !is_expired(producer.last_ms));
        before - self.producers.len()
    }

    pub(crate) fn correct_times(&mut self, correction: &Correction) {
        self.transactions.correct_times(correction);
        for producer in self.producers.values_mut() {
            correction.apply(&mut producer.last_ms);
        }
    }

    fn retain(&mut self, mut keep: impl FnMut(i64, &mut Producer) -> bool) {
        self.producers.retain(|id, producer| {
            let kept = keep(*id, producer);
            if !kept {
                self.incomplete -= usize::from(producer.incomplete);
            }
            kept
        });
    }

    /// Drops every batch beyond `end`, to which the log was truncated. A producer that loses all its cached batches, or
    /// part of a full cache, becomes incomplete, and the table is stale until it is rebuilt. A producer epoch with no
    /// batch left may start again.
    pub(crate) fn truncate(&mut self, end: Offset) {
        self.transactions.truncate(end);
        let affected = self.iter().filter(|(_, producer)| producer.end() > end);
        let affected: Vec<i64> = affected.map(|(id, _)| id).collect();
        for id in affected {
            let Some(mut producer) = self.remove(id) else {
                continue;
            };
            let kept = producer.batches().partition_point(|batch| batch.end <= end);
            if kept == 0 && producer.has_whole_epoch() {
                // The producer will resend sequence 0. A rebuild could not distinguish this from a log whose oldest
                // records are deleted.
                if producer.epoch <= 0 {
                    continue;
                }
                producer.epoch -= 1;
            }
            producer.incomplete |= kept == 0 || usize::from(producer.cached) == CACHED_BATCHES;
            producer.batches[kept..].fill(ProducedBatch::default());
            // at most CACHED_BATCHES
            producer.cached = kept as u8;
            self.insert(id, producer);
        }
    }

    /// Only the cached batches that end at or below `end`, and their producers.
    pub(crate) fn below(&self, end: Offset) -> ProducerTable {
        let mut table = ProducerTable::new(self.max_producers);
        for (id, known) in self.iter() {
            let mut producer = Producer {
                last_ms: known.last_ms,
                ..Producer::new(known.epoch)
            };
            known
                .batches()
                .iter()
                .filter(|it| it.end <= end)
                .for_each(|it| producer.push(*it));
            if producer.cached > 0 {
                table.insert(id, producer);
            }
        }
        table
    }

    /// Reports a batch in the log that the table was built without. The table is stale until it is rebuilt.
    pub(crate) fn missed(&mut self, header: &BatchHeader, now_ms: i64) {
        if !header.has_producer() {
            return;
        }
        // If this batch is the producer's newest, the cached ones must not count as its last.
        let is_ahead =
            |known: &Producer| known.end() > header.base_offset || known.epoch > header.producer_epoch;
        let known = self.remove(header.producer_id).filter(is_ahead);
        let mut producer = known.unwrap_or_else(|| {
            let mut unknown = Producer::new(header.producer_epoch);
            unknown.push(ProducedBatch::of(header, header.base_offset));
            unknown
        });
        if usize::from(producer.cached) == CACHED_BATCHES {
            // An incomplete producer must not have a full cache, or the snapshot would fail to decode.
            producer.batches.rotate_left(1);
            producer.batches[CACHED_BATCHES - 1] = ProducedBatch::default();
            producer.cached -= 1;
        }
        producer.incomplete = true;
        // The producer must not expire before the rebuild.
        producer.last_ms = producer.last_ms.max(now_ms);
        self.insert(header.producer_id, producer);
    }

    /// Adds the producers of `older` that are missing from this table, which was rebuilt from offset `first` on. A
    /// producer whose last batch lies below `first` keeps its state. Any other has lost its batches and gets none, so
    /// that its epoch is refused.
    pub(crate) fn keep_known(&mut self, older: &ProducerTable, first: Offset) {
        for (id, producer) in older.iter() {
            if !self.producers.contains_key(&id) {
                let mut known =
                    if producer.end() <= first { *producer } else { Producer::new(producer.epoch) };
                known.last_ms = producer.last_ms;
                known.incomplete = false;
                self.insert(id, known);
            }
        }
    }

    /// Takes over the producers of which `older` has later batches. The rebuild of this table skipped those as damaged,
    /// but a repair may restore them.
    pub(crate) fn keep_later(&mut self, older: &ProducerTable) {
        for (id, producer) in older.iter() {
            if self.get(id).is_some_and(|rebuilt| rebuilt.end() < producer.end()) {
                self.remove(id);
                self.insert(
                    id,
                    Producer {
                        incomplete: false,
                        ..*producer
                    },
                );
            }
        }
    }

    /// Whether the batch should be among the cached ones of a known producer, but is not.
    pub(crate) fn lacks(&self, header: &BatchHeader) -> bool {
        self.get(header.producer_id).is_some_and(|known| {
            let (cached, base) = (known.batches(), header.base_offset);
            let is_recent = if known.epoch == header.producer_epoch {
                cached.len() < CACHED_BATCHES || cached[0].base < base
            } else {
                known.epoch < header.producer_epoch
            };
            is_recent && cached.iter().all(|batch| batch.base != base)
        })
    }

    /// Copies expiry and last-write times from `live`, since the log does not record them.
    pub(crate) fn adopt_lifetimes(&mut self, live: &ProducerTable) {
        self.retain(|id, producer| {
            live.get(id)
                .inspect(|known| producer.last_ms = known.last_ms)
                .is_some()
        });
    }

    /// Marks all producers as complete, after a rebuild has found no further batches in the log.
    pub(crate) fn settle(&mut self) {
        let producers = self.producers.values_mut();
        producers.for_each(|producer| producer.incomplete = false);
        self.incomplete = 0;
    }

    /// Marks one producer as complete.
    pub(crate) fn settle_one(&mut self, id: i64) {
        if let Some(producer) = self.producers.get_mut(&id) {
            self.incomplete -= usize::from(std::mem::take(&mut producer.incomplete));
        }
    }

    /// Whether the log may hold batches that the table should remember and does not.
    #[must_use]
    pub(crate) fn is_stale(&self) -> bool {
        self.incomplete > 0
    }

    /// Forgets every producer.
    pub(crate) fn clear(&mut self) {
        self.producers.clear();
        self.transactions = TransactionTable::default();
        self.incomplete = 0;
    }

    /// The state of one producer.
    #[must_use]
    pub(crate) fn get(&self, producer_id: i64) -> Option<&Producer> {
        self.producers.get(&producer_id)
    }

    /// Every producer id and its state, by id.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (i64, &Producer)> {
        self.producers.iter().map(|(id, producer)| (*id, producer))
    }

    /// Whether new producers are refused.
    #[must_use]
    pub(crate) fn is_full(&self) -> bool {
        self.producers.len() >= self.max_producers
    }

    /// Number of producers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.producers.len()
    }

    /// Whether no producer is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }
}

/// Whether `batch` continues the cached batches. If not (a new epoch, or a replay that starts mid-sequence), the cache
/// restarts with it.
fn continues(producer: &Producer, epoch: i16, batch: &ProducedBatch) -> bool {
    producer.epoch == epoch
        && producer.batches().last().is_none_or(|last| {
            batch.first_sequence == next_sequence(last.last_sequence) && batch.base >= last.end
        })
}

fn expect_sequence(header: &BatchHeader, expected: i32) -> Verdict {
    if header.base_sequence == expected {
        Verdict::Append
    } else {
        Verdict::OutOfOrder { expected }
    }
}

/// The sequence after `last`.
pub(crate) fn next_sequence(last: i32) -> i32 {
    last.checked_add(1).unwrap_or(0)
}
