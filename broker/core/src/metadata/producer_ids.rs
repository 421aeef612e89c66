//! Producer ids that a restored or cloned data directory does not repeat.
//!
//! The block counter goes back in time with its directory, so each process shifts it by a random offset into a space of 2^52 blocks. Two
//! processes that use `n` blocks each overlap with a probability of about `n` / 2^51.

use std::ops::Range;

use ringfence_engine::io::rng::Rng;

use super::catalog::PRODUCER_BLOCK;
use crate::Canary;

const BLOCK_BITS: u32 = 10;
const BLOCKS: u64 = 1 << 52;
const _: () = assert!(PRODUCER_BLOCK < 1 << BLOCK_BITS);

/// Set in every id. Earlier versions counted up from 0 in the low 32 bits, so their first 2^31 ids per directory lack it.
const MARKER: u64 = 1 << 31;

/// The producer ids of one process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProducerIds {
    offset: u64,
}

impl ProducerIds {
    /// `random` must not derive from anything in the data directory.
    #[must_use]
    pub(crate) fn new(random: u64) -> ProducerIds {
        let offset = if Canary::ProducerIdsFromDisk.is_on() { 0 } else { random % BLOCKS };
        ProducerIds { offset }
    }

    /// The ids for the block of the directory's counter that starts at `counter`.
    #[must_use]
    pub(crate) fn block(self, counter: i64) -> Range<i64> {
        let block = (self.offset + (counter / PRODUCER_BLOCK).unsigned_abs()) % BLOCKS;
        let bits = block << BLOCK_BITS;
        let first = ((bits / MARKER) << 32 | MARKER | (bits % MARKER)).cast_signed();
        first..first + PRODUCER_BLOCK
    }
}

/// Mixes the nanosecond of its request into an id. A process whose memory is rolled back repeats its blocks, and other
/// brokers would take a new producer's batches for retries of an old one's.
pub(crate) fn mix_with_time(id: i64, mono: u64) -> i64 {
    if Canary::ProducerIdsFromDisk.is_on() {
        return id;
    }
    let bits = Rng::new(id.cast_unsigned()).bits() ^ Rng::new(mono).bits();
    ((bits >> 1) | MARKER).cast_signed()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ids_are_positive_distinct_and_outside_the_ranges_of_earlier_versions() {
        let mut seen = BTreeSet::new();
        // Blocks that cross the marker bit, and the end of the space.
        for random in [77, (MARKER >> BLOCK_BITS) - 2, u64::MAX - 1] {
            for id in (0..4).flat_map(|block| ProducerIds::new(random).block(block * PRODUCER_BLOCK)) {
                assert!(id % (1 << 32) >= 1 << 31, "{id}");
                assert!(seen.insert(id), "{id}");
            }
        }
        assert_eq!(seen.len(), 12_000);
    }
}
