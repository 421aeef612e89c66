//! The released items of `kafka`.

pub use crate::protocol::kafka::{
    Api, Header, LENGTH, OpenError, Opened, Request, answer, decode_response as read_answer, frame_len, open,
    request, versions,
};

pub mod metadata {
    pub use crate::protocol::kafka::metadata::{
        ApiVersionRange as ApiSpoken, ApiVersionsRequest, ApiVersionsResponse, BrokerDescribed, Coordinator,
        DescribeClusterRequest, DescribeClusterResponse, FindCoordinatorRequest, FindCoordinatorResponse,
        MetadataBroker as BrokerKnown, MetadataPartition as PartitionKnown, MetadataRequest,
        MetadataResponse, MetadataTopic as TopicKnown, OPERATIONS_UNKNOWN, TopicNamed,
    };
}

pub mod offsets {
    pub use crate::protocol::kafka::offsets::{
        ActiveProducer as ProducerKnown, DeleteRecordsPartition as PartitionCut, DeleteRecordsRequest,
        DeleteRecordsResponse, DeleteRecordsTopic as TopicCuts, DescribeProducersRequest,
        DescribeProducersResponse, EpochEndsRequest, EpochEndsResponse, InitProducerIdRequest,
        InitProducerIdResponse, ListOffsetsRequest, ListOffsetsResponse, PartitionEpoch, PartitionEpochEnd,
        PartitionOffset, PartitionProducers, PartitionStart, PartitionTime, TopicEpochEnds, TopicEpochs,
        TopicIndexes, TopicOffsets, TopicProducers, TopicStarts, TopicTimes,
    };
}

pub mod records {
    pub use crate::protocol::kafka::records::{
        Aborted, CurrentLeader as LeaderNow, DivergingEpoch, Endpoint, FetchRequest, FetchResponse,
        FetchTopic as TopicWanted, FetchTopicPartition as PartitionWanted, PartitionAppended,
        PartitionFetched, PartitionProduced, ProduceRequest, ProduceResponse, RecordError, ReplicaState,
        TopicAppended, TopicFetched, TopicForgotten, TopicProduced,
    };
}

pub mod replicas {
    pub use crate::protocol::kafka::replicas::{
        AlterLogDirsRequest, AlterLogDirsResponse, AlterReassignmentsRequest, AlterReassignmentsResponse,
        ElectLeadersRequest, ElectLeadersResponse, ListReassignmentsRequest, ListReassignmentsResponse,
        LogDir, LogDirChosen, LogDirsRequest, LogDirsResponse, PartitionMoving, PartitionPlaced,
        PartitionResult, PartitionSize, PartitionToMove, TopicElected, TopicMoved, TopicMoving, TopicPlaced,
        TopicSizes, TopicToMove,
    };
}

pub mod topics {
    pub use crate::protocol::kafka::topics::{
        AlterConfigsRequest, AlterConfigsResponse, Assignment, Brokers, ConfigResource as ResourceWanted,
        CreatableTopic as TopicToMake, CreatePartitionsRequest, CreatePartitionsResponse,
        CreateTopicsRequest, CreateTopicsResponse, CreatedTopic as TopicMade,
        CreatedTopicConfig as SettingMade, DeleteTopicsRequest, DeleteTopicsResponse, DescribeConfigsRequest,
        DescribeConfigsResponse, IncrementalAlterConfigsRequest, ResourceAltered, ResourceDescribed,
        ResourceToAlter, ResourceToSet, SettingChange, SettingDescribed, SettingGiven, Synonym, TopicDeleted,
        TopicGrown, TopicToDelete, TopicToGrow,
    };
}

pub mod wire {
    pub use crate::protocol::kafka::wire::{
        DecodeError, Field, MAX_ITEMS as MOST_ITEMS, Reader, Records, Shape, Writer,
    };
}
