//! Produce on the owning shard: validate, append, wait for the requested acks, respond.

use std::sync::Arc;

use ringfence_engine::batch;
use ringfence_engine::error::AppendError;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::store::{AppendRequest, Appended};
use ringfence_engine::types::{LeaderEpoch, Now, PartitionId};
use ringfence_engine::validation::{Outcome, Rejection, Rules, Validated};

use super::transactions::{GatedWrite, HeldWrite};
use super::{Shard, StoreCall, Task};
use crate::core::call::CallRef;
use crate::core::event::Outbox;
use crate::core::in_doubt::{InDoubt, SESSION_EXPIRED};
use crate::core::transaction::{Applicant, Participation, TransactionResponse};
use crate::core::work::{ErrorDetails, ProduceResult, WorkResult, Writer};
use crate::protocol::error::WireError;
use crate::protocol::group_error::GroupError;
use crate::protocol::native::{Acks, ProduceBatch};

const AWAITS_REPAIR: &str =
    "the sequence cannot be checked until damaged records are repaired; try again, and start all replicas";

/// Batches of one request that are appended here.
#[derive(Debug)]
pub(super) struct ProduceTask {
    call: CallRef,
    writer: Writer,
    acks: Acks,
    deadline: u64,
    /// Parts without a result, and registrations that parts wait for.
    left: usize,
    parts: Vec<ProducePart>,
}

#[derive(Debug)]
struct ProducePart {
    /// Index in the request.
    index: u32,
    partition: PartitionId,
    /// Producer and sequence of an idempotent batch.
    producer: Option<(i64, i32)>,
    bytes: usize,
    appended: Option<Appended>,
    result: Option<ProduceResult>,
    awaits_registration: bool,
}

impl ProduceTask {
    pub(super) fn new(call: CallRef, deadline: u64, writer: Writer, acks: Acks) -> ProduceTask {
        ProduceTask {
            call,
            writer,
            acks,
            deadline,
            left: 0,
            parts: Vec::new(),
        }
    }

    /// Sets a part's result unless it has one. Returns whether that completed the task.
    fn settle(&mut self, part: u32, result: ProduceResult) -> bool {
        let Some(part) = self
            .parts
            .get_mut(part as usize)
            .filter(|part| part.result.is_none())
        else {
            return false;
        };
        debug_assert!(
            part.appended.is_none() || !result.is_refusal(),
            "{result:?} follows an append"
        );
        part.result = Some(result);
        self.left -= 1;
        self.left == 0
    }
}

/// Producer and sequence of an idempotent batch.
fn producer_of(records: &[u8]) -> Option<(i64, i32)> {
    let header = batch::peek(records).filter(batch::BatchHeader::has_producer)?;
    Some((header.producer_id, header.base_sequence))
}

fn is_transactional(records: &[u8]) -> bool {
    batch::peek(records).is_some_and(|header| header.is_transactional())
}

fn refused(partition: PartitionId, error: WireError, message: String) -> ProduceResult {
    ProduceResult {
        details: ErrorDetails::of(message),
        ..ProduceResult::failed(partition, error)
    }
}

fn not_admitted(partition: PartitionId, error: GroupError) -> ProduceResult {
    ProduceResult {
        not_admitted: Some(error.code),
        ..refused(partition, WireError::InvalidRequest, error.message.to_owned())
    }
}

fn rejection_code(rejection: &Rejection) -> WireError {
    match rejection {
        Rejection::Invalid(error) => error.into(),
        Rejection::Timestamp { .. } | Rejection::TimestampType => WireError::InvalidTimestamp,
        Rejection::ExpandsTooFar | Rejection::TooLargeToCompact | Rejection::TooLargeRecompressed { .. } => {
            WireError::MessageTooLarge
        }
        Rejection::Busy => WireError::Overloaded,
        _ => WireError::InvalidRecord,
    }
}

impl Shard {
    pub(super) fn begin_produce(
        &mut self,
        now: Now,
        mut task: ProduceTask,
        batches: Vec<(u32, ProduceBatch<BufSlice>)>,
        out: &mut Outbox,
    ) {
        task.parts = batches
            .iter()
            .map(|(index, batch)| ProducePart {
                index: *index,
                partition: batch.partition,
                producer: producer_of(&batch.records),
                bytes: batch.records.len(),
                appended: None,
                result: None,
                awaits_registration: false,
            })
            .collect();
        task.left = batches.len();
        let (deadline, acks, writer) = (task.deadline, task.acks, task.writer.clone());
        let key = self.tasks.insert(Task::Produce(task));
        self.deadlines.insert((deadline, key));
        for (part, (_, batch)) in (0u32..).zip(batches) {
            self.begin_append(now, (key, part), &writer, acks, batch, out);
        }
    }

    fn begin_append(
        &mut self,
        now: Now,
        (task, part): (u64, u32),
        writer: &Writer,
        acks: Acks,
        batch: ProduceBatch<BufSlice>,
        out: &mut Outbox,
    ) {
        let partition = batch.partition;
        match self.admit(now, acks, &batch) {
            Ok(epoch) => {
                let token = self.store_calls.insert(StoreCall::Append { task, part, epoch });
                let producer = producer_of(&batch.records);
                let request = AppendRequest {
                    token,
                    partition,
                    epoch,
                    batch: batch.records,
                    begins_anywhere: !writer.starts_at_zero()
                        && producer.is_some_and(|producer| {
                            self.unknown_producers.may_start_at(now.mono, partition, producer)
                        }),
                    is_awaited: true,
                };
                match writer {
                    Writer::Coordinator | Writer::Marker if is_transactional(&request.batch) => {
                        self.count_pending(partition);
                        self.store.append_for_coordinator(now, request, &mut out.disk);
                    }
                    _ => self.validate(now, request, matches!(writer, Writer::Transaction(_)), out),
                }
            }
            Err((error, why)) => {
                let response = refused(partition, error, why.to_owned());
                self.settle_produce(now, task, part, response, out);
            }
        }
    }

    /// Returns the leader epoch in which to append the batch, or an error with an optional message.
    fn admit(
        &self,
        now: Now,
        acks: Acks,
        batch: &ProduceBatch<BufSlice>,
    ) -> Result<LeaderEpoch, (WireError, &'static str)> {
        let plain = |error| (error, "");
        let at = batch.partition;
        let state = self.leading(at, batch.epoch).map_err(plain)?;
        let leader = state.leader().ok_or(plain(WireError::LeaderNotAvailable))?;
        leader.admit(acks).map_err(plain)?;
        if self.may_be_deposed(now, at, leader) {
            return Err((WireError::NotLeaderOrFollower, SESSION_EXPIRED));
        }
        if producer_of(&batch.records).is_some_and(|(id, _)| self.may_restore_batches_of(at, id)) {
            return Err((WireError::Overloaded, AWAITS_REPAIR));
        }
        Ok(leader.epoch())
    }

    fn validation_rules(&mut self, now: Now, partition: PartitionId) -> Rules {
        let time = self.store.wall_time(now);
        let mut rules = Rules::default();
        rules.decompress = self.validates_compressed;
        if let Some(topic) = self.metadata.topic(partition.topic) {
            let (before, after) = topic.settings.timestamp_bounds;
            rules.codec = topic.config.codec();
            rules.is_compacted = topic.config.cleanup().compacts;
            rules.max_recompressed_bytes = topic.settings.max_message_bytes;
            rules.timestamp_type = topic.settings.timestamp_type;
            rules.timestamps = time.earliest().saturating_sub(before)..=time.stamp().saturating_add(after);
        }
        rules
    }

    fn validate(&mut self, now: Now, request: AppendRequest, allows_transaction: bool, out: &mut Outbox) {
        if let Err(error) = self.store.check_append(&request) {
            let response = self.not_appended(request.partition, (&error).into(), error.to_string());
            return self.cancel_append(now, request.token, response, out);
        }
        if let Err(full) = self.producer_memory.admit(now, &self.store, &request) {
            let response = self.not_appended(
                request.partition,
                WireError::Overloaded,
                full.refusal().to_owned(),
            );
            return self.cancel_append(now, request.token, response, out);
        }
        let mut rules = self.validation_rules(now, request.partition);
        rules.allows_transaction = allows_transaction;
        let epoch = request.epoch;
        if let Some(outcome) = self.validator.submit(request, rules) {
            self.on_validated(now, epoch, outcome, out);
        }
    }

    /// Does one turn's slice of validation and appends the batches that passed.
    pub(super) fn pump_validation(&mut self, now: Now, out: &mut Outbox) {
        for outcome in self.validator.run() {
            let Some(&mut StoreCall::Append { epoch, .. }) = self.store_calls.get_mut(outcome.token) else {
                continue;
            };
            // Check leadership again. The store would still take the batch, because a follower's log keeps its epoch
            // until it replicates a newer one.
            if self.leading(outcome.partition, Some(epoch)).is_ok() {
                self.on_validated(now, epoch, outcome, out);
            } else {
                let response = refused(outcome.partition, WireError::NotLeaderOrFollower, String::new());
                self.cancel_append(now, outcome.token, response, out);
            }
        }
    }

    fn on_validated(&mut self, now: Now, epoch: LeaderEpoch, outcome: Outcome, out: &mut Outbox) {
        match outcome.result {
            Ok(validated) if validated.header().is_transactional() => {
                self.await_admission(now, outcome.token, outcome.partition, validated, out);
            }
            Ok(validated) => {
                if let Err(error) =
                    self.check_outside_transaction(outcome.partition, epoch, validated.header())
                {
                    return self.cancel_append(
                        now,
                        outcome.token,
                        not_admitted(outcome.partition, error),
                        out,
                    );
                }
                self.count_pending(outcome.partition);
                self.store.append_validated(now, validated, &mut out.disk);
            }
            Err(why) => {
                let mut response =
                    self.not_appended(outcome.partition, rejection_code(&why), why.to_string());
                response.details.get_or_insert_default().invalid_records = outcome.invalid_records;
                self.cancel_append(now, outcome.token, response, out);
            }
        }
    }

    /// The gate comes last before the store, so that no marker can overtake an admitted batch.
    fn await_admission(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        batch: Validated,
        out: &mut Outbox,
    ) {
        let Some(&StoreCall::Append { task, epoch, .. }) = self.store_calls.get(token) else {
            return;
        };
        let Some(Task::Produce(ProduceTask {
            writer: Writer::Transaction(transaction),
            ..
        })) = self.tasks.get(task)
        else {
            // The request has timed out.
            self.store_calls.remove(token);
            return;
        };
        let key = Participation {
            partition,
            leader_epoch: epoch,
            producer_id: batch.header().producer_id,
        };
        let applicant = Applicant {
            transaction: Arc::clone(transaction),
            producer_epoch: batch.header().producer_epoch,
            write: GatedWrite::Batch(token, Box::new(batch)),
        };
        self.seek_admission(now, key, applicant, out);
    }

    pub(super) fn on_admission(
        &mut self,
        now: Now,
        key: Participation,
        token: u64,
        result: Result<Validated, GroupError>,
        out: &mut Outbox,
    ) {
        let response = match (self.leading(key.partition, Some(key.leader_epoch)), result) {
            (Err(_), _) => refused(key.partition, WireError::NotLeaderOrFollower, String::new()),
            (Ok(_), Ok(batch)) => {
                self.count_pending(key.partition);
                return self.store.append_validated(now, batch, &mut out.disk);
            }
            (Ok(_), Err(error)) => not_admitted(key.partition, error),
        };
        self.cancel_append(now, token, response, out);
    }

    /// Makes the response for an append wait for [`Self::release_acknowledgement`]; `None` if it has timed out.
    pub(super) fn hold_acknowledgement(&mut self, token: u64) -> Option<HeldWrite> {
        let &StoreCall::Append { task, part, .. } = self.store_calls.get(token)? else {
            return None;
        };
        let Task::Produce(produce) = self.tasks.get_mut(task)? else {
            return None;
        };
        produce.parts[part as usize].awaits_registration = true;
        produce.left += 1;
        Some(HeldWrite::Batch { task, part })
    }

    pub(super) fn release_acknowledgement(
        &mut self,
        now: Now,
        (key, part): (u64, u32),
        is_registered: bool,
        out: &mut Outbox,
    ) {
        let Some(Task::Produce(task)) = self.tasks.get_mut(key) else {
            return;
        };
        let part = &mut task.parts[part as usize];
        part.awaits_registration = false;
        task.left -= 1;
        if !is_registered && !part.result.as_ref().is_some_and(ProduceResult::is_refusal) {
            // The gate has closed, so a retry gets the coordinator's error before it is appended.
            let result = ProduceResult::in_doubt(part.partition, InDoubt::Unregistered);
            task.left -= usize::from(part.result.replace(result).is_none());
        }
        if task.left == 0 {
            self.finish_produce(now, key, out);
        }
    }

    /// Responds for a batch that did not reach the store.
    fn cancel_append(&mut self, now: Now, token: u64, response: ProduceResult, out: &mut Outbox) {
        if let Some(StoreCall::Append { task, part, .. }) = self.store_calls.remove(token) {
            self.settle_produce(now, task, part, response, out);
        }
    }

    pub(super) fn on_appended(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        result: Result<Appended, AppendError>,
        out: &mut Outbox,
    ) {
        let (task, part, epoch) = match self.store_calls.remove(token) {
            Some(StoreCall::Append { task, part, epoch }) => (task, part, epoch),
            Some(StoreCall::FollowerAppend) => return self.on_follower_append(now, partition, &result, out),
            _ => return,
        };
        let deposed = self.partitions.get_mut(&partition).is_some_and(|state| {
            state.pending -= 1;
            state.leader().is_none_or(|leader| leader.epoch() != epoch)
        });
        if deposed {
            // Leadership changed while the batch was pending in the store.
            let response = match result {
                Ok(_) => ProduceResult::in_doubt(partition, InDoubt::Deposed),
                Err(_) => ProduceResult::failed(partition, WireError::NotLeaderOrFollower),
            };
            self.settle_produce(now, task, part, response, out);
            self.fetch_when_idle(now, partition);
            return;
        }
        let appended = match result.map_err(|error| self.error_for_writer(task, error)) {
            Ok(appended) => appended,
            // The gap may be the producer's own batches, which the repair brings back. A sequence error is final.
            Err(AppendError::OutOfOrderSequence { .. }) if self.may_restore_batches(partition) => {
                let response = self.not_appended(partition, WireError::Overloaded, AWAITS_REPAIR.to_owned());
                return self.settle_produce(now, task, part, response, out);
            }
            Err(error) => {
                let response = self.not_appended(partition, (&error).into(), error.to_string());
                self.settle_produce(now, task, part, response, out);
                return;
            }
        };
        let moved = self
            .partitions
            .get_mut(&partition)
            .and_then(|state| state.leader_mut())
            .is_some_and(|leader| leader.accepted(appended.end));
        self.count_append(task, part, appended);
        self.await_ack(now, task, part, partition, appended, out);
        self.complete_parked(now, partition, moved, out);
        self.wake_followers(partition);
    }

    /// An unknown producer that may not start in the middle gains nothing by retrying.
    fn error_for_writer(&self, task: u64, error: AppendError) -> AppendError {
        match (error, self.tasks.get(task)) {
            (
                AppendError::UnknownProducer {
                    producer_id,
                    found,
                    full: false,
                },
                Some(Task::Produce(task)),
            ) if task.writer.starts_at_zero() => AppendError::OutOfOrderSequence {
                producer_id,
                found,
                expected: 0,
            },
            (error, _) => error,
        }
    }

    fn not_appended(&self, partition: PartitionId, error: WireError, message: String) -> ProduceResult {
        ProduceResult {
            // Kafka clients use the log start to distinguish expired producer state from lost records.
            log_start: self.store.view(partition).map(|view| view.log_start),
            ..refused(partition, error, message)
        }
    }

    fn count_append(&mut self, task: u64, part: u32, appended: Appended) {
        if appended.duplicate {
            self.stats.produced_duplicates.add(1);
            return;
        }
        self.stats.produced_batches.add(1);
        if let Some(Task::Produce(task)) = self.tasks.get_mut(task)
            && let Some(part) = task.parts.get(part as usize)
        {
            self.stats.produced_bytes.add(part.bytes as u64);
        }
    }

    /// Parks a batch until its acks are satisfied, which may already be the case.
    fn await_ack(
        &mut self,
        now: Now,
        key: u64,
        part: u32,
        partition: PartitionId,
        appended: Appended,
        out: &mut Outbox,
    ) {
        let Some(Task::Produce(task)) = self.tasks.get_mut(key) else {
            return;
        };
        if let Some(part) = task.parts.get_mut(part as usize) {
            part.appended = Some(appended);
        }
        let acks = task.acks;
        match self.partitions.get_mut(&partition) {
            _ if acks == Acks::None => self.acknowledged(now, key, part, out),
            Some(state) => {
                state.park(acks, appended.end, key, part);
                self.stats.parked_produces.add(1);
                let short = acks == Acks::All && state.leader().is_some_and(|leader| !leader.has_min_isr());
                for (task, part) in state.acknowledge() {
                    self.acknowledged(now, task, part, out);
                }
                if short {
                    // The ISR shrank while the batch was pending in the store. Batches parked earlier have already
                    // failed.
                    self.fail_uncommitted(now, partition, InDoubt::IsrShrank, out);
                }
            }
            None => {
                let response = ProduceResult::in_doubt(partition, InDoubt::ReplicaDeleted);
                self.settle_produce(now, key, part, response, out);
            }
        }
    }

    /// Completes a batch whose acks are satisfied, unless this leader may have been deposed.
    pub(super) fn acknowledged(&mut self, now: Now, key: u64, part: u32, out: &mut Outbox) {
        let Some(Task::Produce(task)) = self.tasks.get_mut(key) else {
            self.stats.parked_produces.sub(1);
            return;
        };
        let acks = task.acks;
        if acks != Acks::None {
            self.stats.parked_produces.sub(1);
        }
        let Some((partition, Some(appended))) = task
            .parts
            .get(part as usize)
            .map(|part| (part.partition, part.appended))
        else {
            return;
        };
        if self.is_ack_unsafe(now, partition, acks) {
            let response = ProduceResult::in_doubt(partition, InDoubt::SessionExpired);
            return self.settle_produce(now, key, part, response, out);
        }
        let response = ProduceResult {
            partition,
            error: None,
            base_offset: Some(appended.base),
            log_append_time: appended.log_append_time,
            log_start: self.store.view(partition).map(|view| view.log_start),
            details: None,
            not_admitted: None,
            in_doubt: None,
        };
        self.settle_produce(now, key, part, response, out);
    }

    /// Fails every parked batch of the partition.
    pub(super) fn fail_parked(&mut self, now: Now, id: PartitionId, cause: InDoubt, out: &mut Outbox) {
        let Some(partition) = self.partitions.get_mut(&id) else {
            return;
        };
        for (task, part) in partition.take_parked() {
            self.stats.parked_produces.sub(1);
            self.settle_produce(now, task, part, ProduceResult::in_doubt(id, cause), out);
        }
    }

    /// Fails every batch that waits for the high watermark. The batches stay in the log.
    pub(super) fn fail_uncommitted(&mut self, now: Now, id: PartitionId, cause: InDoubt, out: &mut Outbox) {
        let Some(partition) = self.partitions.get_mut(&id) else {
            return;
        };
        for (task, part) in partition.take_uncommitted() {
            self.stats.parked_produces.sub(1);
            self.settle_produce(now, task, part, ProduceResult::in_doubt(id, cause), out);
        }
    }

    /// Fails the unfinished parts with a timeout. Their batches may still become durable.
    pub(super) fn produce_timed_out(&mut self, now: Now, key: u64, out: &mut Outbox) {
        let Some(Task::Produce(task)) = self.tasks.get_mut(key) else {
            return;
        };
        for part in task
            .parts
            .iter_mut()
            .filter(|part| part.result.is_none() || part.awaits_registration)
        {
            self.stats.timed_out_produces.add(1);
            part.result = Some(ProduceResult::in_doubt(part.partition, InDoubt::TimedOut));
        }
        self.finish_produce(now, key, out);
    }

    fn settle_produce(&mut self, now: Now, key: u64, part: u32, result: ProduceResult, out: &mut Outbox) {
        let Some(Task::Produce(task)) = self.tasks.get_mut(key) else {
            return;
        };
        let producer = task.parts.get(part as usize).and_then(|part| part.producer);
        if let (Some(producer), Some(_)) = (producer, result.error) {
            self.unknown_producers
                .on_rejected(now.mono, result.partition, producer);
        }
        if task.settle(part, result) {
            self.finish_produce(now, key, out);
        }
    }

    fn finish_produce(&mut self, now: Now, key: u64, out: &mut Outbox) {
        let Some(Task::Produce(task)) = self.tasks.remove(key) else {
            return;
        };
        self.deadlines.remove(&(task.deadline, key));
        if let Writer::Marker = task.writer {
            let error = task.parts.iter().find_map(|part| part.result.as_ref()?.error);
            let result = error.map_or(Ok(TransactionResponse::Done), |error| Err(error.into()));
            return self.respond_transaction(now, task.call, result, out);
        }
        let results = task
            .parts
            .into_iter()
            .filter_map(|part| Some((part.index, part.result?)))
            .collect();
        self.finish(now, task.call, WorkResult::Produce(results), out);
    }
}
