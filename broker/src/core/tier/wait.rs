//! A new leader's wait for the bucket, which may have records that its log lacks.

use ringfence_engine::types::{LeaderEpoch, Now, PartitionId};

use super::context::{Output, Outputs};

/// Neither a restart nor a control command waits for longer.
const BRIEF_MS: u64 = 1_000;

/// Why a leader does not begin its epoch at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Doubt {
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
    doubt: Option<Doubt>,
    command: Option<u64>,
    deadline: u64,
}

impl Wait {
    pub(super) fn new(now: Now, term: (PartitionId, LeaderEpoch), doubt: Option<Doubt>) -> Wait {
        Wait {
            term,
            doubt,
            command: None,
            deadline: now.after_ms(BRIEF_MS),
        }
    }

    /// `None` once the epoch may begin.
    pub(super) fn doubt(&self) -> Option<Doubt> {
        self.doubt
    }

    /// Returns whether the control command waits too.
    pub(super) fn hold(&mut self, command: u64) -> bool {
        self.doubt.is_some() && self.command.is_none() && self.command.replace(command).is_none()
    }

    pub(super) fn on_outdated(&mut self) {
        if self.doubt == Some(Doubt::Restart) {
            self.doubt = Some(Doubt::Backup);
        }
    }

    pub(super) fn end(&mut self, outputs: &mut Outputs) {
        if self.doubt.take().is_some() {
            outputs.push_back(Output::Verified(self.term.0, self.term.1, self.command.take()));
        }
    }

    pub(super) fn review(&mut self, now: Now, has_failed: bool, outputs: &mut Outputs) {
        match self.doubt {
            _ if now.mono < self.deadline && !has_failed => {}
            Some(Doubt::Restart) => self.end(outputs),
            _ => self.release(outputs),
        }
    }

    pub(super) fn release(&mut self, outputs: &mut Outputs) {
        outputs.extend(self.command.take().map(Output::Applied));
    }
}
