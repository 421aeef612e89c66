//! What the controller sends to a broker.

use crate::host::clock::AgreedTime;
use crate::metadata::page::MetadataPage;
use crate::metadata::rollback::HeartbeatCounts;
use crate::metadata::silence::Suspect;
use crate::security::registry::wire::Page;
use crate::{Offset, PartitionId};

/// The response to a [heartbeat](super::Heartbeat).
#[derive(Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Update {
    pub metadata: MetadataPage,
    /// Settings, users, ACLs and quotas.
    pub(crate) registry: Option<Page>,
    pub(crate) log_requests: Vec<LogRequest>,
    pub(crate) counts: HeartbeatCounts,
    pub(crate) time: Option<AgreedTime>,
    /// The controller, if it may be deposed for [silence](crate::metadata::silence).
    pub(crate) deposable: Option<Suspect>,
}

impl Update {
    /// Whether it only acknowledges the heartbeat.
    pub(crate) fn is_empty(&self) -> bool {
        self.metadata.is_empty() && self.registry.is_none() && self.log_requests.is_empty()
    }
}

/// Asks for a [`LogReport`](super::LogReport).
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct LogRequest {
    pub(crate) partition: PartitionId,
    /// The replica first raises its log start to this offset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) start: Option<Offset>,
    /// A tiered one first deletes its records below this, also those that are only in the bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) remote_start: Option<super::RemoteStart>,
}

impl LogRequest {
    /// It only asks.
    pub(crate) fn new(partition: PartitionId) -> LogRequest {
        LogRequest {
            partition,
            start: None,
            remote_start: None,
        }
    }
}
