//! Makes write-back follow the producers at an even pace, however many logs come due at once.

/// Write-back may outpace the journal by this factor, so that it catches up after a checkpoint has made all logs due.
const LEAD: f64 = 1.125;
/// Time earns credit too: this many bytes per second, or the backlog in `BACKLOG_SECONDS` if that is more.
const MIN_RATE: u64 = 16 << 20;
const BACKLOG_SECONDS: u64 = 4;
/// Unused credit beyond this is lost, so that a pause does not earn a burst.
const MAX_SAVED: f64 = (128 << 10) as f64;
/// The cost of the smallest write, in bytes.
const MIN_COST: u64 = 8 << 10;
/// After this long without a journal write, there are no producers to follow.
const SILENCE_NS: u64 = 4_000_000;
/// Write-back is rare if this many journal writes lie between two pieces.
const RARE_AFTER_WRITES: u64 = 64;

#[derive(Debug, Default)]
pub(super) struct Pacer {
    /// Bytes that may be written now. One write may overdraw it.
    credit: f64,
    earned_at: u64,
    backlog: u64,
    has_written: bool,
    /// Journal writes since the last write-back.
    journal_writes: u64,
}

impl Pacer {
    /// Records a completed journal write.
    pub(super) fn earn(&mut self, now: u64, bytes: u64) {
        let elapsed = now.saturating_sub(self.earned_at).min(SILENCE_NS);
        let rate = MIN_RATE.max(self.backlog / BACKLOG_SECONDS);
        self.credit = self.credit.min(MAX_SAVED) + bytes as f64 * LEAD + rate as f64 * elapsed as f64 / 1e9;
        self.earned_at = now;
        self.has_written = false;
        self.journal_writes += 1;
    }

    /// Records an issued write-back, and the dirty bytes at that time.
    pub(super) fn spend(&mut self, bytes: u64, backlog: u64) {
        self.credit = self.credit.max(0.0) - bytes.max(MIN_COST) as f64;
        self.backlog = backlog;
        self.has_written = true;
        self.journal_writes = 0;
    }

    /// The earliest time of the next write-back, unless a journal write completes before.
    pub(super) fn due(&self) -> u64 {
        if self.credit > 0.0 { 0 } else { self.earned_at + SILENCE_NS }
    }

    /// Whether the next piece needs a sync of its own. Under load, flushing one piece costs the next journal write less
    /// than a sync in its way would. When write-back is rare, the device has time between journal writes.
    pub(super) fn wants_sync(&self) -> bool {
        self.has_written || self.journal_writes >= RARE_AFTER_WRITES
    }
}
