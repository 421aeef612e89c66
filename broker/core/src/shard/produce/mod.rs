//! Produce on the owning shard: check, validate, append, wait for the requested acks, respond.
//!
//! A batch passes these steps in one call unless it has to wait: for the validator, at the gate of its transaction, or
//! for room in the store. Only then is its [`Append`] stored under a token, and it later resumes at the next step. The
//! validator and the store each queue a partition's batches behind one that waits, which keeps their order.
//!
//! Invariant: a batch that is in the log is acknowledged only by [`Produces::release`], or at once with acks=0, and fails
//! only with an [`InDoubt`].

mod import;
mod memory;
mod parked;
mod purgatory;
mod queue;
mod refusal;

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use ringfence_engine::error::AppendError;
use ringfence_engine::formats::batch;
use ringfence_engine::store::validation::{Checked, Outcome, Rules, Validated, Validator};
use ringfence_engine::store::{self, AppendRequest, Appended, LogHandle, Store};
use ringfence_protocol::native::{Acks, ProduceBatch};

use super::parking::{Need, Outlook, Parking, Request};
use super::partition::Partition;
use super::partitions::{Partitions, Slot, not_hosted};
use super::repair::Repairs;
use super::session::Authority;
use super::store_events::StoreCall;
use super::transactions::{GatedWrite, ShardTransactions};
use crate::limits::tuning::{Threshold, Tuning};
use crate::listener::call::CallRef;
use crate::metadata_cache::MetadataCache;
use crate::replica::unknown_producers::UnknownProducers;
use crate::stats::ShardStats;
use crate::transaction::{Applicant, Participation};
use crate::util::table::Table;
use crate::work::in_doubt::{InDoubt, SESSION_EXPIRED};
use crate::work::{Inspections, ProduceResult, Writer};
use crate::{
    BufSlice, Canary, GroupError, LeaderEpoch, MonoTime, Now, Offset, PartitionId, TopicId, WireError,
};
use import::Run;
pub(super) use memory::ProducerMemory;
pub(super) use parked::Parked;
use purgatory::Purgatory;
pub(super) use purgatory::{Finished, PartRef};
use queue::IntakeQueue;
use refusal::{AWAITS_REPAIR, Refusal};

/// Each batch with its index in the request.
pub(super) type Batches = Vec<(u32, ProduceBatch<BufSlice>)>;

/// What the batches of one request have in common.
#[derive(Debug)]
pub(super) struct ProduceTask {
    pub(super) call: CallRef,
    pub(super) writer: Writer,
    acks: Acks,
    deadline: MonoTime,
}

impl ProduceTask {
    pub(super) fn new(call: CallRef, deadline: MonoTime, writer: Writer, acks: Acks) -> ProduceTask {
        ProduceTask {
            call,
            writer,
            acks,
            deadline,
        }
    }
}

/// What produce borrows from its shard.
pub(super) struct Context<'a> {
    pub(super) now: Now,
    /// `None` unless a leader may be changing.
    pub(super) parking: Option<(&'a mut Parking, Outlook<'a>)>,
    pub(super) store: &'a mut Store,
    pub(super) disk: &'a mut store::Outbox,
    pub(super) calls: &'a mut Table<StoreCall>,
    pub(super) metadata: &'a MetadataCache,
    pub(super) authority: Authority<'a>,
    pub(super) repairs: &'a Repairs,
    pub(super) transactions: &'a ShardTransactions,
    pub(super) stats: &'a ShardStats,
}

/// A change of a partition that concerns the rest of the shard.
#[derive(Debug, Clone, Copy)]
pub(super) enum Change {
    /// There are new records for the followers.
    LogGrew,
    WatermarkMoved,
    /// An append of a deposed leader has left the store, so the follower may be able to fetch.
    AppendEnded,
}

/// A transactional batch. It must be submitted to its gate before any other batch proceeds.
pub(super) type Gated = Box<(Participation, Applicant<GatedWrite>)>;

/// The batches of a request that have not been started.
#[derive(Debug)]
pub(super) struct Intake {
    batches: std::vec::IntoIter<(u32, ProduceBatch<BufSlice>)>,
    inspections: Inspections,
    part: PartRef,
    writer: Writer,
    acks: Acks,
    /// Those of the previous batch. A request lists its batches by topic.
    rules: Option<(TopicId, Rules)>,
    /// Its batch has already waited for a change of leader.
    was_parked: bool,
    /// Of an import, and shared by the slices in which it is taken.
    run: Option<Rc<Run>>,
}

impl Intake {
    /// A coordinator's batch never waits, because a gate relies on its marker's place in the log.
    fn may_be_parked(&self) -> bool {
        !self.was_parked && matches!(self.writer, Writer::Client | Writer::Transaction(_))
    }

    /// Splits off the batch that was taken last.
    fn parked(&mut self, part: PartRef, batch: ProduceBatch<BufSlice>) -> Intake {
        let inspection = self.inspections.iter_mut().nth_back(self.batches.len());
        Intake {
            batches: vec![(0, batch)].into_iter(),
            inspections: inspection.map(Option::take).into_iter().collect(),
            part,
            writer: self.writer.clone(),
            acks: self.acks,
            rules: None,
            was_parked: true,
            run: None,
        }
    }
}

/// A batch that the leader has admitted, on its way to the log.
#[derive(Debug, Clone, Copy)]
pub(super) struct Append {
    part: PartRef,
    slot: Slot,
    log: LogHandle,
    /// The leader epoch at admission.
    epoch: LeaderEpoch,
    bytes: usize,
}

impl Append {
    pub(super) fn slot(&self) -> Slot {
        self.slot
    }
}

/// How far a batch got that was not refused.
enum Progress {
    /// It is in the log, or was dropped because its request has ended.
    Done,
    Waits,
    Gated(Gated),
}

/// The produce requests of a shard.
#[derive(Debug)]
pub(super) struct Produces {
    purgatory: Purgatory,
    queue: IntakeQueue,
    validator: Validator,
    validates_compressed: bool,
    memory: ProducerMemory,
    unknown_producers: UnknownProducers,
    changes: VecDeque<(Slot, Change)>,
}

impl Produces {
    pub(super) fn new(validator: Validator, validates_compressed: bool, memory: ProducerMemory) -> Produces {
        Produces {
            purgatory: Purgatory::default(),
            queue: IntakeQueue::default(),
            validator,
            validates_compressed,
            memory,
            unknown_producers: UnknownProducers::default(),
            changes: VecDeque::new(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.purgatory.is_empty()
    }

    pub(super) fn is_validating(&self) -> bool {
        !self.validator.is_idle()
    }

    pub(super) fn next_wake(&self) -> Option<MonoTime> {
        (self.is_validating() || !self.queue.is_empty())
            .then_some(MonoTime::ZERO)
            .or(self.purgatory.next_deadline())
    }

    pub(super) fn memory(&mut self) -> &mut ProducerMemory {
        &mut self.memory
    }

    #[inline]
    pub(super) fn has_outputs(&self) -> bool {
        !self.changes.is_empty() || self.purgatory.has_finished()
    }

    pub(super) fn next_change(&mut self) -> Option<(Slot, Change)> {
        self.changes.pop_front()
    }

    #[inline]
    pub(super) fn next_finished(&mut self) -> Option<Finished> {
        self.purgatory.next_finished()
    }

    /// Registers a request. [`Self::start`] then takes its batches.
    #[inline(always)]
    pub(super) fn begin(&mut self, task: ProduceTask, batches: Batches, inspections: Inspections) -> Intake {
        Intake {
            run: matches!(task.writer, Writer::Mirror).then(|| Rc::new(Run::of(&batches))),
            inspections,
            writer: task.writer.clone(),
            acks: task.acks,
            part: self.purgatory.insert(task, &batches),
            batches: batches.into_iter(),
            rules: None,
            was_parked: false,
        }
    }

    /// Whether a request has to [queue](Self::enqueue). A coordinator's never does: a gate relies on its marker's place in the log.
    #[inline]
    pub(super) fn must_queue(&self, task: &ProduceTask, batches: &Batches, tuning: &Tuning) -> bool {
        matches!(task.writer, Writer::Client | Writer::Transaction(_))
            && (tuning.is_crossed(Threshold::ProduceBatches, batches.len())
                || (!self.queue.is_empty() && self.queue.holds_back(batches)))
    }

    /// The request cannot expire in the queue, because a later refusal of its batches must still find their producers.
    #[cold]
    pub(super) fn enqueue(&mut self, mut task: ProduceTask, batches: Batches, inspections: Inspections) {
        let deadline = std::mem::replace(&mut task.deadline, MonoTime::MAX);
        let intake = self.begin(task, batches, inspections);
        self.queue.push(intake, deadline);
    }

    /// Takes queued batches for [`Self::start`], and deducts their number from `room`.
    pub(super) fn dequeue(&mut self, room: &mut usize) -> Option<Intake> {
        let (intake, deadline) = (*room > 0).then(|| self.queue.pop(*room))??;
        *room -= intake.batches.len();
        if let Some(deadline) = deadline {
            self.purgatory.expire_at(intake.part, deadline);
        }
        Some(intake)
    }

    /// Starts batches until one needs its gate or none is left.
    pub(super) fn start(
        &mut self,
        cx: &mut Context<'_>,
        partitions: &mut Partitions,
        intake: &mut Intake,
    ) -> Option<Gated> {
        let mut token = cx.calls.next_key();
        loop {
            let (_, batch) = intake.batches.next()?;
            let part = intake.part;
            intake.part = part.plus(1);
            match self.start_batch(cx, partitions, intake, (part, token), batch) {
                Ok(Progress::Done) => {}
                Ok(Progress::Waits) => token = cx.calls.next_key(),
                Ok(Progress::Gated(gated)) => return Some(gated),
                Err(refusal) => self.fail(cx.now, part, *refusal),
            }
        }
    }

    #[inline]
    fn start_batch(
        &mut self,
        cx: &mut Context<'_>,
        partitions: &mut Partitions,
        intake: &mut Intake,
        (part, token): (PartRef, u64),
        batch: ProduceBatch<BufSlice>,
    ) -> Result<Progress, Refusal> {
        let at = batch.partition;
        let Some(state) = partitions.get_mut(&at) else {
            return Err(refusal::plain(at, not_hosted(cx.metadata, at)));
        };
        if let Some((parking, outlook)) = &mut cx.parking
            && intake.may_be_parked()
            && parking.must_wait(*outlook, state, Need::Write)
        {
            parking.park(at, Need::Write, Request::Batch(intake.parked(part, batch)));
            return Ok(Progress::Waits);
        }
        let append = admit(cx, state, intake.acks, part, &batch)?;
        let producer = batch::peek_producer(&batch.records);
        if let Some((id, _)) = producer
            && cx.store.is_damaged_at(append.log)
            && cx.repairs.may_restore_batches_of(cx.store, cx.metadata, at, id)
        {
            return Err(refusal::because(at, WireError::Overloaded, AWAITS_REPAIR));
        }
        let request = AppendRequest {
            token,
            partition: at,
            epoch: append.epoch,
            batch: batch.records,
            begins_anywhere: producer
                .is_some_and(|it| self.unknown_producers.may_start_at(cx.now.instant(), at, it))
                && !intake.writer.starts_at_zero(),
            is_awaited: !intake.run.as_ref().is_some_and(|it| it.is_backlog()),
        };
        let progress = match intake.writer {
            Writer::Mirror => {
                let run = intake.run.get_or_insert_with(Rc::default);
                let checked = run.check(cx, state, &request)?;
                self.append(cx, state, &append, &checked)?
            }
            Writer::Coordinator | Writer::Marker if is_transactional(&request.batch) => {
                import::refuse_copy(cx, at)?;
                let checked = Checked::from_coordinator(&request)
                    .map_err(|error| refusal::by_store(cx, at, &error.into()))?;
                self.append(cx, state, &append, &checked)?
            }
            _ => self.validate(cx, state, intake, &append, &request, producer.map(|(id, _)| id))?,
        };
        if !matches!(progress, Progress::Done) {
            let token = cx.calls.insert(StoreCall::Append(append));
            assert_eq!(token, request.token, "the steps of a batch take no other token");
        }
        Ok(progress)
    }

    #[inline]
    fn validate(
        &mut self,
        cx: &mut Context<'_>,
        state: &mut Partition,
        intake: &mut Intake,
        append: &Append,
        request: &AppendRequest,
        producer: Option<i64>,
    ) -> Result<Progress, Refusal> {
        let at = request.partition;
        if let Err(error) = cx.store.check_append_at(append.log, request) {
            return Err(refusal::by_store(cx, at, &error));
        }
        if let Some(id) = producer
            && let Err(full) = self.memory.admit(cx.now, cx.store, append.log, id, request)
        {
            return Err(refusal::with_log_start(
                cx,
                at,
                WireError::Overloaded,
                full.refusal(),
            ));
        }
        let rules = match &mut intake.rules {
            Some((topic, rules)) if *topic == at.topic => rules,
            other => {
                import::refuse_copy(cx, at)?;
                &other
                    .insert((at.topic, self.rules(cx, at.topic, &intake.writer)))
                    .1
            }
        };
        let inspection = intake.inspections.iter().nth_back(intake.batches.len());
        match self
            .validator
            .check_inspected(request, rules, inspection.and_then(Option::as_ref))
        {
            Poll::Ready(Ok(ref mut checked)) => {
                checked.skip_target_check();
                self.pass_gate(cx, state, append, request.token, checked)
            }
            Poll::Ready(Err(it)) => Err(refusal::invalid(cx, at, &it.reason, it.invalid_records)),
            Poll::Pending => Ok(Progress::Waits),
        }
    }

    fn rules(&self, cx: &mut Context<'_>, topic: TopicId, writer: &Writer) -> Rules {
        let time = cx.store.wall_time(cx.now);
        let mut rules = Rules::default();
        rules.decompress = self.validates_compressed;
        rules.allows_transaction = matches!(writer, Writer::Transaction(_));
        if let Some(topic) = cx.metadata.topic(topic) {
            let (before, after) = topic.settings.timestamp_bounds;
            rules.codec = topic.settings.codec();
            rules.is_compacted = topic.settings.cleanup().compacts;
            rules.max_recompressed_bytes = topic.settings.max_message_bytes;
            rules.max_decompressed_record_bytes = topic.settings.record_limit();
            rules.timestamp_type = topic.settings.timestamp_type;
            rules.timestamps = time.earliest().saturating_sub(before)..=time.stamp().saturating_add(after);
        }
        rules
    }

    /// The gate comes last before the store, so that no marker can overtake an admitted batch.
    #[inline(always)]
    fn pass_gate(
        &mut self,
        cx: &mut Context<'_>,
        state: &mut Partition,
        append: &Append,
        token: u64,
        batch: &Checked<'_>,
    ) -> Result<Progress, Refusal> {
        let header = batch.header();
        let key = || Participation {
            partition: state.id(),
            leader_epoch: append.epoch,
            producer_id: header.producer_id,
        };
        if header.is_transactional() {
            let Some(Writer::Transaction(transaction)) =
                self.purgatory.task(append.part).map(|task| &task.writer)
            else {
                return Ok(Progress::Done);
            };
            let applicant = Applicant {
                transaction: Arc::clone(transaction),
                producer_epoch: header.producer_epoch,
                write: GatedWrite::Batch(token, Box::new(batch.to_validated())),
            };
            return Ok(Progress::Gated(Box::new((key(), applicant))));
        }
        if header.has_producer() {
            let known = cx.store.participant_at(append.log, header.producer_id);
            let checked = cx
                .transactions
                .check_outside_transaction(key(), header.producer_epoch, known);
            checked.map_err(|error| refusal::not_admitted(state.id(), error))?;
        }
        self.append(cx, state, append, batch)
    }

    #[inline(always)]
    fn append(
        &mut self,
        cx: &mut Context<'_>,
        state: &mut Partition,
        append: &Append,
        batch: &Checked<'_>,
    ) -> Result<Progress, Refusal> {
        if state.is_closed() && !batch.header().is_marker() {
            return Err(refusal::because(
                state.id(),
                WireError::NotLeaderOrFollower,
                refusal::CLOSED,
            ));
        }
        match cx.store.append_at(cx.now, append.log, batch, cx.disk) {
            Poll::Ready(Ok(ref appended)) => {
                self.await_acks(cx, state, append, appended);
                Ok(Progress::Done)
            }
            Poll::Ready(Err(error)) => Err(self.not_appended(cx, state.id(), append.part, error)),
            Poll::Pending => {
                state.pending += 1;
                Ok(Progress::Waits)
            }
        }
    }

    #[cold]
    fn not_appended(&self, cx: &Context<'_>, at: PartitionId, part: PartRef, error: AppendError) -> Refusal {
        let starts_at_zero = self
            .purgatory
            .task(part)
            .is_some_and(|task| task.writer.starts_at_zero());
        let error = match error {
            // An unknown producer that may not start in the middle gains nothing by retrying.
            AppendError::UnknownProducer {
                producer_id,
                found,
                full: false,
            } if starts_at_zero => AppendError::OutOfOrderSequence {
                producer_id,
                found,
                expected: 0,
            },
            error => error,
        };
        refusal::by_store(cx, at, &error)
    }

    /// Parks a batch until its acks are satisfied, which may already be the case.
    #[inline(always)]
    fn await_acks(&mut self, cx: &Context<'_>, state: &mut Partition, append: &Append, appended: &Appended) {
        let Some(leader) = state.leader_mut() else { return };
        let moved = leader.accepted(appended.end);
        if moved {
            self.changes.push_back((append.slot, Change::WatermarkMoved));
        } else if leader.has_followers() {
            self.changes.push_back((append.slot, Change::LogGrew));
        }
        let may_release =
            moved || appended.end <= leader.acknowledged(Acks::Leader).max(leader.high_watermark());
        let has_min_isr = leader.has_min_isr();
        if appended.duplicate {
            cx.stats.produced_duplicates.add(1);
        } else {
            cx.stats.produced_batches.add(1);
            cx.stats.produced_records.add(appended.end.0 - appended.base.0);
            cx.stats.produced_bytes.add(append.bytes as u64);
            state.add_traffic(append.bytes);
        }
        let acks = self
            .purgatory
            .on_appended(cx.now, append.part, appended)
            .map(|task| task.acks);
        let acks = match (acks, &cx.parking) {
            (Some(Acks::Leader), Some((_, it))) if it.handovers.is_undecided(state.id()) => Some(Acks::All),
            _ => acks,
        };
        match acks {
            Some(Acks::None) => self.purgatory.acknowledge(append.part, log_start(cx, state)),
            Some(acks) => {
                state.parked.queue(acks).push(appended.end, append.part);
                cx.stats.parked_produces.add(1);
            }
            None => {}
        }
        if may_release {
            self.release(cx, state);
        }
        if !has_min_isr && acks == Some(Acks::All) {
            // The ISR shrank while the batch waited. Batches parked earlier have already failed.
            self.fail_parked(cx, state, Acks::All, InDoubt::IsrShrank);
        }
    }

    /// Does one turn's slice of validation. Each outcome goes to [`Self::on_validated`].
    pub(super) fn run_validator(&mut self) -> Vec<Outcome> {
        self.validator.run()
    }

    pub(super) fn on_validated(
        &mut self,
        cx: &mut Context<'_>,
        partitions: &mut Partitions,
        outcome: Outcome,
    ) -> Option<Gated> {
        let (token, at) = (outcome.token, outcome.partition);
        let append = waiting(cx.calls, token)?;
        let progress = still_leading(cx, partitions, at, &append).and_then(|state| match &outcome.result {
            Ok(batch) => self.pass_gate(cx, state, &append, token, &batch.as_checked()),
            Err(reason) => Err(refusal::invalid(cx, at, reason, outcome.invalid_records)),
        });
        self.after_wait(cx, token, append.part, progress)
    }

    /// Continues with the verdict of a batch's gate.
    pub(super) fn on_admission(
        &mut self,
        cx: &mut Context<'_>,
        partitions: &mut Partitions,
        (token, at): (u64, PartitionId),
        verdict: Result<&Validated, GroupError>,
    ) {
        let Some(append) = waiting(cx.calls, token) else {
            return;
        };
        let progress = still_leading(cx, partitions, at, &append).and_then(|state| {
            let batch = verdict.map_err(|error| refusal::not_admitted(at, error))?;
            self.append(cx, state, &append, &batch.as_checked())
        });
        self.after_wait(cx, token, append.part, progress);
    }

    /// Frees the token of a batch that waits no longer.
    fn after_wait(
        &mut self,
        cx: &mut Context<'_>,
        token: u64,
        part: PartRef,
        progress: Result<Progress, Refusal>,
    ) -> Option<Gated> {
        match progress {
            Ok(Progress::Waits) => return None,
            Ok(Progress::Gated(gated)) => return Some(gated),
            Ok(Progress::Done) => {}
            Err(refusal) => self.fail(cx.now, part, *refusal),
        }
        cx.calls.remove(token);
        None
    }

    /// Continues with the result of a batch that has waited in the store.
    pub(super) fn on_appended(
        &mut self,
        cx: &Context<'_>,
        partitions: &mut Partitions,
        (append, at): (Append, PartitionId),
        result: Result<Appended, AppendError>,
    ) {
        let mut state = partitions.get_mut(append.slot);
        let is_deposed = state.as_mut().is_some_and(|state| {
            state.pending -= 1;
            state.leader().is_none_or(|leader| leader.epoch() != append.epoch)
        });
        if is_deposed {
            self.changes.push_back((append.slot, Change::AppendEnded));
        }
        let failure = match (result, state) {
            (Ok(_), _) if is_deposed => ProduceResult::in_doubt(at, InDoubt::Deposed),
            (Err(_), _) if is_deposed => ProduceResult::failed(at, WireError::NotLeaderOrFollower),
            (Ok(appended), Some(state)) => return self.await_acks(cx, state, &append, &appended),
            (Ok(_), None) => ProduceResult::in_doubt(at, InDoubt::ReplicaDeleted),
            (Err(error), _) => *self.not_appended(cx, at, append.part, error),
        };
        self.fail(cx.now, append.part, failure);
    }

    /// Makes the response for a gated batch wait for [`Self::on_registration`]; `None` if it has timed out.
    pub(super) fn await_registration(&mut self, calls: &Table<StoreCall>, token: u64) -> Option<PartRef> {
        let part = waiting(calls, token)?.part;
        self.purgatory.await_registration(part).then_some(part)
    }

    pub(super) fn on_registration(&mut self, part: PartRef, is_registered: bool) {
        self.purgatory.on_registration(part, is_registered);
    }

    /// Ends the journal stage of the batches that the leader has synced since `from`.
    #[inline]
    pub(super) fn on_synced(&mut self, now: Now, state: &Partition, from: Offset, to: Offset) {
        state
            .parked
            .acks_one
            .visit(from, to, |part| self.purgatory.on_synced(now, part));
        state
            .parked
            .acks_all
            .visit(from, to, |part| self.purgatory.on_synced(now, part));
    }

    /// Acknowledges the parked batches whose acks are satisfied, unless this leader may have been deposed.
    pub(super) fn release(&mut self, cx: &Context<'_>, state: &mut Partition) {
        self.release_queue(cx, state, Acks::Leader);
        self.release_queue(cx, state, Acks::All);
    }

    #[inline(always)]
    fn release_queue(&mut self, cx: &Context<'_>, state: &mut Partition, acks: Acks) {
        let Some(end) = state.leader().map(|leader| leader.acknowledged(acks)) else {
            return;
        };
        if !state.parked.queue(acks).has_up_to(end) {
            return;
        }
        let (is_unsafe, log_start) = (cx.authority.is_ack_unsafe(state, acks), log_start(cx, state));
        let (at, log) = (state.id(), state.log().filter(|log| cx.store.has_losses_at(*log)));
        let count = state.parked.queue(acks).take_up_to(
            end,
            #[inline(always)]
            |batch_end, part| match is_unsafe {
                true => self.fail_in_doubt(cx.now, part, at, InDoubt::SessionExpired),
                false if log.is_some_and(|log| is_lost(cx, log, batch_end)) => {
                    self.fail_in_doubt(cx.now, part, at, InDoubt::Damaged);
                }
                false => self.purgatory.acknowledge(part, log_start),
            },
        );
        cx.stats.parked_produces.sub(count);
    }

    /// Fails the batches that are parked for these acks. They stay in the log.
    pub(super) fn fail_parked(
        &mut self,
        cx: &Context<'_>,
        state: &mut Partition,
        acks: Acks,
        cause: InDoubt,
    ) {
        let at = state.id();
        let fail = |_, part| self.fail_in_doubt(cx.now, part, at, cause);
        let count = state.parked.queue(acks).take_up_to(Offset(u64::MAX), fail);
        cx.stats.parked_produces.sub(count);
    }

    pub(super) fn expire(&mut self, cx: &Context<'_>) {
        cx.stats.timed_out_produces.add(self.purgatory.expire(cx.now));
    }

    #[cold]
    fn fail_in_doubt(&mut self, now: Now, part: PartRef, at: PartitionId, cause: InDoubt) {
        self.fail(now, part, ProduceResult::in_doubt(at, cause));
    }

    #[cold]
    fn fail(&mut self, now: Now, part: PartRef, failure: ProduceResult) {
        if let Some(producer) = self.purgatory.producer(part) {
            self.unknown_producers
                .on_rejected(now.instant(), failure.partition, producer);
        }
        self.purgatory.fail(part, failure);
    }
}

/// Checks that this replica may take a batch as the leader.
#[inline]
fn admit(
    cx: &Context<'_>,
    state: &Partition,
    acks: Acks,
    part: PartRef,
    batch: &ProduceBatch<BufSlice>,
) -> Result<Append, Refusal> {
    let at = batch.partition;
    let plain = |error| refusal::plain(at, error);
    let leader = state.leading(batch.epoch).map_err(plain)?;
    leader.admit(acks).map_err(plain)?;
    if cx.authority.may_be_deposed(at, leader) {
        return Err(refusal::because(
            at,
            WireError::NotLeaderOrFollower,
            SESSION_EXPIRED,
        ));
    }
    if state.tier.is_behind {
        return Err(refusal::because(
            at,
            WireError::NotLeaderOrFollower,
            refusal::BEHIND_BUCKET,
        ));
    }
    let Some(log) = state.log() else {
        return Err(refusal::by_store(cx, at, &AppendError::UnknownPartition(at)));
    };
    Ok(Append {
        part,
        slot: state.slot(),
        log,
        epoch: leader.epoch(),
        bytes: batch.records.len(),
    })
}

/// Checks after a wait that the topic is writable, and leadership. The store would still take the batch, because a follower's log keeps its epoch until
/// it replicates a newer one.
fn still_leading<'a>(
    cx: &Context<'_>,
    partitions: &'a mut Partitions,
    at: PartitionId,
    append: &Append,
) -> Result<&'a mut Partition, Refusal> {
    import::refuse_copy(cx, at)?;
    let state = partitions
        .get_mut(append.slot)
        .filter(|state| state.leading(Some(append.epoch)).is_ok());
    state.ok_or_else(|| refusal::plain(at, WireError::NotLeaderOrFollower))
}

fn waiting(calls: &Table<StoreCall>, token: u64) -> Option<Append> {
    match calls.get(token)? {
        StoreCall::Append(append) => Some(*append),
        _ => None,
    }
}

#[inline]
fn log_start(cx: &Context<'_>, state: &Partition) -> Option<Offset> {
    Some(cx.store.view_at(state.log()?)?.log_start)
}

/// Whether the batch that ends at `end` is known to be damaged. Its producer may then have the only copy.
#[inline]
fn is_lost(cx: &Context<'_>, log: LogHandle, end: Offset) -> bool {
    cx.store.is_lost_at(log, Offset(end.0 - 1)) && !Canary::AcknowledgesGivenUp.is_on()
}

fn is_transactional(records: &[u8]) -> bool {
    batch::peek(records).is_some_and(|header| header.is_transactional())
}
