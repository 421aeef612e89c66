//! Decides when an idempotent producer that a partition does not know may start at a nonzero sequence number.
//!
//! Kafka clients expect to be accepted mid-sequence after a topic was recreated or `producer.id.expiration.ms` has
//! passed. Accepting at once is unsafe with several batches in flight: if the first fails with a retriable error or
//! goes to a former leader, and the second is accepted, the first can never be appended. An unknown producer is
//! therefore rejected for [`REJECT_PERIOD_NS`], during which it retries its earlier batches, and then starts at the lowest
//! sequence seen. While the table is full, further producers wait for a free entry.

use std::collections::BTreeMap;

use crate::{Canary, MonoTime, PartitionId};

/// Longer than a client needs to find a new leader and retry.
const REJECT_PERIOD_NS: u64 = 1_000_000_000;
/// A batch that is not retried within this time counts as abandoned.
const EXPIRY_NS: u64 = 10_000_000_000;
/// Maximum number of tracked producers.
const MAX_PRODUCERS: usize = 100_000;

/// Producers with recently rejected batches. Times are monotonic nanoseconds.
#[derive(Debug, Default)]
pub struct UnknownProducers {
    refused: BTreeMap<(PartitionId, i64), UnknownProducer>,
    /// When expired entries are next removed.
    sweep_at: MonoTime,
}

#[derive(Debug, Clone, Copy)]
struct UnknownProducer {
    /// The lowest rejected sequence, and when it was last rejected.
    lowest: i32,
    lowest_at: MonoTime,
    since: MonoTime,
}

impl UnknownProducers {
    /// Records that a batch with this producer id and base sequence was rejected, for any reason.
    pub fn on_rejected(&mut self, now: MonoTime, partition: PartitionId, (producer, sequence): (i64, i32)) {
        if now >= self.sweep_at {
            self.sweep_at = now + REJECT_PERIOD_NS;
            self.refused.retain(|_, state| now <= state.lowest_at + EXPIRY_NS);
        }
        if self.refused.len() == MAX_PRODUCERS && !self.refused.contains_key(&(partition, producer)) {
            return;
        }
        let new = UnknownProducer {
            lowest: sequence,
            lowest_at: now,
            since: now,
        };
        let state = self.refused.entry((partition, producer)).or_insert(new);
        if now > state.lowest_at + EXPIRY_NS {
            *state = new;
        } else if is_up_to(sequence, state.lowest) {
            (state.lowest, state.lowest_at) = (sequence, now);
        }
    }

    /// Whether the producer may start at this sequence if the partition does not know it.
    #[must_use]
    pub fn may_start_at(
        &self,
        now: MonoTime,
        partition: PartitionId,
        (producer, sequence): (i64, i32),
    ) -> bool {
        let state = self.refused.get(&(partition, producer));
        Canary::StrangersAtOnce.is_on()
            || state.is_some_and(|state| {
                state.lowest == sequence
                    && now >= state.since + REJECT_PERIOD_NS
                    && now <= state.lowest_at + EXPIRY_NS
            })
    }
}

/// Whether `sequence` is at or before `other`. Sequences wrap from `i32::MAX` to 0.
fn is_up_to(sequence: i32, other: i32) -> bool {
    other.wrapping_sub(sequence) & i32::MAX < 1 << 30
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_producers_than_are_tracked_all_get_their_turn() {
        let at = PartitionId::default();
        let mut unknown = UnknownProducers::default();
        let mut waiting: Vec<i64> = (0..MAX_PRODUCERS as i64 + 10).collect();
        for now in (0..20).map(|second| second * REJECT_PERIOD_NS) {
            waiting.retain(|id| !unknown.may_start_at(MonoTime(now), at, (*id, 5)));
            waiting
                .iter()
                .for_each(|id| unknown.on_rejected(MonoTime(now), at, (*id, 5)));
        }
        assert_eq!(waiting, [0; 0]);
    }

    #[test]
    fn sequences_go_on_at_0() {
        let at = PartitionId::default();
        let mut unknown = UnknownProducers::default();
        unknown.on_rejected(MonoTime(1), at, (7, 3));
        unknown.on_rejected(MonoTime(2), at, (7, i32::MAX - 1));
        assert!(unknown.may_start_at(MonoTime(REJECT_PERIOD_NS + 1), at, (7, i32::MAX - 1)));
        assert!(!unknown.may_start_at(MonoTime(REJECT_PERIOD_NS + 1), at, (7, 3)));
    }
}
