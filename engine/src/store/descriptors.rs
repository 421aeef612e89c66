//! Lets logs take turns with the descriptors. A broker refuses the append instead, so that another broker takes over.

use std::collections::BTreeSet;

use crate::types::{LogNo, Now};

/// A sweep visits every log, so it pauses for a millisecond per this many.
const LOGS_PER_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct DescriptorQueue {
    waiting: BTreeSet<LogNo>,
    /// The logs are served in turn, from this one on.
    next: Option<LogNo>,
    sweep_at: u64,
}

impl DescriptorQueue {
    pub(super) fn push(&mut self, no: LogNo) {
        self.waiting.insert(no);
    }

    pub(super) fn pop(&mut self) -> Option<LogNo> {
        let after = self.next.and_then(|next| self.waiting.range(next..).next());
        let no = *after.or(self.waiting.first())?;
        self.next = Some(LogNo(no.0 + 1));
        self.waiting.take(&no)
    }

    /// Whether it is time to look for files that can be closed.
    pub(super) fn begin_sweep(&mut self, now: Now, logs: usize) -> bool {
        let is_due = now.mono >= self.sweep_at;
        if is_due {
            self.sweep_at = now.after_ms(1 + logs as u64 / LOGS_PER_MS);
        }
        is_due
    }

    pub(super) fn next_wake(&self) -> Option<u64> {
        (!self.waiting.is_empty()).then_some(self.sweep_at)
    }
}
