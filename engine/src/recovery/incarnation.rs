//! Incarnations that clients cannot predict.
//!
//! A journal file is full of clients' bytes, and every other field of a frame header can be guessed. If incarnations
//! counted from 1, a record could hold a frame for its file's next use, and replay would apply it.

use crate::io::Disk;

/// Earlier releases counted from 1, and cannot have reached this value.
const FIRST_SECRET: u64 = 1 << 62;
/// The largest difference between the incarnations found in one file.
const MAX_DISTANCE: u64 = 1 << 16;

/// The incarnation to count up from, given the `highest` one so far.
pub(super) fn unpredictable(highest: u64, disk: &mut dyn Disk) -> u64 {
    if highest < FIRST_SECRET {
        FIRST_SECRET + disk.secret() as u64 % FIRST_SECRET
    } else {
        highest
    }
}

/// Whether the journal can have written incarnation `found` into a file whose first frame has `first`. The first
/// frame's header is trustworthy because client bytes are never stored at that position.
pub(super) fn is_plausible(found: u64, first: u64) -> bool {
    first < FIRST_SECRET || found.abs_diff(first) <= MAX_DISTANCE
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::sim::{SimConfig, SimDisk};

    #[test]
    fn the_count_of_an_earlier_release_jumps_once() {
        let disk = |seed| SimDisk::new(seed, SimConfig::default());
        let [one, other] = [1, 2].map(|seed| unpredictable(7, &mut disk(seed)));
        assert!(one.abs_diff(other) > MAX_DISTANCE && one.min(other) > 7);
        assert_eq!(unpredictable(one + 1, &mut disk(3)), one + 1);
    }
}
