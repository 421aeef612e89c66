//! ElectLeaders, partition reassignments and log directories.
#![allow(unreachable_pub, reason = "the macro also defines public messages")]

use super::offsets::TopicIndexes;
use super::wire::messages;

messages! {
    /// Requests leader elections.
    struct ElectLeadersRequest {
        /// 0 the preferred leader, 1 an unclean one.
        kind: i8 [1..],
        /// `None` means all partitions.
        topics: Option<Vec<TopicIndexes>> [0..],
        timeout_ms: i32 [0..],
    }

    /// The election results.
    struct ElectLeadersResponse {
        throttle_ms: i32 [0..],
        error: i16 [1..],
        topics: Vec<TopicElected> [0..],
    }

    /// The election results of one topic.
    struct TopicElected {
        name: String [0..],
        partitions: Vec<PartitionResult> [0..],
    }

    /// The result of one partition.
    struct PartitionResult {
        index: i32 [0..],
        error: i16 [0..],
        message: Option<String> [0..],
    }

    /// Starts or cancels reassignments.
    struct AlterReassignmentsRequest {
        timeout_ms: i32 [0..],
        /// Whether the replication factor may change.
        other_factor: bool [1..] = true,
        topics: Vec<TopicToMove> [0..],
    }

    /// The reassignments of one topic.
    struct TopicToMove {
        name: String [0..],
        partitions: Vec<PartitionToMove> [0..],
    }

    /// The reassignment of one partition.
    struct PartitionToMove {
        index: i32 [0..],
        /// The target replicas; `None` cancels the reassignment.
        replicas: Option<Vec<i32>> [0..],
    }

    /// The result of each reassignment request.
    struct AlterReassignmentsResponse {
        throttle_ms: i32 [0..],
        other_factor: bool [1..] = true,
        error: i16 [0..],
        message: Option<String> [0..],
        topics: Vec<TopicMoved> [0..],
    }

    /// The results of one topic.
    struct TopicMoved {
        name: String [0..],
        partitions: Vec<PartitionResult> [0..],
    }

    /// Requests the ongoing reassignments.
    struct ListReassignmentsRequest {
        timeout_ms: i32 [0..],
        /// `None` means all partitions.
        topics: Option<Vec<TopicIndexes>> [0..],
    }

    /// The ongoing reassignments.
    struct ListReassignmentsResponse {
        throttle_ms: i32 [0..],
        error: i16 [0..],
        message: Option<String> [0..],
        topics: Vec<TopicMoving> [0..],
    }

    /// The ongoing reassignments of one topic.
    struct TopicMoving {
        name: String [0..],
        partitions: Vec<PartitionMoving> [0..],
    }

    /// The ongoing reassignment of one partition.
    struct PartitionMoving {
        index: i32 [0..],
        replicas: Vec<i32> [0..],
        adding: Vec<i32> [0..],
        removing: Vec<i32> [0..],
    }

    /// Assigns replicas to log directories.
    struct AlterLogDirsRequest {
        dirs: Vec<LogDirChosen> [0..],
    }

    /// A log directory and the replicas assigned to it.
    struct LogDirChosen {
        path: String [0..],
        topics: Vec<TopicIndexes> [0..],
    }

    /// The result of each log directory assignment.
    struct AlterLogDirsResponse {
        throttle_ms: i32 [0..],
        topics: Vec<TopicPlaced> [0..],
    }

    /// The results of one topic.
    struct TopicPlaced {
        name: String [0..],
        partitions: Vec<PartitionPlaced> [0..],
    }

    /// The result of one partition.
    struct PartitionPlaced {
        index: i32 [0..],
        error: i16 [0..],
    }

    /// Requests replica sizes and disk space.
    struct LogDirsRequest {
        /// `None` means all partitions.
        topics: Option<Vec<TopicIndexes>> [0..],
    }

    /// The broker's log directories.
    struct LogDirsResponse {
        throttle_ms: i32 [0..],
        error: i16 [3..],
        dirs: Vec<LogDir> [0..],
    }

    /// A data directory.
    struct LogDir {
        error: i16 [0..],
        path: String [0..],
        topics: Vec<TopicSizes> [0..],
        total_bytes: i64 [4..] = -1,
        usable_bytes: i64 [4..] = -1,
        cordoned: bool [5..],
    }

    /// The replica sizes of one topic.
    struct TopicSizes {
        name: String [0..],
        partitions: Vec<PartitionSize> [0..],
    }

    /// The size of one replica.
    struct PartitionSize {
        index: i32 [0..],
        bytes: i64 [0..],
        /// How many records a replica lacks.
        lag: i64 [0..],
        future: bool [0..],
    }

    /// Removes a broker from the cluster.
    struct UnregisterBrokerRequest {
        node: i32 [0..],
    }

    /// Whether the broker was removed.
    struct UnregisterBrokerResponse {
        throttle_ms: i32 [0..],
        error: i16 [0..],
        message: Option<String> [0..],
    }
}
