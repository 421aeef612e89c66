//! The released items of `native`.

pub use crate::protocol::native::{
    Ack, Acks, AddPartitions, AlterTopic, Api, ApiVersions, BrokerInfo, ClusterId, ClusterInfo, CreateTopic,
    CurrentLeader as LeaderNow, DEFAULT_MAX_FRAME, DecodeError, DeleteTopic, DescribeTopic, DiskId,
    ElectRequest, ElectionKind, ElectionResult, Encoded, EpochEnd, EpochLookup as EpochQuestion,
    FLAG_REFUSED, FLAG_RESPONSE as FLAG_ANSWER, FailedReplica as SuspectCopy, FaultAdd, FaultAdded,
    FaultClear, FaultCleared, FaultCount, FaultPlanInfo, FaultRule, FaultStatus as FaultStanding, FetchAck,
    FetchPartition, FetchRequest, FetchResponse as FetchAnswer, FetchedPartition, ForgetBroker, Frame,
    FrameError, HEADER, HELLO_MAX_FRAME, Header, HelloRequest, HelloResponse as HelloAnswer, InSync,
    InspectRequest, Inspected, Inspection, Isolation, IsrProposal as IsrWanted, Loss, LossReport, MAX_STRING,
    MetadataRequest, MetadataResponse as MetadataAnswer, MetricValue as Figure, Move, Neighbour, NodeId,
    OffsetFound, OffsetLookup as OffsetQuestion, PREFIX, PartitionInfo, PartitionProducers, PartitionState,
    PartitionStatus as PartitionStanding, PartitionsDropped, ProduceBatch, ProduceRequest,
    ProduceResponse as ProduceAnswer, ProducedPartition, ProducerAssigned,
    ProducerStatus as ProducerStanding, ReassignRequest, RecordDeletion as RecordsCut, Records,
    RecordsDeleted, Refusal, RepairCommand as RepairOrder, RepairKind, Repaired, ReplicaEnd, Request,
    Response, Role, Scope, SessionRequest, SessionResponse as SessionAnswer, Setting,
    ShardStatus as ShardStanding, TIMESTAMP_EARLIEST, TIMESTAMP_LATEST, TIMESTAMP_NEWEST, ThrottleRequest,
    TopicCreated, TopicDeletion, TopicDescription, TopicGone, TopicInfo, TopicListed, TopicName,
    TopicSetting, TopicState,
};

pub mod wire {
    pub use crate::protocol::native::wire::{
        ClusterId, DecodeError, DiskId, MAX_STRING, NodeId, Reader, Wire, decode_all,
    };
}
