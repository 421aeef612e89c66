//! DeleteRecords and DescribeProducers at the owner.

use ringfence_engine::error::CommandError;
use ringfence_engine::types::{Now, PartitionId};

use super::call::Form;
use super::{Shard, StoreCall, Task};
use crate::error::WireError;
use crate::event::{CallRef, Outbox, WorkResult};
use crate::native::{PartitionProducers, ProducerStanding, RecordsCut, RecordsDeleted};

/// The timeout of a request that names none.
const DEFAULT_TIMEOUT_MS: u64 = 30_000;

/// Cuts of one request; each is answered when it is durable here. Followers learn the new log start from their fetches.
#[derive(Debug)]
pub(super) struct TrimTask {
    call: CallRef,
    deadline: u64,
    left: usize,
    parts: Vec<(u32, RecordsDeleted)>,
}

impl Shard {
    /// When a DeleteRecords request times out.
    pub(super) fn trim_deadline(&mut self, now: Now, form: Form) -> u64 {
        let named = match form {
            Form::Kafka { question, .. } => self.take_kafka_deadline(question),
            Form::Native { .. } => None,
        };
        let latest = now.after_ms(self.limits.max_request_timeout_ms);
        named.unwrap_or(now.after_ms(DEFAULT_TIMEOUT_MS)).min(latest)
    }

    pub(super) fn begin_trim(
        &mut self,
        now: Now,
        call: CallRef,
        deadline: u64,
        cuts: Vec<(u32, RecordsCut)>,
        out: &mut Outbox,
    ) {
        let parts = cuts.iter().map(|(index, cut)| {
            let blank = RecordsDeleted {
                partition: cut.partition,
                error: Some(WireError::RequestTimedOut),
                log_start: None,
            };
            (*index, blank)
        });
        let task = self.tasks.insert(Task::Trim(TrimTask {
            call,
            deadline,
            left: cuts.len(),
            parts: parts.collect(),
        }));
        self.deadlines.insert((deadline, task));
        for (part, (_, cut)) in (0u32..).zip(cuts) {
            let high_watermark = self.leading(cut.partition, None).and_then(|state| {
                let leader = state.leader().ok_or(WireError::LeaderNotAvailable)?;
                Ok(leader.high_watermark())
            });
            match high_watermark {
                Ok(high_watermark) => {
                    let before = cut.before.unwrap_or(high_watermark);
                    let token = self.store_calls.insert(StoreCall::Trim { task, part });
                    self.store
                        .set_log_start(now, token, cut.partition, before, &mut out.disk);
                }
                Err(error) => self.trimmed(now, task, part, Err(error), out),
            }
        }
    }

    pub(super) fn on_trimmed(
        &mut self,
        now: Now,
        (task, part): (u64, u32),
        result: Result<(), CommandError>,
        out: &mut Outbox,
    ) {
        let result = result.map_err(|error| WireError::from(&error));
        self.trimmed(now, task, part, result, out);
    }

    fn trimmed(&mut self, now: Now, key: u64, part: u32, result: Result<(), WireError>, out: &mut Outbox) {
        let Some(Task::Trim(task)) = self.tasks.get_mut(key) else {
            return;
        };
        let Some((_, answer)) = task.parts.get_mut(part as usize) else {
            return;
        };
        answer.error = result.err();
        answer.log_start = self.store.view(answer.partition).map(|view| view.log_start);
        task.left -= 1;
        if task.left == 0 {
            self.finish_trim(now, key, out);
        }
    }

    /// Responds; partitions without a result have timed out.
    pub(super) fn finish_trim(&mut self, now: Now, key: u64, out: &mut Outbox) {
        if let Some(Task::Trim(task)) = self.tasks.remove(key) {
            self.deadlines.remove(&(task.deadline, key));
            self.finish(now, task.call, WorkResult::DeleteRecords(task.parts), out);
        }
    }

    pub(super) fn answer_producers(
        &mut self,
        now: Now,
        call: CallRef,
        partitions: Vec<(u32, PartitionId)>,
        out: &mut Outbox,
    ) {
        let answers = partitions.into_iter().map(|(index, partition)| {
            let answer = match self.leading(partition, None) {
                Err(error) => PartitionProducers::failed(partition, error),
                Ok(_) => PartitionProducers {
                    partition,
                    error: None,
                    producers: self.producer_standings(partition),
                },
            };
            (index, answer)
        });
        let answers = answers.collect();
        self.finish(now, call, WorkResult::Producers(answers), out);
    }

    fn producer_standings(&self, partition: PartitionId) -> Vec<ProducerStanding> {
        let known = self.store.producers(partition);
        let mut known: Vec<ProducerStanding> = known
            .map(|(id, producer)| ProducerStanding {
                producer_id: id,
                producer_epoch: producer.epoch,
                last_sequence: producer.batches().last().map_or(-1, |batch| batch.last_sequence),
                last_ms: producer.last_ms,
            })
            .collect();
        known.sort_unstable_by_key(|producer| producer.producer_id);
        known
    }
}
