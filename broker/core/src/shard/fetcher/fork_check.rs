//! Finds forks that leader epochs cannot show.
//!
//! A leader whose memory is rolled back, as by a resumed VM snapshot, writes other records at offsets that it has already
//! used in its epoch. They lie above its high watermark, and the rollback breaks its connections. So in each epoch and on
//! each connection, a follower first compares the batches above the lower of the two high watermarks. Until then it sends
//! only *probes*: fetches out of range, which return the leader's offsets and count as no progress.
//!
//! A *candidate* is a follower without which the leader commits nothing: it is in the ISR, in a proposed one, or eligible.
//! It therefore has every record that this leader has committed, unless it was rolled back itself.

use std::ops::Range;

use ringfence_engine::error::ReadError;
use ringfence_engine::formats::batch::BatchHeader;
use ringfence_engine::io::DiskError;
use ringfence_engine::store::{PartitionView, ReadBytes};
use ringfence_protocol::native::FetchedPartition;
use ringfence_protocol::native::replication::{Divergence, FetchOutcome};

use crate::replica::read_failures::{Failure, ReadFailures};
use crate::util::pieces::headers;
use crate::{BufSlice, Canary, LeaderEpoch, Now, Offset, PartitionId, WireError};

/// The limits of one step of a comparison.
pub(super) const PIECE_BYTES: usize = 256 << 10;
const PIECE_BATCHES: usize = 128;

/// The follower's log when a check begins.
#[derive(Debug, Clone, Copy)]
pub(super) struct OwnLog {
    pub(super) view: PartitionView,
    /// The records below this are known to be committed.
    pub(super) committed: Offset,
    /// It is no candidate, so each log may have committed its own side of a fork.
    pub(super) is_left_behind: bool,
    /// An unclean election has chosen the leader's side.
    pub(super) is_overruled: bool,
    /// It is a candidate, but a commit may have skipped it.
    pub(super) is_voter: bool,
    pub(super) accepted: Option<LeaderEpoch>,
    /// The newest epoch that this process has led, and of which it therefore knows every commit.
    pub(super) led: Option<LeaderEpoch>,
    /// The previous check has waited in vain for its last batches, so this one does not wait again.
    pub(super) has_unreadable_tail: bool,
    /// The same for one offset, which readable batches may follow.
    pub(super) unreadable_at: Option<Offset>,
}

/// The first offset from which the logs may differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Fork {
    offset: Offset,
    /// Whatever the leader's high watermark: it has compacted its side, or this replica wrote its own and never committed it.
    leader_prevails: bool,
}

impl Fork {
    fn at(offset: Offset) -> Fork {
        Fork {
            offset,
            leader_prevails: false,
        }
    }

    /// Whether a commit of the leader's side is still to decide the fork. A log that ends there has no side.
    pub(super) fn awaits_commit(self, probe: &FetchedPartition<BufSlice>) -> bool {
        let has_side = probe.log_end > Some(self.offset) || Canary::ForkAwaitsIdleLeader.is_on();
        has_side && !self.leader_prevails && probe.high_watermark <= Some(self.offset)
    }

    /// A divergence that the leader reports in its own `epoch`.
    pub(super) fn as_response(
        self,
        epoch: LeaderEpoch,
        probe: &FetchedPartition<BufSlice>,
    ) -> FetchedPartition<BufSlice> {
        let proven = self.leader_prevails.then(|| self.offset.plus(1));
        FetchedPartition {
            error: None,
            high_watermark: probe.high_watermark.max(proven),
            outcome: FetchOutcome::Diverged(Divergence {
                epoch,
                end: self.offset,
            }),
            ..probe.clone()
        }
    }
}

/// The log that a read of a check goes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Own,
    Leader,
}

/// The last offsets of a check, which I/O errors keep from being compared. The disk may return them later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Uncompared {
    side: Side,
    /// The first of them that the follower does not know to be committed.
    uncommitted: Offset,
    end: Offset,
    is_candidate: bool,
    is_voter: bool,
}

/// What a follower does about [`Uncompared`] offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Resolution {
    Pass,
    Truncate(Fork),
    /// The leader cannot read them, so a candidate should lead.
    TakeOver,
    /// The follower cannot read them, and may truncate them only once no election relies on it.
    Withdraw,
    Retry,
}

/// Why waiting for the other replicas would not end.
#[derive(Debug, Clone, Copy)]
pub(super) struct Needed {
    /// The leader's disk has had time to recover, and no other ISR member can repair it.
    pub(super) for_repair: bool,
    /// `min.insync.replicas` counts every replica.
    pub(super) for_commit: bool,
}

impl Uncompared {
    /// Until the leader has committed its side, this side may be the committed one.
    pub(super) fn resolve(
        self,
        leader_high_watermark: Option<Offset>,
        accepts_loss: bool,
        needed: Needed,
    ) -> Resolution {
        let is_decided = accepts_loss || leader_high_watermark >= Some(self.end);
        // Even a candidate's uncommitted tail may differ, because it could be the former leader that was rolled back.
        let is_trusted = self.is_candidate && Canary::CandidateTrustsUnreadTail.is_on();
        let may_differ = self.uncommitted < self.end && !is_trusted;
        match self.side {
            _ if Canary::ForkCheckPassesUnread.is_on() || Canary::ForkCheckSkipsErrors.is_on() => {
                Resolution::Pass
            }
            Side::Leader if !is_decided && self.is_candidate => Resolution::TakeOver,
            // Nothing else would decide. As for damaged batches, a repair replaces them with the leader's.
            Side::Own if !is_decided && needed.for_commit && !Canary::UnreadTailBlocksCommit.is_on() => {
                Resolution::Pass
            }
            _ if !is_decided => Resolution::Retry,
            // The leader's repair needs this copy, which is served only once it is known to be committed.
            Side::Leader if needed.for_repair && !Canary::FollowerAwaitsBadSector.is_on() => Resolution::Pass,
            // It may neither trust nor truncate them until the quorum has ended without it.
            _ if self.is_voter && self.uncommitted < self.end && !accepts_loss => Resolution::Retry,
            Side::Leader if !self.is_candidate && !accepts_loss => Resolution::Retry,
            Side::Own if may_differ && self.is_candidate && !accepts_loss => Resolution::Withdraw,
            Side::Own if may_differ => Resolution::Truncate(Fork {
                offset: self.uncommitted,
                leader_prevails: true,
            }),
            Side::Own | Side::Leader => Resolution::Pass,
        }
    }
}

/// What a check needs next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    ReadOwn(Offset),
    ReadLeader { token: u64, from: Offset, bytes: u32 },
    Wait,
    Passed,
    Forked(Fork),
    Unreadable(Uncompared),
}

/// The token of the local read identifies both reads of a piece.
#[derive(Debug)]
enum Piece {
    Due,
    Own {
        token: u64,
    },
    Leader {
        token: u64,
        own: Vec<BatchHeader>,
        is_sent: bool,
    },
}

/// One comparison of a follower's log with its leader's.
#[derive(Debug)]
pub(in crate::shard) struct ForkCheck {
    id: PartitionId,
    own: OwnLog,
    leader_epoch: Option<LeaderEpoch>,
    leader_high_watermark: Offset,
    is_candidate: bool,
    unchecked: Range<Offset>,
    both_committed: Offset,
    /// The start of the unreadable offsets that end where the unchecked ones begin.
    skipped_from: Option<Offset>,
    /// Whose I/O errors caused any of those skips. The leader's count for more.
    unread: Option<Side>,
    /// The first local offset that it has given up on.
    unreadable_at: Option<Offset>,
    failures: ReadFailures,
    fork: Option<Fork>,
    piece: Piece,
}

impl ForkCheck {
    /// `probe` is the leader's response.
    pub(super) fn new<B>(own: OwnLog, probe: &FetchedPartition<B>) -> ForkCheck {
        let leader_high_watermark = probe.high_watermark.unwrap_or(own.committed);
        let both_committed = own.committed.min(leader_high_watermark);
        // A fork that both have committed shows in its last batch. If that is truncated, the next check begins earlier.
        let looks_back = own.is_overruled || (own.is_left_behind && leader_high_watermark > own.committed);
        let looks_back = looks_back && !Canary::CommittedForkPasses.is_on();
        let from = Offset(both_committed.0.saturating_sub(looks_back.into()))
            .max(own.view.log_start)
            .max(probe.log_start.unwrap_or_default());
        let has_accepted = probe.epoch == Some(own.view.epoch);
        ForkCheck {
            id: probe.partition,
            own,
            leader_epoch: probe.epoch,
            leader_high_watermark,
            is_candidate: true,
            unchecked: from..own.view.log_end.min(probe.log_end.unwrap_or_default()),
            both_committed,
            skipped_from: None,
            unread: None,
            unreadable_at: None,
            failures: ReadFailures::default(),
            // By the next fetch, the leader could have filled these offsets again.
            fork: probe
                .log_end
                .filter(|end| has_accepted && *end < own.view.log_end)
                .map(Fork::at),
            piece: Piece::Due,
        }
    }

    /// Only the leader knows its candidates in time.
    pub(super) fn on_probed<B>(&mut self, probe: &FetchedPartition<B>) {
        self.is_candidate =
            probe.outcome == FetchOutcome::Plain && probe.high_watermark <= Some(self.own.view.log_end);
    }

    /// `token` is the one that a local read would get. A read of the leader that has timed out is repeated.
    pub(super) fn poll(&mut self, token: u64, has_timed_out: bool) -> Next {
        match &mut self.piece {
            Piece::Due if self.unchecked.is_empty() => self.verdict(),
            Piece::Due => {
                self.piece = Piece::Own { token };
                Next::ReadOwn(self.unchecked.start)
            }
            Piece::Leader { token, own, is_sent } if !*is_sent || has_timed_out => {
                *is_sent = true;
                Next::ReadLeader {
                    token: *token,
                    from: self.unchecked.start,
                    bytes: own.iter().map(|header| header.size as u32).sum(),
                }
            }
            Piece::Own { .. } | Piece::Leader { .. } => Next::Wait,
        }
    }

    pub(super) fn reads_own_log(&self) -> bool {
        matches!(self.piece, Piece::Own { .. })
    }

    /// Whose lasting I/O errors have made the check skip its last offsets.
    pub(super) fn unread(&self) -> Option<Side> {
        self.unread
    }

    pub(super) fn unreadable_at(&self) -> Option<Offset> {
        self.unreadable_at
    }

    /// A fork may begin in the unreadable offsets before it, unless they are committed.
    fn verdict(&self) -> Next {
        let Some(mut fork) = self.fork else {
            return self.uncompared().map_or(Next::Passed, Next::Unreadable);
        };
        if let Some(skipped) = self.skipped_from {
            fork.offset = fork.offset.min(skipped.max(self.own.committed));
        }
        Next::Forked(fork)
    }

    fn uncompared(&self) -> Option<Uncompared> {
        Some(Uncompared {
            side: self.unread?,
            uncommitted: self.skipped_from?.max(self.own.committed),
            end: self.unchecked.end,
            is_candidate: self.is_candidate,
            is_voter: self.own.is_voter,
        })
    }

    /// Returns whether to poll at once.
    pub(in crate::shard) fn on_own_read(
        &mut self,
        now: Now,
        token: u64,
        result: Result<ReadBytes, ReadError>,
    ) -> bool {
        if !matches!(self.piece, Piece::Own { token: awaited } if awaited == token) {
            return false;
        }
        self.piece = Piece::Due;
        let from = self.unchecked.start;
        match result {
            Ok(read) if read.next > from => {
                self.piece = Piece::Leader {
                    token,
                    own: headers(&read.batches).take(PIECE_BATCHES).collect(),
                    is_sent: false,
                };
            }
            // A repair replaces these with the leader's records.
            Err(ReadError::Damaged { to, .. }) => self.skip_to(to),
            Err(ReadError::OutOfRange { log_start, .. }) => self.continue_at_log_start(Some(log_start)),
            Err(
                ReadError::Busy | ReadError::Disk(DiskError::TooManyFiles) | ReadError::UnknownPartition(_),
            ) => {
                return false;
            }
            Ok(_) | Err(ReadError::Disk(_)) => return self.on_io_error(now, Side::Own),
        }
        true
    }

    /// Returns whether to poll at once.
    pub(super) fn on_leader_read(
        &mut self,
        now: Now,
        token: u64,
        response: &FetchedPartition<BufSlice>,
    ) -> bool {
        if !matches!(self.piece, Piece::Leader { token: awaited, .. } if awaited == token) {
            return false;
        }
        let leader: Vec<BatchHeader> = headers(&response.records).take(PIECE_BATCHES).collect();
        match response.error {
            None if leader
                .last()
                .is_some_and(|last| last.next_offset() > self.unchecked.start) =>
            {
                self.compare(&leader);
            }
            Some(WireError::OffsetOutOfRange) => self.continue_at_log_start(response.log_start),
            // The leader's repair may need this copy, which is served only once it is known to be committed.
            Some(WireError::DamagedRange)
                if self.is_candidate || self.unchecked.start < self.both_committed =>
            {
                self.skip_some();
            }
            Some(WireError::Overloaded | WireError::NotLeaderOrFollower) => return false,
            Some(WireError::DamagedRange) => return self.on_failure(now, Side::Leader),
            _ => return self.on_io_error(now, Side::Leader),
        }
        true
    }

    fn compare(&mut self, leader: &[BatchHeader]) {
        let Piece::Leader { own, .. } = std::mem::replace(&mut self.piece, Piece::Due) else {
            return;
        };
        self.failures.reset();
        for own in &own {
            let Some(end) = leader
                .last()
                .map(BatchHeader::next_offset)
                .filter(|end| *end > own.base_offset)
            else {
                return;
            };
            let others = || leader.iter().filter(|other| overlap(own, other));
            if others().any(|other| self.conflicts(own, other)) {
                return self.end_with(Fork {
                    offset: own.base_offset,
                    leader_prevails: self.own.led.is_some() && self.own.led == own.leader_epoch,
                });
            }
            (self.skipped_from, self.unread) = (None, None);
            if others().any(|other| self.distrusts(own, other)) {
                return self.end_with(Fork {
                    offset: own.base_offset,
                    leader_prevails: true,
                });
            }
            self.unchecked.start = end.min(own.next_offset());
        }
    }

    fn end_with(&mut self, fork: Fork) {
        self.fork = Some(fork);
        self.unchecked.start = self.unchecked.end;
    }

    /// Deleted records need no comparison. Otherwise the log supplies nothing more.
    fn continue_at_log_start(&mut self, start: Option<Offset>) {
        let start = start.filter(|start| *start > self.unchecked.start);
        self.unchecked.start = start.unwrap_or(self.unchecked.end);
        self.piece = Piece::Due;
    }

    /// Unlike damaged batches, which a repair replaces, these may become readable again.
    fn on_io_error(&mut self, now: Now, side: Side) -> bool {
        let at = self.unchecked.start;
        let was_awaited = self.own.has_unreadable_tail || self.own.unreadable_at == Some(at);
        let is_known = side == Side::Own && was_awaited && !Canary::ForkCheckForgetsErrors.is_on();
        if is_known {
            self.skip_some();
        }
        let gives_up = is_known || self.on_failure(now, side);
        if gives_up && self.unread != Some(Side::Leader) {
            self.unread = Some(side);
        }
        if gives_up && side == Side::Own {
            self.unreadable_at.get_or_insert(at);
        }
        gives_up
    }

    /// Returns whether the read is given up. That must happen in the end, because a repair may need replication.
    fn on_failure(&mut self, now: Now, side: Side) -> bool {
        let failure = self.failures.record(now);
        if failure == Failure::First {
            let side = match side {
                Side::Own => "this replica",
                Side::Leader => "the leader",
            };
            tracing::warn!(
                partition = %self.id, offset = self.unchecked.start.0,
                "{side} cannot read the records to compare before replication continues; retrying. Check its disk, \
                 and see 'A replica has stopped' in docs/troubleshooting.md"
            );
        }
        let gives_up = failure == Failure::Lasting || Canary::ForkCheckSkipsErrors.is_on();
        if gives_up {
            self.skip_some();
        }
        gives_up
    }

    /// The extent of the damage is unknown. The steps double, and shrink again so that the last offset is tried.
    fn skip_some(&mut self) {
        let Range { start, end } = self.unchecked;
        let skipped = start.0 - self.skipped_from.unwrap_or(start).0;
        self.skip_to(start.plus(skipped.min(end.0.saturating_sub(start.0) / 2)));
    }

    fn skip_to(&mut self, to: Offset) {
        self.skipped_from.get_or_insert(self.unchecked.start);
        self.unchecked.start = to.max(self.unchecked.start.plus(1));
        self.piece = Piece::Due;
    }

    /// Whether two overlapping batches hold different records, in a way that a fetch would not reveal.
    fn conflicts(&self, own: &BatchHeader, other: &BatchHeader) -> bool {
        if own.is_given_up() || other.is_given_up() {
            return false;
        }
        // An import can be sparse or empty from the start.
        if own == other {
            return false;
        }
        // Only committed records are compacted, and within its epoch a leader's high watermark never falls.
        if is_rewritten(own, other)
            && own.leader_epoch == self.leader_epoch
            && own.base_offset >= self.leader_high_watermark
        {
            return true;
        }
        if own.count == 0 || other.count == 0 {
            return false;
        }
        if own.leader_epoch != other.leader_epoch {
            // A log that has accepted the leader's epoch must be a prefix of the leader's.
            return self.leader_epoch == Some(self.own.view.epoch);
        }
        // Compaction changes a batch's CRC, but none of these fields.
        let identity = |it: &BatchHeader| {
            (
                it.base_offset,
                it.last_offset_delta,
                it.producer_id,
                it.base_sequence,
            )
        };
        let are_originals = !is_rewritten(own, other) && !is_rewritten(other, own);
        identity(own) != identity(other) || (are_originals && own.crc != other.crc)
    }

    /// Whether a batch must be copied again because the leader has compacted its own, and may have committed it without
    /// this replica. Batches before the accepted epoch stay: they were compared then, and elections rely on them.
    fn distrusts(&self, own: &BatchHeader, other: &BatchHeader) -> bool {
        let is_unproven = own.base_offset >= self.own.committed && own.leader_epoch >= self.own.accepted;
        let is_compacted =
            is_rewritten(other, own) && !other.is_given_up() && own.leader_epoch == other.leader_epoch;
        let has_written = self.own.is_voter && self.own.led == own.leader_epoch;
        (!self.is_candidate || has_written)
            && is_unproven
            && is_whole(own)
            && is_compacted
            && !Canary::ForkCheckTrustsCompacted.is_on()
    }
}

fn overlap(a: &BatchHeader, b: &BatchHeader) -> bool {
    a.base_offset < b.next_offset() && b.base_offset < a.next_offset()
}

/// Whether compaction has removed none of the batch's records.
fn is_whole(header: &BatchHeader) -> bool {
    header.count > header.last_offset_delta
}

/// Whether compaction has changed `header`'s batch: it removes records, and clears the transactional flag of committed
/// ones. The latter shows only beside another replica's `copy`.
fn is_rewritten(header: &BatchHeader, copy: &BatchHeader) -> bool {
    let has_lost_flag = copy.is_transactional()
        && !header.is_transactional()
        && (header.producer_id, header.producer_epoch) == (copy.producer_id, copy.producer_epoch);
    !is_whole(header) || has_lost_flag
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offsets 10 and 11 of epoch 1.
    fn batch(count: u32, crc: u32) -> BatchHeader {
        BatchHeader {
            base_offset: Offset(10),
            size: 100,
            leader_epoch: Some(LeaderEpoch(1)),
            crc,
            attributes: 0,
            last_offset_delta: 1,
            base_timestamp: 0,
            max_timestamp: 0,
            producer_id: 5,
            producer_epoch: 0,
            base_sequence: 0,
            count,
        }
    }

    fn probe(epoch: u32, high_watermark: u64) -> FetchedPartition<BufSlice> {
        FetchedPartition {
            epoch: Some(LeaderEpoch(epoch)),
            high_watermark: Some(Offset(high_watermark)),
            log_end: Some(Offset(50)),
            ..FetchedPartition::failed(PartitionId::default(), WireError::OffsetOutOfRange)
        }
    }

    /// The local log ends at 12.
    fn check(committed: u64, accepted: u32, probe: &FetchedPartition<BufSlice>) -> ForkCheck {
        let view = PartitionView {
            log_start: Offset(0),
            log_end: Offset(12),
            durable_end: Offset(12),
            high_watermark: Offset(committed),
            epoch: LeaderEpoch(accepted),
            fenced: None,
        };
        let own = OwnLog {
            is_left_behind: false,
            is_overruled: false,
            is_voter: false,
            view,
            committed: Offset(committed),
            accepted: Some(view.epoch),
            led: None,
            has_unreadable_tail: false,
            unreadable_at: None,
        };
        let mut check = ForkCheck::new(own, probe);
        check.on_probed(probe);
        check
    }

    #[test]
    fn whole_batches_are_compared_by_their_crc() {
        assert!(!check(10, 1, &probe(2, 50)).conflicts(&batch(2, 7), &batch(2, 7)));
        assert!(check(10, 1, &probe(2, 12)).conflicts(&batch(2, 7), &batch(2, 8)));
    }

    #[test]
    fn an_imported_batch_that_is_sparse_or_empty_on_both_sides_is_no_fork() {
        for count in [0, 1] {
            let uncommitted = check(10, 1, &probe(1, 10));
            assert!(!uncommitted.conflicts(&batch(count, 7), &batch(count, 7)));
            assert!(uncommitted.conflicts(&batch(count, 7), &batch(2, 8)));
        }
    }

    #[test]
    fn a_cleared_transactional_flag_is_compaction_and_no_fork() {
        let original = BatchHeader {
            attributes: ringfence_engine::formats::batch::attribute::TRANSACTIONAL,
            ..batch(2, 7)
        };
        let cleaned = batch(2, 8);
        let committed = check(12, 1, &probe(2, 50));
        assert!(!committed.conflicts(&original, &cleaned));
        assert!(!committed.conflicts(&cleaned, &original));
        assert!(!committed.distrusts(&original, &cleaned));
        assert!(check(10, 1, &probe(2, 50)).distrusts(&original, &cleaned));
        let another = BatchHeader {
            producer_epoch: 1,
            ..cleaned
        };
        assert!(committed.conflicts(&original, &another));
    }

    #[test]
    fn a_compacted_batch_replaces_only_what_no_election_relies_on() {
        let rejected = FetchedPartition {
            outcome: FetchOutcome::NoCandidate,
            ..probe(1, 12)
        };
        for (what, check, replaces) in [
            ("lacks commits", check(10, 1, &probe(2, 50)), true),
            ("in the same epoch", check(10, 1, &probe(1, 50)), true),
            ("no candidate", check(10, 1, &rejected), true),
            ("a candidate", check(10, 1, &probe(2, 12)), false),
            ("committed", check(12, 1, &probe(2, 50)), false),
            ("before the accepted epoch", check(10, 2, &probe(3, 50)), false),
        ] {
            for compacted in [batch(1, 8), batch(0, 8)] {
                assert!(!check.conflicts(&batch(2, 7), &compacted), "{what}");
                assert_eq!(check.distrusts(&batch(2, 7), &compacted), replaces, "{what}");
            }
        }
    }

    #[test]
    fn a_locally_compacted_batch_proves_a_commit_that_its_leader_must_know() {
        for (probe, is_rolled_back) in [(probe(1, 10), true), (probe(1, 12), false), (probe(2, 10), false)] {
            let conflicts = check(12, 1, &probe).conflicts(&batch(0, 8), &batch(2, 7));
            assert_eq!(conflicts, is_rolled_back, "{probe:?}");
        }
    }

    #[test]
    fn only_the_offset_that_was_awaited_in_vain_is_skipped_at_once() {
        for (awaited, skips) in [(10, true), (9, false)] {
            let mut check = check(10, 1, &probe(2, 50));
            check.own.unreadable_at = Some(Offset(awaited));
            assert_eq!(check.on_io_error(Now::default(), Side::Own), skips);
            assert_eq!(check.unreadable_at(), skips.then_some(Offset(10)));
        }
    }

    #[test]
    fn skipping_always_tries_the_last_offset() {
        let mut check = check(0, 1, &probe(1, 0));
        let mut tried = Vec::new();
        while !check.unchecked.is_empty() {
            tried.push(check.unchecked.start.0);
            check.skip_some();
        }
        assert_eq!(tried, [0, 1, 2, 4, 8, 10, 11]);
    }
}
