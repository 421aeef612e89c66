//! DeleteRecords and DescribeProducers on the owning shard.
//!
//! As in Kafka (KIP-107), a deletion is acknowledged when the low watermark, the lowest log start of the live replicas,
//! has reached its offset. Replicas that a clean election may choose count even while they are down, and the others
//! only for a short time. A retriable error leaves the outcome open. A tiered log first uploads the records, so that the bucket's grace period covers them.

use ringfence_engine::error::CommandError;
use ringfence_engine::store::Store;
use ringfence_protocol::native::{PartitionProducers, ProducerStatus, RecordDeletion, RecordsDeleted};

use super::partitions::Partitions;
use super::{Shard, StoreCall, Task};
use crate::listener::call::CallRef;
use crate::mailbox::step::Outbox;
use crate::tier::Tail;
use crate::util::table::Table;
use crate::work::{ProducersResult, WorkResult};
use crate::{Canary, LeaderEpoch, MonoTime, Now, Offset, PartitionId, WireError};

/// The deletions of one request.
#[derive(Debug)]
pub(super) struct DeleteRecordsTask {
    call: CallRef,
    deadline: MonoTime,
    left: usize,
    parts: Vec<DeleteRecordsPart>,
}

#[derive(Debug)]
struct DeleteRecordsPart {
    /// Index in the request.
    index: u32,
    /// The low watermark to wait for.
    target: Offset,
    /// A timeout error until the part completes.
    result: RecordsDeleted,
    upload: Option<AwaitedUpload>,
}

/// How long a deletion waits for an upload that is stuck.
const UPLOAD_PATIENCE_MS: u64 = 2_000;

#[derive(Debug, Clone, Copy)]
struct AwaitedUpload {
    epoch: LeaderEpoch,
    /// The offset that was to be uploaded next when the wait began.
    first: Offset,
    gives_up_at: MonoTime,
}

impl Shard {
    pub(super) fn begin_delete_records(
        &mut self,
        now: Now,
        call: CallRef,
        deadline: MonoTime,
        deletions: Vec<(u32, RecordDeletion)>,
        out: &mut Outbox,
    ) {
        let targets: Vec<Result<Offset, WireError>> = deletions
            .iter()
            .map(|(_, deletion)| {
                let state = self.leading(deletion.partition, None)?;
                let leader = state.leader().ok_or(WireError::LeaderNotAvailable)?;
                // It could no longer upload the records first.
                if state.is_tiered() && self.is_stopping() {
                    return Err(WireError::NotLeaderOrFollower);
                }
                // It would outlast the drill.
                let mark = self
                    .metadata
                    .topic(deletion.partition.topic)
                    .and_then(|it| it.state.mark.as_ref());
                if mark.is_some_and(|it| it.drill().is_some()) {
                    return Err(WireError::InvalidTopic);
                }
                Ok(deletion.before.unwrap_or(leader.high_watermark()))
            })
            .collect();
        let parts = deletions
            .iter()
            .zip(&targets)
            .map(|((index, deletion), target)| DeleteRecordsPart {
                index: *index,
                target: target.unwrap_or_default(),
                result: RecordsDeleted::failed(deletion.partition, WireError::RequestTimedOut),
                upload: None,
            });
        let task = self.tasks.insert(Task::DeleteRecords(DeleteRecordsTask {
            call,
            deadline,
            left: deletions.len(),
            parts: parts.collect(),
        }));
        self.deadlines.insert((deadline, task));
        for (part, ((_, deletion), target)) in (0u32..).zip(deletions.into_iter().zip(targets)) {
            match target {
                Ok(before) if self.await_upload(now, (deletion.partition, task, part), before) => {}
                Ok(before) => self.raise_starts(now, (task, part), deletion.partition, before, out),
                Err(error) => self.settle_deletion(now, task, part, Err(error), out),
            }
        }
    }

    /// Parks a deletion of records that the bucket is yet to get. Returns whether it does.
    fn await_upload(&mut self, now: Now, (id, task, part): (PartitionId, u64, u32), before: Offset) -> bool {
        let leader = self.partitions.get(&id).and_then(|it| it.leader());
        let Some(leader) =
            leader.filter(|it| before <= it.high_watermark() && !Canary::TrimSkipsUpload.is_on())
        else {
            return false;
        };
        let Some(first) = self.tier.flush(&self.store, &self.metadata, id, before).next() else {
            return false;
        };
        let upload = AwaitedUpload {
            epoch: leader.epoch(),
            first,
            gives_up_at: now.instant().after_ms(UPLOAD_PATIENCE_MS),
        };
        set_upload(&mut self.tasks, task, part, Some(upload));
        self.follower_sessions.parked_deletions.insert((id, task, part))
    }

    /// `Err` if this leader can no longer delete the records.
    fn tail_of(&mut self, id: PartitionId, before: Offset, upload: AwaitedUpload) -> Result<Tail, WireError> {
        if self.leading(id, Some(upload.epoch)).is_ok() && !self.is_stopping() {
            Ok(self.tier.flush(&self.store, &self.metadata, id, before))
        } else {
            Err(WireError::NotLeaderOrFollower)
        }
    }

    fn check_upload(
        &mut self,
        now: Now,
        (id, task, part): (PartitionId, u64, u32),
        (before, upload): (Offset, AwaitedUpload),
        out: &mut Outbox,
    ) {
        let tail = self.tail_of(id, before, upload);
        match tail {
            Ok(Tail::Uploading(_)) => {
                let gives_up_at = now.instant().after_ms(UPLOAD_PATIENCE_MS);
                return set_upload(
                    &mut self.tasks,
                    task,
                    part,
                    Some(AwaitedUpload {
                        gives_up_at,
                        ..upload
                    }),
                );
            }
            Ok(Tail::Stuck(_) | Tail::InTransaction(_)) if now.instant() < upload.gives_up_at => return,
            _ => set_upload(&mut self.tasks, task, part, None),
        }
        self.follower_sessions.parked_deletions.remove(&(id, task, part));
        match tail {
            Ok(_) => self.raise_starts(now, (task, part), id, before, out),
            Err(error) => self.settle_deletion(now, task, part, Err(error), out),
        }
    }

    /// Raises the start of a tiered log's span, and the local one.
    fn raise_starts(
        &mut self,
        now: Now,
        (task, part): (u64, u32),
        id: PartitionId,
        before: Offset,
        out: &mut Outbox,
    ) {
        if let Some(mut span) = self
            .store
            .remote_span(id)
            .filter(|_| !Canary::DeletionSkipsBucket.is_on())
            && self
                .store
                .view(id)
                .is_some_and(|view| before <= view.high_watermark)
        {
            span.delete_below(before);
            if let Err(error) = self.store.set_remote_span(now, id, span) {
                return self.on_records_deleted(now, (task, part), Err(error), out);
            }
            self.tier.hurry(now, id);
        }
        let token = self.store_calls.insert(StoreCall::DeleteRecords { task, part });
        self.store.set_log_start(now, token, id, before, &mut out.disk);
    }

    /// Handles the result of raising the leader's own log start.
    pub(super) fn on_records_deleted(
        &mut self,
        now: Now,
        (task, part): (u64, u32),
        result: Result<(), CommandError>,
        out: &mut Outbox,
    ) {
        if let Err(error) = result {
            return self.settle_deletion(now, task, part, Err(WireError::from(&error)), out);
        }
        if let Some(id) = part_of(&self.tasks, task, part).map(|part| part.result.partition) {
            self.follower_sessions.parked_deletions.insert((id, task, part));
            self.check_delete_records(now, (id, task, part), out);
        }
    }

    /// Checks a partition's parked deletions after a follower reported its log start.
    pub(super) fn wake_deletions(&mut self, now: Now, id: PartitionId, out: &mut Outbox) {
        let parked = self
            .follower_sessions
            .parked_deletions
            .range((id, 0, 0)..=(id, u64::MAX, u32::MAX));
        for parked in parked.copied().collect::<Vec<_>>() {
            self.check_delete_records(now, parked, out);
        }
    }

    /// Checks all parked deletions for other ends of their wait: a dead follower, a leader change, a deleted topic, a
    /// shutdown.
    pub(super) fn review_deletions(&mut self, now: Now, out: &mut Outbox) {
        for parked in self.follower_sessions.parked_deletions.clone() {
            self.check_delete_records(now, parked, out);
        }
    }

    fn check_delete_records(
        &mut self,
        now: Now,
        (id, task, part): (PartitionId, u64, u32),
        out: &mut Outbox,
    ) {
        let Some((target, upload)) = part_of(&self.tasks, task, part).map(|it| (it.target, it.upload)) else {
            return;
        };
        if let Some(upload) = upload {
            return self.check_upload(now, (id, task, part), (target, upload), out);
        }
        let result = match self.low_watermark(now, id, target) {
            // During shutdown the followers' reports are rejected, so the wait could not end.
            Ok(low) if low < target && self.is_stopping() => Err(WireError::NotLeaderOrFollower),
            Ok(low) if low < target => return,
            result => result,
        };
        debug_assert!(
            result.err().is_none_or(WireError::retriable),
            "the leader has deleted the records"
        );
        if self.follower_sessions.parked_deletions.remove(&(id, task, part)) {
            self.settle_deletion(now, task, part, result, out);
        }
    }

    fn low_watermark(&mut self, now: Now, id: PartitionId, target: Offset) -> Result<Offset, WireError> {
        let is_tiered = self.leading(id, None)?.is_tiered()
            && !Canary::DeletionSkipsBucket.is_on()
            && !(Canary::StoppingLeaderAcksTrim.is_on() && self.is_stopping());
        let leader = self.partitions.get_mut(&id).and_then(|it| it.leader_mut());
        let topic = self.metadata.topic(id.topic);
        let record = topic.and_then(|topic| topic.partitions.get(id.index as usize));
        let (Some(leader), Some(record), Some(own)) = (leader, record, self.store.durable_log_start(id))
        else {
            return Err(WireError::UnknownTopicOrPartition);
        };
        if Canary::TrimAckedByLeaderAlone.is_on() {
            return Ok(own);
        }
        let (now, lag) = (
            now.instant(),
            self.limits.replica_lag_ms.saturating_mul(1_000_000),
        );
        // The manifest must have it too: a restore knows nothing else.
        let stored = is_tiered.then(|| self.tier.stored_start(id));
        let mut low = own.min(stored.unwrap_or(own));
        for &node in record
            .replicas
            .iter()
            .filter(|it| **it != self.metadata.node().node)
        {
            let remote = stored.and(leader.log_starts.remote_of(node));
            let with_remote = |local: Offset| local.min(remote.unwrap_or(local));
            if leader.waits_for(node) || record.eligible.contains(&node) {
                low = low.min(with_remote(leader.log_starts.of(node)));
            } else if self.metadata.brokers().contains_key(&node) && !leader.is_start_stuck(now, node, lag) {
                let reached = with_remote(leader.log_starts.deleted_by(node));
                if leader.log_starts.awaits_outsider(now, node, reached, target) {
                    low = low.min(reached);
                }
            }
        }
        Ok(low)
    }

    pub(super) fn settle_deletion(
        &mut self,
        now: Now,
        key: u64,
        part: u32,
        low: Result<Offset, WireError>,
        out: &mut Outbox,
    ) {
        let Some(Task::DeleteRecords(task)) = self.tasks.get_mut(key) else {
            return;
        };
        let Some(DeleteRecordsPart { result, target, .. }) = task.parts.get_mut(part as usize) else {
            return;
        };
        let own = self.store.view(result.partition).map(|view| view.log_start);
        let visible = |local| {
            self.partitions
                .get(&result.partition)?
                .visible_start(&self.tier, &self.store, local)
        };
        let start = low.ok().or(own).and_then(visible).or(low.ok().map(|_| *target));
        (result.error, result.log_start) = (low.err(), start);
        task.left -= 1;
        if task.left == 0 {
            self.finish_delete_records(now, key, out);
        }
    }

    /// Responds; partitions without a result have timed out.
    pub(super) fn finish_delete_records(&mut self, now: Now, key: u64, out: &mut Outbox) {
        let Some(Task::DeleteRecords(task)) = self.tasks.remove(key) else {
            return;
        };
        self.deadlines.remove(&(task.deadline, key));
        for (number, part) in (0u32..).zip(&task.parts) {
            let id = part.result.partition;
            self.follower_sessions.parked_deletions.remove(&(id, key, number));
            // A bucket that hangs must not keep a disk full. While uploads advance, the deletion is left to the client's retry.
            if let Some(upload) = part.upload
                && let Ok(tail) = self.tail_of(id, part.target, upload)
                && tail.next().is_none_or(|next| next == upload.first)
            {
                self.raise_starts(now, (key, number), id, part.target, out);
            }
        }
        let results = task.parts.into_iter().map(|part| (part.index, part.result));
        self.finish(now, task.call, WorkResult::DeleteRecords(results.collect()), out);
    }

    pub(super) fn describe_producers(
        &mut self,
        now: Now,
        call: CallRef,
        partitions: Vec<(u32, PartitionId)>,
        out: &mut Outbox,
    ) {
        let responses = partitions.into_iter().map(|(index, partition)| {
            let response = match self.leading(partition, None) {
                Err(error) if !is_following(&self.partitions, partition) => {
                    PartitionProducers::failed(partition, error)
                }
                _ => PartitionProducers {
                    partition,
                    error: None,
                    producers: producer_states(&self.store, partition),
                },
            };
            let participants = self
                .store
                .participants(partition)
                .filter(|_| response.error.is_none());
            let extra = participants.map(|(id, participant)| (id, *participant)).collect();
            (
                index,
                ProducersResult {
                    producers: response,
                    participants: extra,
                },
            )
        });
        let responses = responses.collect();
        self.finish(now, call, WorkResult::Producers(responses), out);
    }
}

fn is_following(partitions: &Partitions, partition: PartitionId) -> bool {
    let state = partitions.get(&partition);
    state.is_some_and(|state| state.follower().is_some())
}

fn producer_states(store: &Store, partition: PartitionId) -> Vec<ProducerStatus> {
    let known = store.producers(partition);
    let mut known: Vec<ProducerStatus> = known
        .map(|(id, producer)| ProducerStatus {
            producer_id: id,
            producer_epoch: producer.epoch,
            last_sequence: producer.batches().last().map_or(-1, |batch| batch.last_sequence),
            last_ms: producer.last_ms,
        })
        .collect();
    known.sort_unstable_by_key(|producer| producer.producer_id);
    known
}

fn set_upload(tasks: &mut Table<Task>, task: u64, part: u32, upload: Option<AwaitedUpload>) {
    if let Some(Task::DeleteRecords(task)) = tasks.get_mut(task) {
        task.parts[part as usize].upload = upload;
    }
}

fn part_of(tasks: &Table<Task>, task: u64, part: u32) -> Option<&DeleteRecordsPart> {
    match tasks.get(task)? {
        Task::DeleteRecords(task) => task.parts.get(part as usize),
        _ => None,
    }
}
