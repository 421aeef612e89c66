//! ApiVersions, Metadata, DescribeCluster and FindCoordinator.
#![allow(unreachable_pub, reason = "the macro also defines public messages")]

use ringfence_engine::types::TopicId;

use super::wire::messages;

/// The value of an authorized-operations field that was not requested.
pub const OPERATIONS_UNKNOWN: i32 = i32::MIN;

messages! {
    /// Requests the supported API versions.
    struct ApiVersionsRequest {
        software: String [3..],
        software_version: String [3..],
        /// The broker that the client believes it has reached (KIP-1242).
        cluster: Option<String> [5..],
        node: i32 [5..] = -1,
    }


    /// The supported API versions and feature levels (KIP-584).
    struct ApiVersionsResponse {
        error: i16 [0..],
        apis: Vec<ApiVersionRange> [0..],
        throttle_ms: i32 [1..],
        @tagged {
            0 => supported: Vec<SupportedFeature> [3..],
            1 => finalized_epoch: i64 [3..],
            2 => finalized: Vec<FinalizedFeature> [3..],
        }
    }

    /// The levels of a feature that a broker can run.
    struct SupportedFeature {
        name: String [3..],
        min: i16 [3..],
        max: i16 [3..],
    }

    /// The level of a feature that the cluster runs.
    struct FinalizedFeature {
        name: String [3..],
        max: i16 [3..],
        min: i16 [3..],
    }

    /// The version range of one API.
    struct ApiVersionRange {
        api: i16 [0..],
        first: i16 [0..],
        last: i16 [0..],
    }

    /// Requests topic metadata.
    struct MetadataRequest {
        /// `None` means all topics. An empty list means all in version 0 only.
        topics: Option<Vec<TopicNamed>> [0..],
        create_missing: bool [4..] = true,
        cluster_operations: bool [8..=10],
        topic_operations: bool [8..],
    }

    /// A requested topic: by id if that is not zero, otherwise by name.
    struct TopicNamed {
        id: TopicId [10..],
        name: Option<String> [0..],
    }

    /// Brokers and topics.
    struct MetadataResponse {
        throttle_ms: i32 [3..],
        brokers: Vec<MetadataBroker> [0..],
        cluster: Option<String> [2..],
        controller: i32 [1..] = -1,
        topics: Vec<MetadataTopic> [0..],
        cluster_operations: i32 [8..=10] = OPERATIONS_UNKNOWN,
        error: i16 [13..],
    }

    /// A broker.
    struct MetadataBroker {
        node: i32 [0..],
        host: String [0..],
        port: i32 [0..],
        rack: Option<String> [1..],
    }

    /// A topic.
    struct MetadataTopic {
        error: i16 [0..],
        name: Option<String> [0..],
        id: TopicId [10..],
        internal: bool [1..],
        partitions: Vec<MetadataPartition> [0..],
        operations: i32 [8..] = OPERATIONS_UNKNOWN,
    }

    /// A partition.
    struct MetadataPartition {
        error: i16 [0..],
        index: i32 [0..],
        leader: i32 [0..] = -1,
        leader_epoch: i32 [7..] = -1,
        replicas: Vec<i32> [0..],
        isr: Vec<i32> [0..],
        offline: Vec<i32> [5..],
    }

    /// Requests the list of brokers.
    struct DescribeClusterRequest {
        operations: bool [0..],
        /// 1 brokers, 2 controllers.
        endpoints: i8 [1..] = 1,
        fenced: bool [2..],
    }

    /// The brokers.
    struct DescribeClusterResponse {
        throttle_ms: i32 [0..],
        error: i16 [0..],
        message: Option<String> [0..],
        endpoints: i8 [1..] = 1,
        cluster: String [0..],
        controller: i32 [0..] = -1,
        brokers: Vec<BrokerDescribed> [0..],
        operations: i32 [0..] = OPERATIONS_UNKNOWN,
    }

    /// A broker.
    struct BrokerDescribed {
        node: i32 [0..],
        host: String [0..],
        port: i32 [0..],
        rack: Option<String> [0..],
        fenced: bool [2..],
    }

    /// Requests the coordinators of groups or transactions.
    struct FindCoordinatorRequest {
        key: String [..=3],
        /// 0 a group, 1 transactions.
        kind: i8 [1..],
        keys: Vec<String> [4..],
    }

    /// The coordinator of each key.
    struct FindCoordinatorResponse {
        throttle_ms: i32 [1..],
        error: i16 [..=3],
        message: Option<String> [1..=3],
        node: i32 [..=3] = -1,
        host: String [..=3],
        port: i32 [..=3] = -1,
        coordinators: Vec<Coordinator> [4..],
    }

    /// The coordinator of one key.
    struct Coordinator {
        key: String [0..],
        node: i32 [0..] = -1,
        host: String [0..],
        port: i32 [0..] = -1,
        error: i16 [0..],
        message: Option<String> [0..],
    }
}
