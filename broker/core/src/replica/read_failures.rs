//! Tells unreadable records from an outage of their disk.

use crate::{MonoTime, Now};

/// Linux's default timeout of a disk command, within which a device is expected to come back from a reset.
pub(super) const OUTAGE_MS: u64 = 30_000;

/// What one more failed read means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    First,
    Repeated,
    /// The failures have outlasted an outage, so the records count as unreadable.
    Lasting,
}

/// An unbroken series of failed reads.
#[derive(Debug, Default)]
pub(crate) struct ReadFailures {
    lasting_from: Option<MonoTime>,
}

impl ReadFailures {
    pub(crate) fn record(&mut self, now: Now) -> Failure {
        match self.lasting_from {
            Some(from) if from <= now.instant() => Failure::Lasting,
            Some(_) => Failure::Repeated,
            None => {
                self.lasting_from = Some(now.instant().after_ms(OUTAGE_MS));
                Failure::First
            }
        }
    }

    /// Ends the series after a successful read.
    pub(crate) fn reset(&mut self) {
        self.lasting_from = None;
    }
}
