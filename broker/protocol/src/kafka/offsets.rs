//! ListOffsets, OffsetForLeaderEpoch, DeleteRecords, InitProducerId and DescribeProducers.

use super::wire::messages;

messages! {
    /// Requests the offsets for timestamps.
    struct ListOffsetsRequest {
        replica: i32 [0..] = -1,
        isolation: i8 [2..],
        topics: Vec<TopicTimes> [0..],
        timeout_ms: i32 [10..],
    }

    /// The timestamps to look up in one topic.
    struct TopicTimes {
        name: String [0..],
        partitions: Vec<PartitionTime> [0..],
    }

    /// The timestamp to look up in one partition.
    struct PartitionTime {
        index: i32 [0..],
        current_epoch: i32 [4..] = -1,
        /// Milliseconds since 1970; -1 latest, -2 earliest, -3 largest time, -4 and -5 the same for tiered storage.
        timestamp: i64 [0..],
    }

    /// The offsets found.
    struct ListOffsetsResponse {
        throttle_ms: i32 [2..],
        topics: Vec<TopicOffsets> [0..],
    }

    /// The offsets found in one topic.
    struct TopicOffsets {
        name: String [0..],
        partitions: Vec<PartitionOffset> [0..],
    }

    /// The offset found in one partition.
    struct PartitionOffset {
        index: i32 [0..],
        error: i16 [0..],
        timestamp: i64 [1..] = -1,
        offset: i64 [1..] = -1,
        leader_epoch: i32 [4..] = -1,
    }

    /// OffsetForLeaderEpoch: requests the end offsets of leader epochs.
    struct EpochEndsRequest {
        /// -1 for a consumer; -2 for a debugging consumer.
        replica: i32 [3..] = -1,
        topics: Vec<TopicEpochs> [0..],
    }

    /// The epochs to look up in one topic.
    struct TopicEpochs {
        name: String [0..],
        partitions: Vec<PartitionEpoch> [0..],
    }

    /// The epoch to look up in one partition.
    struct PartitionEpoch {
        index: i32 [0..],
        current_epoch: i32 [2..] = -1,
        epoch: i32 [0..],
    }

    /// The end offsets of the requested epochs.
    struct EpochEndsResponse {
        throttle_ms: i32 [2..],
        topics: Vec<TopicEpochEnds> [0..],
    }

    /// The epoch ends of one topic.
    struct TopicEpochEnds {
        name: String [0..],
        partitions: Vec<PartitionEpochEnd> [0..],
    }

    /// The epoch end of one partition.
    struct PartitionEpochEnd {
        error: i16 [0..],
        index: i32 [0..],
        epoch: i32 [1..] = -1,
        end: i64 [0..] = -1,
    }

    /// Deletes the records below offsets.
    struct DeleteRecordsRequest {
        topics: Vec<DeleteRecordsTopic> [0..],
        timeout_ms: i32 [0..],
    }

    /// The new log starts requested for one topic.
    struct DeleteRecordsTopic {
        name: String [0..],
        partitions: Vec<DeleteRecordsPartition> [0..],
    }

    /// The new log start requested for one partition.
    struct DeleteRecordsPartition {
        index: i32 [0..],
        /// The first offset to keep; -1 is the high watermark.
        offset: i64 [0..],
    }

    /// The log starts after the deletion.
    struct DeleteRecordsResponse {
        throttle_ms: i32 [0..],
        topics: Vec<TopicStarts> [0..],
    }

    /// The log starts of one topic.
    struct TopicStarts {
        name: String [0..],
        partitions: Vec<PartitionStart> [0..],
    }

    /// The log start of one partition.
    struct PartitionStart {
        index: i32 [0..],
        log_start: i64 [0..] = -1,
        error: i16 [0..],
    }

    /// Requests a producer id.
    struct InitProducerIdRequest {
        transactional_id: Option<String> [0..],
        transaction_timeout_ms: i32 [0..],
        producer_id: i64 [3..] = -1,
        producer_epoch: i16 [3..] = -1,
    }

    /// The assigned producer id and epoch.
    struct InitProducerIdResponse {
        throttle_ms: i32 [0..],
        error: i16 [0..],
        producer_id: i64 [0..] = -1,
        producer_epoch: i16 [0..] = -1,
    }

    /// Requests the idempotent producers of partitions.
    struct DescribeProducersRequest {
        topics: Vec<TopicIndexes> [0..],
    }

    /// Partitions of a topic.
    struct TopicIndexes {
        name: String [0..],
        partitions: Vec<i32> [0..],
    }

    /// The producers of the requested partitions.
    struct DescribeProducersResponse {
        throttle_ms: i32 [0..],
        topics: Vec<TopicProducers> [0..],
    }

    /// The producers of one topic.
    struct TopicProducers {
        name: String [0..],
        partitions: Vec<PartitionProducers> [0..],
    }

    /// The producers of one partition.
    struct PartitionProducers {
        index: i32 [0..],
        error: i16 [0..],
        message: Option<String> [0..],
        producers: Vec<ActiveProducer> [0..],
    }

    /// An idempotent producer.
    struct ActiveProducer {
        id: i64 [0..],
        epoch: i32 [0..],
        last_sequence: i32 [0..] = -1,
        last_timestamp: i64 [0..] = -1,
        coordinator_epoch: i32 [0..] = -1,
        transaction_start: i64 [0..] = -1,
    }
}
