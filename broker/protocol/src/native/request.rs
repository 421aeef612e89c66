//! All requests.

use ringfence_engine::types::PartitionId;

use super::frame::{Encoded, Frame, Records, frame_head};
use super::message::{Body, expect_empty, messages};
use super::replication::{Ack, ReadReplicaRequest, ReplicateRequest};
use super::wire::{DecodeError, Reader};
use super::{
    AddPartitions, AlterTopic, Api, CreateTopic, DeleteTopic, DescribeTopic, ElectRequest, EpochLookup,
    FaultAdd, FaultClear, FetchRequest, Fields, ForgetBroker, HelloRequest, InspectRequest, MetadataRequest,
    OffsetLookup, ProduceRequest, ProtocolVersion, ReassignRequest, RecordDeletion, RepairCommand,
    ThrottleRequest, v1,
};

messages! {
    /// A request; `B` is how it holds record bytes. [`Api`] says what each is for.
    pub enum Request<B> {
        Hello(HelloRequest),
        Metadata(MetadataRequest),
        Produce(ProduceRequest<B>),
        Fetch(FetchRequest),
        FetchAck(v1::FetchAck),
        EpochEnd(Vec<EpochLookup>),
        ListOffsets(Vec<OffsetLookup>),
        InitProducer,
        DeleteRecords(Vec<RecordDeletion>),
        DescribeProducers(Vec<PartitionId>),
        /// A partition's batches follow each other. They are taken only if the first begins at the log end.
        Import(ProduceRequest<B>),
        CreateTopic(CreateTopic),
        DeleteTopic(DeleteTopic),
        AlterTopic(AlterTopic),
        ListTopics,
        DescribeTopic(DescribeTopic),
        AddPartitions(AddPartitions),
        Elect(ElectRequest),
        Reassign(ReassignRequest),
        ListDeletions,
        ForgetBroker(ForgetBroker),
        Throttle(ThrottleRequest),
        TopicCommand(Fields),
        ClusterInfo,
        FaultAdd(FaultAdd),
        FaultList,
        FaultClear(FaultClear),
        Inspect(InspectRequest),
        /// The losses to accept.
        Repair(Vec<RepairCommand>),
        Session(Box<v1::SessionRequest>),
        Heartbeat(Fields),
        Replicate(ReplicateRequest),
        Acknowledge(Vec<Ack>),
        ReadReplica(ReadReplicaRequest),
        Ping,
    }
}

impl<B: Records> Request<B> {
    /// The frame of this request, in the newest version.
    #[must_use]
    pub fn encode(&self, correlation: u64) -> Encoded<B> {
        self.encode_in(ProtocolVersion::default(), correlation)
    }

    #[must_use]
    pub fn encode_in(&self, protocol: ProtocolVersion, correlation: u64) -> Encoded<B> {
        let tail: Vec<B> = match self {
            Request::Produce(produce) | Request::Import(produce) => produce
                .batches
                .iter()
                .map(|batch| batch.records.clone())
                .collect(),
            _ => Vec::new(),
        };
        let tail_len = tail.iter().map(|records| records.len()).sum();
        let head = frame_head((self.api(), protocol), 0, correlation, tail_len, |out| {
            self.put(out);
        });
        Encoded { head, tail }
    }

    /// Reads the request of `api` (see [`super::Header::api`]) out of a frame.
    pub fn decode(api: Api, frame: &Frame<B>) -> Result<Request<B>, DecodeError> {
        let (mut input, tail) = (Reader::new(frame.head()), frame.tail());
        if !matches!(api, Api::Produce | Api::Import) {
            expect_empty(&tail)?;
        }
        let request = Request::take(api, &mut input, &tail)?;
        input.finish()?;
        Ok(request)
    }
}
