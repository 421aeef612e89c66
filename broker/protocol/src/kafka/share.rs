//! The messages of share groups (KIP-932).
#![allow(unreachable_pub, reason = "the macro also defines public messages")]

use ringfence_engine::types::TopicId;

use super::groups::{NamedAssignment, TopicPartitions};
use super::metadata::OPERATIONS_UNKNOWN;
use super::records::{CurrentLeader, Endpoint};
use super::wire::{Records, messages};

messages! {
    /// Its response is that of ConsumerGroupHeartbeat.
    struct ShareHeartbeatRequest {
        group: String [0..],
        member: String [0..],
        member_epoch: i32 [0..],
        rack: Option<String> [0..],
        topics: Option<Vec<String>> [0..],
    }

    /// Its request is that of ConsumerGroupDescribe.
    struct ShareDescribeResponse {
        throttle_ms: i32 [0..],
        groups: Vec<DescribedShareGroup> [0..],
    }

    struct DescribedShareGroup {
        error: i16 [0..],
        message: Option<String> [0..],
        group: String [0..],
        state: String [0..],
        epoch: i32 [0..],
        assignment_epoch: i32 [0..],
        assignor: String [0..],
        members: Vec<DescribedShareMember> [0..],
        operations: i32 [0..] = OPERATIONS_UNKNOWN,
    }

    struct DescribedShareMember {
        member: String [0..],
        rack: Option<String> [0..],
        epoch: i32 [0..],
        client_id: String [0..],
        client_host: String [0..],
        topics: Vec<String> [0..],
        assignment: NamedAssignment [0..],
    }

    struct ShareFetchRequest {
        group: Option<String> [0..],
        member: Option<String> [0..],
        session_epoch: i32 [0..],
        max_wait_ms: i32 [0..],
        min_bytes: i32 [0..],
        max_bytes: i32 [0..],
        max_records: i32 [0..],
        batch_size: i32 [0..],
        /// With 1, `max_records` may split a batch.
        acquire_mode: i8 [2..],
        renews: bool [2..],
        topics: Vec<AcknowledgedTopic> [0..],
        forgotten: Vec<super::groups::AssignedTopic> [0..],
    }

    struct AcknowledgedTopic {
        id: TopicId [0..],
        partitions: Vec<AcknowledgedPartition> [0..],
    }

    struct AcknowledgedPartition {
        index: i32 [0..],
        batches: Vec<AcknowledgementBatch> [0..],
    }

    struct AcknowledgementBatch {
        first: i64 [0..],
        last: i64 [0..],
        /// One for all offsets, or one for each.
        types: Vec<i8> [0..],
    }

    struct ShareFetchResponse {
        throttle_ms: i32 [0..],
        error: i16 [0..],
        message: Option<String> [0..],
        lock_ms: i32 [0..],
        topics: Vec<ShareFetchedTopic> [0..],
        endpoints: Vec<Endpoint> [0..],
    }

    struct ShareFetchedTopic {
        id: TopicId [0..],
        partitions: Vec<ShareFetchedPartition> [0..],
    }

    struct ShareFetchedPartition {
        index: i32 [0..],
        error: i16 [0..],
        message: Option<String> [0..],
        acknowledge_error: i16 [0..],
        acknowledge_message: Option<String> [0..],
        leader: CurrentLeader [0..],
        records: Records [0..],
        acquired: Vec<AcquiredRecords> [0..],
    }

    #[derive(PartialEq)]
    struct AcquiredRecords {
        first: i64 [0..],
        last: i64 [0..],
        delivery_count: i16 [0..],
    }

    struct ShareAcknowledgeRequest {
        group: Option<String> [0..],
        member: Option<String> [0..],
        session_epoch: i32 [0..],
        renews: bool [2..],
        topics: Vec<AcknowledgedTopic> [0..],
    }

    struct ShareAcknowledgeResponse {
        throttle_ms: i32 [0..],
        error: i16 [0..],
        message: Option<String> [0..],
        lock_ms: i32 [2..],
        topics: Vec<ConfirmedTopic> [0..],
        endpoints: Vec<Endpoint> [0..],
    }

    struct ConfirmedTopic {
        id: TopicId [0..],
        partitions: Vec<ConfirmedPartition> [0..],
    }

    struct ConfirmedPartition {
        index: i32 [0..],
        error: i16 [0..],
        message: Option<String> [0..],
        leader: CurrentLeader [0..],
    }

    struct DescribeShareOffsetsRequest {
        groups: Vec<ShareOffsetsQuery> [0..],
    }

    struct ShareOffsetsQuery {
        group: String [0..],
        /// Null is every partition that the group has been assigned.
        topics: Option<Vec<TopicPartitions>> [0..],
    }

    struct DescribeShareOffsetsResponse {
        throttle_ms: i32 [0..],
        groups: Vec<GroupShareOffsets> [0..],
    }

    struct GroupShareOffsets {
        group: String [0..],
        topics: Vec<TopicShareOffsets> [0..],
        error: i16 [0..],
        message: Option<String> [0..],
    }

    struct TopicShareOffsets {
        name: String [0..],
        id: TopicId [0..],
        partitions: Vec<ShareOffset> [0..],
    }

    struct ShareOffset {
        index: i32 [0..],
        start: i64 [0..] = -1,
        leader_epoch: i32 [0..],
        lag: i64 [1..] = -1,
        error: i16 [0..],
        message: Option<String> [0..],
        @tagged {
            /// Not Kafka's, so it is sent only on the native port.
            10_000 => counts: DeliveryCounts [1..],
        }
    }

    /// The records of one partition in one group.
    #[derive(Copy, PartialEq)]
    struct DeliveryCounts {
        /// Above the start offset, but not part of the lag.
        finished: i64 [0..],
        in_flight: i64 [0..],
        /// This and the next count from the last reset.
        redelivered: i64 [0..],
        /// They have reached the delivery limit.
        exhausted: i64 [0..],
    }

    struct AlterShareOffsetsRequest {
        group: String [0..],
        topics: Vec<TopicStarts> [0..],
    }

    struct TopicStarts {
        name: String [0..],
        partitions: Vec<PartitionStart> [0..],
    }

    struct PartitionStart {
        index: i32 [0..],
        start: i64 [0..],
    }

    struct AlterShareOffsetsResponse {
        throttle_ms: i32 [0..],
        error: i16 [0..],
        message: Option<String> [0..],
        topics: Vec<AlteredShareTopic> [0..],
    }

    struct AlteredShareTopic {
        name: String [0..],
        id: TopicId [0..],
        partitions: Vec<AlteredSharePartition> [0..],
    }

    struct AlteredSharePartition {
        index: i32 [0..],
        error: i16 [0..],
        message: Option<String> [0..],
    }

    struct DeleteShareOffsetsRequest {
        group: String [0..],
        topics: Vec<ShareTopicName> [0..],
    }

    struct ShareTopicName {
        name: String [0..],
    }

    struct DeleteShareOffsetsResponse {
        throttle_ms: i32 [0..],
        error: i16 [0..],
        message: Option<String> [0..],
        topics: Vec<DeletedShareTopic> [0..],
    }

    struct DeletedShareTopic {
        name: String [0..],
        id: TopicId [0..],
        error: i16 [0..],
        message: Option<String> [0..],
    }
}
