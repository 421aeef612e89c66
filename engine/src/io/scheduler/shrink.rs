//! The step by which a deleted file is shrunk beside producers. Its cost depends on the file system and on discards, so it is measured:
//! the step grows until it takes longer than a journal write may wait, unless a small one takes nearly as long.

const MIN_BYTES: u64 = 128 << 10;
pub(super) const MAX_BYTES: u64 = 32 << 20;

#[derive(Debug, Default)]
pub(super) struct ShrinkStep {
    bytes: u64,
    /// What the smallest step takes.
    least_ns: u64,
    /// Bytes appended during the last few steps. Deletion must outpace them, even if its steps are slow.
    pub(super) appended: u64,
}

impl ShrinkStep {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.max(4 * self.appended).clamp(MIN_BYTES, MAX_BYTES)
    }

    pub(super) fn observe(&mut self, took: u64, allowance_ns: u64) {
        self.appended /= 2;
        if self.bytes <= MIN_BYTES || took < self.least_ns {
            self.least_ns = took;
        }
        self.bytes = if took > (self.least_ns + self.least_ns / 2).max(2 * allowance_ns) {
            self.bytes / 5 * 4
        } else {
            (self.bytes.max(MIN_BYTES) / 4 * 5).min(MAX_BYTES)
        };
    }
}
