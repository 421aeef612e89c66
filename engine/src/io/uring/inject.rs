//! Fault injection on the real disk: selects operations, counts and logs faults, and computes the corrupted bytes.
//!
//! The injector sits where operations enter the ring, so the core cannot distinguish its faults from a failing device.
//! Normally the driver has no injector. Each shard has one random stream: the same seed, rules and order of operations
//! give the same faults. Corrupted bytes are always a copy, because the core's buffers are immutable.

use super::clock::now;
use crate::io::buf::{AppendBuf, BufSlice};
use crate::io::fault::{Effect, Fault, FaultKind, FaultPlan, OpKind, Rule};
use crate::io::rng::{Rng, mix};
use crate::io::{DiskOp, FileClass};
use crate::limits::BLOCK;

/// The smallest unit that a device writes.
pub(super) const SECTOR: usize = 512;

/// The maximum faults logged per second and shard. The next log line reports how many were suppressed.
const LOG_LINES: u32 = 10;

const SECOND: u64 = 1_000_000_000;

/// The rows of [`FiredCounts`]: one per class, and one for operations without a class.
pub const CLASS_ROWS: usize = FileClass::ALL.len() + 1;

/// How often each effect fired: by class in the order of [`FileClass::ALL`], the last row for operations without one,
/// then by effect in the order of [`Effect::ALL`].
pub type FiredCounts = [[u64; Effect::ALL.len()]; CLASS_ROWS];

/// A fault to apply to one operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Injection {
    pub(super) rule: u32,
    pub(super) what: FaultKind,
    /// Random bits that decide the details, such as which sectors are written.
    pub(super) bits: u64,
}

/// The fault injector of one shard's disk.
#[derive(Debug)]
pub struct Injector {
    shard: u16,
    plan: FaultPlan,
    rng: Rng,
    fired: FiredCounts,
    total: u64,
    log: LogLimit,
}

/// Rate-limits the log lines about injected faults.
#[derive(Debug, Default)]
struct LogLimit {
    since: u64,
    lines: u32,
    suppressed: u64,
}

impl LogLimit {
    /// If a line may be logged at `now`, returns how many were suppressed before it.
    fn allow(&mut self, now: u64) -> Option<u64> {
        if now.saturating_sub(self.since) >= SECOND {
            (self.since, self.lines) = (now, 0);
        }
        if self.lines == LOG_LINES {
            self.suppressed += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

impl Injector {
    /// An injector without rules. Shards of one seed draw from unrelated streams.
    #[must_use]
    pub fn new(shard: u16, seed: u64) -> Injector {
        Injector {
            shard,
            plan: FaultPlan::default(),
            rng: stream(shard, seed),
            fired: FiredCounts::default(),
            total: 0,
            log: LogLimit::default(),
        }
    }

    /// Restarts the random stream from `seed`.
    pub fn reseed(&mut self, seed: u64) {
        self.rng = stream(self.shard, seed);
    }

    /// Adds a rule.
    pub fn insert(&mut self, id: u32, fault: Fault) {
        self.plan.insert(id, fault);
    }

    /// Removes a rule, if it exists. Its faults stay counted in [`Injector::fired`].
    pub fn remove(&mut self, id: u32) {
        self.plan.remove(id);
    }

    /// The rules with their counters.
    #[must_use]
    pub fn rules(&self) -> &[Rule] {
        self.plan.rules()
    }

    /// The faults injected, by class and effect.
    #[must_use]
    pub fn fired(&self) -> &FiredCounts {
        &self.fired
    }

    /// The number of faults injected since the start.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Whether there are no rules.
    pub(super) fn is_idle(&self) -> bool {
        self.plan.rules().is_empty()
    }

    /// Matches an operation on `path` against the rules. Counts, logs and returns the fault that fires, if any.
    pub(super) fn injection(
        &mut self,
        op: &DiskOp,
        class: Option<FileClass>,
        path: &str,
    ) -> Option<Injection> {
        let kind = OpKind::of(op);
        let hit = self.plan.draw(kind, class, path, &mut self.rng)?;
        let injection = Injection {
            rule: hit.rule,
            what: hit.what,
            bits: self.rng.bits(),
        };
        let effect = hit.what.effect()?;
        let row = FileClass::ALL.iter().position(|known| Some(*known) == class);
        let column = Effect::ALL.iter().position(|known| *known == effect)?;
        self.fired[row.unwrap_or(CLASS_ROWS - 1)][column] += 1;
        self.total += 1;
        if let Some(left_out) = self.log.allow(now().mono) {
            let (pos, len) = range_of(op);
            let (shard, rule) = (self.shard, hit.rule);
            tracing::warn!(shard, rule, %effect, operation = %kind, path, pos, len, left_out, "injected fault");
        }
        Some(injection)
    }
}

fn stream(shard: u16, seed: u64) -> Rng {
    Rng::new(mix(seed) ^ u64::from(shard))
}

/// The position and length of an operation, for the log.
fn range_of(op: &DiskOp) -> (Option<u64>, Option<u64>) {
    match op {
        DiskOp::Write { pos, bufs, .. } => (Some(*pos), Some(total(bufs) as u64)),
        DiskOp::Read { pos, len, .. } => (Some(*pos), Some(*len as u64)),
        DiskOp::Allocate { pos, len, .. } => (Some(*pos), Some(*len)),
        DiskOp::Resize { len, .. } | DiskOp::PunchHole { len, .. } => (None, Some(*len)),
        _ => (None, None),
    }
}

/// Bytes in all of `bufs`.
pub(super) fn total(bufs: &[BufSlice]) -> usize {
    bufs.iter().map(|buf| buf.len()).sum()
}

fn copy(bufs: &[BufSlice]) -> AppendBuf {
    let mut bytes = AppendBuf::with_capacity(total(bufs).max(1));
    bufs.iter().for_each(|buf| bytes.append(buf));
    bytes
}

/// A copy of a write with one bit of it flipped.
pub(super) fn flipped(bufs: &[BufSlice], bits: u64) -> BufSlice {
    let mut bytes = copy(bufs);
    if !bytes.is_empty() {
        let (at, mask) = flip(bytes.len(), bits);
        let wrong = bytes[at] ^ mask;
        bytes.patch(at, &[wrong]);
    }
    bytes.freeze()
}

/// Picks a byte index below `len`, and a bit mask. `len` must not be 0.
pub(super) fn flip(len: usize, bits: u64) -> (usize, u8) {
    let mut rng = Rng::new(bits);
    (rng.index(len), 1 << rng.below(8))
}

/// Picks the sectors that a torn write writes. If there are several, at least one is written and at least one is not.
fn torn_sectors(sectors: usize, bits: u64) -> Vec<bool> {
    let mut rng = Rng::new(bits);
    let mut landed: Vec<bool> = (0..sectors).map(|_| rng.odds(1, 2)).collect();
    if sectors > 1 && landed.iter().all(|first| *first == landed[0]) {
        let odd = rng.index(sectors);
        landed[odd] = !landed[odd];
    }
    landed
}

/// Picks the sectors that a short write writes: a proper prefix.
fn short_sectors(sectors: usize, bits: u64) -> Vec<bool> {
    let landed = Rng::new(bits).index(sectors);
    (0..sectors).map(|at| at < landed).collect()
}

/// Returns the bytes to write in order to imitate a torn or short write of `new` over `old`. `old` is padded with
/// zeros. A short write ends after its last written sector, rounded up to a block when `direct`.
///
/// Example: a direct write of 8192 bytes that is short after 9 sectors gives 8192 bytes, of which the first 4608 are
/// new and the rest old. A buffered one gives 4608 bytes.
pub(super) fn torn_bytes(what: FaultKind, new: &[BufSlice], old: &[u8], direct: bool, bits: u64) -> BufSlice {
    let bytes = copy(new);
    let sectors = bytes.len().div_ceil(SECTOR);
    let (landed, end) = match what {
        FaultKind::ShortWrite => {
            let landed = short_sectors(sectors, bits);
            let end = landed.iter().filter(|landed| **landed).count() * SECTOR;
            let end = if direct { end.next_multiple_of(BLOCK) } else { end };
            (landed, end.min(bytes.len()))
        }
        _ => (torn_sectors(sectors, bits), bytes.len()),
    };
    let mut left = AppendBuf::with_capacity(end.max(1));
    for (at, landed) in (0..end).step_by(SECTOR).zip(landed) {
        let until = (at + SECTOR).min(end);
        if landed {
            left.append(&bytes[at..until]);
        } else {
            let there = &old[at.min(old.len())..until.min(old.len())];
            left.append(there);
            left.append_zeros(until - at - there.len());
        }
    }
    left.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::fault::When;
    use crate::io::{DiskError, FileId};

    fn write(len: usize) -> Vec<BufSlice> {
        vec![
            BufSlice::copy_of(&vec![1; len / 2]),
            BufSlice::copy_of(&vec![1; len - len / 2]),
        ]
    }

    #[test]
    fn a_torn_write_leaves_whole_sectors_of_both() {
        for bits in 0..200 {
            let left = torn_bytes(FaultKind::TornWrite, &write(8192), &[2; 5000], true, bits);
            assert_eq!(left.len(), 8192);
            let kinds: Vec<u8> = left.chunks(SECTOR).map(|sector| sector[0]).collect();
            assert!(
                kinds.contains(&1) && kinds.iter().any(|kind| *kind != 1),
                "{kinds:?}"
            );
            for (at, byte) in left.iter().enumerate() {
                let old = if at < 5000 { 2 } else { 0 };
                assert!(
                    *byte == 1 && kinds[at / SECTOR] == 1 || *byte == old,
                    "{at}: {byte}"
                );
            }
        }
    }

    #[test]
    fn a_short_write_leaves_a_prefix() {
        let mut lengths = std::collections::BTreeSet::new();
        for bits in 0..200 {
            let left = torn_bytes(FaultKind::ShortWrite, &write(8192), &[], false, bits);
            assert!(left.len() < 8192 && left.len().is_multiple_of(SECTOR));
            assert!(left.iter().all(|byte| *byte == 1));
            lengths.insert(left.len());
            let direct = torn_bytes(FaultKind::ShortWrite, &write(8192), &[2; 8192], true, bits);
            assert_eq!(direct.len(), left.len().next_multiple_of(BLOCK));
            assert!(direct[..left.len()].iter().all(|byte| *byte == 1));
            assert!(direct[left.len()..].iter().all(|byte| *byte == 2));
        }
        assert_eq!(lengths.len(), 16, "every prefix comes up");
    }

    #[test]
    fn a_flip_is_one_bit_of_a_copy() {
        let bufs = write(5000);
        let before: Vec<u8> = bufs.iter().flat_map(|buf| buf.to_vec()).collect();
        for bits in 0..100 {
            let wrong = flipped(&bufs, bits);
            let differ = wrong.iter().zip(&before).map(|(a, b)| (a ^ b).count_ones());
            assert_eq!(differ.sum::<u32>(), 1);
        }
        let after: Vec<u8> = bufs.iter().flat_map(|buf| buf.to_vec()).collect();
        assert_eq!(before, after, "the core's bytes are not touched");
    }

    #[test]
    fn strikes_repeat_with_the_seed_and_differ_by_shard() {
        let injections = |shard, seed| {
            let mut injector = Injector::new(shard, seed);
            let when = When::Chance {
                after: 5,
                per_million: 200_000,
            };
            injector.insert(
                3,
                Fault::new(FaultKind::Error(DiskError::Io(5)), when).kind(OpKind::Sync),
            );
            let op = DiskOp::Sync { file: FileId(1) };
            let drawn: Vec<_> = (0..300)
                .map(|_| injector.injection(&op, Some(FileClass::Segment), "logs/x"))
                .collect();
            let fired = drawn.iter().flatten().count() as u64;
            let segment = FileClass::ALL
                .iter()
                .position(|c| *c == FileClass::Segment)
                .unwrap();
            let eio = Effect::ALL.iter().position(|e| *e == Effect::Eio).unwrap();
            assert_eq!(injector.fired()[segment][eio], fired);
            assert_eq!((injector.total(), injector.rules()[0].fired), (fired, fired));
            assert!(fired > 20, "{fired}");
            drawn
        };
        assert_eq!(injections(0, 9), injections(0, 9));
        assert_ne!(injections(0, 9), injections(1, 9));
        assert_ne!(injections(0, 9), injections(0, 10));
    }

    #[test]
    fn log_lines_are_bounded_and_omissions_are_reported() {
        let mut limit = LogLimit::default();
        let lines = (0..1000)
            .filter(|n| limit.allow(5 * SECOND + n).is_some())
            .count();
        assert_eq!(lines, LOG_LINES as usize);
        assert_eq!(limit.allow(7 * SECOND), Some(1000 - u64::from(LOG_LINES)));
        assert_eq!(limit.allow(7 * SECOND), Some(0));
    }
}
