//! Starts the work on this shard's partitions, expires it and returns its result.

use ringfence_protocol::native::Acks;

use super::Shard;
use super::delete_records::DeleteRecordsTask;
use super::fetch::{FetchTask, Fetches};
use super::offsets::LookupTask;
use super::parking::{Need, Outlook, Request};
use super::partitions::{Key, Partitions, Slot};
use super::produce::{self, Batches, Change, Finished, Intake, ProduceTask, Produces};
use super::session::Authority;
use crate::limits::tuning::Threshold;
use crate::listener::call::CallRef;
use crate::mailbox::Message;
use crate::mailbox::step::Outbox;
use crate::stats::stages::ProduceTimes;
use crate::transaction::TransactionResponse;
use crate::work::in_doubt::InDoubt;
use crate::work::{Inspections, Work, WorkDone, WorkKind, WorkResult, Writer};
use crate::{Now, PartitionId};

/// The part of a request that runs on the shard that owns its partitions.
#[derive(Debug)]
pub(super) enum Task {
    Lookup(LookupTask),

    DeleteRecords(DeleteRecordsTask),
}

impl Shard {
    /// Begins the part of a request that concerns this shard.
    pub(super) fn begin_work(&mut self, now: Now, work: Work, out: &mut Outbox) {
        if self.may_park()
            && let Some((id, need)) = self
                .parking
                .awaited_by(self.outlook(now), &self.partitions, &work.kind)
        {
            return self.parking.park(id, need, Request::Work(work));
        }
        self.run_work(now, work, out);
    }

    fn run_work(&mut self, now: Now, work: Work, out: &mut Outbox) {
        let Work { call, deadline, kind } = work;
        match kind {
            WorkKind::Produce {
                writer,
                inspections,
                acks,
                batches,
            } => {
                self.begin_produce(
                    now,
                    ProduceTask::new(call, deadline, writer, acks),
                    batches,
                    inspections,
                    out,
                );
            }
            WorkKind::Fetch {
                reader,
                min_bytes,
                max_bytes,
                parts,
            } => {
                let task = FetchTask::new(call, deadline, min_bytes, max_bytes);
                self.begin_fetch(now, task.with_reader(reader), parts, out);
            }
            WorkKind::RepairRead(index, part) => {
                self.with_repairs(now, out, |it, cx| it.serve_repair_read(cx, call, (index, &part)));
            }
            WorkKind::EpochEnd(lookups) => {
                self.look_up_epoch_ends(now, call, lookups, Vec::new(), out);
            }
            WorkKind::ListOffsets(isolation, lookups) => {
                self.begin_lookup(now, call, isolation, lookups, out);
            }
            WorkKind::Inspect {
                inspection,
                since_ms,
                parts,
            } => self.with_repairs(now, out, |it, cx| {
                it.inspect_partitions(cx, call, inspection, since_ms, parts);
            }),
            WorkKind::Repair(commands) => {
                self.with_repairs(now, out, |it, cx| it.begin_repair(cx, call, commands));
            }
            WorkKind::DeleteRecords(deletions) => {
                self.begin_delete_records(now, call, deadline, deletions, out);
            }
            WorkKind::Producers(partitions) => self.describe_producers(now, call, partitions, out),
        }
    }

    /// Whether a leader may be changing. The start of an epoch is an effect of a pending command.
    #[inline]
    fn may_park(&self) -> bool {
        !(self.commands.is_empty() && self.handovers.is_empty() && self.parking.is_empty())
    }

    fn outlook(&self, now: Now) -> Outlook<'_> {
        Outlook {
            now: now.instant(),
            me: self.metadata.node().node,
            is_stopping: self.is_stopping(),
            handovers: &self.handovers,
        }
    }

    #[inline]
    pub(super) fn must_park(&self, now: Now, id: PartitionId, need: Need) -> bool {
        let waits = |state| self.parking.must_wait(self.outlook(now), state, need);
        self.may_park() && self.partitions.get(&id).is_some_and(waits)
    }

    /// Advances the planned handovers, and runs the parked requests that wait no longer. Returns whether there were any.
    #[inline]
    pub(super) fn review_leader_changes(&mut self, now: Now, out: &mut Outbox) -> bool {
        if self.handovers.needs_review() {
            self.review_handovers(now, out);
        }
        !self.parking.is_empty() && self.resume_parked(now, out)
    }

    #[cold]
    fn resume_parked(&mut self, now: Now, out: &mut Outbox) -> bool {
        let mut parking = std::mem::take(&mut self.parking);
        let due = parking.take_due(self.outlook(now), &self.partitions);
        self.parking = parking;
        let has_any = !due.is_empty();
        for (id, request) in due {
            match request {
                Request::Batch(intake) => self.start_batches(now, intake, out),
                Request::Work(work) => self.run_work(now, work, out),
                Request::FollowerFetch {
                    session,
                    requested,
                    registration,
                } => self.register_fetch(now, session, &requested, registration, out),
                Request::FollowerAck(follower_id, ack) => {
                    self.on_partition_ack(now, follower_id, id, ack, out);
                }
            }
        }
        self.pump(now, out);
        has_any
    }

    pub(super) fn on_deadline(&mut self, now: Now, key: u64, out: &mut Outbox) {
        match self.tasks.get_mut(key) {
            Some(Task::DeleteRecords(_)) => self.finish_delete_records(now, key, out),
            Some(Task::Lookup(_)) => self.resume_lookups(now, key, out),
            None => {}
        }
    }

    pub(super) fn begin_produce(
        &mut self,
        now: Now,
        task: ProduceTask,
        batches: Batches,
        inspections: Inspections,
        out: &mut Outbox,
    ) {
        if self.produces.must_queue(&task, &batches, self.metadata.tuning()) {
            return self.produces.enqueue(task, batches, inspections);
        }
        let intake = self.produces.begin(task, batches, inspections);
        self.start_batches(now, intake, out);
    }

    /// Does one turn's slice of the produces and fetches that name many partitions.
    pub(super) fn resume_requests(&mut self, now: Now, out: &mut Outbox) {
        let mut room = self.metadata.tuning().slice(Threshold::ProduceBatches);
        while let Some(intake) = self.produces.dequeue(&mut room) {
            self.start_batches(now, intake, out);
        }
        if self.fetches.has_slices() {
            self.with_fetches(now, out, Fetches::run_slice);
        }
    }

    fn start_batches(&mut self, now: Now, mut intake: Intake, out: &mut Outbox) {
        while let Some(gated) = self.with_produces(now, out, |it, cx, partitions| {
            it.start(cx, partitions, &mut intake)
        }) {
            let (key, applicant) = *gated;
            self.seek_admission(now, key, applicant, out);
        }
    }

    /// Does one turn's slice of validation and appends the batches that passed.
    pub(super) fn pump_validation(&mut self, now: Now, out: &mut Outbox) {
        for outcome in self.produces.run_validator() {
            if let Some(gated) = self.with_produces(now, out, |it, cx, partitions| {
                it.on_validated(cx, partitions, outcome)
            }) {
                let (key, applicant) = *gated;
                self.seek_admission(now, key, applicant, out);
            }
        }
    }

    /// Sends the acknowledgements that are due, and wakes parked fetches if the high watermark moved.
    pub(super) fn complete_parked(
        &mut self,
        now: Now,
        key: impl Key,
        watermark_moved: bool,
        out: &mut Outbox,
    ) {
        let Some(slot) = key.slot(&self.partitions) else {
            return;
        };
        if watermark_moved {
            self.publish_watermark(slot);
        }
        self.with_produces(now, out, |produces, cx, partitions| {
            if let Some(state) = partitions.get_mut(slot) {
                produces.release(cx, state);
            }
        });
    }

    /// Fails every parked batch of the partition.
    pub(super) fn fail_parked(&mut self, now: Now, id: PartitionId, cause: InDoubt, out: &mut Outbox) {
        self.with_produces(now, out, |produces, cx, partitions| {
            if let Some(state) = partitions.get_mut(&id) {
                produces.fail_parked(cx, state, Acks::Leader, cause);
                produces.fail_parked(cx, state, Acks::All, cause);
            }
        });
    }

    /// Tells the store and the readers of a leader's new high watermark.
    fn publish_watermark(&mut self, slot: Slot) {
        if let Some(state) = self.partitions.get(slot)
            && let (Some(leader), Some(log)) = (state.leader(), state.log())
        {
            self.watches.touch(state.id());
            if leader.has_followers() {
                self.store.journal_high_watermark_at(log, leader.high_watermark());
            } else {
                self.store.set_high_watermark_at(log, leader.high_watermark());
            }
            self.wake(slot);
        }
    }

    /// Calls [`Produces`], then acts on its outputs.
    #[inline]
    pub(super) fn with_produces<T>(
        &mut self,
        now: Now,
        out: &mut Outbox,
        call: impl FnOnce(&mut Produces, &mut produce::Context<'_>, &mut Partitions) -> T,
    ) -> T {
        let outlook = self.may_park().then_some(Outlook {
            now: now.instant(),
            me: self.metadata.node().node,
            is_stopping: self.is_stopping(),
            handovers: &self.handovers,
        });
        let mut cx = produce::Context {
            now,
            parking: outlook.map(|it| (&mut self.parking, it)),
            store: &mut self.store,
            disk: &mut out.disk,
            calls: &mut self.store_calls,
            metadata: &self.metadata,
            authority: Authority {
                now,
                session_expires_at: self.session_expires_at,
                metadata: &self.metadata,
                followers: &self.follower_sessions,
            },
            repairs: &self.repairs,
            transactions: &self.transactions,
            stats: &self.stats,
        };
        let result = call(&mut self.produces, &mut cx, &mut self.partitions);
        if self.produces.has_outputs() {
            self.serve_produces(now, out);
        }
        result
    }

    fn serve_produces(&mut self, now: Now, out: &mut Outbox) {
        while let Some((slot, change)) = self.produces.next_change() {
            match change {
                Change::LogGrew => self.follower_sessions.wake(slot),
                Change::WatermarkMoved => self.publish_watermark(slot),
                Change::AppendEnded => self.with_fetcher(now, out, |it, cx| it.fetch_when_idle(cx, slot)),
            }
        }
        while let Some(Finished { task, results, times }) = self.produces.next_finished() {
            if let Writer::Marker = task.writer {
                // The topic has become a copy. The transaction's records there are in a tail, which stays undecided.
                let mut errors = results.iter().filter_map(|(_, result)| result.error);
                let error = errors.find(|it| *it != crate::WireError::InvalidTopic);
                let result = error.map_or(Ok(TransactionResponse::Done), |error| Err(error.into()));
                self.respond_transaction(now, task.call, result, out);
            } else {
                let times = times.map(|(appended, synced)| ProduceTimes {
                    appended,
                    synced,
                    acknowledged: now.instant(),
                });
                let (call, result) = (task.call, WorkResult::Produce(results));
                self.send_home(now, WorkDone { call, result, times }, out);
            }
        }
    }

    /// Sends a task's result to the request's home shard.
    pub(super) fn finish(&mut self, now: Now, call: CallRef, result: WorkResult, out: &mut Outbox) {
        self.send_home(
            now,
            WorkDone {
                call,
                result,
                times: None,
            },
            out,
        );
    }

    #[inline]
    fn send_home(&mut self, now: Now, done: WorkDone, out: &mut Outbox) {
        if done.call.home == self.id {
            self.with_frontend(now, out, |frontend, cx| frontend.work_done(cx, done));
        } else {
            out.send(done.call.home, Message::WorkDone(Box::new(done)));
        }
    }
}
