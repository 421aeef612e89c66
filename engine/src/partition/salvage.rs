//! Reads a range of a segment block by block, to find the bad sectors that fail a read of all of it.

use crate::limits::BLOCK;
use crate::types::Pos;

/// Bad sectors fail in every pass, unlike the reads of a flaky disk, or of one whose outage begins or ends meanwhile.
const PASSES: u32 = 3;
/// More failures in one range are taken for an outage.
const MAX_BAD_BLOCKS: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Evidence {
    /// The owner has ruled out an outage.
    AnyFailure,
    /// The same few blocks fail in each pass, and the others never.
    SameFailures,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Read(Pos),
    /// The bad blocks are zeros.
    Done {
        bytes: Vec<u8>,
        bad: Vec<Pos>,
    },
    Inconclusive,
}

#[derive(Debug)]
pub(super) struct Salvage {
    from: Pos,
    evidence: Evidence,
    pass: u32,
    bytes: Vec<u8>,
    bad: Vec<Pos>,
}

impl Salvage {
    /// The first block to read is at `from`.
    pub(super) fn new(from: Pos, evidence: Evidence) -> Salvage {
        Salvage {
            from,
            evidence,
            pass: 1,
            bytes: Vec::new(),
            bad: Vec::new(),
        }
    }

    /// Takes the result of a read; `None` if it failed. The range ends at `end`, or with a short block.
    pub(super) fn on_block(&mut self, block: Option<&[u8]>, end: Pos) -> Progress {
        let pos = self.from.plus(self.bytes.len() as u64);
        if self.pass == 1 && block.is_none() {
            self.bad.push(pos);
        }
        let is_strict = self.evidence == Evidence::SameFailures;
        if is_strict && (self.bad.contains(&pos) != block.is_none() || self.bad.len() > MAX_BAD_BLOCKS) {
            return Progress::Inconclusive;
        }
        let block = block.unwrap_or(&[0; BLOCK]);
        self.bytes.extend_from_slice(block);
        let next = pos.plus(block.len() as u64);
        if next < end && block.len() == BLOCK {
            return Progress::Read(next);
        }
        if is_strict && self.bad.len() * BLOCK >= self.bytes.len() {
            return Progress::Inconclusive;
        }
        if is_strict && self.pass < PASSES && !self.bad.is_empty() {
            self.pass += 1;
            self.bytes.clear();
            return Progress::Read(self.from);
        }
        Progress::Done {
            bytes: std::mem::take(&mut self.bytes),
            bad: std::mem::take(&mut self.bad),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bad blocks among four, if the reads with these numbers fail.
    fn bad_blocks(fails: impl Fn(u64) -> bool) -> Option<Vec<Pos>> {
        let mut salvage = Salvage::new(Pos(0), Evidence::SameFailures);
        for read in 0..12 {
            match salvage.on_block((!fails(read)).then_some(&[1; BLOCK]), Pos(4 * BLOCK as u64)) {
                Progress::Read(_) => {}
                Progress::Done { bad, .. } => return Some(bad),
                Progress::Inconclusive => return None,
            }
        }
        panic!("a fourth pass");
    }

    #[test]
    fn only_blocks_that_always_fail_beside_good_ones_are_bad() {
        assert_eq!(bad_blocks(|read| read % 4 == 1), Some(vec![Pos(BLOCK as u64)]));
        assert_eq!(bad_blocks(|_| false), Some(vec![]));
        assert_eq!(bad_blocks(|read| read == 1 || read == 5), None);
        for outage in [0..2, 2..12, 0..12, 3..8] {
            assert_eq!(bad_blocks(|read| outage.contains(&read)), None, "{outage:?}");
        }
    }
}
