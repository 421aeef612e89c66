//! Kafka's protocol for simulated clients, encoded by the `kafka-protocol` crate in a random version per request.
//!
//! To add an API, add a [`Call`], a [`Reply`] and one function that passes both to [`Kafka::send`].

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    DeleteRecordsRequest, FetchRequest, InitProducerIdRequest, ListOffsetsRequest, MetadataRequest,
    ProduceRequest, TopicName,
};
use kafka_protocol::protocol::Request;
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::NodeId;

use super::calls::{
    Append, Call, Codec, FETCH_WAIT_MS, Fetched, Leader, PRODUCE_TIMEOUT_MS, Position, Reply,
};
use crate::kafka::{self, topic_name};

/// The ListOffsets timestamp of the log start offset.
const EARLIEST: i64 = -2;

type Decoder = Box<dyn FnOnce(&[u8]) -> Result<Reply, String>>;

pub(super) struct Kafka {
    rng: Rng,
    topics: BTreeMap<TopicId, String>,
    rack: String,
    /// Batches may be compressed with zstd, which old versions of Produce and Fetch refuse.
    has_zstd: bool,
    correlation: i32,
    decoders: VecDeque<Decoder>,
    /// The responses that the call has so far.
    replies: Vec<Reply>,
}

/// Maps a Kafka error code. A code that [`WireError`] lacks keeps only whether it is retriable.
fn error(code: i16) -> Option<WireError> {
    let other = if ResponseError::try_from_code(code)?.is_retriable() {
        WireError::RequestTimedOut
    } else {
        WireError::UnknownServerError
    };
    Some(WireError::from_code(code).unwrap_or(other))
}

fn offset(offset: i64, code: i16) -> Result<u64, WireError> {
    error(code).map_or(Ok(offset as u64), Err)
}

/// The runs of items with the same topic.
fn by_topic<T>(items: &[T], partition: fn(&T) -> PartitionId) -> impl Iterator<Item = (TopicId, &[T])> {
    items
        .chunk_by(move |a, b| partition(a).topic == partition(b).topic)
        .map(move |run| (partition(&run[0]).topic, run))
}

impl Kafka {
    pub(super) fn new(rng: Rng, topics: BTreeMap<TopicId, String>, has_zstd: bool) -> Kafka {
        Kafka {
            rng,
            topics,
            rack: String::new(),
            has_zstd,
            correlation: 0,
            decoders: VecDeque::new(),
            replies: Vec::new(),
        }
    }

    pub(super) fn in_rack(self, rack: String) -> Kafka {
        Kafka { rack, ..self }
    }

    fn name(&self, topic: TopicId) -> TopicName {
        topic_name(&self.topics[&topic])
    }

    /// Encodes a request; `read` converts its response.
    fn send<R: Request + 'static>(
        &mut self,
        versions: RangeInclusive<u64>,
        request: &R,
        read: impl FnOnce(R::Response) -> Reply + 'static,
    ) -> Vec<u8> {
        let version = self.rng.between(*versions.start(), *versions.end()) as i16;
        self.correlation += 1;
        let sent = self.correlation;
        self.decoders
            .push_back(Box::new(move |frame| match kafka::decode::<R>(version, frame) {
                Ok((received, response)) if received == sent => Ok(read(response)),
                Ok((received, _)) => Err(format!("correlation id {received}, expected {sent}")),
                Err(error) => Err(format!("API {} version {version}: {error}", R::KEY)),
            }));
        kafka::encode(sent, version, request).expect("all these versions can express it")
    }

    fn metadata(&mut self) -> Vec<u8> {
        let topics = self
            .topics
            .keys()
            .map(|id| MetadataRequestTopic::default().with_name(Some(self.name(*id))));
        let request = MetadataRequest::default()
            .with_topics(Some(topics.collect()))
            .with_allow_auto_topic_creation(false);
        self.send(10..=13, &request, |response| {
            let leaders = response
                .topics
                .iter()
                .filter(|topic| topic.error_code == 0)
                .flat_map(|topic| {
                    topic.partitions.iter().filter_map(|part| {
                        Some(Leader {
                            partition: PartitionId {
                                topic: TopicId(*topic.topic_id.as_bytes()),
                                index: part.partition_index as u32,
                            },
                            node: NodeId(u32::try_from(part.leader_id.0).ok()?),
                            epoch: part.leader_epoch as u32,
                        })
                    })
                });
            let mut errors = response.topics.iter().filter_map(|topic| error(topic.error_code));
            Reply::Metadata(leaders.collect()).unless(errors.find(|it| !it.retriable()))
        })
    }

    fn init_producer(&mut self) -> Vec<u8> {
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        self.send(0..=5, &request, |response| {
            Reply::ProducerId(response.producer_id.0).unless(error(response.error_code))
        })
    }

    fn produce(&mut self, appends: &[Append]) -> Vec<u8> {
        let part = |it: &Append| {
            PartitionProduceData::default()
                .with_index(it.partition.index as i32)
                .with_records(Some(it.batch.clone().into()))
        };
        let topics = by_topic(appends, |it| it.partition).map(|(id, appends)| {
            TopicProduceData::default()
                .with_name(self.name(id))
                .with_topic_id(id.0.to_vec().try_into().expect("16 bytes"))
                .with_partition_data(appends.iter().map(part).collect())
        });
        let request = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(PRODUCE_TIMEOUT_MS as i32)
            .with_topic_data(topics.collect());
        let oldest = if self.has_zstd { 7 } else { 3 };
        self.send(oldest..=13, &request, |response| {
            let parts = response
                .responses
                .iter()
                .flat_map(|topic| &topic.partition_responses);
            Reply::Produced(
                parts
                    .map(|part| offset(part.base_offset, part.error_code))
                    .collect(),
            )
        })
    }

    fn fetch(&mut self, positions: Vec<Position>, min_bytes: u32, max_bytes: u32) -> Vec<u8> {
        let part = |at: &Position| {
            FetchPartition::default()
                .with_partition(at.partition.index as i32)
                .with_current_leader_epoch(at.epoch.map_or(-1, |epoch| epoch as i32))
                .with_fetch_offset(at.offset as i64)
                .with_partition_max_bytes(1 << 20)
        };
        let topics = by_topic(&positions, |it| it.partition).map(|(id, positions)| {
            FetchTopic::default()
                .with_topic(self.name(id))
                .with_topic_id(id.0.to_vec().try_into().expect("16 bytes"))
                .with_partitions(positions.iter().map(part).collect())
        });
        let request = FetchRequest::default()
            .with_max_wait_ms(FETCH_WAIT_MS as i32)
            .with_min_bytes(min_bytes as i32)
            .with_max_bytes(max_bytes as i32)
            .with_rack_id(kafka::text(&self.rack))
            .with_topics(topics.collect());
        // From version 9 on, a response without an error proves the leader epoch.
        let oldest = if self.rack.is_empty() {
            9 + u64::from(self.has_zstd)
        } else {
            // It reads no metadata, so only the id tells its topic from a deleted one.
            13
        };
        self.send(oldest..=18, &request, move |response| {
            let parts = response.responses.iter().flat_map(|topic| &topic.partitions);
            let parts = parts.zip(positions).map(|(part, at)| {
                assert_eq!(
                    part.partition_index as u32, at.partition.index,
                    "the order of the request"
                );
                let fetched = Fetched {
                    epoch: at.epoch,
                    log_start: part.log_start_offset as u64,
                    high_watermark: part.high_watermark as u64,
                    batches: part.records.as_deref().unwrap_or_default().to_vec(),
                    has_gaps: true,
                };
                let is_sent_back = part.preferred_read_replica.0 >= 0 && part.high_watermark < 0;
                let error = error(part.error_code).or(is_sent_back.then_some(WireError::NotLeaderOrFollower));
                (at.partition, error.map_or(Ok(fetched), Err))
            });
            Reply::Fetched(parts.collect()).unless(error(response.error_code))
        })
    }

    fn log_starts(&mut self, partitions: &[PartitionId]) -> Vec<u8> {
        let part = |at: &PartitionId| {
            ListOffsetsPartition::default()
                .with_partition_index(at.index as i32)
                .with_timestamp(EARLIEST)
        };
        let topics = by_topic(partitions, |at| *at).map(|(id, partitions)| {
            ListOffsetsTopic::default()
                .with_name(self.name(id))
                .with_partitions(partitions.iter().map(part).collect())
        });
        let request = ListOffsetsRequest::default()
            .with_replica_id((-1).into())
            .with_topics(topics.collect());
        self.send(1..=10, &request, |response| {
            let parts = response.topics.iter().flat_map(|topic| &topic.partitions);
            Reply::LogStarts(parts.map(|part| offset(part.offset, part.error_code)).collect())
        })
    }

    fn delete_records(&mut self, partition: PartitionId, before: Option<u64>, timeout_ms: u32) -> Vec<u8> {
        let part = DeleteRecordsPartition::default()
            .with_partition_index(partition.index as i32)
            .with_offset(before.map_or(-1, |before| before as i64));
        let topic = DeleteRecordsTopic::default()
            .with_name(self.name(partition.topic))
            .with_partitions(vec![part]);
        let request = DeleteRecordsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(timeout_ms as i32);
        self.send(0..=2, &request, |response| {
            let part = &response.topics[0].partitions[0];
            Reply::Deleted(part.low_watermark as u64).unless(error(part.error_code))
        })
    }
}

impl Codec for Kafka {
    fn encode(&mut self, call: Call) -> Vec<u8> {
        match call {
            Call::Metadata => self.metadata(),
            Call::InitProducer => self.init_producer(),
            Call::Produce(requests) => requests
                .iter()
                .map(|it| self.produce(it))
                .collect::<Vec<_>>()
                .concat(),
            Call::Fetch {
                positions,
                min_bytes,
                max_bytes,
            } => self.fetch(positions, min_bytes, max_bytes),
            Call::LogStarts(partitions) => self.log_starts(&partitions),
            Call::DeleteRecords {
                partition,
                before,
                timeout_ms,
            } => self.delete_records(partition, before, timeout_ms),
        }
    }

    fn decode(&mut self, inbox: &mut Vec<u8>) -> Result<Option<Reply>, String> {
        while let Some(end) = inbox
            .first_chunk()
            .map(|length| 4 + u32::from_be_bytes(*length) as usize)
            && end <= inbox.len()
        {
            let decoder = self.decoders.pop_front().ok_or("a response without a request")?;
            self.replies.push(decoder(&inbox.drain(..end).as_slice()[4..])?);
        }
        Ok(if self.decoders.is_empty() { Reply::join(self.replies.drain(..)) } else { None })
    }
}
