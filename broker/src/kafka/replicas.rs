//! Where replicas are, who leads, and what they take: ElectLeaders, reassignments, log directories.

use super::offsets::TopicIndexes;
use super::wire::messages;

messages! {
    /// Asks for elections.
    struct ElectLeadersRequest {
        /// 0 the preferred leader, 1 an unclean one.
        kind: i8 [1..],
        /// None is all.
        topics: Option<Vec<TopicIndexes>> [0..],
        timeout_ms: i32 [0..],
    }

    /// What came of them.
    struct ElectLeadersResponse {
        throttle_ms: i32 [0..],
        error: i16 [1..],
        topics: Vec<TopicElected> [0..],
    }

    /// Of one topic.
    struct TopicElected {
        name: String [0..],
        partitions: Vec<PartitionResult> [0..],
    }

    /// Of one partition.
    struct PartitionResult {
        index: i32 [0..],
        error: i16 [0..],
        message: Option<String> [0..],
    }

    /// Moves partitions.
    struct AlterReassignmentsRequest {
        timeout_ms: i32 [0..],
        /// Whether there may be another number of replicas afterwards.
        other_factor: bool [1..] = true,
        topics: Vec<TopicToMove> [0..],
    }

    /// Of one topic.
    struct TopicToMove {
        name: String [0..],
        partitions: Vec<PartitionToMove> [0..],
    }

    /// Of one partition.
    struct PartitionToMove {
        index: i32 [0..],
        /// None takes a move back.
        replicas: Option<Vec<i32>> [0..],
    }

    /// What came of it.
    struct AlterReassignmentsResponse {
        throttle_ms: i32 [0..],
        other_factor: bool [1..] = true,
        error: i16 [0..],
        message: Option<String> [0..],
        topics: Vec<TopicMoved> [0..],
    }

    /// Of one topic.
    struct TopicMoved {
        name: String [0..],
        partitions: Vec<PartitionResult> [0..],
    }

    /// What moves?
    struct ListReassignmentsRequest {
        timeout_ms: i32 [0..],
        /// None is all.
        topics: Option<Vec<TopicIndexes>> [0..],
    }

    /// This.
    struct ListReassignmentsResponse {
        throttle_ms: i32 [0..],
        error: i16 [0..],
        message: Option<String> [0..],
        topics: Vec<TopicMoving> [0..],
    }

    /// Of one topic.
    struct TopicMoving {
        name: String [0..],
        partitions: Vec<PartitionMoving> [0..],
    }

    /// Of one partition.
    struct PartitionMoving {
        index: i32 [0..],
        replicas: Vec<i32> [0..],
        adding: Vec<i32> [0..],
        removing: Vec<i32> [0..],
    }

    /// Chooses data directories for replicas.
    struct AlterLogDirsRequest {
        dirs: Vec<LogDirChosen> [0..],
    }

    /// One of them.
    struct LogDirChosen {
        path: String [0..],
        topics: Vec<TopicIndexes> [0..],
    }

    /// What came of it.
    struct AlterLogDirsResponse {
        throttle_ms: i32 [0..],
        topics: Vec<TopicPlaced> [0..],
    }

    /// Of one topic.
    struct TopicPlaced {
        name: String [0..],
        partitions: Vec<PartitionPlaced> [0..],
    }

    /// Of one partition.
    struct PartitionPlaced {
        index: i32 [0..],
        error: i16 [0..],
    }

    /// What is in the data directory?
    struct LogDirsRequest {
        /// None is all.
        topics: Option<Vec<TopicIndexes>> [0..],
    }

    /// This.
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
        @unstored {
            cordoned: bool [5..] = false,
        }
    }

    /// Of one topic.
    struct TopicSizes {
        name: String [0..],
        partitions: Vec<PartitionSize> [0..],
    }

    /// Of one partition.
    struct PartitionSize {
        index: i32 [0..],
        bytes: i64 [0..],
        /// How many records a replica lacks.
        lag: i64 [0..],
        future: bool [0..],
    }
}
