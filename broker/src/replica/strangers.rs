//! Idempotent producers that a partition does not know, and when they may begin in the middle of their sequence.
//!
//! It happens when a topic was deleted and recreated, or after `producer.id.expiration.ms` of silence; Kafka's clients count on being taken then. But a client has
//! several batches on their way: *the first one ever is refused for the moment, or by a broker that leads no longer; the one behind it is
//! taken; the first cannot be any more.* So who is not known is refused for [`PAUSE_NS`], in which whatever came before comes again, and
//! begins with the lowest sequence. When too many are waiting, further ones wait for their turn.

use std::collections::BTreeMap;

use ringfence_engine::types::PartitionId;

use crate::canary::{self, Canary};

/// Longer than clients take to learn of another leader and to send again.
const PAUSE_NS: u64 = 1_000_000_000;
/// What was not sent again for so long was given up.
const GIVEN_UP_NS: u64 = 10_000_000_000;
/// Most that are remembered.
const MOST: usize = 100_000;

/// Producers whose batches were refused lately. Times are monotonic nanoseconds.
#[derive(Debug, Default)]
pub struct Strangers {
    refused: BTreeMap<(PartitionId, i64), Stranger>,
    /// When entries that were given up are dropped next.
    sweep_at: u64,
}

#[derive(Debug, Clone, Copy)]
struct Stranger {
    /// The lowest sequence that was refused, and when that was last.
    lowest: i32,
    lowest_at: u64,
    since: u64,
}

impl Strangers {
    /// A batch was refused, for whatever reason, of this producer and with this first sequence.
    pub fn refused(&mut self, now: u64, partition: PartitionId, (producer, sequence): (i64, i32)) {
        if now >= self.sweep_at {
            self.sweep_at = now + PAUSE_NS;
            self.refused
                .retain(|_, stranger| now <= stranger.lowest_at + GIVEN_UP_NS);
        }
        if self.refused.len() == MOST && !self.refused.contains_key(&(partition, producer)) {
            return;
        }
        let new = Stranger {
            lowest: sequence,
            lowest_at: now,
            since: now,
        };
        let stranger = self.refused.entry((partition, producer)).or_insert(new);
        if now > stranger.lowest_at + GIVEN_UP_NS {
            *stranger = new;
        } else if is_up_to(sequence, stranger.lowest) {
            (stranger.lowest, stranger.lowest_at) = (sequence, now);
        }
    }

    /// Whether the producer, should it not be known, may begin with this sequence.
    #[must_use]
    pub fn may_begin(&self, now: u64, partition: PartitionId, (producer, sequence): (i64, i32)) -> bool {
        let stranger = self.refused.get(&(partition, producer));
        canary::has(Canary::StrangersAtOnce)
            || stranger.is_some_and(|stranger| {
                stranger.lowest == sequence
                    && now >= stranger.since + PAUSE_NS
                    && now <= stranger.lowest_at + GIVEN_UP_NS
            })
    }
}

/// Whether a sequence is another one or comes before it; after the largest comes 0.
fn is_up_to(sequence: i32, other: i32) -> bool {
    other.wrapping_sub(sequence) & i32::MAX < 1 << 30
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_producers_than_are_tracked_all_get_their_turn() {
        let at = PartitionId::default();
        let mut strangers = Strangers::default();
        let mut waiting: Vec<i64> = (0..MOST as i64 + 10).collect();
        for now in (0..20).map(|second| second * PAUSE_NS) {
            waiting.retain(|id| !strangers.may_begin(now, at, (*id, 5)));
            waiting.iter().for_each(|id| strangers.refused(now, at, (*id, 5)));
        }
        assert_eq!(waiting, [0; 0]);
    }

    #[test]
    fn sequences_go_on_at_0() {
        let at = PartitionId::default();
        let mut strangers = Strangers::default();
        strangers.refused(1, at, (7, 3));
        strangers.refused(2, at, (7, i32::MAX - 1));
        assert!(strangers.may_begin(PAUSE_NS + 1, at, (7, i32::MAX - 1)));
        assert!(!strangers.may_begin(PAUSE_NS + 1, at, (7, 3)));
    }
}
