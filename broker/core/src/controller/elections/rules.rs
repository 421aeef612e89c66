//! Leader election and ISR changes, as pure functions of a partition's record and the brokers' states
//! (`docs/internals/controller.md`).
//!
//! `next_record` computes the next record from the present state, whichever event changed it. The controller therefore
//! keeps no history of events.

use ringfence_protocol::native::InSync;

use super::comparison::{Verdict, candidates};
use super::quorum;
use crate::controller::brokers::Brokers;
use crate::controller::displaced::DisplacedReplica;
use crate::controller::restored::reset_to_floor;
use crate::controller::slow_brokers;
use crate::metadata::quorum::Quorum;
use crate::metadata::records::PartitionRecord;
use crate::replica::failed::is_replaceable;
use crate::settings::{Durability, TopicSettings};
use crate::wire::{IsrChange, IsrRequest};
use crate::{Canary, NodeId, PartitionId};

/// A leader's request to change the ISR, or a follower's [withdrawal](IsrChangeRequest::is_withdrawal).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct IsrChangeRequest {
    pub(super) from: NodeId,
    pub(super) change: IsrChange,
}

impl IsrChangeRequest {
    /// The ISR that the request asks for, unless it has another purpose.
    pub(super) fn proposed_isr(&self) -> Option<Vec<InSync>> {
        match self.change.request {
            IsrRequest::Set(ref members) => Some(members.clone()),
            IsrRequest::Claim {
                node,
                disputes: false,
            } => Some(vec![InSync { node, generation: 0 }]),
            IsrRequest::Withdraw => Some(Vec::new()),
            _ => None,
        }
    }

    /// Whether the sender has found that the leader has forgotten records.
    pub(super) fn disputes(&self) -> bool {
        matches!(self.change.request, IsrRequest::Claim { disputes: true, .. })
    }

    /// Whether the request comes from the current leader and names the current leader epoch and partition epoch.
    fn is_current(&self, record: &PartitionRecord) -> bool {
        let present = (record.leader, record.leader_epoch, record.partition_epoch);
        present
            == (
                Some(self.from),
                self.change.leader_epoch.0,
                self.change.partition_epoch,
            )
    }

    /// Whether a follower asks to be removed. One whose log is damaged where it diverges
    /// from the leader's gives up its eligibility: only a replica that no clean election can choose may truncate below
    /// the damage. An [exhausted](super::exhaustion) one leaves the ISR.
    fn is_withdrawal(&self, record: &PartitionRecord) -> bool {
        self.change.request == IsrRequest::Withdraw
            && (self.change.leader_epoch.0, self.change.partition_epoch)
                == (record.leader_epoch, record.partition_epoch)
    }

    /// Whether a candidate [claims](crate::replica::safety_stop) the partition.
    pub(super) fn is_claim(&self, record: &PartitionRecord) -> bool {
        matches!(self.change.request, IsrRequest::Claim { node, .. } if node == self.from)
            && self.change.leader_epoch.0 == record.leader_epoch
            && record.leader.is_some_and(|leader| leader != self.from)
            && candidates(record).any(|node| node == self.from)
    }

    /// Whether this claim does not dispute the leader's log, and comes from a candidate that may have been restored.
    pub(super) fn is_unverified_claim(
        &self,
        record: &PartitionRecord,
        at: PartitionId,
        brokers: &Brokers,
    ) -> bool {
        self.is_claim(record)
            && !self.disputes()
            && !record.has_voters()
            && brokers.is_unverified(self.from, at)
            && !Canary::UnverifiedFollowerTakesOver.is_on()
    }

    /// The requested ISR without the new members that may not join. A new member must be alive in the named generation,
    /// reached by the others, and not shutting down.
    fn granted(
        &self,
        record: &PartitionRecord,
        brokers: &Brokers,
        at: PartitionId,
        min_isr: u32,
    ) -> Option<Vec<NodeId>> {
        let kept_out = Vec::from_iter(brokers.newcomers().unreached().kept_out(record, min_isr));
        let may_be = |InSync { node, generation }: &InSync| {
            record.isr.contains(node)
                || (record.replicas.contains(node)
                    && brokers.is_online_in_generation(*node, *generation, at)
                    && !kept_out.contains(node)
                    && !brokers.is_shutting_down(*node))
        };
        Some(
            self.proposed_isr()?
                .into_iter()
                .filter(may_be)
                .map(|it| it.node)
                .collect(),
        )
    }
}

/// A requested election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestedElection {
    /// Elect the first assigned replica, if it is in the ISR.
    Preferred,
    /// Elect this replica, although it may lack committed records.
    Unclean(NodeId),
}

/// The pending inputs for one partition.
#[derive(Debug, Clone, Default)]
pub(super) struct PartitionInputs<'a> {
    pub(super) isr_request: Option<&'a IsrChangeRequest>,
    pub(super) requested: Option<RequestedElection>,
    /// Brokers that have deleted their replica.
    pub(super) dropped: &'a [NodeId],
    /// Brokers that have not been heard since a restore, registered or not.
    pub(super) awaited: Option<&'a std::collections::BTreeSet<NodeId>>,
    /// Records below this leader epoch are from a backup.
    pub(super) floor: u32,
    /// The target of a reassignment. An empty one cancels the reassignment in progress.
    pub(super) target: Option<&'a [NodeId]>,
    /// The result of comparing the replicas' logs.
    pub(super) verdict: Option<&'a Verdict>,
    /// A stopped voter objects to the end of the quorum.
    pub(super) keeps_quorum: bool,
    /// The last leader, if it was deposed as [unreadable](super::unreadable).
    pub(super) unreadable: Option<NodeId>,
    pub(super) displaced: &'a [DisplacedReplica],
    /// The target has a replica that was [just removed](super::removals).
    pub(super) readmits: bool,
    /// Leaves out the elections that can wait for a [planned handover](super::handovers).
    pub(super) keeps_leader: bool,
}

impl PartitionInputs<'_> {
    /// Whether only the brokers' states can change the record.
    pub(super) fn is_empty(&self) -> bool {
        self.isr_request.is_none()
            && self.requested.is_none()
            && self.dropped.is_empty()
            && self.target.is_none()
            && self.verdict.is_none()
    }
}

/// Computes the next record of a partition.
#[must_use]
pub(super) fn next_record(
    record: &PartitionRecord,
    at: PartitionId,
    settings: &TopicSettings,
    brokers: &Brokers,
    inputs: &PartitionInputs<'_>,
) -> PartitionRecord {
    if record.leader_epoch < inputs.floor {
        let mut next = reset_to_floor(record, inputs.floor);
        if let Some(target) = inputs.target {
            begin_reassignment(&mut next, target);
        }
        return next;
    }
    let min_isr = record.min_isr(settings);
    let mut next = record.clone();
    // Once the minimum is lowered to the ISR's size, the high watermark advances again, past the eligible replicas.
    // With ISR {1}, eligible {2} and the minimum lowered from 2 to 1, node 1 commits alone; node 2 must not succeed it.
    if next.isr.len() as u32 >= min_isr && !next.has_voters() && !Canary::EligibleBelowMinimum.is_on() {
        next.eligible.clear();
    }
    let isr_request = inputs
        .isr_request
        .filter(|isr_request| isr_request.is_current(record));
    let of_leader = isr_request.map(|it| &it.change.request);
    if matches!(of_leader, Some(IsrRequest::EndQuorum(_))) && !inputs.keeps_quorum {
        next.keep_only_isr();
    }
    if let Some(isr) = isr_request.and_then(|it| it.granted(record, brokers, at, min_isr)) {
        set_isr(&mut next, isr, min_isr);
    }
    let claim = inputs
        .isr_request
        .filter(|it| it.is_claim(&next) && brokers.may_lead(it.from, at));
    let is_refused = claim.is_some_and(|it| it.is_unverified_claim(&next, at, brokers));
    if let Some(claim) = claim.filter(|_| !next.has_voters() && !is_refused) {
        // The other candidates may have truncated to the leader's log.
        (next.isr, next.eligible) = (vec![claim.from], Vec::new());
        start_epoch(&mut next, Some(claim.from));
    }
    if let Some(verdict) = inputs.verdict.filter(|it| applies(it, record, at, brokers)) {
        apply_verdict(&mut next, verdict, min_isr);
        // The winner would otherwise wait for it to confirm the log.
        next.eligible.retain(|node| Some(*node) != inputs.unreadable);
    }
    remove_unavailable_replicas(&mut next, &record.isr, at, settings, brokers);
    for replica in inputs.displaced {
        replica.withhold(&mut next, settings, brokers);
    }
    let withdrawal = inputs.isr_request.filter(|it| it.is_withdrawal(record));
    // An ISR member asked only to leave the ISR, even if it has just become eligible.
    if let Some(withdrawal) = withdrawal.filter(|it| !record.isr.contains(&it.from)) {
        end_eligibility(&mut next, withdrawal.from, at, brokers);
    }
    let is_member =
        |node| brokers.is_registered(node) || inputs.awaited.is_some_and(|nodes| nodes.contains(&node));
    next.dropping
        .retain(|node| is_member(*node) && !inputs.dropped.contains(node));
    if let Some(target) = inputs.target {
        begin_reassignment(&mut next, target);
    }
    if !inputs.keeps_leader {
        finish_reassignment(&mut next);
    }
    let readmits = inputs.readmits && !Canary::ReadmissionKeepsEpoch.is_on();
    // In a new epoch, a follower whose claim is refused tries to read from the leader again.
    let needs_new_epoch = readmits || is_refused || needs_epoch_bump(&next, at, brokers);
    let among_voters = next.has_voters().then(|| next.clone());
    choose_leader(&mut next, at, brokers, inputs, min_isr, needs_new_epoch);
    let yields = matches!(of_leader, Some(IsrRequest::Yield(_))) && next.leader == record.leader;
    if yields {
        replace_yielding_leader(&mut next, at, brokers, min_isr);
    }
    relieve_leader(
        &mut next,
        at,
        brokers,
        (inputs.keeps_leader, withdrawal.map(|it| it.from)),
        min_isr,
    );
    if let Some(before) = among_voters {
        quorum::review_election(before, &mut next, at, brokers, yields || claim.is_some());
    }
    remove_stopping_followers(&mut next, brokers, min_isr);
    slow_brokers::evict(&mut next, at, brokers, min_isr);
    if matches!(of_leader, Some(IsrRequest::BeginQuorum(_))) && !inputs.keeps_leader {
        quorum::begin(record, &mut next, min_isr);
    }
    for replica in inputs.displaced {
        replica.reinstate(&mut next, at, settings, brokers);
    }
    // A leader has every committed record. Once it has stopped leading, nothing would show that.
    if candidates(&next).all(|node| next.leader == Some(node)) {
        next.quorum = Quorum::Off;
    }
    // All changes share one partition epoch. A refused ISR request raises it too, because the leader counts the
    // proposed members until it sees a newer record. If one of them had stopped, no write would be acknowledged any
    // more.
    if !next.is_same(record) || isr_request.is_some() {
        next.partition_epoch = record.partition_epoch + 1;
    }
    next
}

/// Takes effect only beside a live leader. Without one, a damaged replica is better than none.
fn end_eligibility(record: &mut PartitionRecord, node: NodeId, at: PartitionId, brokers: &Brokers) {
    let is_live = |leader| record.isr.contains(&leader) && brokers.may_lead(leader, at);
    if record.leader.is_some_and(is_live) {
        record.eligible.retain(|other| *other != node);
    }
}

/// The winners become the ISR. Among voters, the first leads at once, and the ISR keeps its members.
fn apply_verdict(record: &mut PartitionRecord, verdict: &Verdict, min_isr: u32) {
    let winner = record
        .replicas
        .iter()
        .copied()
        .find(|node| verdict.isr.contains(node));
    let stays =
        |node: &NodeId| verdict.isr.contains(node) || (record.has_voters() && record.isr.contains(node));
    let isr = record.replicas.iter().copied().filter(stays).collect();
    set_isr(record, isr, min_isr);
    if record.has_voters() {
        start_epoch(record, winner);
    }
}

/// Replaces a leader that could stay, but should not: its broker is drained, exhausted, slow or unreached.
/// `withdrawing` is a follower that asks to leave the ISR.
fn relieve_leader(
    record: &mut PartitionRecord,
    at: PartitionId,
    brokers: &Brokers,
    (keeps_leader, withdrawing): (bool, Option<NodeId>),
    min_isr: u32,
) {
    if !keeps_leader && record.leader.is_some_and(|leader| brokers.is_drained(leader)) {
        elect_any(record, at, |node| brokers.may_relieve(node, at), min_isr);
    }
    super::exhaustion::demote_exhausted(record, at, brokers, withdrawing, min_isr);
    // A leader that nobody reaches cannot hand over.
    if !keeps_leader || record.leader.is_some_and(|it| brokers.newcomers().is_overdue(it)) {
        slow_brokers::demote(record, at, brokers, min_isr);
    }
}

/// Without a successor, a new epoch still makes some clients ask the leader again.
fn replace_yielding_leader(record: &mut PartitionRecord, at: PartitionId, brokers: &Brokers, min_isr: u32) {
    let leader = record.leader;
    if elect_any(
        record,
        at,
        |node| Some(node) != leader && brokers.may_relieve(node, at),
        min_isr,
    ) {
        return;
    }
    let successor = record
        .eligible
        .iter()
        .copied()
        .find(|node| brokers.may_take_over(*node, at));
    let successor = successor.filter(|_| record.isr.len() == 1);
    elect(record, |node| Some(node) == successor.or(leader), min_isr);
}

/// Whether no replica is known to be complete, so that the longest log must lead. Either all candidates restarted and
/// lost records acknowledged from memory, or the store was restored and has a `floor`.
pub(super) fn has_lost_tail(record: &PartitionRecord, settings: &TopicSettings, floor: u32) -> bool {
    record.has_no_candidate() && (settings.durability == Durability::Memory || floor > 0)
}

/// Whether a leaderless partition has a live candidate that only a [comparison](super::comparison) can elect.
pub(super) fn has_unverified_candidate(record: &PartitionRecord, at: PartitionId, brokers: &Brokers) -> bool {
    let is_in_doubt = |node| record.has_voters() || brokers.is_unverified(node, at);
    candidates(record).any(|node| brokers.is_alive(node) && is_in_doubt(node))
}

/// Whether nothing has invalidated a verdict since the replicas reported.
fn applies(verdict: &Verdict, record: &PartitionRecord, at: PartitionId, brokers: &Brokers) -> bool {
    let may_lead = |node: &NodeId| record.replicas.contains(node) && brokers.may_lead(*node, at);
    verdict.leader_epoch == record.leader_epoch && verdict.isr.iter().all(may_lead)
}

/// Whether a replica needs a new leader epoch: to be resynced ([`crate::replica::failed`]), or to fence its previous
/// incarnation.
fn needs_epoch_bump(record: &PartitionRecord, at: PartitionId, brokers: &Brokers) -> bool {
    record.replicas.iter().any(|node| {
        let reported_epoch = brokers.last_reported_epoch(*node, at);
        brokers.awaits_epoch(*node, at)
            || (reported_epoch.is_some_and(|epoch| epoch.0 >= record.leader_epoch)
                && is_replaceable(record, *node))
    })
}

/// Removes lost and unverified replicas from the ISR. Those known to lack records are not eligible either.
fn remove_unavailable_replicas(
    record: &mut PartitionRecord,
    stored_isr: &[NodeId],
    at: PartitionId,
    settings: &TopicSettings,
    brokers: &Brokers,
) {
    let is_sole_replica = record.replicas.len() == 1;
    // A damaged sole replica stays in the ISR and serves its intact records.
    let lost =
        |node: NodeId| brokers.has_lost_records(node, at) && (!is_sole_replica || brokers.is_wiped(node, at));
    // A replica that joins with this change has caught up or won a comparison.
    let joins = |node: NodeId| !stored_isr.contains(&node) && !brokers.is_arriving(node);
    let is_complete = |node: NodeId| !lost(node) && (!brokers.is_unverified(node, at) || joins(node));
    // A leader with a failed replica keeps serving reads until it has a successor.
    let has_successor = record
        .isr
        .iter()
        .any(|node| brokers.may_lead(*node, at) && is_complete(*node));
    let leader_without_successor = record.leader.filter(|_| !has_successor);
    let mut isr = record.isr.clone();
    isr.retain(|node| {
        let serves = is_sole_replica || leader_without_successor == Some(*node);
        is_complete(*node) && (brokers.is_replica_online(*node, at) || (serves && brokers.is_alive(*node)))
    });
    // A restart loses records acknowledged from memory. If all candidates restarted, the logs are compared
    // ([`has_lost_tail`]).
    let mut members = record.isr.iter().copied().chain(record.eligible.last().copied());
    let last = members.next_back().filter(|_| Canary::LastBackLeads.is_on());
    let lost_unsynced = |node: NodeId| {
        let restarted = settings.durability == Durability::Memory && brokers.is_arriving(node);
        restarted && !is_sole_replica && Some(node) != last
    };
    isr.retain(|node| !lost_unsynced(*node));
    if isr != record.isr {
        set_isr(record, isr, record.min_isr(settings));
    }
    record
        .eligible
        .retain(|node| !lost_unsynced(*node) && !lost(*node));
}

/// Elects one of the ISR members that are `able`. Returns whether there is any.
pub(in crate::controller) fn elect_any(
    record: &mut PartitionRecord,
    at: PartitionId,
    able: impl Fn(NodeId) -> bool,
    min_isr: u32,
) -> bool {
    let able: Vec<_> = record.isr.iter().copied().filter(|node| able(*node)).collect();
    if !able.is_empty() {
        // Not the first, which is often the same broker for all of a leader's partitions.
        let successor =
            able[(at.index as usize / record.replicas.len() + usize::from(at.topic.0[0])) % able.len()];
        elect(record, |node| node == successor, min_isr);
    }
    !able.is_empty()
}

/// Removes followers in controlled shutdown from the ISR, down to the minimum. Otherwise acknowledgements would wait
/// for them until they time out.
fn remove_stopping_followers(record: &mut PartitionRecord, brokers: &Brokers, min_isr: u32) {
    let is_stopping = |node: &NodeId| brokers.is_shutting_down(*node) && record.leader != Some(*node);
    let mut isr = record.isr.clone();
    while isr.len() as u32 > min_isr.max(1)
        && let Some(index) = isr.iter().position(is_stopping)
    {
        isr.remove(index);
    }
    if isr.len() < record.isr.len() {
        set_isr(record, isr, min_isr);
    }
}

/// Replaces the ISR and updates `eligible`, Kafka's eligible leader replicas (ELR, KIP-966). While it is smaller than
/// `min_isr` the high watermark stands still, so replicas that leave have
/// every committed record and become eligible. A voter always does.
pub fn set_isr(record: &mut PartitionRecord, isr: Vec<NodeId>, min_isr: u32) {
    let old = std::mem::replace(&mut record.isr, isr);
    if record.isr.len() as u32 >= min_isr && !record.has_voters() {
        record.eligible.clear();
        return;
    }
    let isr = &record.isr;
    for node in old {
        if !isr.contains(&node) && !record.eligible.contains(&node) {
            record.eligible.push(node);
        }
    }
    record.eligible.retain(|node| !isr.contains(node));
}

pub(in crate::controller) fn without(all: &[NodeId], others: &[NodeId]) -> Vec<NodeId> {
    all.iter()
        .copied()
        .filter(|node| !others.contains(node))
        .collect()
}

/// Starts a reassignment: the replicas of `target` are added, and the others are removed once those are in the ISR.
///
/// An empty `target` cancels the reassignment. Replicas that were being added are dropped at once, unless they are in
/// the ISR or eligible: such a replica may be the last with every committed record. Without a candidate, as after a
/// restore, any of them may be.
pub fn begin_reassignment(record: &mut PartitionRecord, target: &[NodeId]) {
    let before = record
        .replicas
        .iter()
        .filter(|node| !record.adding.contains(node));
    let before: Vec<NodeId> = before.copied().collect();
    if record.adding.is_empty() && record.removing.is_empty() {
        record.before.clone_from(&record.replicas);
    }
    let mut origin = std::mem::take(&mut record.before);
    if origin.is_empty() {
        // A broker's copy may lack it. It must be stored now, because added replicas may pass to `removing`.
        origin.clone_from(&before);
    }
    let target = if target.is_empty() { &origin[..] } else { target };
    let needed = |node: &NodeId| {
        before.contains(node)
            || (record.has_no_candidate() && !Canary::CancelPrecedesComparison.is_on())
            || ((record.isr.contains(node) || record.eligible.contains(node))
                && !Canary::DropsNeededCopy.is_on())
    };
    let adding = without(target, &before);
    let removing: Vec<NodeId> = without(&record.replicas, target)
        .into_iter()
        .filter(needed)
        .collect();
    let replicas: Vec<NodeId> = target.iter().chain(&removing).copied().collect();
    let unwanted = without(&record.replicas, &replicas);
    record.dropping = without(&record.dropping, &replicas);
    record.dropping.extend(unwanted);
    record.isr.retain(|node| replicas.contains(node));
    record.eligible.retain(|node| replicas.contains(node));
    if !adding.is_empty() || !removing.is_empty() {
        record.before = origin;
    }
    (record.replicas, record.adding, record.removing) = (replicas, adding, removing);
}

/// Removes the old replicas once all target replicas are in the ISR.
fn finish_reassignment(record: &mut PartitionRecord) {
    let target = target_of(record);
    let is_caught_up = target.iter().all(|node| record.isr.contains(node));
    // An old replica may be the only voter with every committed record.
    if !record.is_moving() || !is_caught_up || record.has_voters() {
        return;
    }
    record.adding.clear();
    record.before.clear();
    let removed = std::mem::take(&mut record.removing);
    record.dropping.retain(|node| !target.contains(node));
    record.dropping.extend(removed);
    record.isr.retain(|node| target.contains(node));
    record.eligible.retain(|node| target.contains(node));
    record.replicas = target;
}

/// The replicas that remain when the reassignment finishes.
pub(in crate::controller) fn target_of(record: &PartitionRecord) -> Vec<NodeId> {
    let retained = record
        .replicas
        .iter()
        .filter(|node| !record.removing.contains(node));
    retained.copied().collect()
}

fn choose_leader(
    record: &mut PartitionRecord,
    at: PartitionId,
    brokers: &Brokers,
    inputs: &PartitionInputs<'_>,
    min_isr: u32,
    needs_new_epoch: bool,
) {
    let requested = inputs.requested.filter(|_| !inputs.keeps_leader);
    // A clean election among voters will be undone.
    let awaits_comparison = record.leader.is_none() && record.has_voters();
    let retained = record
        .leader
        .filter(|leader| record.isr.contains(leader) && brokers.may_keep_epoch(*leader, at));
    let is_sole_replica = record.replicas.len() == 1;
    let preferred = record.replicas.first().copied().filter(|node| {
        requested == Some(RequestedElection::Preferred)
            && record.isr.contains(node)
            && brokers.may_lead(*node, at)
    });
    match (retained, preferred.filter(|node| brokers.may_relieve(*node, at))) {
        (Some(leader), Some(node)) if leader != node => start_epoch(record, Some(node)),
        (Some(leader), _)
            if (inputs.keeps_leader || !brokers.is_shutting_down(leader))
                && (is_sole_replica || brokers.is_replica_online(leader, at)) =>
        {
            if needs_new_epoch {
                start_epoch(record, Some(leader));
            }
        }
        (retained, _) => {
            let mut unverified = record.eligible.clone();
            unverified.retain(|node| brokers.is_unverified(*node, at));
            // A broker that awaits admission is elected only if no ISR member is ready, because it needs longer to
            // start serving.
            let live =
                |node: NodeId| brokers.may_lead(node, at) || (is_sole_replica && brokers.may_serve(node, at));
            let arriving = |node: NodeId| brokers.is_arriving(node) && !brokers.has_lost_records(node, at);
            let ready = record.isr.iter().any(|node| live(*node));
            let is_electable =
                |node: NodeId| !unverified.contains(&node) && (live(node) || (!ready && arriving(node)));
            // A leader in controlled shutdown stays until an ISR member can take over.
            if retained.is_none() || record.isr.iter().any(|node| is_electable(*node)) {
                // A new partition begins with its preferred leader, even while the cluster is starting.
                let is_reached =
                    |node: NodeId| live(node) && is_electable(node) && !brokers.is_unreached(node);
                let has_choice = record.leader.is_some() && record.isr.iter().any(|node| is_reached(*node));
                elect(
                    record,
                    |node| {
                        if has_choice { is_reached(node) } else { is_electable(node) }
                    },
                    min_isr,
                );
            }
        }
    }
    // An unclean election is the last resort. Its winner may have been reassigned away since it reported.
    if let Some(RequestedElection::Unclean(node)) = requested
        && (record.leader.is_none() || awaits_comparison)
        && record.replicas.contains(&node)
        && brokers.may_serve(node, at)
    {
        record.keep_only_isr();
        record.isr = vec![node];
        start_epoch(record, Some(node));
        record.unclean = true;
    }
}

/// Elects the first `is_electable` ISR member in assignment order; else the first `is_electable` eligible replica,
/// which becomes the whole ISR; else no leader. The leader epoch rises unless the partition was and stays leaderless.
pub fn elect(record: &mut PartitionRecord, is_electable: impl Fn(NodeId) -> bool, min_isr: u32) {
    let first = |nodes: &[NodeId]| {
        let mut assigned = record.replicas.iter().copied();
        assigned.find(|node| nodes.contains(node) && is_electable(*node))
    };
    match (first(&record.isr), first(&record.eligible)) {
        (Some(node), _) => start_epoch(record, Some(node)),
        (None, Some(node)) => {
            set_isr(record, vec![node], min_isr);
            start_epoch(record, Some(node));
        }
        (None, None) if record.leader.is_some() => start_epoch(record, None),
        (None, None) => {}
    }
}

/// Sets the leader and starts a new leader epoch.
pub(super) fn start_epoch(record: &mut PartitionRecord, leader: Option<NodeId>) {
    record.leader = leader;
    record.leader_epoch += 1;
    (record.unclean, record.truncated) = (false, false);
}

/// Makes a leader that stays the only candidate, in an epoch that begins with the truncation of its tail.
pub(super) fn elect_to_truncate(record: &PartitionRecord, next: &mut PartitionRecord) {
    let Some(leader) = next.leader.filter(|_| next.leader == record.leader) else {
        return;
    };
    if !Canary::TruncationKeepsCandidates.is_on() {
        next.keep_only_isr();
        next.isr = vec![leader];
    }
    start_epoch(next, Some(leader));
    (next.unclean, next.truncated) = (true, true);
    next.partition_epoch = record.partition_epoch + 1;
}
