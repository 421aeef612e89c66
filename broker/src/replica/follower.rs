//! A follower of a partition: what it makes of its leader's answers.
//!
//! It fetches at the end of its log and says which epoch its last record has. Where the leader's log parts from its own it
//! cuts, as often as it takes until both agree, and only on the word of the leader of its present epoch: never to a
//! watermark (`docs/internals/replication.md`). Who is in sync never lets go of committed records; told to, it stops.

use ringfence_engine::store::PartitionView;
use ringfence_engine::types::{LeaderEpoch, Offset};

use crate::canary::{self, Canary};
use crate::error::WireError;
use crate::metadata::records::PartitionRecord;
use crate::native::FetchedPartition;

/// What the follower is at. Legal predecessors: Ready begins and follows any, Stopped only by a newer record; Asking
/// follows Ready; Busy begins and follows Asking; Resting follows any but Stopped; Stopped follows Asking. Set only by
/// [`Follower::enter`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Stage {
    /// It may ask for more.
    Ready,
    /// It asked for what follows this offset.
    Asking(Offset),
    /// It takes in what came, or cuts.
    Busy,
    /// It asks again at this mono time.
    Resting(u64),
    /// It would have to let go of committed records: somebody has to look at it, unless a record says that it may.
    Stopped,
}

/// What to do with an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Append what it brings, and ask for more.
    Take,
    /// Cut the log at this offset, then ask again.
    Cut(Offset),
    /// Let go of everything and begin at this offset.
    StartAt(Offset),
    /// The answer is to another question: ask again.
    Again,
    /// The leader does not serve it, or not yet: ask again after a pause.
    Rest,
    /// Take nothing more.
    Stop,
}

/// A follower of one leader epoch.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Follower {
    leader: Option<u32>,
    epoch: LeaderEpoch,
    partition_epoch: u32,
    in_sync: bool,
    eligible: bool,
    unclean: bool,
    high_watermark: Offset,
    /// The leader's.
    told: Offset,
    stage: Stage,
}

impl Follower {
    /// Node `me` follows the leader that `record` names; everything below `high_watermark` is known to be committed. While
    /// anything of an earlier epoch is still on its way into the log (`busy`) it asks nothing: what came later would pass for
    /// the new leader's.
    #[must_use]
    pub fn new(me: u32, record: &PartitionRecord, high_watermark: Offset, busy: bool) -> Follower {
        Follower {
            leader: record.leader,
            epoch: LeaderEpoch(record.leader_epoch),
            partition_epoch: record.partition_epoch,
            in_sync: record.isr.contains(&me),
            eligible: record.eligible.contains(&me),
            unclean: record.unclean,
            high_watermark,
            told: high_watermark,
            stage: if busy { Stage::Busy } else { Stage::Ready },
        }
    }

    /// Whom it follows, if there is anybody.
    #[must_use]
    pub fn leader(&self) -> Option<u32> {
        self.leader
    }

    /// The epoch of that leader.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Whether the record has it in the in-sync set.
    #[must_use]
    pub fn is_in_sync(&self) -> bool {
        self.in_sync
    }

    /// Whether it is outside the ISR and a clean election may still choose it.
    pub(crate) fn is_eligible(&self) -> bool {
        self.eligible
    }

    /// Whether it may let go of more than parts from its leader's log, where it cannot read its own: no election but an unclean one chooses
    /// it. *Nodes 1 and 2 are in sync; 2 has lost the file in which it has to cut, and ends at 0 then. 1 dies, 2 leads, and what was
    /// committed is gone without a word; damaged, it is asked of 1 when that is back.*
    #[must_use]
    pub fn may_cut_deeper(&self) -> bool {
        !(self.in_sync || self.eligible) || canary::has(Canary::DeepCutInSync)
    }

    /// Version of the record it acts on.
    #[must_use]
    pub fn partition_epoch(&self) -> u32 {
        self.partition_epoch
    }

    /// Everything below is committed, as far as it knows.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// What it is at.
    #[must_use]
    pub fn stage(&self) -> Stage {
        self.stage
    }

    /// Takes a newer record of the same epoch over.
    pub fn update(&mut self, me: u32, record: &PartitionRecord) {
        self.partition_epoch = record.partition_epoch;
        self.in_sync = record.isr.contains(&me);
        self.eligible = record.eligible.contains(&me);
        self.unclean = record.unclean;
        if self.stage == Stage::Stopped && (self.unclean || !self.in_sync) {
            self.enter(Stage::Ready);
        }
    }

    /// Moves to another stage.
    pub fn enter(&mut self, stage: Stage) {
        let legal = match stage {
            Stage::Ready => self.stage != Stage::Stopped || self.unclean || !self.in_sync,
            Stage::Asking(_) => self.stage == Stage::Ready,
            Stage::Busy | Stage::Stopped => matches!(self.stage, Stage::Asking(_)),
            Stage::Resting(_) => self.stage != Stage::Stopped,
        };
        assert!(legal, "a follower may not go from {:?} to {stage:?}", self.stage);
        self.stage = stage;
    }

    /// The leader's watermark is `told`; the own log ends at `log_end`.
    pub fn heard(&mut self, told: Offset, log_end: Offset) {
        self.told = self.told.max(told);
        self.grew(log_end);
    }

    /// The own log, all of it the leader's, ends at `log_end`.
    pub fn grew(&mut self, log_end: Offset) {
        self.high_watermark = self.high_watermark.max(self.told.min(log_end));
    }

    /// The own log is cut at `offset`: nothing from there on is known to be committed. *After an unclean election the new leader's log is
    /// the shorter one; what it writes where the old watermark stood would be taken for committed.*
    pub fn cut(&mut self, offset: Offset) {
        self.enter(Stage::Busy);
        if canary::has(Canary::WatermarkOutlivesCut) {
            return;
        }
        self.shrank(offset);
    }

    /// The own log is emptied and continues at `start`, whether or not a fetch is pending.
    pub(crate) fn clear(&mut self, start: Offset) {
        if self.stage == Stage::Ready {
            self.enter(Stage::Asking(start));
        }
        self.cut(start);
    }

    /// The own log ends at `log_end`, which may be below what was to be kept.
    pub fn shrank(&mut self, log_end: Offset) {
        self.high_watermark = self.high_watermark.min(log_end);
        self.told = self.told.min(log_end);
    }

    /// What an answer means for a log that stands at `own`, in which `end_of` tells the largest epoch not above another one,
    /// and where it ends.
    pub fn judge<B>(
        &self,
        answer: &FetchedPartition<B>,
        own: &PartitionView,
        end_of: impl Fn(LeaderEpoch) -> Option<(LeaderEpoch, Offset)>,
    ) -> Step {
        if self.stage != Stage::Asking(own.log_end) {
            // The log has moved since: the answer is to another question.
            return Step::Again;
        }
        match answer.error {
            Some(WireError::OffsetOutOfRange) if answer.epoch.is_none_or(|epoch| epoch == self.epoch) => {
                return self.start_over(answer.log_start, own);
            }
            // It may have heard less than this node: its epoch begins in a moment. Or the next record says who leads.
            Some(_) => return Step::Rest,
            None => {}
        }
        if answer.epoch != Some(self.epoch) && !canary::has(Canary::UnfencedFetch) {
            return Step::Again;
        }
        let (Some(epoch), Some(end)) = (answer.diverging_epoch, answer.diverging_end) else {
            return Step::Take;
        };
        let own_end = end_of(epoch).map_or(own.log_start, |(_, end)| end);
        let cut = end.min(own_end);
        if cut < self.high_watermark && self.in_sync && !self.unclean {
            return Step::Stop;
        }
        match cut < own.log_start && !canary::has(Canary::GapBelowStart) {
            // *The log begins at 200. An unclean election has one lead that ends at 150, and writes on: cut to nothing, the log would go on at 200,
            // and 150..200 would be missing.*
            true => answer.log_start.map_or(Step::Rest, Step::StartAt),
            false => Step::Cut(cut.max(own.log_start)),
        }
    }

    /// The leader no longer has what follows this log.
    fn start_over(&self, leaders_start: Option<Offset>, own: &PartitionView) -> Step {
        match leaders_start.filter(|start| *start > own.log_end) {
            None => Step::Rest,
            // The leader deletes only what the whole ISR has, so a record that removes this replica from it is on its way.
            Some(_) if self.in_sync && !self.unclean => Step::Rest,
            Some(start) => Step::StartAt(start),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn following(isr: &[u32], high_watermark: u64) -> Follower {
        let record = PartitionRecord {
            leader: Some(1),
            replicas: vec![1, 2],
            isr: isr.to_vec(),
            ..PartitionRecord::single(1, LeaderEpoch(7))
        };
        let mut follower = Follower::new(2, &record, Offset(high_watermark), false);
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

    fn answer(diverging: Option<(u32, u64)>) -> FetchedPartition<Vec<u8>> {
        FetchedPartition {
            partition: ringfence_engine::types::PartitionId::default(),
            error: None,
            epoch: Some(LeaderEpoch(7)),
            high_watermark: Some(Offset(250)),
            log_start: Some(Offset(0)),
            log_end: Some(Offset(300)),
            diverging_epoch: diverging.map(|(epoch, _)| LeaderEpoch(epoch)),
            diverging_end: diverging.map(|(_, end)| Offset(end)),
            records: Vec::new(),
        }
    }

    /// The worked example of the issue: own table 0@0 1@100 2@250.
    fn end_of(epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let ends = [(0, 100), (1, 250), (2, 300)];
        let found = ends.iter().rev().find(|(own, _)| *own <= epoch.0)?;
        Some((LeaderEpoch(found.0), Offset(found.1)))
    }

    #[test]
    fn logs_are_cut_where_they_part() {
        let follower = following(&[1], 100);
        let judge = |diverging| follower.judge(&answer(diverging), &own(0, 300), end_of);
        assert_eq!(judge(None), Step::Take);
        assert_eq!(judge(Some((2, 280))), Step::Cut(Offset(280)));
        // The leader never had epoch 2: the own end of the epoch both know.
        assert_eq!(judge(Some((1, 270))), Step::Cut(Offset(250)));
        assert_eq!(judge(Some((1, 120))), Step::Cut(Offset(120)));
    }

    #[test]
    fn who_is_in_sync_lets_go_of_nothing_committed() {
        let in_sync = following(&[1, 2], 260);
        let judge = |follower: &Follower, at| follower.judge(&answer(Some((2, at))), &own(0, 300), end_of);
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
    fn what_is_cut_is_committed_no_more() {
        let mut follower = following(&[1], 260);
        follower.heard(Offset(290), Offset(300));
        follower.cut(Offset(240));
        assert_eq!(follower.high_watermark(), Offset(240));
        follower.grew(Offset(280));
        assert_eq!(
            follower.high_watermark(),
            Offset(240),
            "by another leader's word only"
        );
        follower.heard(Offset(270), Offset(280));
        assert_eq!(follower.high_watermark(), Offset(270));
    }

    #[test]
    fn far_behind_it_begins_anew_unless_it_is_in_sync() {
        let gone = FetchedPartition {
            error: Some(WireError::OffsetOutOfRange),
            log_start: Some(Offset(400)),
            ..answer(None)
        };
        let judge = |follower: Follower| follower.judge(&gone, &own(0, 300), end_of);
        assert_eq!(judge(following(&[1], 0)), Step::StartAt(Offset(400)));
        assert_eq!(judge(following(&[1, 2], 0)), Step::Rest);
    }

    #[test]
    fn answers_to_other_questions_are_dropped() {
        let follower = following(&[1], 0);
        assert_eq!(follower.judge(&answer(None), &own(0, 299), end_of), Step::Again);
        let old = FetchedPartition {
            epoch: Some(LeaderEpoch(6)),
            ..answer(Some((1, 0)))
        };
        assert_eq!(follower.judge(&old, &own(0, 300), end_of), Step::Again);
    }
}
