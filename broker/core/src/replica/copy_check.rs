//! Finds the damaged offsets of a leader that no live follower can supply. Only those may be given up.
//!
//! The progress of the repair cannot tell: its responses may be a minute old, and it also fails for reasons of the leader's
//! own. So each request of an operator starts a [round] of small reads. While a follower has I/O errors, rounds also run
//! in the background, to tell a lasting failure from two outages.

mod round;

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::formats::batch::BatchHeader;
use ringfence_protocol::native::FetchedPartition;

use super::read_failures::{Failure, ReadFailures};
use crate::util::pieces::headers;
use crate::{BufSlice, Canary, MonoTime, NodeId, Now, PartitionId, WireError};
use round::Round;
pub(crate) use round::{Findings, Kept, Probe, Scope};

/// The pause between rounds: while an operator waits, while I/O errors may be an outage, and once they have lasted.
const AWAITED_PAUSE_MS: u64 = 100;
const OUTAGE_PAUSE_MS: u64 = 2_000;
const LASTING_PAUSE_MS: u64 = 60_000;

/// A read that has failed in every round since its first failure.
#[derive(Debug, Default)]
struct FailingRead {
    failures: ReadFailures,
    is_lasting: bool,
    failed_at: MonoTime,
}

#[derive(Debug, Clone, Copy)]
struct InFlight {
    token: u64,
    probe: Probe,
}

#[derive(Debug, Default)]
struct Check {
    /// Those that were live at any time since the latest request. One that crashes while it waits still has its copy.
    followers: BTreeSet<NodeId>,
    round: Option<Round>,
    in_flight: Option<InFlight>,
    /// Monotonic times at which the latest round began, and at which it ended.
    began_at: MonoTime,
    ended_at: Option<MonoTime>,
    /// Of the last complete round since the latest request.
    findings: Option<Findings>,
    failing: BTreeMap<Probe, FailingRead>,
}

impl Check {
    fn is_due(&self, now: Now, is_awaited: bool) -> bool {
        let pause_ms = match is_awaited {
            true => AWAITED_PAUSE_MS,
            false if self.failing.values().all(|read| read.is_lasting) => LASTING_PAUSE_MS,
            false => OUTAGE_PAUSE_MS,
        };
        self.round.is_none()
            && self
                .ended_at
                .is_none_or(|at| at + pause_ms * 1_000_000 <= now.instant())
    }

    fn forget_responses(&mut self) {
        (self.round, self.in_flight, self.ended_at, self.findings) = (None, None, None, None);
    }

    fn end_round(&mut self, now: Now) {
        self.findings = self.round.take().map(Round::into_findings);
        (self.in_flight, self.ended_at) = (None, Some(now.instant()));
        self.failing.retain(|_, read| read.failed_at >= self.began_at);
    }

    /// Returns whether the read has failed for longer than an outage.
    fn record(&mut self, now: Now, probe: Probe, error: Option<WireError>) -> bool {
        if error != Some(WireError::StorageError) {
            self.failing.remove(&probe);
            return false;
        }
        let read = self.failing.entry(probe).or_default();
        read.failed_at = now.instant();
        read.is_lasting = read.failures.record(now) == Failure::Lasting;
        read.is_lasting || Canary::GivesUpDuringOutage.is_on()
    }
}

/// What a check asks of its shard.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Step {
    Wait,
    Send {
        token: u64,
        probe: Probe,
    },
    /// The round is over, so an unsent probe is obsolete.
    Ended,
}

/// The checks of a shard's partitions.
#[derive(Debug, Default)]
pub(crate) struct CopyChecks {
    checks: BTreeMap<PartitionId, Check>,
    last_token: u64,
}

impl CopyChecks {
    /// Forgets the responses so far, because a copy may have recovered since.
    pub(crate) fn restart(&mut self, id: PartitionId) {
        let check = self.checks.entry(id).or_default();
        if !Canary::GivesUpOnOldResponse.is_on() {
            check.followers.clear();
            check.forget_responses();
        }
    }

    /// The repair's first I/O error starts the clock of an outage. If a read that had failed succeeds, there was an outage,
    /// which may explain the follower's other failures too.
    pub(crate) fn on_repair_response(&mut self, node: NodeId, part: &FetchedPartition<BufSlice>) {
        if part.error == Some(WireError::StorageError) {
            self.checks.entry(part.partition).or_default();
        }
        let Some(check) = self.checks.get_mut(&part.partition) else {
            return;
        };
        let probe = |offset| Probe { node, offset };
        let has_failed = |header: BatchHeader| {
            let offsets = probe(header.base_offset)..probe(header.next_offset());
            !offsets.is_empty() && check.failing.range(offsets).next().is_some()
        };
        if headers(&part.records).any(has_failed) {
            check.failing.retain(|probe, _| probe.node != node);
            check.forget_responses();
        }
    }

    /// The follower may have restarted. It then needs time again to tell its bad sectors from the batches around them.
    pub(crate) fn on_disconnected(&mut self, node: NodeId) {
        for check in self.checks.values_mut() {
            check.failing.retain(|probe, _| probe.node != node);
        }
    }

    /// Drops the checks that have nothing left to do, and lists the others.
    pub(crate) fn active(&mut self, is_awaited: impl Fn(PartitionId) -> bool) -> Vec<PartitionId> {
        self.checks
            .retain(|id, check| check.ended_at.is_none() || !check.failing.is_empty() || is_awaited(*id));
        self.checks.keys().copied().collect()
    }

    pub(crate) fn is_due(&self, now: Now, id: PartitionId, is_awaited: bool) -> bool {
        self.checks
            .get(&id)
            .is_some_and(|check| check.is_due(now, is_awaited))
    }

    pub(crate) fn begin_round(&mut self, now: Now, id: PartitionId, mut scope: Scope, is_awaited: bool) {
        let check = self.checks.entry(id).or_default();
        debug_assert!(check.in_flight.is_none());
        if is_awaited {
            check.followers.extend(&scope.followers);
            scope.followers = check.followers.iter().copied().collect();
        }
        (check.round, check.began_at, check.ended_at) = (Some(Round::new(scope)), now.instant(), None);
    }

    pub(crate) fn poll(&mut self, now: Now, id: PartitionId, has_timed_out: bool) -> Step {
        let Some(check) = self.checks.get_mut(&id) else {
            return Step::Wait;
        };
        match (check.in_flight, check.round.as_ref().map(Round::probe)) {
            (_, None) => Step::Wait,
            (Some(_), _) if !has_timed_out => Step::Wait,
            (None, Some(Some(probe))) => {
                self.last_token += 1;
                let token = self.last_token;
                check.in_flight = Some(InFlight { token, probe });
                Step::Send { token, probe }
            }
            (Some(_), _) | (None, Some(None)) => {
                check.end_round(now);
                Step::Ended
            }
        }
    }

    pub(crate) fn on_response(&mut self, now: Now, token: u64, part: &FetchedPartition<BufSlice>) {
        if let Some(check) = self.checks.get_mut(&part.partition)
            && let Some(sent) = check.in_flight.take_if(|sent| sent.token == token)
        {
            let is_unreadable = check.record(now, sent.probe, part.error);
            if let Some(round) = &mut check.round {
                round.on_response(sent.probe, part, is_unreadable);
            }
        }
    }

    /// What has been found since the latest request, unless one of `followers` was not asked.
    pub(crate) fn findings(&self, id: PartitionId, followers: &[NodeId]) -> Option<&Findings> {
        let check = self.checks.get(&id)?;
        let findings = check
            .findings
            .as_ref()
            .or(check.round.as_ref().map(Round::findings));
        findings.filter(|findings| findings.has_asked(followers))
    }
}
