//! Computes the new records of a dirty chunk.

use ringfence_protocol::timeline;

use super::rules::{PartitionInputs, next_record};
use super::survivors::sole_survivor;
use super::{Context, Elections, Requests, causes, quorum};
use crate::controller::displaced::DisplacedReplica;
use crate::controller::move_history::MoveHistory;
use crate::controller::partition_machine::PartitionStage;
use crate::controller::replica_machine::ReplicaStage;
use crate::controller::{ChunkId, ElectionCause, StoredTopic, chunk_of};
use crate::metadata::Version;
use crate::metadata::records::{CHUNK, PartitionRecord};
use crate::replica::safety_stop::stays_unclean;
use crate::stats::timeline::change_between;
use crate::{NodeId, PartitionId};

/// The new records of a chunk, which count once they are committed.
#[derive(Debug, Default)]
pub(in crate::controller) struct Decision {
    pub(in crate::controller) chunk: ChunkId,
    /// The version that they were computed from.
    pub(in crate::controller) version: Version,
    pub(in crate::controller) records: Vec<PartitionRecord>,
    pub(in crate::controller) moved: MoveHistory,
    pub(in crate::controller) displaced: Vec<DisplacedReplica>,
    /// The cause of each election in it.
    pub(in crate::controller) elections: Vec<ElectionCause>,
    pub(in crate::controller) timeline: Vec<(PartitionId, timeline::Change)>,
    /// Replicas that brokers have deleted. They report that only once, so it must survive a rejected write.
    dropped: Vec<(PartitionId, Vec<NodeId>)>,
}

/// A partition as it is committed.
#[derive(Clone, Copy)]
struct Committed<'a> {
    at: PartitionId,
    record: &'a PartitionRecord,
    stored: &'a StoredTopic,
}

impl Elections {
    /// `None` if nothing changes. While `awaits_copies` after a restore, a late copy may have other replicas, so even a move
    /// to the present ones is a change.
    pub(in crate::controller) fn decide(
        &mut self,
        cx: &mut Context<'_>,
        chunk: ChunkId,
        awaits_copies: bool,
    ) -> Option<Decision> {
        self.dirty.remove(&chunk);
        self.expansions.on_decided(chunk);
        let confirmed = self.survivors.take_confirmed(chunk);
        let (topic, number) = chunk;
        let stored = cx.topics.get(&topic)?;
        let old = stored
            .topic
            .partitions
            .chunks(CHUNK as usize)
            .nth(number as usize)?;
        let mut decision = Decision {
            chunk,
            version: stored.chunks[number as usize],
            records: Vec::with_capacity(old.len()),
            moved: stored.moved.of_chunk(number),
            ..Decision::default()
        };
        for (index, record) in (number * CHUNK..).zip(old) {
            let at = PartitionId { topic, index };
            let (partition, requests) = (
                Committed { at, record, stored },
                self.requests.remove(&at).unwrap_or_default(),
            );
            let next = self.next_record(cx, partition, &requests, &confirmed);
            decision.add(cx, partition, requests, next);
        }
        let is_changed = decision
            .records
            .iter()
            .zip(old)
            .any(|(new, old)| !new.is_same(old))
            || decision.displaced != stored.displaced.of_chunk(number)
            || (awaits_copies && decision.moved != stored.moved.of_chunk(number));
        is_changed.then_some(decision)
    }

    /// The store has rejected the decision, and changed nothing.
    pub(in crate::controller) fn on_rejected(&mut self, decision: Decision) {
        self.dirty.insert(decision.chunk);
        for (at, nodes) in decision.dropped {
            self.request(at).dropped.extend(nodes);
        }
    }

    /// `confirmed` are the brokers that may become sole survivors.
    fn next_record(
        &mut self,
        cx: &mut Context<'_>,
        Committed { at, record, stored }: Committed<'_>,
        requests: &Requests,
        confirmed: &[NodeId],
    ) -> PartitionRecord {
        let (isr_request, settings) = (requests.isr_change.as_ref(), &stored.topic.settings);
        if let Some(claim) = isr_request.filter(|it| it.is_unverified_claim(record, at, cx.brokers)) {
            self.unreadable_leaders
                .on_claim(record, at, claim.from, cx.brokers);
        }
        self.removals.on_deleted(cx.now, at, record, &requests.dropped);
        let inputs = PartitionInputs {
            floor: cx.restore.floor(),
            isr_request,
            requested: (requests.election)
                .or(self.quorums.deferred(at))
                .or(self.handovers.requested(at, record)),
            readmits: requests
                .target
                .as_ref()
                .is_some_and(|it| self.removals.readmits(at, record, it)),
            keeps_leader: false,
            keeps_quorum: self.quorums.has_objection(cx.now, at)
                || quorum::may_miss_objection(record, cx.brokers, cx.term_age_ns),
            unreadable: self.unreadable_leaders.get(at),
            displaced: stored.displaced.of_partition(at.index),
            dropped: &requests.dropped,
            awaited: Some(cx.restore.awaited()),
            target: requests.target.as_deref(),
            verdict: requests.verdict.as_ref(),
        };
        let next = next_record(record, at, settings, cx.brokers, &inputs);
        let mut next = self
            .await_handover(cx, Committed { at, record, stored }, &inputs, &next)
            .unwrap_or(next);
        if let Some(node) = sole_survivor(record, &next, &inputs).filter(|node| !confirmed.contains(node)) {
            self.survivors.postpone(chunk_of(at), node);
            cx.sessions.request_heartbeat(node);
            next.clone_from(record);
        }
        if requests.truncates && stored.topic.condemned_from(at.index).is_some() {
            super::rules::elect_to_truncate(record, &mut next);
        }
        self.quorums.track(cx.now, at, (record, &next), &inputs);
        self.unreadable_leaders.track(at, &next);
        self.track_leaderless(cx, at, &next, settings);
        next
    }

    /// Returns the record without the election in `next`, if that is planned and the leader is not ready yet.
    fn await_handover(
        &mut self,
        cx: &Context<'_>,
        Committed { at, record, stored }: Committed<'_>,
        inputs: &PartitionInputs<'_>,
        next: &PartitionRecord,
    ) -> Option<PartitionRecord> {
        let planned = record
            .leader
            .filter(|it| next.leader != Some(*it))
            .and_then(|leader| {
                let inputs = PartitionInputs {
                    keeps_leader: true,
                    ..inputs.clone()
                };
                let kept = next_record(record, at, &stored.topic.settings, cx.brokers, &inputs);
                let (kept, successor) = match next.leader {
                    _ if kept.leader != Some(leader) => return None,
                    Some(successor) if !kept.has_voters() => (kept, successor),
                    Some(_) => return None,
                    None => quorum::end_for_eviction(record, kept, at, cx.brokers)?,
                };
                kept.isr
                    .contains(&successor)
                    .then_some((kept, [leader, successor]))
            });
        let Some((kept, nodes)) = planned else {
            self.handovers.withdraw(at, record);
            return None;
        };
        // The leader may need a new epoch for another reason. It then hands that one over.
        (!self.handovers.permits(cx, (at, &kept), nodes, inputs.requested)).then_some(kept)
    }
}

impl Decision {
    fn add(
        &mut self,
        cx: &mut Context<'_>,
        Committed { at, record, stored }: Committed<'_>,
        requests: Requests,
        next: PartitionRecord,
    ) {
        let (topic, index) = (&stored.topic, at.index);
        if requests.target.is_some() {
            self.moved.note(index, cx.term);
        }
        if let Some(wrong) = illegal_transition(record, &next) {
            tracing::error!(topic = %topic.name, index, wrong, ?record, ?next, "illegal partition state transition");
            cx.metrics.illegal_transitions += 1;
            return self.records.push(record.clone());
        }
        // The candidates of a record from a backup prove nothing.
        if record.leader_epoch >= cx.restore.floor() {
            self.displaced.extend(
                stored
                    .displaced
                    .after(at, (record, &next), &topic.settings, cx.brokers),
            );
        }
        self.elections
            .extend(ElectionCause::of(record, &next, at, cx.brokers));
        if let Some(mut change) = change_between(record, &next, 0) {
            change.cause = Some(causes::explain(
                record,
                &next,
                at,
                cx.brokers,
                requests.isr_change.as_ref(),
            ));
            self.timeline.push((at, change));
        }
        if !requests.dropped.is_empty() {
            self.dropped.push((at, requests.dropped));
        }
        // Set last, because the metrics and the timeline report only whether this election is unclean.
        let unclean = next.unclean || stays_unclean(record, topic);
        let truncated = if next.unclean { next.truncated } else { unclean && record.truncated };
        self.records.push(PartitionRecord {
            unclean,
            truncated,
            ..next
        });
    }
}

/// Describes a transition that the state machines forbid, which would be a controller bug.
fn illegal_transition(record: &PartitionRecord, next: &PartitionRecord) -> Option<String> {
    if record.is_same(next) {
        return None;
    }
    let (from, to) = (PartitionStage::of(record), PartitionStage::of(next));
    // A new partition stays `New` if its only broker dies before the first election; that record must still be written.
    if from != to && !from.may_become(to) {
        return Some(format!("from {from:?} to {to:?}"));
    }
    let copies = [&record.replicas, &record.dropping, &next.replicas, &next.dropping];
    copies.into_iter().flatten().find_map(|node| {
        let (from, to) = (ReplicaStage::of(record, *node), ReplicaStage::of(next, *node));
        (!from.may_reach(to)).then(|| format!("node {node} from {from:?} to {to:?}"))
    })
}
