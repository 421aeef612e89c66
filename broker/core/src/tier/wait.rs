//! A new leader's wait for the bucket, which may have records that its log lacks.

use super::context::{Output, Outputs};
use crate::{LeaderEpoch, MonoTime, Now, PartitionId};

/// Why a leader does not begin its epoch at once. Each outranks those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    /// Nothing has confirmed the log since the process started, and its disk may come from a snapshot. An outage ends the wait.
    Restart,
    /// The data directory is a copy, or is known to be out of date.
    Backup,
    /// The election was unclean, or the replica is new. The bucket wins over such a log.
    Election,
}

#[derive(Debug)]
pub(super) struct Wait {
    term: (PartitionId, LeaderEpoch),
    reason: Option<Reason>,
    command: Option<u64>,
    deadline: MonoTime,
}

impl Wait {
    /// Neither a restart nor a control command waits for longer.
    pub(super) const BRIEF_MS: u64 = 1_000;

    pub(super) fn new(now: Now, term: (PartitionId, LeaderEpoch), reason: Option<Reason>) -> Wait {
        Wait {
            term,
            reason,
            command: None,
            deadline: now.instant().after_ms(Wait::BRIEF_MS),
        }
    }

    pub(super) fn term(&self) -> (PartitionId, LeaderEpoch) {
        self.term
    }

    /// `None` once the epoch may begin.
    pub(super) fn reason(&self) -> Option<Reason> {
        self.reason
    }

    /// Returns whether the control command waits too.
    pub(super) fn hold(&mut self, command: u64) -> bool {
        self.reason.is_some() && self.command.is_none() && self.command.replace(command).is_none()
    }

    pub(super) fn on_outdated(&mut self) {
        if self.reason == Some(Reason::Restart) {
            self.reason = Some(Reason::Backup);
        }
    }

    pub(super) fn end(&mut self, outputs: &mut Outputs) {
        if self.reason.take().is_some() {
            outputs.push_back(Output::Verified(self.term.0, self.term.1, self.command.take()));
        }
    }

    pub(super) fn review(&mut self, now: Now, has_failed: bool, outputs: &mut Outputs) {
        match self.reason {
            _ if now.instant() < self.deadline && !has_failed => {}
            Some(Reason::Restart) => self.end(outputs),
            _ => self.release(outputs),
        }
    }

    pub(super) fn release(&mut self, outputs: &mut Outputs) {
        outputs.extend(self.command.take().map(Output::Applied));
    }
}
