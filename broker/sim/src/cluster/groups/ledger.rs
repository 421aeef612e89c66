//! What became of each transaction, and the `read_committed` consumers that check it.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{FetchRequest, ListOffsetsRequest};
use ringfence_engine::formats::batch;
use ringfence_engine::formats::batch::marker::Marker;
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::{PartitionId, TopicId};

use super::auditor::Commits;
use super::members::{Next, decode, encode};
use super::writer::is_retriable;
use crate::Violation;
use crate::cluster::refusals::{Label, Refusals};
use crate::kafka::topic_name;

pub(super) const TOPIC: &str = "ledger";
pub(super) const TOPIC_ID: TopicId = TopicId([97; 16]);
pub(super) const PARTITIONS: u32 = 2;
/// Some transactions have a partition of this topic, which is deleted and created again.
pub(super) const SCRATCH: &str = "scratch";

/// A writer, and the number of one of its transactions.
pub(super) type TransactionId = (u8, i64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Its writer has asked for a commit, and does not know the result.
    Unknown,
    Committed,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// Any other transaction is open or aborted.
    outcomes: BTreeMap<TransactionId, Outcome>,
    read: BTreeSet<TransactionId>,
    /// Where each transaction's batch was acknowledged, by partition.
    offsets: BTreeMap<(TransactionId, u32), i64>,
    /// By writer.
    pub(super) refusals: Refusals<u8>,
    pub(super) commits: Commits,
    /// Writers begin no further transaction.
    pub(super) is_closing: bool,
    /// A disk suffers bit rot.
    pub(super) has_rot: bool,
}

impl Ledger {
    pub(super) fn record(&mut self, id: TransactionId, outcome: Outcome) {
        self.outcomes.insert(id, outcome);
    }

    pub(super) fn acknowledge(&mut self, id: TransactionId, index: u32, offset: i64) {
        self.offsets.insert((id, index), offset);
    }

    /// A `read_committed` consumer has got this record.
    pub(super) fn on_read(&mut self, key: &[u8], value: &[u8]) -> Result<TransactionId, Violation> {
        let id = (
            writer_of(key),
            Label::of(value).map_or(-1, |label| label.number.cast_signed()),
        );
        if !self.outcomes.contains_key(&id) {
            return Err(Violation(format!(
                "an aborted read: transaction {id:?} is not committed"
            )));
        }
        self.read.insert(id);
        Ok(id)
    }

    /// The partition and offset of each committed record that compaction must keep.
    pub(super) fn committed_offsets(&self) -> impl Iterator<Item = (u32, i64)> {
        let committed = self
            .offsets
            .iter()
            .filter(|((id, _), _)| self.outcomes.contains_key(id));
        committed.map(|((_, index), offset)| (*index, *offset))
    }

    /// The coordinator has told the writer that its commit failed.
    pub(super) fn refuse(&mut self, id: TransactionId) -> Result<(), Violation> {
        self.outcomes.remove(&id);
        if self.read.contains(&id) {
            Err(Violation(format!(
                "an aborted read: the commit of {id:?} was refused"
            )))
        } else {
            Ok(())
        }
    }

    /// The number of a writer's last transaction that is known to be committed, or -1.
    fn last_committed(&self, writer: u8) -> i64 {
        let mut own = self.outcomes.range((writer, 0)..=(writer, i64::MAX));
        own.rfind(|(_, outcome)| **outcome == Outcome::Committed)
            .map_or(-1, |((_, number), _)| *number)
    }

    /// Each transaction commits its number as an offset. So the group's offset tells what became of an unknown one.
    pub(super) fn settle(&mut self, (writer, last): TransactionId, offset: i64) -> Result<(), Violation> {
        if self.outcomes.get(&(writer, last)) == Some(&Outcome::Unknown) {
            match offset == last {
                true => self.record((writer, last), Outcome::Committed),
                false if self.read.contains(&(writer, last)) => {
                    return Err(Violation(format!(
                        "a torn transaction: {writer}-{last} was read, but has no offset"
                    )));
                }
                false => _ = self.outcomes.remove(&(writer, last)),
            }
        }
        match self.last_committed(writer) {
            expected if expected == offset => Ok(()),
            expected => Err(Violation(format!(
                "writer {writer} has committed transaction {expected}, but its group has offset {offset}"
            ))),
        }
    }
}

/// The records of a transaction in each partition: one with a key of its own, and one that compaction may remove.
/// For the first two writers, that is the key of a marker.
pub(super) fn keys((writer, number): TransactionId) -> [Vec<u8>; 2] {
    [
        [&[writer][..], &number.to_be_bytes()].concat(),
        vec![0, 0, 0, writer],
    ]
}

fn writer_of(key: &[u8]) -> u8 {
    if key.len() == 4 { key[3] } else { key[0] }
}

/// Reads one partition from its start.
#[derive(Debug, Default)]
pub(super) struct Reader {
    index: u32,
    offset: u64,
    seen: BTreeSet<TransactionId>,
    /// The value of each writer's shared key.
    latest: BTreeMap<u8, i64>,
    /// The request in flight is a ListOffsets.
    looks_up: bool,
    /// The highest offset that such a request has returned.
    listed: i64,
    pub(super) is_at_end: bool,
}

impl Reader {
    pub(super) fn all() -> impl Iterator<Item = Reader> {
        (0..PARTITIONS).map(|index| Reader {
            index,
            ..Reader::default()
        })
    }

    pub(super) fn target(&self) -> PartitionId {
        PartitionId {
            topic: TOPIC_ID,
            index: self.index,
        }
    }

    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    fn lookup(&self) -> ListOffsetsRequest {
        let partition = ListOffsetsPartition::default()
            .with_partition_index(self.index.cast_signed())
            .with_timestamp(-1);
        let topic = ListOffsetsTopic::default()
            .with_name(topic_name(TOPIC))
            .with_partitions(vec![partition]);
        ListOffsetsRequest::default()
            .with_replica_id((-1).into())
            .with_isolation_level(1)
            .with_topics(vec![topic])
    }

    fn check_lookup(&mut self, frame: &[u8]) -> Result<Next, Violation> {
        let response = decode::<ListOffsetsRequest>(5, frame)?;
        let part = &response.topics[0].partitions[0];
        match part.error_code {
            0 if part.offset < self.listed => {
                return Err(Violation(format!(
                    "the last stable offset regresses from {} to {}",
                    self.listed, part.offset
                )));
            }
            0 => self.listed = part.offset,
            error if is_retriable(error) => return Ok(Next::FindCoordinator),
            error => return Err(Violation(format!("a committed lookup fails with error {error}"))),
        }
        Ok(Next::Continue)
    }

    pub(super) fn request(&mut self, rng: &mut Rng) -> Vec<u8> {
        self.looks_up = rng.odds(1, 4);
        if self.looks_up {
            return encode(5, &self.lookup());
        }
        let partition = FetchPartition::default()
            .with_partition(self.index.cast_signed())
            .with_fetch_offset(self.offset.cast_signed())
            .with_partition_max_bytes(1_500);
        let topic = FetchTopic::default()
            .with_topic(topic_name(TOPIC))
            .with_partitions(vec![partition]);
        let request = FetchRequest::default()
            .with_isolation_level(1)
            .with_max_wait_ms(100)
            .with_min_bytes(1);
        encode(11, &request.with_topics(vec![topic]))
    }

    pub(super) fn receive(&mut self, frame: &[u8], ledger: &mut Ledger) -> Result<Next, Violation> {
        if self.looks_up {
            return self.check_lookup(frame);
        }
        let response = decode::<FetchRequest>(11, frame)?;
        let part = &response.responses[0].partitions[0];
        match part.error_code {
            0 => self.read(part, ledger)?,
            error if is_retriable(error) => return Ok(Next::FindCoordinator),
            // The other replicas may be down. The reader must still reach the end once they are back.
            error
                if ledger.has_rot && error == ringfence_protocol::error::WireError::CorruptMessage.code() =>
            {
                return Ok(Next::FindCoordinator);
            }
            error => return Err(Violation(format!("a committed fetch fails with error {error}"))),
        }
        self.is_at_end = self.offset.cast_signed() == part.high_watermark;
        Ok(Next::Served)
    }

    /// Skips aborted batches as Kafka's consumers do.
    fn read(&mut self, part: &PartitionData, ledger: &mut Ledger) -> Result<(), Violation> {
        let malformed = |error| Violation(format!("a malformed batch: {error}"));
        let listed = part.aborted_transactions.iter().flatten();
        let mut listed: Vec<(i64, i64)> = listed.map(|it| (it.first_offset, it.producer_id.0)).collect();
        let mut aborting = BTreeSet::new();
        for found in batch::batches(part.records.as_deref().unwrap_or_default()) {
            let (header, bytes) = found.map_err(malformed)?;
            let begun = listed.extract_if(.., |(first, _)| *first <= header.last_offset().0.cast_signed());
            aborting.extend(begun.map(|(_, producer)| producer));
            if let Some(marker) = Marker::parse(bytes) {
                aborting.retain(|producer| marker.is_commit || *producer != marker.producer_id);
            } else {
                let is_aborted = header.is_transactional() && aborting.contains(&header.producer_id);
                for record in batch::records(bytes).map_err(malformed)? {
                    let record = record.map_err(malformed)?;
                    if record.value == Some(super::shares::Feeder::VALUE) {
                        continue;
                    }
                    let (base, key) = (header.base_offset.0.cast_signed(), record.key.unwrap_or_default());
                    ledger.refusals.check(writer_of(key), record.value)?;
                    if !is_aborted {
                        self.observe(base, key, record.value.unwrap_or_default(), ledger)?;
                    }
                }
            }
            self.offset = header.next_offset().0;
        }
        Ok(())
    }

    fn observe(&mut self, base: i64, key: &[u8], value: &[u8], ledger: &mut Ledger) -> Result<(), Violation> {
        let id @ (_, number) = ledger.on_read(key, value)?;
        match key.len() {
            4 => _ = self.latest.insert(id.0, number),
            _ if !self.seen.insert(id) => {
                return Err(Violation(format!("a duplicate of transaction {id:?}")));
            }
            _ if ledger.offsets.get(&(id, self.index)) != Some(&base) => {
                return Err(Violation(format!(
                    "transaction {id:?} was not acknowledged at offset {base}"
                )));
            }
            _ => {}
        }
        Ok(())
    }

    /// Called at the end of the log, once every outcome is known.
    pub(super) fn check_complete(&self, ledger: &Ledger) -> Result<(), Violation> {
        let is_missing = |id: &&TransactionId| {
            !self.seen.contains(id) || self.latest.get(&id.0) != Some(&ledger.last_committed(id.0))
        };
        ledger.outcomes.keys().find(is_missing).map_or(Ok(()), |id| {
            Err(Violation(format!(
                "a lost write: partition {} lacks a record of transaction {id:?} or of its writer's last",
                self.index
            )))
        })
    }
}
