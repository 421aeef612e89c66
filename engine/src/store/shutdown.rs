//! Finishing: at a clean stop every log's newest segment becomes a whole file, as sealing makes it, so that whoever reads
//! segment files without Ringfence (Kafka's tools, a copy for a colleague) finds every record, and nothing behind the last.
//!
//! Nothing depends on it. The journal has those bytes until a later checkpoint, and the next start goes on in the same
//! segment: a roll without a batch behind it is in no record, and no checkpoint begins meanwhile. So it may be given up at any
//! point: when it takes too long, when the disk is full, when the power goes.

use std::collections::VecDeque;

use crate::io::FileId;
use crate::partition::log::{Log, LogState};
use crate::partition::segment::{Segment, SegmentState};
use crate::store::{Outbox, Store};
use crate::types::LogNo;
use crate::types::Now;

/// Logs whose files are finished at the same time.
const AT_ONCE: usize = 256;
/// After so long the rest stays as it is: whoever stops a broker waits for it.
const PATIENCE_NS: u64 = 10_000_000_000;

/// How far a store is on its way to a clean stop.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) enum Stop {
    /// It is not.
    #[default]
    No,
    /// Nothing more is accepted; what is accepted becomes durable.
    Draining,
    /// Files are finished.
    Finishing(Finishing),
    /// Nothing more will be done.
    Finished,
}

/// Where finishing stands.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Finishing {
    /// The first log that was not looked at yet.
    next: usize,
    /// Those on their way, oldest first.
    open: VecDeque<LogNo>,
    /// When it is given up, in monotonic ns.
    until: u64,
}

impl Stop {
    /// Whether files are, or were, finished.
    pub(crate) fn is_finishing(&self) -> bool {
        matches!(self, Stop::Finishing(_) | Stop::Finished)
    }

    /// When finishing is given up.
    pub(crate) fn next_wake(&self) -> Option<u64> {
        match self {
            Stop::Finishing(finishing) => Some(finishing.until),
            _ => None,
        }
    }
}

/// Whether the file of the log's newest segment can be finished.
fn can_finish(log: &Log) -> bool {
    let active = log.active();
    log.state == LogState::Open && log.fenced.is_none() && log.waiting.is_empty() && active.next > active.base
}

impl Store {
    /// Goes on with a clean stop.
    pub(crate) fn pump_stop(&mut self, now: Now, out: &mut Outbox) {
        let captures = self.checkpoint.is_capturing() && self.fenced.is_none();
        if self.stop == Stop::Draining && self.is_drained() && !captures {
            self.stop = Stop::Finishing(Finishing {
                next: 0,
                open: VecDeque::new(),
                until: now.mono.saturating_add(PATIENCE_NS),
            });
        }
        if let Stop::Finishing(finishing) = &mut self.stop {
            let mut finishing = std::mem::take(finishing);
            self.stop = match self.finish_files(now, &mut finishing, out) {
                true => Stop::Finished,
                false => Stop::Finishing(finishing),
            };
        }
    }

    /// Whether that is over.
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
                Some(log) if log.is_sealing() && log.fenced.is_none() => finishing.open.push_back(no),
                _ => self.close_segments(no, out),
            }
        }
        while finishing.open.len() < AT_ONCE && finishing.next < self.logs.len() {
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

    /// Nothing of the log is written any more, and others need the descriptors.
    fn close_segments(&mut self, no: LogNo, out: &mut Outbox) {
        let segments = self.log_mut(no).into_iter().flat_map(|log| &mut log.segments);
        let idle =
            segments.filter(|s| s.state() == SegmentState::Sealed && s.readers == 0 && !s.is_loading());
        let files: Vec<FileId> = idle.filter_map(Segment::take_file).collect();
        for file in files {
            self.close_file(file, out);
        }
    }
}
