//! All requests.

use ringfence_engine::types::PartitionId;

use super::frame::{Encoded, Frame, Records, frame_head};
use super::wire::{DecodeError, Reader, Wire};
use super::{
    AddPartitions, AlterTopic, Api, CreateTopic, DeleteTopic, DescribeTopic, ElectRequest, EpochLookup,
    FaultAdd, FaultClear, FetchAck, FetchRequest, ForgetBroker, HelloRequest, InspectRequest,
    MetadataRequest, OffsetLookup, ProduceRequest, ReassignRequest, RecordDeletion, RepairCommand,
    SessionRequest, ThrottleRequest,
};

/// A request; `B` is how it holds record bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request<B> {
    /// See [`HelloRequest`].
    Hello(HelloRequest),
    /// See [`MetadataRequest`].
    Metadata(MetadataRequest),
    /// See [`ProduceRequest`].
    Produce(ProduceRequest<B>),
    /// See [`FetchRequest`].
    Fetch(FetchRequest),
    /// See [`FetchAck`].
    FetchAck(FetchAck),
    /// End offsets of leader epochs.
    EpochEnd(Vec<EpochLookup>),
    /// Offsets for timestamps.
    ListOffsets(Vec<OffsetLookup>),
    /// A fresh producer id.
    InitProducer,
    /// Deletes the first records of partitions.
    DeleteRecords(Vec<RecordDeletion>),
    /// The idempotent producers of these partitions.
    DescribeProducers(Vec<PartitionId>),
    /// A partition's batches follow each other. They are taken only if the first begins at the log end.
    Import(ProduceRequest<B>),
    /// See [`CreateTopic`].
    CreateTopic(CreateTopic),
    /// See [`DeleteTopic`].
    DeleteTopic(DeleteTopic),
    /// See [`AlterTopic`].
    AlterTopic(AlterTopic),
    /// All topics.
    ListTopics,
    /// See [`DescribeTopic`].
    DescribeTopic(DescribeTopic),
    /// See [`AddPartitions`].
    AddPartitions(AddPartitions),
    /// See [`ElectRequest`].
    Elect(ElectRequest),
    /// See [`ReassignRequest`].
    Reassign(ReassignRequest),
    /// Topics that are being deleted.
    ListDeletions,
    /// See [`ForgetBroker`].
    ForgetBroker(ForgetBroker),
    /// See [`ThrottleRequest`].
    Throttle(ThrottleRequest),
    /// The state of brokers, shards and partitions.
    ClusterInfo,
    /// See [`FaultAdd`].
    FaultAdd(FaultAdd),
    /// The fault plan.
    FaultList,
    /// See [`FaultClear`].
    FaultClear(FaultClear),
    /// See [`InspectRequest`].
    Inspect(InspectRequest),
    /// The losses to accept.
    Repair(Vec<RepairCommand>),
    /// See [`SessionRequest`].
    Session(Box<SessionRequest>),
}

impl<B: Records> Request<B> {
    /// Its api.
    #[must_use]
    pub fn api(&self) -> Api {
        match self {
            Request::Hello(_) => Api::Hello,
            Request::Metadata(_) => Api::Metadata,
            Request::Produce(_) => Api::Produce,
            Request::Fetch(_) => Api::Fetch,
            Request::FetchAck(_) => Api::FetchAck,
            Request::EpochEnd(_) => Api::EpochEnd,
            Request::ListOffsets(_) => Api::ListOffsets,
            Request::InitProducer => Api::InitProducer,
            Request::DeleteRecords(_) => Api::DeleteRecords,
            Request::DescribeProducers(_) => Api::DescribeProducers,
            Request::Import(_) => Api::Import,
            Request::CreateTopic(_) => Api::CreateTopic,
            Request::DeleteTopic(_) => Api::DeleteTopic,
            Request::AlterTopic(_) => Api::AlterTopic,
            Request::ListTopics => Api::ListTopics,
            Request::DescribeTopic(_) => Api::DescribeTopic,
            Request::AddPartitions(_) => Api::AddPartitions,
            Request::Elect(_) => Api::Elect,
            Request::Reassign(_) => Api::Reassign,
            Request::ListDeletions => Api::ListDeletions,
            Request::ForgetBroker(_) => Api::ForgetBroker,
            Request::Throttle(_) => Api::Throttle,
            Request::ClusterInfo => Api::ClusterInfo,
            Request::FaultAdd(_) => Api::FaultAdd,
            Request::FaultList => Api::FaultList,
            Request::FaultClear(_) => Api::FaultClear,
            Request::Inspect(_) => Api::Inspect,
            Request::Repair(_) => Api::Repair,
            Request::Session(_) => Api::Session,
        }
    }

    /// The frame of this request.
    #[must_use]
    pub fn encode(&self, correlation: u64) -> Encoded<B> {
        let tail: Vec<B> = match self {
            Request::Produce(produce) | Request::Import(produce) => produce
                .batches
                .iter()
                .map(|batch| batch.records.clone())
                .collect(),
            _ => Vec::new(),
        };
        let tail_len = tail.iter().map(|records| records.len()).sum();
        let head = frame_head(self.api(), 0, correlation, tail_len, |out| self.put(out));
        Encoded { head, tail }
    }

    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Request::Hello(request) => request.put(out),
            Request::Metadata(request) => request.put(out),
            Request::Produce(request) | Request::Import(request) => request.put(out),
            Request::Fetch(request) => request.put(out),
            Request::FetchAck(request) => request.put(out),
            Request::EpochEnd(items) => items.put(out),
            Request::ListOffsets(items) => items.put(out),
            Request::InitProducer
            | Request::ListTopics
            | Request::ListDeletions
            | Request::ClusterInfo
            | Request::FaultList => {}
            Request::DeleteRecords(items) => items.put(out),
            Request::DescribeProducers(partitions) => partitions.put(out),
            Request::CreateTopic(request) => request.put(out),
            Request::DeleteTopic(request) => request.put(out),
            Request::AlterTopic(request) => request.put(out),
            Request::DescribeTopic(request) => request.put(out),
            Request::AddPartitions(request) => request.put(out),
            Request::Elect(request) => request.put(out),
            Request::Reassign(request) => request.put(out),
            Request::ForgetBroker(request) => request.put(out),
            Request::Throttle(request) => request.put(out),
            Request::FaultAdd(request) => request.put(out),
            Request::FaultClear(request) => request.put(out),
            Request::Inspect(request) => request.put(out),
            Request::Repair(items) => items.put(out),
            Request::Session(request) => request.put(out),
        }
    }

    /// Reads the request of `api` (see [`super::Header::api`]) out of a frame.
    pub fn decode(api: Api, frame: &Frame<B>) -> Result<Request<B>, DecodeError> {
        let mut input = Reader::new(frame.head());
        let tail = frame.tail();
        if !matches!(api, Api::Produce | Api::Import) && !tail.is_empty() {
            return Err(DecodeError::Trailing(tail.len()));
        }
        let request = match api {
            Api::Hello => Request::Hello(Wire::take(&mut input)?),
            Api::Metadata => Request::Metadata(Wire::take(&mut input)?),
            Api::Produce => Request::Produce(ProduceRequest::take(&mut input, &tail)?),
            Api::Import => Request::Import(ProduceRequest::take(&mut input, &tail)?),
            Api::Fetch => Request::Fetch(Wire::take(&mut input)?),
            Api::FetchAck => Request::FetchAck(Wire::take(&mut input)?),
            Api::EpochEnd => Request::EpochEnd(Wire::take(&mut input)?),
            Api::ListOffsets => Request::ListOffsets(Wire::take(&mut input)?),
            Api::InitProducer => Request::InitProducer,
            Api::DeleteRecords => Request::DeleteRecords(Wire::take(&mut input)?),
            Api::DescribeProducers => Request::DescribeProducers(Wire::take(&mut input)?),
            Api::CreateTopic => Request::CreateTopic(Wire::take(&mut input)?),
            Api::DeleteTopic => Request::DeleteTopic(Wire::take(&mut input)?),
            Api::AlterTopic => Request::AlterTopic(Wire::take(&mut input)?),
            Api::ListTopics => Request::ListTopics,
            Api::DescribeTopic => Request::DescribeTopic(Wire::take(&mut input)?),
            Api::AddPartitions => Request::AddPartitions(Wire::take(&mut input)?),
            Api::Elect => Request::Elect(Wire::take(&mut input)?),
            Api::Reassign => Request::Reassign(Wire::take(&mut input)?),
            Api::ListDeletions => Request::ListDeletions,
            Api::ForgetBroker => Request::ForgetBroker(Wire::take(&mut input)?),
            Api::Throttle => Request::Throttle(Wire::take(&mut input)?),
            Api::ClusterInfo => Request::ClusterInfo,
            Api::FaultAdd => Request::FaultAdd(Wire::take(&mut input)?),
            Api::FaultList => Request::FaultList,
            Api::FaultClear => Request::FaultClear(Wire::take(&mut input)?),
            Api::Inspect => Request::Inspect(Wire::take(&mut input)?),
            Api::Repair => Request::Repair(Wire::take(&mut input)?),
            Api::Session => Request::Session(Box::new(Wire::take(&mut input)?)),
            other => return Err(DecodeError::NoLayout(other.number())),
        };
        input.finish()?;
        Ok(request)
    }
}
