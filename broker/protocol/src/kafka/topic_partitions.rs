//! DescribeTopicPartitions: topic metadata in pages (KIP-966).
#![allow(unreachable_pub, reason = "the macro also defines public messages")]

use ringfence_engine::types::TopicId;

use super::metadata::OPERATIONS_UNKNOWN;
use super::wire::{Nullable, messages};

messages! {
    struct DescribeTopicPartitionsRequest {
        /// Empty is all topics.
        topics: Vec<TopicName> [0..],
        max_partitions: i32 [0..],
        cursor: Nullable<Cursor> [0..],
    }

    struct TopicName {
        name: String [0..],
    }

    struct Cursor {
        topic: String [0..],
        partition: i32 [0..],
    }

    struct DescribeTopicPartitionsResponse {
        throttle_ms: i32 [0..],
        topics: Vec<DescribedTopic> [0..],
        next: Nullable<Cursor> [0..],
    }

    struct DescribedTopic {
        error: i16 [0..],
        name: Option<String> [0..],
        id: TopicId [0..],
        internal: bool [0..],
        partitions: Vec<DescribedPartition> [0..],
        operations: i32 [0..] = OPERATIONS_UNKNOWN,
    }

    struct DescribedPartition {
        error: i16 [0..],
        index: i32 [0..],
        leader: i32 [0..],
        leader_epoch: i32 [0..],
        replicas: Vec<i32> [0..],
        isr: Vec<i32> [0..],
        eligible: Vec<i32> [0..],
        last_known_eligible: Vec<i32> [0..],
        offline: Vec<i32> [0..],
    }
}
