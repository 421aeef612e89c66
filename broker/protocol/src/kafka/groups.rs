//! The messages of consumer groups: the classic protocol, KIP-848, offsets and administration.
#![allow(unreachable_pub, reason = "the macro also defines public messages")]

use ringfence_engine::types::TopicId;

use super::metadata::OPERATIONS_UNKNOWN;
use super::wire::{Blob, Nullable, messages};

messages! {
    struct JoinGroupRequest {
        group: String [0..],
        session_timeout_ms: i32 [0..],
        rebalance_timeout_ms: i32 [1..] = -1,
        member: String [0..],
        instance: Option<String> [5..],
        protocol_type: String [0..],
        protocols: Vec<JoinProtocol> [0..],
        reason: Option<String> [8..],
    }

    #[derive(PartialEq)]
    struct JoinProtocol {
        name: String [0..],
        metadata: Blob [0..],
    }

    struct JoinGroupResponse {
        throttle_ms: i32 [2..],
        error: i16 [0..],
        generation: i32 [0..] = -1,
        protocol_type: Option<String> [7..],
        protocol: Option<String> [0..] = Some(String::new()),
        leader: String [0..],
        skip_assignment: bool [9..],
        member: String [0..],
        members: Vec<JoinedMember> [0..],
    }

    struct JoinedMember {
        member: String [0..],
        instance: Option<String> [5..],
        metadata: Blob [0..],
    }

    struct SyncGroupRequest {
        group: String [0..],
        generation: i32 [0..],
        member: String [0..],
        instance: Option<String> [3..],
        protocol_type: Option<String> [5..],
        protocol: Option<String> [5..],
        assignments: Vec<SyncAssignment> [0..],
    }

    struct SyncAssignment {
        member: String [0..],
        assignment: Blob [0..],
    }

    struct SyncGroupResponse {
        throttle_ms: i32 [1..],
        error: i16 [0..],
        protocol_type: Option<String> [5..],
        protocol: Option<String> [5..],
        assignment: Blob [0..],
    }

    struct HeartbeatRequest {
        group: String [0..],
        generation: i32 [0..],
        member: String [0..],
        instance: Option<String> [3..],
    }

    struct HeartbeatResponse {
        throttle_ms: i32 [1..],
        error: i16 [0..],
    }

    struct LeaveGroupRequest {
        group: String [0..],
        member: String [..=2],
        members: Vec<LeavingMember> [3..],
    }

    struct LeavingMember {
        member: String [0..],
        instance: Option<String> [0..],
        reason: Option<String> [5..],
    }

    struct LeaveGroupResponse {
        throttle_ms: i32 [1..],
        error: i16 [0..],
        members: Vec<LeftMember> [3..],
    }

    struct LeftMember {
        member: String [0..],
        instance: Option<String> [0..],
        error: i16 [0..],
    }

    struct OffsetCommitRequest {
        group: String [0..],
        /// The member epoch under KIP-848; -1 for a commit from outside the group.
        generation: i32 [0..] = -1,
        member: String [0..],
        instance: Option<String> [7..],
        retention_ms: i64 [2..=4] = -1,
        topics: Vec<CommitTopic> [0..],
    }

    struct CommitTopic {
        name: String [..=9],
        id: TopicId [10..],
        partitions: Vec<CommitPartition> [0..],
    }

    struct CommitPartition {
        index: i32 [0..],
        offset: i64 [0..],
        leader_epoch: i32 [6..] = -1,
        metadata: Option<String> [0..],
    }

    struct OffsetCommitResponse {
        throttle_ms: i32 [3..],
        topics: Vec<TopicErrors> [0..],
    }

    struct TopicErrors {
        name: String [..=9],
        id: TopicId [10..],
        partitions: Vec<PartitionError> [0..],
    }

    struct PartitionError {
        index: i32 [0..],
        error: i16 [0..],
    }

    struct OffsetFetchRequest {
        group: String [..=7],
        topics: Option<Vec<TopicPartitions>> [..=7],
        groups: Vec<OffsetFetchGroup> [8..],
        require_stable: bool [7..],
    }

    struct OffsetFetchGroup {
        group: String [0..],
        member: Option<String> [9..],
        member_epoch: i32 [9..] = -1,
        /// Null is every partition with a committed offset.
        topics: Option<Vec<TopicPartitions>> [0..],
        @tagged {
            /// Asks for [`CommittedPartition::copied`].
            10_000 => with_copied: bool [8..],
        }
    }

    struct TopicPartitions {
        name: String [..=9],
        id: TopicId [10..],
        partitions: Vec<i32> [0..],
    }

    struct OffsetFetchResponse {
        throttle_ms: i32 [3..],
        topics: Vec<CommittedTopic> [..=7],
        error: i16 [2..=7],
        groups: Vec<CommittedGroup> [8..],
    }

    struct CommittedGroup {
        group: String [0..],
        topics: Vec<CommittedTopic> [0..],
        error: i16 [0..],
    }

    struct CommittedTopic {
        name: String [..=9],
        id: TopicId [10..],
        partitions: Vec<CommittedPartition> [0..],
    }

    struct CommittedPartition {
        index: i32 [0..],
        offset: i64 [0..] = -1,
        leader_epoch: i32 [5..] = -1,
        metadata: Option<String> [0..] = Some(String::new()),
        error: i16 [0..],
        @tagged {
            /// Present if the offset was committed in a copy: the one that its mirror has copied, or -1.
            10_000 => copied: i64 [8..],
        }
    }

    struct OffsetDeleteRequest {
        group: String [0..],
        topics: Vec<TopicPartitions> [0..],
    }

    struct OffsetDeleteResponse {
        error: i16 [0..],
        throttle_ms: i32 [0..],
        topics: Vec<TopicErrors> [0..],
    }

    struct DescribeGroupsRequest {
        groups: Vec<String> [0..],
        operations: bool [3..],
    }

    struct DescribeGroupsResponse {
        throttle_ms: i32 [1..],
        groups: Vec<DescribedGroup> [0..],
    }

    struct DescribedGroup {
        error: i16 [0..],
        message: Option<String> [6..],
        group: String [0..],
        state: String [0..],
        protocol_type: String [0..],
        protocol: String [0..],
        members: Vec<DescribedMember> [0..],
        operations: i32 [3..] = OPERATIONS_UNKNOWN,
    }

    struct DescribedMember {
        member: String [0..],
        instance: Option<String> [4..],
        client_id: String [0..],
        client_host: String [0..],
        metadata: Blob [0..],
        assignment: Blob [0..],
    }

    struct ListGroupsRequest {
        states: Vec<String> [4..],
        types: Vec<String> [5..],
    }

    struct ListGroupsResponse {
        throttle_ms: i32 [1..],
        error: i16 [0..],
        groups: Vec<ListedGroup> [0..],
    }

    struct ListedGroup {
        group: String [0..],
        protocol_type: String [0..],
        state: String [4..],
        group_type: String [5..],
    }

    struct DeleteGroupsRequest {
        groups: Vec<String> [0..],
    }

    struct DeleteGroupsResponse {
        throttle_ms: i32 [0..],
        groups: Vec<DeletedGroup> [0..],
    }

    struct DeletedGroup {
        group: String [0..],
        error: i16 [0..],
        message: Option<String> [3..],
    }

    /// Null fields, and a timeout of -1, are unchanged since the member's last heartbeat.
    struct ConsumerHeartbeatRequest {
        group: String [0..],
        member: String [0..],
        member_epoch: i32 [0..],
        instance: Option<String> [0..],
        rack: Option<String> [0..],
        rebalance_timeout_ms: i32 [0..] = -1,
        topics: Option<Vec<String>> [0..],
        regex: Option<String> [1..],
        assignor: Option<String> [0..],
        owned: Option<Vec<AssignedTopic>> [0..],
    }

    #[derive(PartialEq)]
    struct AssignedTopic {
        id: TopicId [0..],
        partitions: Vec<i32> [0..],
    }

    struct ConsumerHeartbeatResponse {
        throttle_ms: i32 [0..],
        error: i16 [0..],
        message: Option<String> [0..],
        member: Option<String> [0..],
        member_epoch: i32 [0..],
        heartbeat_interval_ms: i32 [0..],
        assignment: Nullable<Assignment> [0..],
    }

    #[derive(PartialEq)]
    struct Assignment {
        topics: Vec<AssignedTopic> [0..],
    }

    struct ConsumerDescribeRequest {
        groups: Vec<String> [0..],
        operations: bool [0..],
    }

    struct ConsumerDescribeResponse {
        throttle_ms: i32 [0..],
        groups: Vec<DescribedConsumerGroup> [0..],
    }

    struct DescribedConsumerGroup {
        error: i16 [0..],
        message: Option<String> [0..],
        group: String [0..],
        state: String [0..],
        epoch: i32 [0..],
        assignment_epoch: i32 [0..],
        assignor: String [0..],
        members: Vec<DescribedConsumer> [0..],
        operations: i32 [0..] = OPERATIONS_UNKNOWN,
    }

    struct DescribedConsumer {
        member: String [0..],
        instance: Option<String> [0..],
        rack: Option<String> [0..],
        epoch: i32 [0..],
        client_id: String [0..],
        client_host: String [0..],
        topics: Vec<String> [0..],
        regex: Option<String> [0..],
        assignment: NamedAssignment [0..],
        target: NamedAssignment [0..],
        /// 1 is a member that speaks KIP-848.
        member_type: i8 [1..] = 1,
    }

    struct NamedAssignment {
        topics: Vec<NamedTopic> [0..],
    }

    struct NamedTopic {
        id: TopicId [0..],
        name: String [0..],
        partitions: Vec<i32> [0..],
    }

    /// The part of a classic consumer's subscription that all its versions share.
    struct ConsumerSubscription {
        version: i16 [0..],
        topics: Vec<String> [0..],
    }

    /// A classic consumer's whole subscription.
    struct MemberSubscription {
        version: i16 [0..],
        topics: Vec<String> [0..],
        user_data: Blob [0..],
        owned: Vec<TopicPartitions> [1..],
        generation: i32 [2..] = -1,
        rack: Option<String> [3..],
    }

    /// A classic consumer's whole assignment.
    struct MemberAssignment {
        version: i16 [0..],
        topics: Vec<TopicPartitions> [0..],
        user_data: Blob [0..],
    }

    /// The part of a classic consumer's assignment that all its versions share.
    struct ConsumerAssignment {
        version: i16 [0..],
        topics: Vec<TopicPartitions> [0..],
    }
}

impl MemberAssignment {
    pub const LATEST: i16 = 3;
}
