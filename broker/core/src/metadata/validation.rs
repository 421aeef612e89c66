//! The checks of topic commands that a single node and the controller share, and their errors.

use ringfence_engine::limits::MAX_BATCH_BYTES;
use ringfence_protocol::native::Refusal;
use ringfence_protocol::topic_name::{TopicNameError, check_topic_name, is_internal_topic};
use thiserror::Error;

use super::MetadataError;
use super::topic::Topic;
use crate::settings::{TopicConfig, TopicConfigError, TopicSettings};
use crate::{NodeId, TopicId, WireError};

/// The broker's limits on topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicLimits {
    /// The maximum partition count.
    pub partitions: u32,
    /// The maximum size of a record batch, which is the most that a journal accepts in one append.
    pub message_bytes: usize,
    /// `delete.topic.enable`.
    pub deletion: bool,
}

impl Default for TopicLimits {
    fn default() -> TopicLimits {
        TopicLimits {
            partitions: 100_000,
            message_bytes: MAX_BATCH_BYTES,
            deletion: true,
        }
    }
}

impl TopicLimits {
    pub(crate) fn check_partitions(self, asked: u32) -> Result<(), TopicError> {
        let most = self.partitions;
        if (1..=most).contains(&asked) {
            Ok(())
        } else {
            Err(TopicError::Partitions { asked, most })
        }
    }

    /// The limit is for users' topics: nobody can choose the size of an internal one.
    pub(crate) fn check_new(self, name: &str, partitions: u32) -> Result<(), TopicError> {
        let limits = if is_internal_topic(name) { TopicLimits::default() } else { self };
        limits.check_partitions(partitions)
    }

    pub(crate) fn check_deletion(self) -> Result<(), TopicError> {
        if self.deletion { Ok(()) } else { Err(TopicError::NoDeletion) }
    }

    /// Checks only the topic's overrides, because a default may exceed the limit of a small journal.
    pub(crate) fn check_settings(self, config: &TopicConfig) -> Result<(), TopicError> {
        self.check_change(&TopicConfig::default(), config)
    }

    /// Checks a change from the overrides `stored`. Stored values stay valid when the journal shrinks.
    pub(crate) fn check_change(self, stored: &TopicConfig, config: &TopicConfig) -> Result<(), TopicError> {
        config.check_lags()?;
        let own_limit = |config: &TopicConfig| {
            let is_set = config.overrides().any(|(key, _)| key == "max.message.bytes");
            is_set.then(|| config.over(&TopicSettings::default()).max_message_bytes)
        };
        let most = self.message_bytes;
        match own_limit(config) {
            // It stands for Kafka's larger values, which no journal takes, and means as much as this one does.
            Some(MAX_BATCH_BYTES) => Ok(()),
            Some(asked) if asked > most && Some(asked) > own_limit(stored) => {
                Err(TopicError::MessageBytes { asked, most })
            }
            _ => Ok(()),
        }
    }
}

/// The name check of the metadata stores, which hold the internal topics too. The frontend keeps clients from creating them.
pub(crate) fn check_stored_name(name: &str) -> Result<(), TopicNameError> {
    if is_internal_topic(name) { Ok(()) } else { check_topic_name(name) }
}

/// Checks that `nodes` brokers can hold `factor` replicas.
pub(crate) fn check_replicas(factor: u16, nodes: u16) -> Result<(), TopicError> {
    if nodes == 0 {
        return Err(TopicError::NoBroker);
    }
    if !(1..=nodes).contains(&factor) {
        return Err(TopicError::ReplicationFactor { asked: factor, nodes });
    }
    Ok(())
}

/// Refuses the deletion of a topic that has `deletion.protection`. ACLs are checked by the frontend.
pub(crate) fn authorize_deletion(topic: &Topic) -> Result<(), TopicError> {
    if topic.settings.protected {
        Err(TopicError::Protected(topic.name.clone()))
    } else {
        Ok(())
    }
}

/// Why a topic command was refused; nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TopicError {
    #[error(transparent)]
    Name(#[from] TopicNameError),
    #[error(transparent)]
    Config(#[from] TopicConfigError),
    #[error("topic '{0}' exists already")]
    Exists(String),
    #[error("there is no topic '{0}'")]
    Unknown(String),
    #[error("topic '{name}' has id {found}, not {wanted}")]
    OtherId {
        name: String,
        wanted: TopicId,
        found: TopicId,
    },
    #[error("{asked} partitions are outside 1..={most}")]
    Partitions { asked: u32, most: u32 },
    #[error(
        "max.message.bytes {asked} exceeds the journal's batch limit ({most}); restart the brokers with message.max.bytes={asked} in their configuration, and without a fixed --journal-bytes"
    )]
    MessageBytes { asked: usize, most: usize },
    #[error("the topic has {present} partitions; {asked} is not more")]
    FewerPartitions { present: u32, asked: u32 },
    #[error("replication factor {asked} is outside 1..={nodes}, the number of nodes")]
    ReplicationFactor { asked: u16, nodes: u16 },
    #[error(
        "no broker can take partitions now: each is starting, stopping or failed; `ringfence cluster` shows them"
    )]
    NoBroker,
    #[error("{0}")]
    Assignment(String),
    #[error("a replica assignment already determines partition count and replication factor; omit those")]
    Counted,
    #[error("topic deletion is disabled (delete.topic.enable=false on a broker)")]
    NoDeletion,
    #[error("topic '{0}' is protected: set its deletion.protection to false first")]
    Protected(String),
    #[error(
        "topic '{0}' is a read-only copy; add partitions at its source, or make it writable with `ringfence mirror promote`"
    )]
    IsCopy(String),
    #[error(
        "the metadata was restored, and broker {0} may know more partitions of this topic; start it, or remove it with `ringfence cluster forget`, and retry"
    )]
    Unreconciled(NodeId),
    /// Another writer changed the same records concurrently.
    #[error("the topic was changed concurrently; retry")]
    Conflict,
    #[error(transparent)]
    Store(#[from] MetadataError),
}

impl TopicError {
    /// The error and message for the client.
    #[must_use]
    pub(crate) fn refusal(&self) -> Refusal {
        let kind = match self {
            TopicError::Name(_) | TopicError::IsCopy(_) => WireError::InvalidTopic,
            TopicError::Config(_) | TopicError::MessageBytes { .. } => WireError::InvalidConfig,
            TopicError::Exists(_) => WireError::TopicAlreadyExists,
            TopicError::Unknown(_) => WireError::UnknownTopicOrPartition,
            TopicError::OtherId { .. } => WireError::UnknownTopicId,
            TopicError::Partitions { .. } | TopicError::FewerPartitions { .. } => {
                WireError::InvalidPartitions
            }
            TopicError::ReplicationFactor { .. } | TopicError::NoBroker => {
                WireError::InvalidReplicationFactor
            }
            TopicError::Assignment(_) => WireError::InvalidReplicaAssignment,
            TopicError::NoDeletion | TopicError::Protected(_) => WireError::TopicDeletionDisabled,
            TopicError::Counted | TopicError::Unreconciled(_) => WireError::InvalidRequest,
            TopicError::Conflict => WireError::NotController,
            TopicError::Store(_) => WireError::StorageError,
        };
        Refusal::because(kind, self.to_string())
    }
}
