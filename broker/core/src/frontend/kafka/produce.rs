//! Produce.

use std::sync::Arc;

use ringfence_engine::formats::batch::{self, BatchError, BatchHeader, attribute, field};
use ringfence_engine::store::validation::{InvalidRecord, Violation};
use ringfence_protocol::acl::AclOperation;
use ringfence_protocol::kafka::Spares;
use ringfence_protocol::kafka::records::{
    PartitionAppended, PartitionProduced, ProduceRequest, ProduceResponse, RecordError, TopicAppended,
};
use ringfence_protocol::native::{Acks, ProduceBatch};

use super::draft::{Draft, Leaders, Outcomes, error_code};
use super::handler::{Handler, at_least_0, offset_or_minus_1, partition};
use super::plan::Plan;
use super::transactions::{authorize_transaction, older_error};
use crate::frontend::operation::{Operation, OperationResult, Produce};
use crate::metadata::topic::Topic;
use crate::settings::Durability;
use crate::transaction::TransactionRef;
use crate::work::{ProduceResult, Writer};
use crate::{BufSlice, GroupError, WireError};

/// The first version whose records are batches of magic 2.
const FIRST_WITH_BATCHES: i16 = 3;

/// The first version whose clients know zstd, and the number of that codec.
const FIRST_WITH_ZSTD: i16 = 7;
const ZSTD: u16 = 4;

/// From this version on, clients know KAFKA_STORAGE_ERROR. Older ones get
/// NOT_LEADER_OR_FOLLOWER, on which they also refresh their metadata and retry.
const PRODUCE_KNOWS_STORAGE_ERROR: i16 = 4;

/// From these versions of Produce on, clients know TRANSACTION_ABORTABLE, and do not add their partitions themselves.
const PRODUCE_KNOWS_ABORTABLE: i16 = 11;
const FIRST_THAT_ADDS_PARTITIONS: i16 = 12;

/// The memory of an invalid record in a response. Compressed, the record may take a byte or two of the request.
const RECORD_ERROR_BYTES: usize = 128;

/// The error for a batch whose transaction was not admitted, and that was therefore not appended.
fn admission_error(version: i16, code: i16) -> i16 {
    match (GroupError { code, message: "" }) {
        // Producers retry after this one, and do not look for another leader.
        error if error.is_transient() => WireError::NotEnoughReplicas.code(),
        error => older_error(error, false, version >= PRODUCE_KNOWS_ABORTABLE),
    }
}

fn refuse_all(request: ProduceRequest, error: GroupError) -> ProduceResponse {
    let part = |part: PartitionProduced| PartitionAppended {
        index: part.index,
        error: error.code,
        ..PartitionAppended::default()
    };
    let topics = request.topics.into_iter().map(|topic| TopicAppended {
        name: topic.name,
        id: topic.id,
        partitions: topic.partitions.into_iter().map(part).collect(),
    });
    ProduceResponse {
        topics: topics.collect(),
        ..ProduceResponse::default()
    }
}

/// Refuses the batches for which Kafka has a different error than the native protocol. The partition's owner checks the
/// rest.
#[inline]
fn check_framing(records: &[u8], knows_zstd: bool) -> Result<(), WireError> {
    if is_one_batch(records) && (knows_zstd || attributes(records) & attribute::CODEC != ZSTD) {
        Ok(())
    } else {
        check_header(records, knows_zstd)
    }
}

/// Reads only the length and the magic.
#[inline]
fn is_one_batch(records: &[u8]) -> bool {
    records.len() >= batch::HEADER_BYTES
        && records[field::MAGIC] == batch::MAGIC
        && i32::try_from(records.len() - field::LEADER_EPOCH)
            .is_ok_and(|length| records[field::BATCH_LENGTH..field::LEADER_EPOCH] == length.to_be_bytes())
}

#[cold]
fn check_header(records: &[u8], knows_zstd: bool) -> Result<(), WireError> {
    match BatchHeader::parse(records) {
        Err(BatchError::TooShort { .. }) => Err(WireError::InvalidRecord),
        Err(BatchError::Length(_) | BatchError::Magic(3..)) => Err(WireError::CorruptMessage),
        Ok(header) if header.codec() == ZSTD && !knows_zstd => Err(WireError::UnsupportedCompressionType),
        Ok(header) if header.size < records.len() && BatchHeader::parse(&records[header.size..]).is_ok() => {
            Err(WireError::InvalidRecord)
        }
        _ => Ok(()),
    }
}

/// None are set in a batch that is too short.
#[inline]
fn attributes(records: &[u8]) -> u16 {
    let bytes = records
        .get(field::ATTRIBUTES..)
        .and_then(|rest| rest.first_chunk());
    bytes.map_or(0, |bytes| u16::from_be_bytes(*bytes))
}

fn is_transactional(records: &[u8]) -> bool {
    attributes(records) & attribute::TRANSACTIONAL != 0 && batch::peek(records).is_some()
}

/// The batches of a request that go on to their partitions.
struct Admitted {
    knows_zstd: bool,
    is_transactional: bool,
    batches: Vec<(u32, ProduceBatch<BufSlice>)>,
    has_followers: bool,
}

impl Admitted {
    #[inline]
    fn add(&mut self, topic: &Topic, part: &mut PartitionProduced) -> Result<(), WireError> {
        let partition = partition(topic, part.index)?;
        let records = part.records.0.pop().unwrap_or_default();
        check_framing(&records, self.knows_zstd)?;
        if self.is_transactional && topic.settings.durability != Durability::Sync {
            return Err(WireError::InvalidRequiredAcks);
        }
        self.has_followers |= topic.partitions[partition.index as usize].isr.len() > 1;
        let batch = ProduceBatch {
            partition,
            epoch: None,
            records,
        };
        self.batches.push((self.batches.len() as u32, batch));
        Ok(())
    }
}

impl Handler<'_> {
    pub(super) fn produce(
        &self,
        right: AclOperation,
        mut request: ProduceRequest,
        spares: &mut Spares,
    ) -> Plan {
        let writer = match self.writer(right, &mut request) {
            Ok(writer) => writer,
            Err(_) if request.acks == 0 => return Plan::Close,
            Err(error) => return Plan::respond(refuse_all(request, error)),
        };
        let is_transactional = matches!(writer, Writer::Transaction(_));
        let acks = match request.acks {
            -1 => Some(Acks::All),
            0 => Some(Acks::None),
            1 => Some(Acks::Leader),
            _ => None,
        };
        let refused = match acks {
            _ if self.version < FIRST_WITH_BATCHES => Some(WireError::UnsupportedForMessageFormat),
            None => Some(WireError::InvalidRequiredAcks),
            // A transaction could commit without a batch that a failover has lost.
            Some(Acks::Leader | Acks::None) if is_transactional => Some(WireError::InvalidRequiredAcks),
            Some(_) => None,
        };
        let mut admitted = Admitted {
            knows_zstd: self.version >= FIRST_WITH_ZSTD,
            is_transactional,
            batches: Vec::with_capacity(request.topics.iter().map(|topic| topic.partitions.len()).sum()),
            has_followers: false,
        };
        let mut draft = spares.produce_responses.take_for(admitted.batches.capacity());
        draft.resize_with(request.topics.len(), TopicAppended::default);
        for (named, entry) in request.topics.iter_mut().zip(&mut draft) {
            let topic = self.admitted_topic(right, refused, &named.name, named.id);
            std::mem::swap(&mut entry.name, &mut named.name);
            entry.id = named.id;
            entry.partitions.reserve_exact(named.partitions.len());
            for part in &mut named.partitions {
                let topic = Handler::for_partition(&self.access, topic, part.index);
                let refusal = topic.and_then(|topic| admitted.add(topic, part)).err();
                entry.partitions.push(PartitionAppended {
                    index: part.index,
                    error: refusal.map_or(0, WireError::code),
                    ..PartitionAppended::default()
                });
            }
        }
        spares.produce_requests.give(request.topics);
        // As in Kafka, the timeout bounds the wait for other replicas, not the local write.
        let is_timed = acks == Some(Acks::All) && admitted.has_followers;
        let produce = Produce {
            writer,
            acks: acks.unwrap_or(Acks::All),
            timeout_ms: if is_timed { at_least_0(request.timeout_ms) } else { u32::MAX },
            batches: admitted.batches,
        };
        if acks != Some(Acks::None) {
            return Plan::Draft(Operation::Produce(produce), Draft::Produce(ProduceDraft(draft)));
        }
        let mut parts = draft.iter().flat_map(|topic| &topic.partitions);
        let refused = parts.find_map(|part| WireError::from_code(part.error));
        spares.produce_responses.give(draft);
        Plan::Unacknowledged(Operation::Produce(produce), refused)
    }

    /// Authorizes the transaction of a request that has transactional batches.
    fn writer(&self, right: AclOperation, request: &mut ProduceRequest) -> Result<Writer, GroupError> {
        let mut parts = request.topics.iter().flat_map(|topic| &topic.partitions);
        if !parts.any(|part| part.records.0.first().is_some_and(|it| is_transactional(it))) {
            return Ok(Writer::Client);
        }
        let id = request
            .transactional_id
            .take()
            .ok_or(GroupError::TRANSACTIONAL_ID_DENIED)?;
        authorize_transaction(&self.access, right, &id)?;
        let adds = self.version >= FIRST_THAT_ADDS_PARTITIONS;
        Ok(Writer::Transaction(Arc::new(TransactionRef { id, adds })))
    }
}

/// The partition's message has the details, so that a response stays small.
fn record_error(record: InvalidRecord) -> RecordError {
    let message = match record.violation {
        Violation::Timestamp => "the timestamp is out of range",
        _ => "the record has no key",
    };
    RecordError {
        index: record.index.cast_signed(),
        message: Some(message.to_owned()),
    }
}

/// See [`Draft`].
#[derive(Debug, Default)]
pub(super) struct ProduceDraft(Vec<TopicAppended>);

impl ProduceDraft {
    pub(super) fn complete(mut self, handler: &Handler<'_>, result: OperationResult) -> ProduceResponse {
        let mut outcomes = match result {
            OperationResult::Produce(results) => Outcomes::of(results.into_numbered()),
            other => Outcomes::refused(&other),
        };
        let (mut leaders, mut listed) = (Leaders::default(), 0);
        for topic in &mut self.0 {
            for part in &mut topic.partitions {
                match outcomes.next(part.error) {
                    Ok((_, result)) => {
                        part.base_offset = offset_or_minus_1(result.base_offset);
                        part.log_append_time = result.log_append_time;
                        part.log_start = offset_or_minus_1(result.log_start);
                        match result.error {
                            Some(error) => {
                                report_error(handler, error, result, part, &mut leaders, &mut listed);
                            }
                            None => debug_assert!(result.in_doubt.is_none() && result.not_admitted.is_none()),
                        }
                    }
                    Err(error) => {
                        part.error = error_code(handler.version >= PRODUCE_KNOWS_STORAGE_ERROR, error);
                        part.message = Some(error.message().to_owned());
                    }
                }
            }
        }
        ProduceResponse {
            topics: self.0,
            throttle_ms: 0,
            endpoints: leaders.endpoints(handler),
        }
    }
}

/// `listed` counts the invalid records that the response names.
#[cold]
fn report_error(
    handler: &Handler<'_>,
    error: WireError,
    result: &mut ProduceResult,
    part: &mut PartitionAppended,
    leaders: &mut Leaders,
    listed: &mut usize,
) {
    let for_client = handler.client_error(result.partition, error);
    part.leader = leaders.note(handler, result.partition, for_client);
    part.error = match (result.in_doubt, result.not_admitted) {
        (Some(cause), _) => cause.in_kafka().code(),
        (None, Some(code)) => admission_error(handler.version, code),
        (None, None) => error_code(handler.version >= PRODUCE_KNOWS_STORAGE_ERROR, for_client),
    };
    let details = result.details.take().map(|it| *it).unwrap_or_default();
    // All or none, because clients take the records that a list omits for valid.
    if *listed * RECORD_ERROR_BYTES < handler.metadata.request_memory() {
        *listed += details.invalid_records.len();
        part.record_errors = details.invalid_records.into_iter().map(record_error).collect();
    }
    part.message =
        Some(if details.message.is_empty() { error.message().to_owned() } else { details.message });
}

#[cfg(test)]
mod tests {
    use ringfence_engine::formats::batch::{BatchBuilder, NewRecord};

    use super::*;

    #[test]
    fn the_quick_framing_check_agrees_with_the_parsed_header() {
        let mut builder = BatchBuilder::new();
        builder.push(NewRecord::default()).unwrap();
        let valid = builder.finish().unwrap();
        assert!(is_one_batch(&valid));
        let compare = |bytes: &[u8]| {
            for knows_zstd in [false, true] {
                assert_eq!(
                    check_framing(bytes, knows_zstd),
                    check_header(bytes, knows_zstd),
                    "{bytes:?}"
                );
            }
        };
        for at in 0..batch::HEADER_BYTES {
            let mut two = valid.repeat(2);
            for value in 0..=u8::MAX {
                two[at] = value;
                compare(&two[..valid.len()]);
                compare(&two);
                if at == field::LEADER_EPOCH - 1 {
                    (0..two.len()).for_each(|len| compare(&two[..len]));
                }
            }
        }
    }
}
