//! A transactional producer with one request in flight. Each transaction writes to both partitions of the ledger and
//! commits an offset. It is then committed, aborted or abandoned.

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest,
    OffsetFetchRequest, ProduceRequest, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::StrBytes;
use ringfence_core::coordinator::topic::index_of;
use ringfence_engine::formats::batch::{BatchBuilder, NewRecord};
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::{PartitionId, TopicId};

use super::auditor::commit_label;
use super::ledger::{self, Ledger, Outcome, SCRATCH, TOPIC};
use super::members::{Next, decode, encode};
use super::{OFFSETS, Transactions};
use crate::Violation;
use crate::cluster::EPOCH_MS;
use crate::cluster::refusals::{Label, refuses_batch, refuses_commit};
use crate::kafka::{text, topic_name};

pub(super) const STATE_ID: TopicId = TopicId([98; 16]);
pub(super) const STATE_PARTITIONS: u32 = 2;
/// Shorter than some faults, so that transactions time out.
const TIMEOUT_MS: i32 = 3_000;
/// Longer than a run.
const PATIENT_TIMEOUT_MS: i32 = 900_000;

pub(super) fn is_retriable(error: i16) -> bool {
    matches!(error, 3 | 5..=7 | 14..=16 | 19 | 20 | 51 | 56 | 78 | 88)
}

/// The transaction has timed out, or a delayed request has started another epoch.
fn is_fenced(error: i16) -> bool {
    matches!(error, 47 | 90)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Init,
    ReadOffset,
    AddPartitions,
    AddScratch,
    Produce(u32),
    AddOffsets,
    CommitOffset,
    End {
        is_commit: bool,
    },
    /// A batch of the aborted transaction that the network has delayed.
    LateBatch,
    /// The same for its offset.
    LateOffset,
    /// A copy of the last transaction's EndTxn, during the next one.
    LateEnd {
        producer: (i64, i16),
        is_commit: bool,
    },
}

#[derive(Debug)]
pub(super) struct Writer {
    writer: u8,
    /// It speaks KIP-890: partitions join implicitly, and each transaction has its own epoch.
    is_modern: bool,
    stage: Stage,
    producer: (i64, i16),
    sequences: [i32; ledger::PARTITIONS as usize],
    /// The number of the current or last transaction.
    number: i64,
    /// Counts its Produce and TxnOffsetCommit requests.
    attempt: u16,
    /// Decides how the current transaction ends.
    fate: u64,
    /// The last EndTxn, if this writer sends it again.
    late_end: Option<Stage>,
    /// A write has had no success, and the writer aborts rather than repeating it.
    gives_up: bool,
    scenario: Transactions,
    timeout_ms: i32,
    pub(super) is_done: bool,
}

impl Writer {
    pub(super) fn all(scenario: Transactions) -> impl Iterator<Item = Writer> {
        (0..4).map(move |writer| Writer::new(writer, writer >= 2, scenario))
    }

    /// A further one, whose transactions do not time out.
    pub(super) fn patient(seed: u64) -> Writer {
        Writer {
            timeout_ms: PATIENT_TIMEOUT_MS,
            ..Writer::new(4, seed % 2 == 1, Transactions::Failovers)
        }
    }

    fn new(writer: u8, is_modern: bool, scenario: Transactions) -> Writer {
        Writer {
            writer,
            is_modern,
            stage: Stage::Init,
            producer: (-1, -1),
            sequences: Default::default(),
            number: -1,
            attempt: 0,
            fate: 0,
            late_end: None,
            gives_up: false,
            scenario,
            timeout_ms: TIMEOUT_MS,
            is_done: false,
        }
    }

    /// Its transaction has records in all partitions of the ledger.
    pub(super) fn has_written(&self) -> bool {
        matches!(self.stage, Stage::AddOffsets | Stage::CommitOffset)
    }

    /// It sends its next request at once, so that it meets the markers of its last transaction.
    pub(super) fn is_hurried(&self) -> bool {
        self.fate % 2 == 1 && matches!(self.stage, Stage::Produce(_) | Stage::AddPartitions)
    }

    pub(super) fn coordinator(&self) -> PartitionId {
        PartitionId {
            topic: STATE_ID,
            index: index_of(&self.name(), STATE_PARTITIONS),
        }
    }

    /// Its next request is a write that adds its partition to the transaction.
    pub(super) fn is_registering(&self) -> bool {
        self.is_modern && matches!(self.stage, Stage::Produce(_) | Stage::CommitOffset)
    }

    pub(super) fn is_ending(&self) -> bool {
        matches!(self.stage, Stage::End { .. })
    }

    /// Its transactional id and its group.
    fn name(&self) -> StrBytes {
        text(&format!("writer-{}", self.writer))
    }

    pub(super) fn target(&self) -> PartitionId {
        let (topic, index) = match self.stage {
            Stage::Produce(index) => (ledger::TOPIC_ID, index),
            Stage::LateBatch => (ledger::TOPIC_ID, 0),
            Stage::ReadOffset | Stage::CommitOffset | Stage::LateOffset => return OFFSETS,
            _ => return self.coordinator(),
        };
        PartitionId { topic, index }
    }

    /// The version of the request for the current stage.
    fn version(&self) -> i16 {
        match (self.stage, self.is_modern) {
            (Stage::ReadOffset, _) => 7,
            (Stage::Produce(_) | Stage::LateBatch, true) => 12,
            (Stage::Produce(_) | Stage::LateBatch, false) => 9,
            (_, true) => 5,
            (_, false) => 3,
        }
    }

    pub(super) fn request(&mut self, rng: &mut Rng, ledger: &mut Ledger) -> Vec<u8> {
        if self.is_registering() && std::mem::replace(&mut self.gives_up, rng.odds(1, 8)) {
            self.stage = Stage::End { is_commit: false };
        }
        let (name, (id, epoch), version) = (self.name(), self.producer, self.version());
        match self.stage {
            Stage::Init => {
                let request = InitProducerIdRequest::default().with_transactional_id(Some(name.into()));
                encode(version, &request.with_transaction_timeout_ms(self.timeout_ms))
            }
            Stage::ReadOffset => {
                let topic = OffsetFetchRequestTopic::default()
                    .with_name(topic_name(TOPIC))
                    .with_partition_indexes(vec![0]);
                let request = OffsetFetchRequest::default()
                    .with_group_id(name.into())
                    .with_require_stable(true);
                encode(version, &request.with_topics(Some(vec![topic])))
            }
            Stage::AddPartitions => encode(version, &self.add(TOPIC, vec![0, 1])),
            Stage::AddScratch => encode(version, &self.add(SCRATCH, vec![0])),
            Stage::Produce(_) | Stage::LateBatch => {
                self.attempt = self.attempt.wrapping_add(1);
                encode(version, &self.produce())
            }
            Stage::AddOffsets => {
                let request = AddOffsetsToTxnRequest::default().with_transactional_id(name.clone().into());
                encode(
                    version,
                    &request
                        .with_group_id(name.into())
                        .with_producer_id(id.into())
                        .with_producer_epoch(epoch),
                )
            }
            Stage::CommitOffset => {
                self.fate = rng.below(10);
                encode(version, &self.commit_offset())
            }
            Stage::End { is_commit } => {
                if is_commit {
                    ledger.record((self.writer, self.number), Outcome::Unknown);
                }
                encode(version, &self.end(self.producer, is_commit))
            }
            Stage::LateOffset => encode(version, &self.commit_offset()),
            Stage::LateEnd { producer, is_commit } => encode(version, &self.end(producer, is_commit)),
        }
    }

    fn add(&self, topic: &str, partitions: Vec<i32>) -> AddPartitionsToTxnRequest {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(partitions);
        AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.name().into())
            .with_v3_and_below_producer_id(self.producer.0.into())
            .with_v3_and_below_producer_epoch(self.producer.1)
            .with_v3_and_below_topics(vec![topic])
    }

    fn end(&self, (id, epoch): (i64, i16), is_commit: bool) -> EndTxnRequest {
        EndTxnRequest::default()
            .with_transactional_id(self.name().into())
            .with_committed(is_commit)
            .with_producer_id(id.into())
            .with_producer_epoch(epoch)
    }

    fn label(&self) -> Label {
        Label {
            number: self.number.cast_unsigned(),
            attempt: self.attempt,
        }
    }

    fn produce(&self) -> ProduceRequest {
        let (index, (id, epoch)) = (self.target().index, self.producer);
        let mut batch = BatchBuilder::new();
        batch
            .producer(id, epoch, self.sequences[index as usize])
            .transactional();
        for key in ledger::keys((self.writer, self.number)) {
            let record = NewRecord {
                timestamp: EPOCH_MS,
                key: Some(&key),
                value: Some(&self.label().bytes()),
                headers: &[],
            };
            batch.push(record).expect("a small record");
        }
        let partition = PartitionProduceData::default()
            .with_index(index.cast_signed())
            .with_records(batch.finish().map(Into::into));
        let topic = TopicProduceData::default()
            .with_name(topic_name(TOPIC))
            .with_partition_data(vec![partition]);
        let request = ProduceRequest::default().with_transactional_id(Some(self.name().into()));
        request
            .with_acks(-1)
            .with_timeout_ms(1_000)
            .with_topic_data(vec![topic])
    }

    fn commit_offset(&mut self) -> TxnOffsetCommitRequest {
        self.attempt = self.attempt.wrapping_add(1);
        let partition = TxnOffsetCommitRequestPartition::default()
            .with_committed_offset(self.number)
            .with_committed_metadata(Some(text(&commit_label(self.writer, self.attempt))));
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(topic_name(TOPIC))
            .with_partitions(vec![partition]);
        TxnOffsetCommitRequest::default()
            .with_transactional_id(self.name().into())
            .with_group_id(self.name().into())
            .with_producer_id(self.producer.0.into())
            .with_producer_epoch(self.producer.1)
            .with_topics(vec![topic])
    }

    /// The error of a response, the producer that it names, and the offset.
    fn decode(&self, frame: &[u8]) -> Result<(i16, (i64, i16), i64), Violation> {
        let version = self.version();
        let error = match self.stage {
            Stage::Init => {
                let response = decode::<InitProducerIdRequest>(version, frame)?;
                return Ok((
                    response.error_code,
                    (response.producer_id.0, response.producer_epoch),
                    -1,
                ));
            }
            Stage::End { .. } | Stage::LateEnd { .. } => {
                let response = decode::<EndTxnRequest>(version, frame)?;
                return Ok((
                    response.error_code,
                    (response.producer_id.0, response.producer_epoch),
                    -1,
                ));
            }
            Stage::ReadOffset => match decode::<OffsetFetchRequest>(version, frame)? {
                response if response.error_code != 0 => response.error_code,
                response => {
                    let part = &response.topics[0].partitions[0];
                    return Ok((part.error_code, self.producer, part.committed_offset));
                }
            },
            Stage::AddPartitions | Stage::AddScratch => {
                let response = decode::<AddPartitionsToTxnRequest>(version, frame)?;
                response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
            }
            Stage::Produce(_) | Stage::LateBatch => {
                let response = decode::<ProduceRequest>(version, frame)?;
                let part = &response.responses[0].partition_responses[0];
                return Ok((part.error_code, self.producer, part.base_offset));
            }
            Stage::AddOffsets => decode::<AddOffsetsToTxnRequest>(version, frame)?.error_code,
            Stage::CommitOffset | Stage::LateOffset => {
                decode::<TxnOffsetCommitRequest>(version, frame)?.topics[0].partitions[0].error_code
            }
        };
        Ok((error, self.producer, -1))
    }

    pub(super) fn receive(&mut self, frame: &[u8], ledger: &mut Ledger) -> Result<Next, Violation> {
        let (error, producer, offset) = self.decode(frame)?;
        if matches!(self.stage, Stage::Produce(_) | Stage::LateBatch) && refuses_batch(error) {
            ledger.refusals.record(self.writer, self.label(), error);
        }
        if matches!(self.stage, Stage::CommitOffset | Stage::LateOffset) && refuses_commit(error) {
            ledger
                .commits
                .on_refused(&commit_label(self.writer, self.attempt), error)?;
        }
        match (self.stage, error) {
            (Stage::LateBatch | Stage::LateOffset | Stage::LateEnd { .. }, _)
            | (Stage::AddScratch, 3)
            | (_, 0) => return self.advance(producer, offset, ledger),
            (_, error) if is_retriable(error) => return Ok(Next::FindCoordinator),
            (stage, error) if is_fenced(error) => {
                if stage == (Stage::End { is_commit: true }) {
                    ledger.refuse((self.writer, self.number))?;
                }
                self.stage = Stage::Init;
            }
            (_, error) => return Err(Violation(format!("{self:?} gets error {error}"))),
        }
        Ok(Next::Continue)
    }

    fn advance(&mut self, producer: (i64, i16), offset: i64, ledger: &mut Ledger) -> Result<Next, Violation> {
        let done = self.stage;
        self.gives_up = false;
        self.stage = match done {
            Stage::Init => {
                (self.producer, self.sequences) = (producer, Default::default());
                Stage::ReadOffset
            }
            Stage::ReadOffset => {
                ledger.settle((self.writer, self.number), offset)?;
                self.begin(ledger)
            }
            Stage::AddPartitions if self.number % 3 == 0 => Stage::AddScratch,
            Stage::AddPartitions | Stage::AddScratch => Stage::Produce(0),
            Stage::LateEnd { .. } => Stage::Produce(1),
            Stage::Produce(index) => {
                self.sequences[index as usize] += 2;
                ledger.acknowledge((self.writer, self.number), index, offset);
                match (index, self.is_modern) {
                    (0, _) => self.late_end.take().unwrap_or(Stage::Produce(1)),
                    (_, true) => Stage::CommitOffset,
                    (_, false) => Stage::AddOffsets,
                }
            }
            Stage::AddOffsets => Stage::CommitOffset,
            Stage::CommitOffset if self.fate == 0 => Stage::Init,
            Stage::CommitOffset => Stage::End {
                // Segments then have only aborted records.
                is_commit: self.fate > 3
                    && !(self.scenario == Transactions::Cleaning && self.number % 20 >= 10),
            },
            Stage::End { is_commit: false }
                if self.fate == 1 && self.scenario.includes(Transactions::LateWrite) =>
            {
                [Stage::LateBatch, Stage::LateOffset][self.number as usize % 2]
            }
            Stage::End { is_commit } => self.ended(producer, is_commit, ledger),
            Stage::LateBatch | Stage::LateOffset => Stage::Init,
        };
        Ok(match done {
            Stage::End { is_commit: true } => Next::Committed,
            Stage::ReadOffset => Next::Served,
            _ => Next::Continue,
        })
    }

    fn ended(&mut self, producer: (i64, i16), is_commit: bool, ledger: &mut Ledger) -> Stage {
        if is_commit {
            ledger.record((self.writer, self.number), Outcome::Committed);
        }
        if self.is_modern {
            let repeats = self.fate.is_multiple_of(2) && self.scenario.includes(Transactions::LateEnd);
            self.late_end = repeats.then_some(Stage::LateEnd {
                producer: self.producer,
                is_commit,
            });
            (self.producer, self.sequences) = (producer, Default::default());
        }
        // Most transactions begin while the markers of the last one are on their way.
        if self.fate.is_multiple_of(3) || ledger.is_closing {
            Stage::ReadOffset
        } else {
            self.begin(ledger)
        }
    }

    fn begin(&mut self, ledger: &Ledger) -> Stage {
        self.is_done = ledger.is_closing;
        self.number += i64::from(!self.is_done);
        match (self.is_done, self.is_modern) {
            (true, _) => Stage::ReadOffset,
            (false, true) => Stage::Produce(0),
            (false, false) => Stage::AddPartitions,
        }
    }
}
