//! Starts the work on this shard's partitions, expires it and returns its result.

use ringfence_engine::types::Now;

use super::Shard;
use super::delete_records::DeleteRecordsTask;
use super::fetch::FetchTask;
use super::offsets::LookupTask;
use super::produce::ProduceTask;
use super::repair::RepairTask;
use crate::core::call::CallRef;
use crate::core::event::Outbox;
use crate::core::message::Message;
use crate::core::work::{Work, WorkDone, WorkKind, WorkResult, Writer};
use crate::protocol::native::Isolation;

/// The part of a request that runs on the shard that owns its partitions.
#[derive(Debug)]
pub(super) enum Task {
    Produce(ProduceTask),
    Lookup(LookupTask),
    Repair(RepairTask),
    DeleteRecords(DeleteRecordsTask),
}

impl Shard {
    /// Begins the part of a request that concerns this shard.
    pub(super) fn begin_work(&mut self, now: Now, work: Work, out: &mut Outbox) {
        let Work { call, deadline, kind } = work;
        match kind {
            WorkKind::Produce { acks, batches } => {
                let task = ProduceTask::new(call, deadline, Writer::Client, acks);
                self.begin_produce(now, task, batches, out);
            }
            WorkKind::ProduceAs {
                writer,
                acks,
                batches,
            } => {
                self.begin_produce(now, ProduceTask::new(call, deadline, writer, acks), batches, out);
            }
            WorkKind::FetchAs {
                reader,
                min_bytes,
                max_bytes,
                parts,
            } => {
                let task = FetchTask::new(call, deadline, min_bytes, max_bytes);
                self.begin_fetch(now, task.with_reader(reader), parts, out);
            }
            WorkKind::CommittedOffsets(lookups) => {
                self.begin_lookup(now, call, Isolation::Committed, lookups, out);
            }
            WorkKind::Fetch {
                min_bytes,
                max_bytes,
                parts,
            } => {
                let task = FetchTask::new(call, deadline, min_bytes, max_bytes);
                self.begin_fetch(now, task, parts, out);
            }
            WorkKind::RepairRead(index, part) => self.serve_repair_read(now, call, (index, &part), out),
            WorkKind::EpochEnd(lookups) => {
                self.look_up_epoch_ends(now, call, lookups, Vec::new(), out);
            }
            WorkKind::ListOffsets(lookups) => {
                self.begin_lookup(now, call, Isolation::Uncommitted, lookups, out);
            }
            WorkKind::Inspect {
                inspection,
                since_ms,
                parts,
            } => self.inspect_partitions(now, call, inspection, since_ms, parts, out),
            WorkKind::Repair(commands) => self.begin_repair(now, call, commands, out),
            WorkKind::DeleteRecords(deletions) => {
                self.begin_delete_records(now, call, deadline, deletions, out);
            }
            WorkKind::Producers(partitions) => self.describe_producers(now, call, partitions, out),
        }
    }

    pub(super) fn on_deadline(&mut self, now: Now, key: u64, out: &mut Outbox) {
        match self.tasks.get_mut(key) {
            Some(Task::Produce(_)) => self.produce_timed_out(now, key, out),
            Some(Task::DeleteRecords(_)) => self.finish_delete_records(now, key, out),
            Some(Task::Lookup(_)) => self.resume_lookups(now, key, out),
            // It waits only for the disk, which always completes.
            Some(Task::Repair(_)) | None => {}
        }
    }

    /// Sends a task's result to the request's home shard.
    pub(super) fn finish(&mut self, now: Now, call: CallRef, result: WorkResult, out: &mut Outbox) {
        let done = WorkDone { call, result };
        if call.home == self.id {
            self.with_frontend(now, out, |frontend, cx| frontend.work_done(cx, done));
        } else {
            out.send(call.home, Message::WorkDone(Box::new(done)));
        }
    }
}
