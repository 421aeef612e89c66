//! What the controller sends to a broker.

use crate::host::clock::AgreedTime;
use crate::metadata::page::MetadataPage;
use crate::metadata::rollback::HeartbeatCounts;
use crate::metadata::silence::Suspect;
use crate::security::registry::wire::Page;
use crate::{Offset, PartitionId};

/// The response to a [heartbeat](super::Heartbeat). The controller leaves out what the broker's release would misread.
#[derive(Debug, Default)]
pub struct Update {
    pub metadata: MetadataPage,
    /// Settings, users, ACLs and quotas, or why they cannot be read.
    pub(crate) registry: Option<serde_json::Result<Page>>,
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
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRequest {
    pub(crate) partition: PartitionId,
    /// The replica first raises its log start to this offset.
    pub(crate) start: Option<Offset>,
    /// A tiered one first deletes its records below this, also those that are only in the bucket.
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
