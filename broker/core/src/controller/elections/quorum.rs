//! The controller's side of [quorum commit](crate::metadata::quorum).
//!
//! One voter may lack committed records, so the controller never picks a new leader among voters. A planned change waits
//! until the leader has ended the quorum. Any other begins with a leaderless epoch, which fences the old leader on each voter
//! that then reports its log. Two verified reporters include one with every committed record. An unverified one may have been
//! restored, so otherwise it takes three.

use std::collections::BTreeMap;

use ringfence_protocol::slow_broker::SlowPart;

use super::comparison::candidates;
use super::rules::{PartitionInputs, RequestedElection, start_epoch};
use crate::controller::brokers::Brokers;
use crate::controller::{ChunkId, MS, chunk_of, slow_brokers};
use crate::metadata::quorum::Quorum;
use crate::metadata::records::{CHUNK, PartitionRecord};
use crate::metadata::slowness::least_copies;
use crate::{Canary, MonoTime, NodeId, PartitionId};

/// A stopped voter repeats its objection several times within this.
const OBJECTION_NS: u64 = 3_000 * MS;
/// How long the response to an operator's election waits for the leader to end the quorum.
const DEFERRAL_NS: u64 = 3_000 * MS;

/// Grants a leader's request to begin the quorum, if the record is still the one that it saw.
pub(super) fn begin(record: &PartitionRecord, next: &mut PartitionRecord, min_isr: u32) {
    if next == record && !next.has_voters() && !next.is_moving() && next.isr.len() > least_copies(min_isr) {
        next.quorum = Quorum::On;
    }
}

/// Undoes an election among voters. `before` is the record without it. A leader that `must_go` cannot end the quorum.
pub(super) fn review_election(
    before: PartitionRecord,
    next: &mut PartitionRecord,
    at: PartitionId,
    brokers: &Brokers,
    must_go: bool,
) {
    let stays = next.leader == before.leader && !must_go;
    if stays || next.leader.is_none() || !next.has_voters() || Canary::VoterLeadsUncompared.is_on() {
        return;
    }
    *next = before;
    match next.leader {
        Some(leader) if !must_go && can_end(next, leader, at, brokers) => next.quorum = Quorum::Ending,
        Some(_) => start_epoch(next, None),
        None => {}
    }
}

/// Whether a leader can bring its ISR up to date. If its link is slow, two others can do without that.
fn can_end(record: &PartitionRecord, leader: NodeId, at: PartitionId, brokers: &Brokers) -> bool {
    let has_slow_link = brokers
        .slow()
        .is_some_and(|it| it.node == leader && it.part == SlowPart::Link);
    let is_cut_off = (has_slow_link || brokers.newcomers().is_overdue(leader))
        && verified(record, at, brokers)
            .filter(|node| *node != leader)
            .count()
            >= 2;
    record.isr.contains(&leader)
        && brokers.is_replica_online(leader, at)
        && brokers.may_keep_epoch(leader, at)
        && !is_cut_off
}

/// Has a slow leader try to end the quorum, before the voters' logs are compared without it. Returns the record for that, and the successor.
pub(super) fn end_for_eviction(
    record: &PartitionRecord,
    mut kept: PartitionRecord,
    at: PartitionId,
    brokers: &Brokers,
) -> Option<(PartitionRecord, NodeId)> {
    let mut ended = kept.clone();
    ended.keep_only_isr();
    slow_brokers::demote(&mut ended, at, brokers, 1);
    let successor = (ended.leader).filter(|it| kept.has_voters() && kept.leader != Some(*it))?;
    if kept.quorum != Quorum::Ending {
        (kept.quorum, kept.partition_epoch) = (Quorum::Ending, record.partition_epoch + 1);
    }
    Some((kept, successor))
}

fn verified<'a>(
    record: &'a PartitionRecord,
    at: PartitionId,
    brokers: &'a Brokers,
) -> impl Iterator<Item = NodeId> + 'a {
    candidates(record).filter(move |node| brokers.may_lead(*node, at) && !brokers.is_unverified(*node, at))
}

/// Whether a voter outside the ISR may so far have objected only to the predecessor of a controller of this age. A silent one
/// is waited for no more than a dead one.
pub(super) fn may_miss_objection(record: &PartitionRecord, brokers: &Brokers, age_ns: u64) -> bool {
    let may_object = |node: &NodeId| brokers.is_alive(*node) && !brokers.is_silent(*node);
    age_ns < OBJECTION_NS && record.eligible.iter().any(may_object)
}

/// What the controller remembers about partitions with voters. Losing it costs only time.
#[derive(Debug, Default)]
pub(super) struct Quorums {
    /// Until when a stopped voter's objection keeps the quorum from ending.
    objections: BTreeMap<PartitionId, MonoTime>,
    /// Preferred elections that wait for the end of the quorum, and until when their responses wait.
    deferred: BTreeMap<PartitionId, MonoTime>,
    /// The last leaders of leaderless partitions.
    deposed: BTreeMap<PartitionId, NodeId>,
    /// The leaderless partitions whose last leader had forgotten records, each with the voter that has them.
    disputed: BTreeMap<PartitionId, NodeId>,
}

impl Quorums {
    pub(super) fn on_objection(&mut self, now: MonoTime, at: PartitionId) {
        self.objections.retain(|_, until| now < *until);
        self.objections.insert(at, now + OBJECTION_NS);
    }

    pub(super) fn has_objection(&self, now: MonoTime, at: PartitionId) -> bool {
        self.objections.get(&at).is_some_and(|until| now < *until)
    }

    pub(super) fn deferred(&self, at: PartitionId) -> Option<RequestedElection> {
        self.deferred.get(&at).map(|_| RequestedElection::Preferred)
    }

    pub(super) fn is_deferring(&self, now: MonoTime, chunk: ChunkId) -> bool {
        let (topic, index) = (chunk.0, chunk.1 * CHUNK);
        let from = self.deferred.range(PartitionId { topic, index }..);
        let mut within = from.take_while(|(at, _)| chunk_of(**at) == chunk);
        within.any(|(_, until)| now < *until)
    }

    /// Notes the decision that follows `record`.
    pub(super) fn track(
        &mut self,
        now: MonoTime,
        at: PartitionId,
        (record, next): (&PartitionRecord, &PartitionRecord),
        inputs: &PartitionInputs<'_>,
    ) {
        if inputs.requested == Some(RequestedElection::Preferred) && next.quorum == Quorum::Ending {
            self.deferred.entry(at).or_insert(now + DEFERRAL_NS);
        } else {
            self.deferred.remove(&at);
        }
        if next.leader.is_some() || !next.has_voters() {
            self.deposed.remove(&at);
            self.disputed.remove(&at);
        } else if let Some(leader) = record.leader {
            self.deposed.insert(at, leader);
            let claim = inputs.isr_request.filter(|it| it.is_claim(record));
            if let Some(claim) = claim.filter(|it| it.disputes()) {
                self.disputed.insert(at, claim.from);
            }
        }
    }

    fn disputed_leader(&self, at: PartitionId) -> Option<NodeId> {
        self.deposed
            .get(&at)
            .copied()
            .filter(|_| self.disputed.contains_key(&at))
    }

    /// The verified voters, without a leader that has forgotten records. With a skipped voter, that one would otherwise be
    /// enough for a comparison, and win it again.
    fn trusted<'a>(
        &self,
        record: &'a PartitionRecord,
        at: PartitionId,
        brokers: &'a Brokers,
    ) -> impl Iterator<Item = NodeId> + 'a {
        let disputed = self
            .disputed_leader(at)
            .filter(|_| !Canary::DisputedLeaderIsTrusted.is_on());
        verified(record, at, brokers).filter(move |node| Some(*node) != disputed)
    }

    /// Whether the logs of the replicas that `reports` selects include one with every committed record. If there are only two
    /// voters left, all replicas must report. So they must for the last voter of a topic that `accepts_loss`.
    pub(super) fn is_enough(
        &self,
        record: &PartitionRecord,
        at: PartitionId,
        brokers: &Brokers,
        accepts_loss: bool,
        reports: impl Fn(NodeId) -> bool,
    ) -> bool {
        let voters = candidates(record).filter(|node| reports(*node)).count();
        let verified = self
            .trusted(record, at, brokers)
            .filter(|node| reports(*node))
            .count();
        let has_all = record.replicas.iter().all(|node| reports(*node));
        verified >= 2 - usize::from(Canary::LoneVoterLeads.is_on())
            || voters >= 3
            || (has_all && (voters == 2 || accepts_loss))
    }

    /// The last leader, if it was rolled back and two other voters report. One of those has every committed record.
    /// So does the only other voter if it knows records that the leader forgot: they follow all that the leader kept.
    pub(super) fn discredited(
        &self,
        record: &PartitionRecord,
        at: PartitionId,
        reports: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let leader = self.disputed_leader(at)?;
        let others = || candidates(record).filter(|node| *node != leader);
        let is_last = others().eq([self.disputed[&at]]) && !Canary::ForkOutvotesLastVoter.is_on();
        (others().filter(|node| reports(*node)).count() >= 2 - usize::from(is_last)).then_some(leader)
    }

    /// Whom to ask for their logs, if two verified voters are enough. The deposed leader would win again with its
    /// uncommitted records, and an unverified replica might with records that it wrote after a rollback.
    pub(super) fn reporters(
        &self,
        record: &PartitionRecord,
        at: PartitionId,
        brokers: &Brokers,
    ) -> Option<Vec<NodeId>> {
        let all = Vec::from_iter(self.trusted(record, at, brokers));
        let mut sound = all.clone();
        sound.retain(|node| {
            self.deposed.get(&at) != Some(node) && !brokers.is_slow(*node, at) && !brokers.is_unreached(*node)
        });
        [sound, all].into_iter().find(|nodes| nodes.len() >= 2)
    }
}
