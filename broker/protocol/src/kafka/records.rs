//! Produce and Fetch: the messages that carry records.

use ringfence_engine::types::TopicId;

use super::wire::{Field, Records, Writer, messages};

messages! {
    /// Batches to append.
    struct ProduceRequest {
        transactional_id: Option<String> [3..],
        /// -1 waits for the ISR and 1 for the leader; 0 gets no response.
        acks: i16 [0..],
        timeout_ms: i32 [0..],
        topics: Vec<TopicProduced> [0..],
    }

    /// The batches for one topic.
    struct TopicProduced {
        name: String [0..=12],
        id: TopicId [13..],
        partitions: Vec<PartitionProduced> [0..],
    }

    /// The batch for one partition.
    struct PartitionProduced {
        index: i32 [0..],
        /// One batch.
        records: Records [0..],
    }

    /// The result of each batch.
    struct ProduceResponse {
        topics: Vec<TopicAppended> [0..],
        throttle_ms: i32 [1..],
        @tagged {
            /// The addresses of new leaders (KIP-951).
            0 => endpoints: Vec<Endpoint> [10..],
        }
    }

    /// The results of one topic.
    struct TopicAppended {
        name: String [0..=12],
        id: TopicId [13..],
        partitions: Vec<PartitionAppended> [0..],
    }

    /// The result of one partition.
    struct PartitionAppended {
        index: i32 [0..],
        error: i16 [0..],
        base_offset: i64 [0..] = -1,
        log_append_time: i64 [2..] = -1,
        log_start: i64 [5..] = -1,
        record_errors: Vec<RecordError> [8..],
        message: Option<String> [8..],
        @tagged {
            /// The current leader, after a leadership error (KIP-951).
            0 => leader: CurrentLeader [10..],
        }
    }
    @list put_appended;

    /// A record that caused an error.
    struct RecordError {
        index: i32 [8..],
        message: Option<String> [8..],
    }

    /// A partition's current leader and leader epoch.
    struct CurrentLeader {
        node: i32 [0..] = -1,
        epoch: i32 [0..] = -1,
    }

    /// A broker's address.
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
        topics: Vec<FetchTopic> [0..],
        forgotten: Vec<TopicForgotten> [7..],
        rack: String [11..],
        @tagged {
            /// In place of `replica`.
            1 => replica_state: ReplicaState [15..],
        }
    }

    /// Identifies a fetching follower.
    struct ReplicaState {
        node: i32 [0..] = -1,
        epoch: i64 [0..] = -1,
    }

    /// The partitions to fetch from one topic.
    struct FetchTopic {
        name: String [..=12],
        id: TopicId [13..],
        partitions: Vec<FetchTopicPartition> [0..],
    }

    /// The fetch position and limit of one partition.
    struct FetchTopicPartition {
        index: i32 [0..],
        /// The leader epoch that the client knows; -1 is any.
        current_epoch: i32 [9..] = -1,
        offset: i64 [0..],
        last_epoch: i32 [12..] = -1,
        log_start: i64 [5..] = -1,
        max_bytes: i32 [0..],
    }

    /// Partitions to remove from an incremental fetch session.
    struct TopicForgotten {
        name: String [..=12],
        id: TopicId [13..],
        partitions: Vec<i32> [7..],
    }

    /// The fetched records.
    struct FetchResponse {
        throttle_ms: i32 [1..],
        error: i16 [7..],
        /// The fetch session id; 0 without a session.
        session: i32 [7..],
        topics: Vec<TopicFetched> [0..],
        @tagged {
            /// The addresses of new leaders (KIP-951).
            0 => endpoints: Vec<Endpoint> [16..],
        }
    }

    /// The data fetched from one topic.
    struct TopicFetched {
        name: String [..=12],
        id: TopicId [13..],
        partitions: Vec<PartitionFetched> [0..],
    }

    /// The data fetched from one partition.
    struct PartitionFetched {
        index: i32 [0..],
        error: i16 [0..],
        high_watermark: i64 [0..] = -1,
        last_stable: i64 [4..] = -1,
        log_start: i64 [5..] = -1,
        aborted: Option<Vec<Aborted>> [4..],
        preferred_replica: i32 [11..] = -1,
        records: Records [0..],
        @tagged {
            /// Where this log diverges from the one that the client read.
            0 => diverging: DivergingEpoch [12..],
            /// The current leader, after a leadership error (KIP-951). Kafka has the field from version 12, but
            /// `endpoints` only from 16, and a client that gets the id of an unknown broker without its address may
            /// give up (kafka-python 3.0.12).
            1 => leader: CurrentLeader [16..],
        }
    }

    /// An aborted transaction.
    struct Aborted {
        producer_id: i64 [0..],
        first_offset: i64 [0..],
    }

    /// The largest epoch that both logs share, and its end offset on this broker.
    struct DivergingEpoch {
        epoch: i32 [0..] = -1,
        end: i64 [0..] = -1,
    }
}

/// A keyed producer gets a hundred of these in one response. In the flexible versions, a success has a fixed layout.
fn put_appended(parts: &[PartitionAppended], out: &mut Writer) {
    /// No error, no record errors, a null message and no tags.
    const SUCCESS: [u8; 33] = {
        let mut bytes = [0; 33];
        bytes[30] = 1;
        bytes
    };
    let has_fixed_layout = out.shape.flexible && out.injected.is_none();
    for part in parts {
        let has_details = !part.record_errors.is_empty() || part.message.is_some() || part.leader.is_some();
        if !has_fixed_layout || part.error != 0 || has_details {
            part.put(out);
            continue;
        }
        let mut bytes = SUCCESS;
        bytes[..4].copy_from_slice(&part.index.to_be_bytes());
        bytes[6..14].copy_from_slice(&part.base_offset.to_be_bytes());
        bytes[14..22].copy_from_slice(&part.log_append_time.to_be_bytes());
        bytes[22..30].copy_from_slice(&part.log_start.to_be_bytes());
        out.put(&bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka::Api;

    #[test]
    fn a_list_of_results_is_encoded_like_each_of_them() {
        let part = |error| PartitionAppended {
            index: 0x0102_0304,
            error,
            base_offset: 1 << 40,
            log_append_time: -2,
            log_start: 77,
            ..PartitionAppended::default()
        };
        let (first, last) = Api::Produce.versions();
        for version in first..=last {
            let parts = [0, 6, 0].map(part);
            let [mut list, mut each] = [0; 2].map(|_| Writer::new(Api::Produce.shape(version)));
            put_appended(&parts, &mut list);
            parts.iter().for_each(|it| it.put(&mut each));
            assert_eq!(list.into_bytes(), each.into_bytes(), "version {version}");
        }
    }
}
