//! Clean shutdown: seals every log's active segment, so that external tools such as Kafka's find every record in the
//! segment files, and no padding after the last.
//!
//! Correctness does not depend on this. The journal keeps those bytes until a later checkpoint, and the next run
//! continues in the same segment: a roll is not journaled until a batch follows it, and no checkpoint begins meanwhile.
//! Sealing can therefore stop at any point, on a timeout, a full disk or a power loss.

use std::collections::VecDeque;

use crate::partition::log::{Log, LogState};
use crate::store::{Outbox, Store};
use crate::types::{LogNo, Now};

/// Logs that are sealed concurrently.
const MAX_CONCURRENT_SEALS: usize = 256;
/// After this time, the remaining segments stay unsealed, so that they do not delay the broker's shutdown.
const SEAL_TIMEOUT_NS: u64 = 10_000_000_000;
/// The longest wait for a required checkpoint. The journal has the same state.
const CHECKPOINT_TIMEOUT_NS: u64 = 5_000_000_000;

/// The phase of a clean shutdown.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) enum ShutdownPhase {
    /// No shutdown was requested.
    #[default]
    No,
    /// New appends are rejected; accepted ones become durable.
    Draining,
    /// A required checkpoint may complete until this monotonic time.
    Checkpointing { until: u64 },
    /// Active segments are being sealed.
    Finishing(Finishing),
    /// The shutdown issues no more work.
    Finished,
}

/// Progress of sealing the active segments.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Finishing {
    /// The next log to examine.
    next: usize,
    /// Logs that are being sealed, oldest first.
    open: VecDeque<LogNo>,
    /// The deadline, in monotonic ns.
    until: u64,
}

impl ShutdownPhase {
    /// Whether sealing has begun or finished.
    pub(crate) fn is_finishing(&self) -> bool {
        matches!(self, ShutdownPhase::Finishing(_) | ShutdownPhase::Finished)
    }

    /// The deadline of this phase.
    pub(crate) fn next_wake(&self) -> Option<u64> {
        match self {
            ShutdownPhase::Finishing(finishing) => Some(finishing.until),
            ShutdownPhase::Checkpointing { until } => Some(*until),
            _ => None,
        }
    }

    pub(crate) fn has_begun(&self) -> bool {
        !matches!(self, ShutdownPhase::No)
    }
}

/// Whether the log's active segment has records and can be sealed.
fn can_finish(log: &Log) -> bool {
    let active = log.active();
    let has_file = active.next > active.base;
    log.state == LogState::Open && log.fenced.is_none() && log.waiting.is_empty() && has_file
}

/// Whether the log is sealing and can get its files. Descriptors become free as other logs finish.
fn is_worth_waiting_for(log: &Log) -> bool {
    let is_refused = log.is_displaced && !log.place_error.is_exhaustion();
    log.is_sealing() && log.fenced.is_none() && !is_refused
}

impl Store {
    /// Advances a clean shutdown.
    pub(crate) fn pump_stop(&mut self, now: Now, out: &mut Outbox) {
        let captures = self.checkpoint.is_capturing() && self.fenced.is_none();
        if self.stop == ShutdownPhase::Draining && self.is_drained() && !captures {
            let until = now.mono.saturating_add(CHECKPOINT_TIMEOUT_NS);
            self.stop = ShutdownPhase::Checkpointing { until };
        }
        let is_hopeless = self.fenced.is_some() || self.checkpoint.is_blocked();
        if let ShutdownPhase::Checkpointing { until } = self.stop
            && !captures
            && (!self.checkpoint.is_required() || is_hopeless || now.mono >= until)
        {
            self.stop = ShutdownPhase::Finishing(Finishing {
                next: 0,
                open: VecDeque::new(),
                until: now.mono.saturating_add(SEAL_TIMEOUT_NS),
            });
        }
        if let ShutdownPhase::Finishing(finishing) = &mut self.stop {
            let mut finishing = std::mem::take(finishing);
            self.stop = if self.finish_files(now, &mut finishing, out) {
                ShutdownPhase::Finished
            } else {
                ShutdownPhase::Finishing(finishing)
            };
        }
    }

    /// Seals the next active segments. Returns whether sealing is complete or abandoned.
    fn finish_files(&mut self, now: Now, finishing: &mut Finishing, out: &mut Outbox) -> bool {
        if now.mono >= finishing.until {
            let left = finishing.open.len() + self.logs.len() - finishing.next;
            tracing::warn!(
                left,
                "some active segments are incomplete at shutdown; the journal holds the rest"
            );
            return true;
        }
        for no in std::mem::take(&mut finishing.open) {
            match self.log(no) {
                Some(log) if is_worth_waiting_for(log) => finishing.open.push_back(no),
                _ => self.files().close_segments(no, false, out),
            }
        }
        while finishing.open.len() < MAX_CONCURRENT_SEALS && finishing.next < self.logs.len() {
            let no = LogNo(finishing.next as u32);
            finishing.next += 1;
            if self.log(no).is_some_and(can_finish) {
                self.roll(no, out);
            }
            if self.log(no).is_some_and(Log::is_sealing) {
                finishing.open.push_back(no);
            }
        }
        let is_whole = finishing.open.is_empty() && self.small.is_idle();
        is_whole || self.fenced.is_some() || self.is_out_of_space() || self.stalled().is_some()
    }
}
