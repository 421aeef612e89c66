//! The messages about transactions, except InitProducerId.
#![allow(unreachable_pub, reason = "the macro also defines public messages")]

use ringfence_engine::types::TopicId;

use super::groups::PartitionError;
use super::wire::messages;

messages! {
    struct AddPartitionsRequest {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        topics: Vec<TxnTopic> [0..],
    }

    struct TxnTopic {
        name: String [0..],
        partitions: Vec<i32> [0..],
    }

    struct AddPartitionsResponse {
        throttle_ms: i32 [0..],
        topics: Vec<TxnTopicErrors> [0..],
    }

    struct TxnTopicErrors {
        name: String [..=5],
        id: TopicId [6..],
        partitions: Vec<PartitionError> [0..],
    }

    struct AddOffsetsRequest {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        group: String [0..],
    }

    struct AddOffsetsResponse {
        throttle_ms: i32 [0..],
        error: i16 [0..],
    }

    struct EndTxnRequest {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        is_commit: bool [0..],
    }

    struct EndTxnResponse {
        throttle_ms: i32 [0..],
        error: i16 [0..],
        producer_id: i64 [5..] = -1,
        producer_epoch: i16 [5..] = -1,
    }

    struct TxnOffsetCommitRequest {
        transactional_id: String [0..],
        group: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        generation: i32 [3..] = -1,
        member: String [3..],
        instance: Option<String> [3..],
        topics: Vec<TxnCommitTopic> [0..],
    }

    struct TxnCommitTopic {
        name: String [..=5],
        id: TopicId [6..],
        partitions: Vec<TxnCommitPartition> [0..],
    }

    struct TxnCommitPartition {
        index: i32 [0..],
        offset: i64 [0..],
        leader_epoch: i32 [2..] = -1,
        metadata: Option<String> [0..],
    }

    struct TxnOffsetCommitResponse {
        throttle_ms: i32 [0..],
        topics: Vec<TxnTopicErrors> [0..],
    }

    struct WriteMarkersRequest {
        markers: Vec<WritableMarker> [0..],
    }

    struct WritableMarker {
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        is_commit: bool [0..],
        topics: Vec<TxnTopic> [0..],
        coordinator_epoch: i32 [0..],
        transaction_version: i8 [2..],
    }

    struct WriteMarkersResponse {
        markers: Vec<WrittenMarker> [0..],
    }

    struct WrittenMarker {
        producer_id: i64 [0..],
        topics: Vec<TxnTopicErrors> [0..],
    }

    struct DescribeTransactionsRequest {
        transactional_ids: Vec<String> [0..],
    }

    struct DescribeTransactionsResponse {
        throttle_ms: i32 [0..],
        transactions: Vec<DescribedTransaction> [0..],
    }

    struct DescribedTransaction {
        error: i16 [0..],
        transactional_id: String [0..],
        state: String [0..],
        timeout_ms: i32 [0..],
        started_ms: i64 [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        topics: Vec<TxnTopic> [0..],
    }

    struct ListTransactionsRequest {
        states: Vec<String> [0..],
        producer_ids: Vec<i64> [0..],
        min_duration_ms: i64 [1..] = -1,
        pattern: Option<String> [2..],
    }

    struct ListTransactionsResponse {
        throttle_ms: i32 [0..],
        error: i16 [0..],
        unknown_states: Vec<String> [0..],
        transactions: Vec<ListedTransaction> [0..],
    }

    struct ListedTransaction {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        state: String [0..],
    }
}
