//! How much a replica outside the ISR gets in a response while producers are active. Since 0.6.0, followers take pushes instead.
//!
//! New records queue behind a piece, on the connection and at the follower, so pieces are small. But each takes a round
//! trip, so with a fixed size a distant replica would never overtake its producers.

use crate::shard::partitions::Slot;

/// 40 MB/s. On a link of 1 Gbit/s, such a piece delays new records by a third of a round trip.
const NS_PER_BYTE: u64 = 25;
/// After this long, a piece's partition is not expected to be fetched again.
const MAX_ROUND_TRIP_NS: u64 = 1_000_000_000;

#[derive(Debug, Default)]
pub(super) struct CatchUpPace {
    /// The piece whose round trip is being measured, and when it left.
    timed: Option<(Slot, u64)>,
    /// The shard's produced bytes when the last piece left.
    produced: Option<u64>,
    /// The shortest time from a piece to its partition's next fetch. A mean would grow with the pieces themselves.
    round_trip_ns: Option<u64>,
}

impl CatchUpPace {
    /// `produced` is `None` if the piece reaches the log end.
    pub(super) fn on_sent(&mut self, now: u64, slot: Slot, produced: Option<u64>) {
        self.produced = produced;
        if self.timed.is_none_or(|(_, at)| now > at + MAX_ROUND_TRIP_NS) {
            self.timed = Some((slot, now));
        }
    }

    #[inline]
    pub(super) fn on_fetch(&mut self, now: u64, slot: Slot) {
        if let Some((_, at)) = self.timed.take_if(|(timed, _)| *timed == slot) {
            let nanos = now.saturating_sub(at);
            self.round_trip_ns = Some(self.round_trip_ns.map_or(nanos, |least| least.min(nanos)));
        }
    }

    /// The size of the next piece. `least` is what the device prefers.
    pub(super) fn piece(&self, least: usize, produced: u64) -> usize {
        let new = self.produced.map_or(0, |before| produced.saturating_sub(before));
        let bytes = (self.round_trip_ns.unwrap_or(0) / NS_PER_BYTE).max(new + new / 2);
        least.max(usize::try_from(bytes).unwrap_or(usize::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;
    const LEAST: usize = 256 << 10;

    fn after(round_trips_ms: &[u64]) -> CatchUpPace {
        let mut pace = CatchUpPace::default();
        for ms in round_trips_ms {
            pace.on_sent(0, Slot::at(1), Some(0));
            pace.on_sent(0, Slot::at(2), Some(0));
            pace.on_fetch(0, Slot::at(2));
            pace.on_fetch(ms * MS, Slot::at(1));
        }
        pace
    }

    #[test]
    fn pieces_follow_the_shortest_round_trip() {
        let pieces = [&[][..], &[2], &[20], &[90, 20, 90]].map(|ms| after(ms).piece(LEAST, 0));
        assert_eq!(pieces, [LEAST, LEAST, 800_000, 800_000]);
    }

    #[test]
    fn pieces_outgrow_what_was_produced_during_the_catch_up() {
        let mut pace = after(&[0]);
        assert_eq!(pace.piece(LEAST, 1_000_000), 1_500_000);
        pace.on_sent(0, Slot::at(1), None);
        assert_eq!(pace.piece(LEAST, 1_000_000), LEAST);
    }
}
