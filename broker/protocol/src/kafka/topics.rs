//! Administration of topics and their settings.
#![allow(unreachable_pub, reason = "the macro also defines public messages")]

use ringfence_engine::types::TopicId;

use super::wire::messages;

messages! {
    /// Creates topics.
    struct CreateTopicsRequest {
        topics: Vec<CreatableTopic> [0..],
        timeout_ms: i32 [0..],
        validate_only: bool [1..],
    }

    /// A topic to create.
    struct CreatableTopic {
        name: String [0..],
        /// -1 is the default.
        partitions: i32 [0..],
        /// -1 is the default.
        replication_factor: i16 [0..],
        assignments: Vec<Assignment> [0..],
        settings: Vec<SettingGiven> [0..],
    }

    /// The replica assignment of one partition.
    struct Assignment {
        index: i32 [0..],
        brokers: Vec<i32> [0..],
    }

    /// A setting.
    struct SettingGiven {
        name: String [0..],
        value: Option<String> [0..],
    }

    /// The result of each topic creation.
    struct CreateTopicsResponse {
        throttle_ms: i32 [2..],
        topics: Vec<CreatedTopic> [0..],
    }

    /// The result of one topic.
    struct CreatedTopic {
        name: String [0..],
        id: TopicId [7..],
        error: i16 [0..],
        message: Option<String> [1..],
        partitions: i32 [5..] = -1,
        replication_factor: i16 [5..] = -1,
        settings: Option<Vec<CreatedTopicConfig>> [5..],
        @tagged {
            /// Why `settings` is missing.
            0 => settings_error: i16 [5..],
        }
    }

    /// A setting of a new topic.
    struct CreatedTopicConfig {
        name: String [0..],
        value: Option<String> [0..],
        read_only: bool [0..],
        source: i8 [0..] = -1,
        sensitive: bool [0..],
    }

    /// Deletes topics.
    struct DeleteTopicsRequest {
        topics: Vec<TopicToDelete> [6..],
        names: Vec<String> [..=5],
        timeout_ms: i32 [0..],
    }

    /// A topic to delete, by name or by id.
    struct TopicToDelete {
        name: Option<String> [6..],
        id: TopicId [6..],
    }

    /// The result of each topic deletion.
    struct DeleteTopicsResponse {
        throttle_ms: i32 [1..],
        topics: Vec<TopicDeleted> [0..],
    }

    /// The result of one topic.
    struct TopicDeleted {
        name: Option<String> [0..],
        id: TopicId [6..],
        error: i16 [0..],
        message: Option<String> [5..],
    }

    /// Adds partitions to topics.
    struct CreatePartitionsRequest {
        topics: Vec<TopicToGrow> [0..],
        timeout_ms: i32 [0..],
        validate_only: bool [0..],
    }

    /// A topic to add partitions to.
    struct TopicToGrow {
        name: String [0..],
        /// The new partition count, including the existing partitions.
        total: i32 [0..],
        assignments: Option<Vec<Brokers>> [0..],
    }

    /// Replicas of a partition.
    struct Brokers {
        brokers: Vec<i32> [0..],
    }

    /// The results of CreatePartitions.
    struct CreatePartitionsResponse {
        throttle_ms: i32 [0..],
        topics: Vec<TopicGrown> [0..],
    }

    /// The result of one topic.
    struct TopicGrown {
        name: String [0..],
        error: i16 [0..],
        message: Option<String> [0..],
    }

    /// Requests settings.
    struct DescribeConfigsRequest {
        resources: Vec<ConfigResource> [0..],
        synonyms: bool [1..],
        documentation: bool [3..],
        @tagged {
            /// Asks for the [`Lineage`] of each topic.
            10_000 => with_lineage: bool [4..],
        }
    }

    /// The topic that a mirror has copied this one from. The ids are empty if there is none.
    struct Lineage {
        cluster: String [0..],
        topic: String [0..],
        /// How often the mirror was reversed.
        turn: i32 [0..],
        /// -1 while it is a copy.
        promoted_ms: i64 [0..] = -1,
        /// The end of each partition at that time.
        ends: Vec<i64> [0..],
    }

    /// A topic or broker to describe.
    struct ConfigResource {
        kind: i8 [0..],
        name: String [0..],
        /// `None` means all keys.
        keys: Option<Vec<String>> [0..],
    }

    /// The requested settings.
    struct DescribeConfigsResponse {
        throttle_ms: i32 [0..],
        resources: Vec<ResourceDescribed> [0..],
    }

    /// The settings of one topic or broker.
    struct ResourceDescribed {
        error: i16 [0..],
        message: Option<String> [0..],
        kind: i8 [0..],
        name: String [0..],
        settings: Vec<SettingDescribed> [0..],
        @tagged {
            10_000 => lineage: Lineage [4..],
        }
    }

    /// A setting.
    struct SettingDescribed {
        name: String [0..],
        value: Option<String> [0..],
        read_only: bool [0..],
        source: i8 [1..] = -1,
        sensitive: bool [0..],
        synonyms: Vec<Synonym> [1..],
        kind: i8 [3..],
        documentation: Option<String> [3..],
    }

    /// One source of a setting's value, whether effective or overridden.
    struct Synonym {
        name: String [0..],
        value: Option<String> [0..],
        source: i8 [0..],
    }

    /// Changes the named settings and keeps the others.
    struct IncrementalAlterConfigsRequest {
        resources: Vec<ResourceToAlter> [0..],
        validate_only: bool [0..],
    }

    /// The changes to one topic or broker.
    struct ResourceToAlter {
        kind: i8 [0..],
        name: String [0..],
        changes: Vec<SettingChange> [0..],
    }

    /// One change.
    struct SettingChange {
        name: String [0..],
        /// 0 set, 1 reset to the default, 2 append to a list, 3 subtract from a list.
        operation: i8 [0..],
        value: Option<String> [0..],
    }

    /// Replaces all config overrides of topics.
    struct AlterConfigsRequest {
        resources: Vec<ResourceToSet> [0..],
        validate_only: bool [0..],
    }

    /// The new settings of one topic or broker.
    struct ResourceToSet {
        kind: i8 [0..],
        name: String [0..],
        settings: Vec<SettingGiven> [0..],
    }

    /// The response to AlterConfigs and IncrementalAlterConfigs.
    struct AlterConfigsResponse {
        throttle_ms: i32 [0..],
        resources: Vec<ResourceAltered> [0..],
    }

    /// The result of one topic or broker.
    struct ResourceAltered {
        error: i16 [0..],
        message: Option<String> [0..],
        kind: i8 [0..],
        name: String [0..],
    }

    /// Lists what has settings. Version 0 lists only client metrics subscriptions.
    struct ListConfigResourcesRequest {
        /// Empty means all kinds.
        kinds: Vec<i8> [1..],
    }

    /// What has settings.
    struct ListConfigResourcesResponse {
        throttle_ms: i32 [0..],
        error: i16 [0..],
        resources: Vec<ResourceListed> [0..],
    }

    /// A topic, group or broker.
    struct ResourceListed {
        name: String [0..],
        kind: i8 [1..],
    }
}
