//! Produce and Fetch: the messages that carry records.

use ringfence_engine::types::TopicId;

use super::wire::{Records, messages};

messages! {
    /// Batches to append.
    struct ProduceRequest {
        transactional_id: Option<String> [3..],
        /// -1 all in sync, 1 the leader, 0 nobody, and no answer.
        acks: i16 [0..],
        timeout_ms: i32 [0..],
        topics: Vec<TopicProduced> [0..],
    }

    /// Of one topic.
    struct TopicProduced {
        name: String [0..=12],
        id: TopicId [13..],
        partitions: Vec<PartitionProduced> [0..],
    }

    /// Of one partition.
    struct PartitionProduced {
        index: i32 [0..],
        /// One batch.
        records: Records [0..],
    }

    /// What became of them.
    struct ProduceResponse {
        topics: Vec<TopicAppended> [0..],
        throttle_ms: i32 [1..],
        @tagged {
            /// Where new leaders are (KIP-951).
            0 => endpoints: Vec<Endpoint> [10..],
        }
    }

    /// Of one topic.
    struct TopicAppended {
        name: String [0..=12],
        id: TopicId [13..],
        partitions: Vec<PartitionAppended> [0..],
    }

    /// Of one partition.
    struct PartitionAppended {
        index: i32 [0..],
        error: i16 [0..],
        base_offset: i64 [0..] = -1,
        log_append_time: i64 [2..] = -1,
        log_start: i64 [5..] = -1,
        record_errors: Vec<RecordError> [8..],
        message: Option<String> [8..],
        @tagged {
            /// Who leads now, where that is the trouble (KIP-951).
            0 => leader: LeaderNow [10..],
        }
    }

    /// A record that is the reason of an error.
    struct RecordError {
        index: i32 [8..],
        message: Option<String> [8..],
    }

    /// Who leads a partition.
    struct LeaderNow {
        node: i32 [0..] = -1,
        epoch: i32 [0..] = -1,
    }

    /// Where a broker is.
    struct Endpoint {
        node: i32 [0..],
        host: String [0..],
        port: i32 [0..],
        rack: Option<String> [0..],
    }

    /// Ranges to read.
    struct FetchRequest {
        /// -1 for a consumer.
        replica: i32 [..=14] = -1,
        max_wait_ms: i32 [0..],
        min_bytes: i32 [0..],
        max_bytes: i32 [3..] = i32::MAX,
        isolation: i8 [4..],
        session: i32 [7..],
        session_epoch: i32 [7..] = -1,
        topics: Vec<TopicWanted> [0..],
        forgotten: Vec<TopicForgotten> [7..],
        rack: String [11..],
        @tagged {
            /// In place of `replica`.
            1 => replica_state: ReplicaState [15..],
        }
    }

    /// Who asks, when that is no consumer.
    struct ReplicaState {
        node: i32 [0..] = -1,
        epoch: i64 [0..] = -1,
    }

    /// Of one topic.
    struct TopicWanted {
        name: String [..=12],
        id: TopicId [13..],
        partitions: Vec<PartitionWanted> [0..],
    }

    /// Of one partition.
    struct PartitionWanted {
        index: i32 [0..],
        /// The leader epoch that the client knows; -1 is any.
        current_epoch: i32 [9..] = -1,
        offset: i64 [0..],
        last_epoch: i32 [12..] = -1,
        log_start: i64 [5..] = -1,
        max_bytes: i32 [0..],
    }

    /// What an incremental session does not want any more.
    struct TopicForgotten {
        name: String [..=12],
        id: TopicId [13..],
        partitions: Vec<i32> [7..],
    }

    /// What was read.
    struct FetchResponse {
        throttle_ms: i32 [1..],
        error: i16 [7..],
        /// 0: every fetch names all it wants.
        session: i32 [7..],
        topics: Vec<TopicFetched> [0..],
        @tagged {
            /// Where new leaders are (KIP-951).
            0 => endpoints: Vec<Endpoint> [16..],
        }
    }

    /// Of one topic.
    struct TopicFetched {
        name: String [..=12],
        id: TopicId [13..],
        partitions: Vec<PartitionFetched> [0..],
    }

    /// Of one partition.
    struct PartitionFetched {
        index: i32 [0..],
        error: i16 [0..],
        high_watermark: i64 [0..] = -1,
        /// Without transactions the high watermark.
        last_stable: i64 [4..] = -1,
        log_start: i64 [5..] = -1,
        aborted: Option<Vec<Aborted>> [4..],
        preferred_replica: i32 [11..] = -1,
        records: Records [0..],
        @tagged {
            /// Where the log parts from the one that the client read.
            0 => diverging: DivergingEpoch [12..],
            /// Who leads now, where that is the trouble (KIP-951). The field is as old as 12, but `endpoints` is not: who only
            /// hears the number of a broker that it does not know yet may give up (kafka-python 3.0.12).
            1 => leader: LeaderNow [16..],
        }
    }

    /// An aborted transaction; there are none.
    struct Aborted {
        producer_id: i64 [0..],
        first_offset: i64 [0..],
    }

    /// The largest epoch that both know, and its end here.
    struct DivergingEpoch {
        epoch: i32 [0..] = -1,
        end: i64 [0..] = -1,
    }
}
