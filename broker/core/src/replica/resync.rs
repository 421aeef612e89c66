//! Decides when a failed replica may be deleted for a resync.
//!
//! A failed replica still serves repair reads, and the leader may have damage that nobody has found yet. If the leader
//! is alone in the ISR, deleting the replica could therefore destroy the only intact copy of committed records. The
//! replica first reads those records from the leader. That makes the leader find its damage and repair it. The leader's
//! cache could hide damage from those reads, so the first one makes the leader scrub its log.
//!
//! Whatever the size of the ISR, the leader must first show that it has the replica's [`LastCommitted`] record.
//!
//! A failed replica does not fetch, so no leader learns its offset while it waits.

use std::collections::BTreeMap;

use ringfence_engine::formats::batch;
use ringfence_engine::store::PartitionView;
use ringfence_protocol::native::FetchedPartition;

use crate::metadata::records::PartitionRecord;
use crate::replica::failed::is_replaceable;
use crate::replica::safety_stop::{Evidence, LastCommitted};
use crate::{BufSlice, Canary, LeaderEpoch, MonoTime, NodeId, Now, Offset, PartitionId, TopicId, WireError};

/// The pauses after a read has shown that the leader lacks records, and after one has failed.
const LACKING_PAUSE_MS: u64 = 5_000;
const BACKOFF_MS: u64 = 500;

/// What the shard must do for a deferred deletion.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ResyncStep {
    Wait,
    /// Send a repair read to the leader.
    Read {
        leader: NodeId,
        offset: Offset,
        /// The epoch of the failed replica, in the read that the leader must scrub for.
        scrub_for: Option<LeaderEpoch>,
    },
    /// Delete the replica for these control commands.
    Delete(Vec<u64>),
    /// Complete these control commands without deleting anything.
    Cancel(Vec<u64>),
}

/// How far a leader has been read.
#[derive(Debug)]
struct Verification {
    leader: NodeId,
    next: Offset,
    /// Monotonic time of the next read; never while one is awaited.
    due: MonoTime,
    has_failed: bool,
    is_scrubbed: bool,
    has_last_committed: bool,
}

#[derive(Debug, Default)]
struct Deferred {
    commands: Vec<u64>,
    /// A deletion arrives before the metadata that caused it.
    has_metadata: bool,
    last_committed: Option<LastCommitted>,
    verification: Option<Verification>,
}

/// The failed replicas of a shard whose deletion has been requested.
#[derive(Debug, Default)]
pub(crate) struct ResyncGuard {
    deferred: BTreeMap<PartitionId, Deferred>,
}

impl ResyncGuard {
    /// Defers the deletion that a control command requests.
    pub(crate) fn defer(&mut self, id: PartitionId, command: u64) {
        let deferred = self.deferred.entry(id).or_default();
        deferred.commands.push(command);
        deferred.has_metadata = false;
    }

    /// Notes that a topic's metadata was replaced or removed.
    pub(crate) fn on_metadata(&mut self, topic: TopicId) {
        let of_topic = self.deferred.iter_mut().filter(|(id, _)| id.topic == topic);
        of_topic.for_each(|(_, deferred)| deferred.has_metadata = true);
    }

    /// Sets the record that the leader must have before the deletion.
    pub(crate) fn protect(&mut self, id: PartitionId, last: Option<LastCommitted>) {
        if let Some(deferred) = self.deferred.get_mut(&id) {
            deferred.last_committed = last.filter(|_| !Canary::ResyncSkipsComparison.is_on());
        }
    }

    pub(crate) fn on_timeout(&mut self, id: PartitionId) {
        let verification = self.deferred.get_mut(&id).and_then(|it| it.verification.as_mut());
        if let Some(verification) = verification.filter(|it| it.due == MonoTime::MAX) {
            verification.due = MonoTime::ZERO;
        }
    }

    pub(crate) fn partitions(&self) -> Vec<PartitionId> {
        self.deferred.keys().copied().collect()
    }

    /// Decides the next step for the replica of node `me`.
    pub(crate) fn poll(
        &mut self,
        now: Now,
        (id, me): (PartitionId, NodeId),
        record: Option<&PartitionRecord>,
        view: Option<PartitionView>,
    ) -> ResyncStep {
        let Some(deferred) = self.deferred.get_mut(&id).filter(|it| it.has_metadata) else {
            return ResyncStep::Wait;
        };
        let step = deferred.next_step(now, me, record, view);
        if matches!(step, ResyncStep::Delete(_) | ResyncStep::Cancel(_)) {
            self.deferred.remove(&id);
        }
        step
    }

    /// Handles the response to a [`ResyncStep::Read`]. Returns the result if it was for the last committed record.
    pub(crate) fn on_response(
        &mut self,
        now: Now,
        from: NodeId,
        part: &FetchedPartition<BufSlice>,
    ) -> Option<Evidence> {
        let deferred = self.deferred.get_mut(&part.partition)?;
        let verification = deferred.verification.as_mut().filter(|it| it.leader == from)?;
        if let Some(last) = deferred
            .last_committed
            .filter(|_| !verification.has_last_committed)
        {
            let evidence = last.compare(part);
            match evidence {
                Evidence::Matches => {
                    (verification.has_last_committed, verification.due) = (true, MonoTime::ZERO);
                }
                Evidence::Inconclusive => verification.due = now.instant().after_ms(BACKOFF_MS),
                Evidence::Lacks => verification.due = now.instant().after_ms(LACKING_PAUSE_MS),
            }
            return Some(evidence);
        }
        if let Some(next) = verified_end(part, verification.next) {
            (verification.next, verification.due) = (next, MonoTime::ZERO);
            verification.is_scrubbed = true;
            return None;
        }
        verification.due = now.instant().after_ms(BACKOFF_MS);
        if part.error == Some(WireError::DamagedRange)
            && !std::mem::replace(&mut verification.has_failed, true)
        {
            tracing::warn!(
                partition = %part.partition, leader = from.0, offset = verification.next.0,
                "keeping a failed replica until its leader has repaired damaged records"
            );
        }
        None
    }
}

impl Deferred {
    fn next_step(
        &mut self,
        now: Now,
        me: NodeId,
        record: Option<&PartitionRecord>,
        view: Option<PartitionView>,
    ) -> ResyncStep {
        let commands = &mut self.commands;
        // A deleted topic has a command of its own, and an unknown one keeps its files.
        let Some(record) = record else {
            return ResyncStep::Cancel(std::mem::take(commands));
        };
        let Some(view) = view.filter(|_| record.replicas.contains(&me)) else {
            return ResyncStep::Delete(std::mem::take(commands));
        };
        if view.fenced.is_none() {
            return ResyncStep::Cancel(std::mem::take(commands));
        }
        let Some(leader) = record.leader.filter(|_| is_replaceable(record, me)) else {
            return ResyncStep::Wait;
        };
        let current = self.verification.take().filter(|it| it.leader == leader);
        let verification = self.verification.insert(current.unwrap_or(Verification {
            leader,
            next: view.log_start,
            due: MonoTime::ZERO,
            has_failed: false,
            has_last_committed: false,
            is_scrubbed: Canary::ResyncTrustsLeaderCache.is_on(),
        }));
        let unconfirmed = self.last_committed.filter(|_| !verification.has_last_committed);
        let is_needed = unconfirmed.is_some() || (record.isr.len() < 2 && verification.next < view.log_end);
        if !is_needed || Canary::ResyncTrustsLoneLeader.is_on() {
            return ResyncStep::Delete(std::mem::take(commands));
        }
        if verification.due > now.instant() {
            return ResyncStep::Wait;
        }
        verification.due = MonoTime::MAX;
        ResyncStep::Read {
            leader,
            offset: unconfirmed.map_or(verification.next, |last| last.offset),
            scrub_for: (unconfirmed.is_none() && !verification.is_scrubbed).then_some(view.epoch),
        }
    }
}

/// The offset up to which a response shows the leader's log to be readable, if that is beyond `next`.
fn verified_end(part: &FetchedPartition<BufSlice>, next: Offset) -> Option<Offset> {
    match part.error {
        None => {
            let batches =
                || batch::batches(part.records.first().map_or(&[], |piece| piece)).map_while(Result::ok);
            let covers = batches().next()?.0.base_offset <= next;
            Some(batches().last()?.0.next_offset()).filter(|end| covers && *end > next)
        }
        Some(WireError::OffsetOutOfRange) => match (part.log_start, part.high_watermark) {
            (Some(start), _) if start > next => Some(start),
            // The response to an earlier read.
            (_, Some(committed)) if committed > next => None,
            // No committed record is left.
            _ => Some(Offset(u64::MAX)),
        },
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::error::FenceReason;

    use super::*;

    const ID: PartitionId = PartitionId {
        topic: TopicId([7; 16]),
        index: 0,
    };
    const FAILED: PartitionView = PartitionView {
        log_start: Offset(10),
        log_end: Offset(50),
        durable_end: Offset(50),
        high_watermark: Offset(50),
        epoch: LeaderEpoch(1),
        fenced: Some(FenceReason::Damaged),
    };

    fn at(ms: u64) -> Now {
        Now {
            mono: ms * 1_000_000,
            wall_ms: 0,
        }
    }

    fn record(isr: &[u32]) -> PartitionRecord {
        PartitionRecord {
            leader: isr.first().copied().map(NodeId),
            replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
            isr: isr.iter().copied().map(NodeId).collect(),
            ..PartitionRecord::single(NodeId(1), LeaderEpoch(2))
        }
    }

    fn guard() -> ResyncGuard {
        let mut guard = ResyncGuard::default();
        guard.defer(ID, 9);
        assert_eq!(poll(&mut guard, 0, &[1, 2]), ResyncStep::Wait);
        guard.on_metadata(ID.topic);
        guard
    }

    fn poll(guard: &mut ResyncGuard, ms: u64, isr: &[u32]) -> ResyncStep {
        guard.poll(at(ms), (ID, NodeId(3)), Some(&record(isr)), Some(FAILED))
    }

    fn read(leader: u32, offset: u64) -> ResyncStep {
        ResyncStep::Read {
            leader: NodeId(leader),
            offset: Offset(offset),
            scrub_for: (offset == FAILED.log_start.0).then_some(FAILED.epoch),
        }
    }

    fn out_of_range(start: u64, committed: u64) -> FetchedPartition<BufSlice> {
        FetchedPartition {
            log_start: Some(Offset(start)),
            high_watermark: Some(Offset(committed)),
            ..FetchedPartition::failed(ID, WireError::OffsetOutOfRange)
        }
    }

    #[test]
    fn a_second_isr_member_allows_the_deletion_at_once() {
        let mut guard = guard();
        assert_eq!(poll(&mut guard, 0, &[1, 2]), ResyncStep::Delete(vec![9]));
        assert!(guard.partitions().is_empty());
    }

    #[test]
    fn a_lone_leader_is_read_until_no_committed_record_is_left() {
        let mut guard = guard();
        assert_eq!(poll(&mut guard, 0, &[1]), read(1, 10));
        guard.on_response(
            at(1),
            NodeId(1),
            &FetchedPartition::failed(ID, WireError::DamagedRange),
        );
        assert_eq!(poll(&mut guard, 1, &[1]), ResyncStep::Wait);
        assert_eq!(poll(&mut guard, 1 + BACKOFF_MS, &[1]), read(1, 10));
        guard.on_response(at(600), NodeId(1), &out_of_range(30, 30));
        assert_eq!(poll(&mut guard, 600, &[1]), read(1, 30));
        guard.on_response(at(601), NodeId(1), &out_of_range(30, 30));
        assert_eq!(poll(&mut guard, 601, &[1]), ResyncStep::Delete(vec![9]));
    }

    #[test]
    fn a_new_leader_is_read_from_the_start() {
        let mut guard = guard();
        assert_eq!(poll(&mut guard, 0, &[1]), read(1, 10));
        guard.on_response(at(1), NodeId(1), &out_of_range(30, 40));
        assert_eq!(poll(&mut guard, 1, &[]), ResyncStep::Wait);
        assert_eq!(poll(&mut guard, 2, &[2]), read(2, 10));
        guard.on_response(at(3), NodeId(1), &out_of_range(0, 0));
        assert_eq!(poll(&mut guard, 3, &[2]), ResyncStep::Wait);
    }

    #[test]
    fn a_repaired_replica_and_an_unknown_topic_are_kept() {
        let repaired = PartitionView {
            fenced: None,
            ..FAILED
        };
        for (record, view) in [(Some(record(&[1, 2])), repaired), (None, FAILED)] {
            let step = guard().poll(at(0), (ID, NodeId(3)), record.as_ref(), Some(view));
            assert_eq!(step, ResyncStep::Cancel(vec![9]));
        }
    }
}
