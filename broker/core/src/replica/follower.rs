//! The follower's state machine: decides how to apply each fetch response.
//!
//! The follower fetches from its log end and sends the epoch of its last record, like Kafka's `lastFetchedEpoch` (KIP-595);
//! it sends no OffsetsForLeaderEpoch request. If the leader reports a divergence,
//! the follower truncates and fetches again until the logs agree. It truncates only as instructed by the leader of its
//! current epoch, never to its high watermark (`docs/internals/replication.md`). A follower that is told to truncate
//! committed records [stops](super::safety_stop) instead, unless someone has accepted that loss.

#[cfg(any(test, feature = "sim"))]
mod invariants;

use std::ops::Range;

use ringfence_engine::store::PartitionView;
use ringfence_protocol::native::FetchedPartition;
use ringfence_protocol::native::replication::{Divergence, FetchOutcome};

use super::safety_stop;
use crate::metadata::records::PartitionRecord;
use crate::settings::TopicSettings;
use crate::{Canary, LeaderEpoch, MonoTime, NodeId, Offset, WireError};

/// The follower's fetch state. Only [`Follower::enter`] changes it.
///
/// | State | Legal predecessors |
/// |---|---|
/// | `Ready` | Initial, or any; `Stopped` only once the loss is accepted |
/// | `Asking` | `Ready` |
/// | `Busy` | Initial, or `Asking` |
/// | `Resting` | Any but `Stopped` |
/// | `Stopped` | `Asking` |
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Stage {
    /// The follower may send the next fetch.
    Ready,
    /// A fetch from this offset is in flight, or an open one has reached it.
    Asking(Offset),
    /// The store is appending the fetched batches, or truncating.
    Busy,
    /// Backing off until this monotonic time.
    Resting(MonoTime),
    /// Following would truncate committed records. Within this leader epoch, replication resumes only if an operator
    /// accepts their loss.
    Stopped,
}

/// The action that a fetch response calls for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Append the response's batches and fetch again.
    Take,
    /// Truncate the log to this offset, then fetch again.
    Cut(Offset),
    /// Full resync: discard the log and restart it at this offset.
    StartAt(Offset),
    /// The response is stale: fetch again.
    Again,
    /// The leader does not serve the partition, or not yet: fetch again after a backoff.
    Rest,
    /// Stop replicating the partition.
    Stop,
}

/// A replica's state as a follower in one leader epoch.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Follower {
    leader: Option<NodeId>,
    epoch: LeaderEpoch,
    partition_epoch: u32,
    in_sync: bool,
    eligible: bool,
    /// The partition has [voters](crate::metadata::quorum), so an ISR member may be behind.
    has_voters: bool,
    unclean: bool,
    /// The topic's settings let a replica outside the ISR give up committed records.
    accepts_loss: bool,
    /// The follower has stopped, and the leader may have committed records that this log lacks.
    is_forked: bool,
    /// The follower has stopped only to [claim](Self::claim) the partition.
    only_claims: bool,
    high_watermark: Offset,
    /// The leader's high watermark, which may be beyond the local log end.
    leader_high_watermark: Offset,
    stage: Stage,
}

impl Follower {
    /// Makes node `me` a follower of the leader in `record`. All offsets below `high_watermark` are known to be
    /// committed.
    ///
    /// `busy` means that writes of an earlier epoch are still pending in the store. The follower does not fetch until
    /// they finish. Otherwise they would be appended after the log comparison and pass for the new leader's records.
    #[must_use]
    pub fn new(me: NodeId, record: &PartitionRecord, high_watermark: Offset, busy: bool) -> Follower {
        Follower {
            leader: record.leader,
            epoch: LeaderEpoch(record.leader_epoch),
            partition_epoch: record.partition_epoch,
            in_sync: record.isr.contains(&me),
            eligible: record.eligible.contains(&me),
            has_voters: record.has_voters(),
            unclean: record.unclean,
            accepts_loss: true,
            is_forked: false,
            only_claims: false,
            high_watermark,
            leader_high_watermark: high_watermark,
            stage: if busy { Stage::Busy } else { Stage::Ready },
        }
    }

    /// The leader's node id, if the partition has a leader.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// Ends replication: without a leader, no fetch is sent and no response is applied.
    pub(crate) fn forget_leader(&mut self) {
        self.leader = None;
    }

    /// The leader epoch.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Whether this replica is in the ISR, according to the partition record.
    #[must_use]
    pub(crate) fn is_in_sync(&self) -> bool {
        self.in_sync
    }

    /// Whether this replica is outside the ISR but may still win a clean election.
    pub(crate) fn is_eligible(&self) -> bool {
        self.eligible
    }

    /// Whether the follower may truncate below the divergence point when its log is unreadable there. That is safe only
    /// if no clean election can choose it.
    ///
    /// Otherwise: nodes 1 and 2 are in the ISR. Node 2 has lost the segment that holds the truncation point, and
    /// truncates to 0. Node 1 dies, node 2 is elected, and committed records are silently lost. If node 2 keeps the
    /// damaged log, it repairs it when node 1 returns.
    #[must_use]
    pub fn may_truncate_further(&self) -> bool {
        !(self.in_sync || self.eligible) || Canary::DeepCutInSync.is_on()
    }

    /// The partition epoch of the last applied partition record.
    #[must_use]
    pub(crate) fn partition_epoch(&self) -> u32 {
        self.partition_epoch
    }

    /// The offset below which this follower knows all records to be committed.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// The current fetch state.
    #[must_use]
    pub fn stage(&self) -> Stage {
        self.stage
    }

    /// Applies a newer partition record of the same leader epoch.
    pub fn update(&mut self, me: NodeId, record: &PartitionRecord) {
        self.partition_epoch = record.partition_epoch;
        self.in_sync = record.isr.contains(&me);
        self.eligible = record.eligible.contains(&me);
        self.has_voters = record.has_voters();
        self.unclean = record.unclean;
        self.resume_if_allowed();
    }

    /// Applies the topic's settings.
    pub(crate) fn configure(&mut self, settings: &TopicSettings) {
        self.accepts_loss = safety_stop::accepts_loss(settings) || Canary::StopEndsOutsideIsr.is_on();
        self.resume_if_allowed();
    }

    pub(crate) fn may_lose_committed(&self) -> bool {
        if self.accepts_loss {
            self.unclean || !self.in_sync
        } else {
            // A candidate has caught up since the unclean election, so that does not explain what the leader lacks.
            self.unclean && !self.in_sync && !self.eligible
        }
    }

    /// Whether an unclean election has chosen another log, which this one has not caught up with since.
    pub(crate) fn is_overruled(&self) -> bool {
        self.unclean && !self.in_sync && !self.eligible
    }

    /// The last committed offset in the local log `own`, unless there is none or its loss is accepted.
    pub(crate) fn last_protected(&self, own: &PartitionView) -> Option<Offset> {
        let end = self.high_watermark.min(own.log_end);
        (own.log_start < end && !self.may_lose_committed()).then(|| Offset(end.0 - 1))
    }

    /// The offsets that must be saved before `step` resolves a divergence. An ISR member was present at the election, so
    /// no restored replica can have won over it, unless the `common` epoch is the current one and so shows a fork.
    pub(crate) fn offsets_to_save(
        &self,
        step: Step,
        common: LeaderEpoch,
        own: &PartitionView,
    ) -> Option<Range<Offset>> {
        let from = match step {
            Step::Cut(offset) => offset,
            Step::StartAt(_) => own.log_start,
            _ => return None,
        };
        let may_discard = (self.in_sync && common < self.epoch)
            || self.may_lose_committed()
            || Canary::TruncatesWithoutSaving.is_on();
        (from < own.log_end && !may_discard).then_some(from..own.log_end)
    }

    fn resume_if_allowed(&mut self) {
        if self.stage == Stage::Stopped && self.may_resume() {
            self.enter(Stage::Ready);
            self.only_claims = false;
        }
    }

    /// Stops because `response` asks for the truncation of records in `own` that may be committed.
    pub(crate) fn stop<B>(&mut self, response: &FetchedPartition<B>, own: &PartitionView) {
        // Of a fork in an earlier epoch, either side may be the one that was written after the rollback.
        let divergence = response.outcome.divergence();
        let is_in_doubt = own.epoch != self.epoch
            && divergence.is_some_and(|it| it.epoch == self.epoch && it.end >= self.high_watermark);
        self.is_forked = is_in_doubt || response.high_watermark > divergence.map(|it| it.end);
        self.enter(Stage::Stopped);
    }

    /// Stops to replace a leader that cannot serve its log. Nothing is known to be missing there, so this ends with the
    /// follower's candidacy.
    pub(crate) fn claim(&mut self) {
        self.enter(Stage::Stopped);
        self.only_claims = true;
    }

    fn may_resume(&self) -> bool {
        self.may_lose_committed() || (self.only_claims && !self.in_sync && !self.eligible)
    }

    /// Whether the follower has stopped, and could replace the leader without the loss of a committed record.
    pub(crate) fn claims_leadership(&self) -> bool {
        self.stage == Stage::Stopped && (self.in_sync || self.eligible) && !self.is_forked
    }

    /// Whether the follower is a voter that has stopped. The others may lack what it has.
    pub(crate) fn objects(&self) -> bool {
        self.disputes() && self.is_voter()
    }

    /// Whether the follower has stopped because the leader lacks records.
    pub(crate) fn disputes(&self) -> bool {
        self.stage == Stage::Stopped && !self.only_claims
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.has_voters && (self.in_sync || self.eligible)
    }

    /// Moves to `stage`. Panics on an illegal transition.
    pub fn enter(&mut self, stage: Stage) {
        let legal = match stage {
            Stage::Ready => self.stage != Stage::Stopped || self.may_resume(),
            Stage::Asking(_) => self.stage == Stage::Ready,
            Stage::Busy | Stage::Stopped => matches!(self.stage, Stage::Asking(_)),
            Stage::Resting(_) => self.stage != Stage::Stopped,
        };
        assert!(legal, "a follower may not go from {:?} to {stage:?}", self.stage);
        self.stage = stage;
    }

    /// Records the leader's high watermark `leader_high_watermark`. The local log ends at `log_end`.
    pub fn on_leader_high_watermark(&mut self, leader_high_watermark: Offset, log_end: Offset) {
        self.leader_high_watermark = self.leader_high_watermark.max(leader_high_watermark);
        self.on_appended(log_end);
    }

    /// After a rollback of the leader, it would vouch for other records than those that were committed.
    pub(crate) fn forget_leader_high_watermark(&mut self) {
        self.leader_high_watermark = self.high_watermark;
    }

    /// Records that the local log matches the leader's and ends at `log_end`.
    pub fn on_appended(&mut self, log_end: Offset) {
        self.high_watermark = self.high_watermark.max(self.leader_high_watermark.min(log_end));
    }

    /// Records a truncation to `offset` and caps the high watermark there. After an unclean election the new leader's
    /// log may be shorter. Without the cap, its new records below the old high watermark would count as committed.
    pub fn begin_truncation(&mut self, offset: Offset) {
        self.enter(Stage::Busy);
        if Canary::WatermarkOutlivesCut.is_on() {
            return;
        }
        self.on_truncated(offset);
    }

    /// Records that the log is cleared and restarts at `start`, whether or not a fetch is in flight.
    pub(crate) fn clear(&mut self, start: Offset) {
        if self.stage == Stage::Ready {
            self.enter(Stage::Asking(start));
        }
        self.begin_truncation(start);
    }

    /// Caps the high watermark at `log_end`, which may be below the requested truncation point.
    pub(crate) fn on_truncated(&mut self, log_end: Offset) {
        self.high_watermark = self.high_watermark.min(log_end);
        self.leader_high_watermark = self.leader_high_watermark.min(log_end);
    }

    /// Decides how to apply a fetch response to the local log `own`. `end_of` returns the largest local epoch that is
    /// not above its argument, and that epoch's end offset.
    pub fn next_step<B>(
        &self,
        response: &FetchedPartition<B>,
        own: &PartitionView,
        end_of: impl Fn(LeaderEpoch) -> Option<(LeaderEpoch, Offset)>,
    ) -> Step {
        if self.stage != Stage::Asking(own.log_end) {
            // The log end has moved since the fetch was sent, so the response is stale.
            return Step::Again;
        }
        match response.error {
            Some(WireError::OffsetOutOfRange) if response.epoch.is_none_or(|epoch| epoch == self.epoch) => {
                return self.on_out_of_range(response.log_start, own);
            }
            // The leader's metadata may lag and its epoch begin shortly, or the next partition record names another
            // leader.
            Some(_) => return Step::Rest,
            None => {}
        }
        if response.epoch != Some(self.epoch) && !Canary::UnfencedFetch.is_on() {
            return Step::Again;
        }
        let FetchOutcome::Diverged(Divergence { epoch, end }) = response.outcome else {
            return Step::Take;
        };
        let own_end = end_of(epoch).map_or(own.log_start, |(_, end)| end);
        let truncate_to = end.min(own_end);
        let has_committed = self.in_sync || own.log_start < self.high_watermark;
        // Only a fork is reported in the leader's own epoch. Unless the leader's side is committed, this side may be.
        let is_undecided = epoch == self.epoch
            && end < own.log_end
            && response.high_watermark <= Some(end)
            && (own.epoch == self.epoch || !Canary::EarlierForkFollowsLeader.is_on());
        let must_keep = (truncate_to < self.high_watermark && has_committed) || is_undecided;
        if must_keep && !self.may_lose_committed() {
            return Step::Stop;
        }
        if truncate_to < own.log_start && !Canary::GapBelowStart.is_on() {
            // The logs diverge below the local log start, so resync. Example: the log starts at 200, and an unclean
            // election picks a leader whose log ends at 150. A plain truncation would continue at 200 and miss the new
            // 150..200.
            response.log_start.map_or(Step::Rest, Step::StartAt)
        } else {
            Step::Cut(truncate_to.max(own.log_start))
        }
    }

    /// Handles `OffsetOutOfRange`: resyncs if the leader's log starts after the local log end.
    fn on_out_of_range(&self, leader_log_start: Option<Offset>, own: &PartitionView) -> Step {
        match leader_log_start.filter(|start| *start > own.log_end) {
            None => Step::Rest,
            // The leader deletes only records that the whole ISR has, so this replica is about to learn that it has
            // left the ISR.
            Some(_) if self.in_sync && !self.unclean && !self.has_voters => Step::Rest,
            Some(start) => Step::StartAt(start),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn following(isr: &[u32], high_watermark: u64) -> Follower {
        let record = PartitionRecord {
            leader: Some(NodeId(1)),
            replicas: vec![NodeId(1), NodeId(2)],
            isr: isr.iter().copied().map(NodeId).collect(),
            ..PartitionRecord::single(NodeId(1), LeaderEpoch(7))
        };
        let mut follower = Follower::new(NodeId(2), &record, Offset(high_watermark), false);
        follower.enter(Stage::Asking(Offset(300)));
        follower
    }

    fn own(log_start: u64, log_end: u64) -> PartitionView {
        PartitionView {
            log_start: Offset(log_start),
            log_end: Offset(log_end),
            durable_end: Offset(log_end),
            high_watermark: Offset(log_start),
            epoch: LeaderEpoch(2),
            fenced: None,
        }
    }

    fn response(diverging: Option<(u32, u64)>) -> FetchedPartition<Vec<u8>> {
        FetchedPartition {
            partition: ringfence_engine::types::PartitionId::default(),
            error: None,
            epoch: Some(LeaderEpoch(7)),
            high_watermark: Some(Offset(250)),
            log_start: Some(Offset(0)),
            log_end: Some(Offset(300)),
            outcome: diverging.map_or(FetchOutcome::Plain, |(epoch, end)| {
                FetchOutcome::Diverged(Divergence {
                    epoch: LeaderEpoch(epoch),
                    end: Offset(end),
                })
            }),
            records: Vec::new(),
        }
    }

    /// Looks an epoch up in the table 0@0 1@100 2@250.
    fn end_of(epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let ends = [(0, 100), (1, 250), (2, 300)];
        let found = ends.iter().rev().find(|(own, _)| *own <= epoch.0)?;
        Some((LeaderEpoch(found.0), Offset(found.1)))
    }

    #[test]
    fn a_log_is_truncated_where_it_diverges() {
        let follower = following(&[1], 100);
        let judge = |diverging| follower.next_step(&response(diverging), &own(0, 300), end_of);
        assert_eq!(judge(None), Step::Take);
        assert_eq!(judge(Some((2, 280))), Step::Cut(Offset(280)));
        // The leader never had epoch 2: truncate to the local end of the last common epoch.
        assert_eq!(judge(Some((1, 270))), Step::Cut(Offset(250)));
        assert_eq!(judge(Some((1, 120))), Step::Cut(Offset(120)));
    }

    #[test]
    fn an_isr_member_truncates_nothing_committed() {
        let in_sync = following(&[1, 2], 260);
        let judge =
            |follower: &Follower, at| follower.next_step(&response(Some((2, at))), &own(0, 300), end_of);
        assert_eq!(judge(&in_sync, 260), Step::Cut(Offset(260)));
        assert_eq!(judge(&in_sync, 259), Step::Stop);
        assert_eq!(judge(&following(&[1], 260), 259), Step::Cut(Offset(259)));
        let unclean = Follower {
            unclean: true,
            ..in_sync
        };
        assert_eq!(judge(&unclean, 259), Step::Cut(Offset(259)));
    }

    #[test]
    fn an_unclean_election_releases_only_followers_that_have_not_caught_up_since() {
        for (isr, unclean, stops) in [
            (&[1][..], false, true),
            (&[1], true, false),
            (&[1, 2], true, true),
        ] {
            let mut follower = Follower {
                unclean,
                ..following(isr, 260)
            };
            follower.configure(&TopicSettings::default());
            let step = follower.next_step(&response(Some((2, 259))), &own(0, 300), end_of);
            assert_eq!(step == Step::Stop, stops, "{isr:?}, unclean: {unclean}");
        }
    }

    #[test]
    fn only_a_candidate_claims_a_partition_and_only_if_nothing_else_was_committed() {
        for (isr, end, claims) in [
            (&[1, 2][..], 250, true),
            (&[1, 2], 249, false),
            (&[1], 250, false),
        ] {
            let mut follower = following(isr, 260);
            follower.stop(&response(Some((2, end))), &own(0, 300));
            assert_eq!(follower.claims_leadership(), claims, "{isr:?}, {end}");
        }
    }

    #[test]
    fn a_fork_that_no_commit_has_decided_stops_the_follower() {
        for (own_epoch, fork, step, claims) in [
            (7, 250, Step::Stop, true),
            (2, 250, Step::Stop, false),
            (2, 249, Step::Cut(Offset(249)), false),
        ] {
            let (mut follower, response) = (following(&[1, 2], 100), response(Some((7, fork))));
            let own = PartitionView {
                epoch: LeaderEpoch(own_epoch),
                ..own(0, 300)
            };
            assert_eq!(follower.next_step(&response, &own, end_of), step);
            follower.stop(&response, &own);
            assert_eq!(follower.claims_leadership(), claims, "{own_epoch}, {fork}");
        }
    }

    #[test]
    fn a_truncation_lowers_the_high_watermark() {
        let mut follower = following(&[1], 260);
        follower.on_leader_high_watermark(Offset(290), Offset(300));
        follower.begin_truncation(Offset(240));
        assert_eq!(follower.high_watermark(), Offset(240));
        follower.on_appended(Offset(280));
        assert_eq!(
            follower.high_watermark(),
            Offset(240),
            "by another leader's word only"
        );
        follower.on_leader_high_watermark(Offset(270), Offset(280));
        assert_eq!(follower.high_watermark(), Offset(270));
    }

    #[test]
    fn a_follower_far_behind_resyncs_unless_it_is_in_the_isr() {
        let gone = FetchedPartition {
            error: Some(WireError::OffsetOutOfRange),
            log_start: Some(Offset(400)),
            ..response(None)
        };
        let judge = |follower: Follower| follower.next_step(&gone, &own(0, 300), end_of);
        assert_eq!(judge(following(&[1], 0)), Step::StartAt(Offset(400)));
        assert_eq!(judge(following(&[1, 2], 0)), Step::Rest);
    }

    #[test]
    fn responses_to_other_requests_are_dropped() {
        let follower = following(&[1], 0);
        assert_eq!(
            follower.next_step(&response(None), &own(0, 299), end_of),
            Step::Again
        );
        let old = FetchedPartition {
            epoch: Some(LeaderEpoch(6)),
            ..response(Some((1, 0)))
        };
        assert_eq!(follower.next_step(&old, &own(0, 300), end_of), Step::Again);
    }
}
