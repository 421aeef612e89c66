//! The native protocol: little-endian frames with fixed layouts or named fields. `docs/internals/native-protocol.md` gives an overview.
//!
//! A pure codec between bytes and typed requests and responses. Decoding is total: every length and count is checked
//! before allocation, and trailing bytes are refused. Records are never copied, but stay slices of their frame. A
//! request and its response are defined together, one file per family.

mod frame;
pub(crate) mod wire;

mod admin;
pub mod balance;
pub mod catch_up;
mod cluster;
mod damage;
pub mod envelope;
mod fault;
mod fetch;
mod fields;
pub mod held;
mod hello;
pub mod json;
mod message;
mod metadata;
mod offsets;
mod produce;
pub mod push;
pub mod replication;
pub mod report;
mod request;
mod response;
pub mod scenario;
mod session;
pub mod share;
#[cfg(test)]
mod tests;
pub mod traffic;
pub mod transaction;
pub mod v1;

pub use admin::{
    AddPartitions, AlterTopic, CreateTopic, DeleteTopic, DescribeTopic, ElectRequest, ElectionKind,
    ElectionResult, ForgetBroker, Move, ReassignRequest, ThrottleRequest, TopicCreated, TopicDeletion,
    TopicDescription, TopicListed, TopicSetting,
};
pub use cluster::{ClusterInfo, MetricValue, PartitionStatus, ShardStatus, TopicName};
pub use damage::{
    InspectRequest, Inspected, Inspection, Loss, LossReport, Neighbour, RepairCommand, RepairKind, Repaired,
};
pub use fault::{
    FaultAdd, FaultAdded, FaultClear, FaultCleared, FaultCount, FaultPlanInfo, FaultRule, FaultStatus,
};
pub use fetch::READS_SPARSE_BATCHES;
pub use fetch::{FetchPartition, FetchRequest, FetchResponse, FetchedPartition, Isolation};
pub use fields::Fields;
#[cfg(test)]
use frame::seal;
pub use frame::{
    DEFAULT_MAX_FRAME, Encoded, FLAG_REFUSED, FLAG_RESPONSE, Frame, FrameError, HEADER, HELLO_MAX_FRAME,
    Header, PREFIX, Records,
};
pub use hello::{ApiVersions, HelloRequest, HelloResponse, ProtocolVersion, Role};
pub use metadata::{
    BrokerInfo, CurrentLeader, MetadataRequest, MetadataResponse, PartitionInfo, Scope, Setting, TopicInfo,
};
pub use offsets::{
    EpochEnd, EpochLookup, OffsetFound, OffsetLookup, PartitionProducers, ProducerAssigned, ProducerStatus,
    RecordDeletion, RecordsDeleted, TIMESTAMP_EARLIEST, TIMESTAMP_LATEST, TIMESTAMP_NEWEST,
    TIMESTAMP_RETAINED,
};
pub use produce::{Acks, ProduceBatch, ProduceRequest, ProduceResponse, ProducedPartition};
pub use request::Request;
pub use response::{Refusal, Response};
pub use session::{ControllerEpoch, FailedReplica, InSync, PartitionsDropped, TopicGone};
pub use wire::{ClusterId, DecodeError, DiskId, MAX_STRING, NodeId};

use std::ops::RangeInclusive;

macro_rules! apis {
    (layouts { $($(#[$layout_doc:meta])* $layout:ident = $layout_number:literal, $layout_first:literal..=$layout_last:literal;)* } tails { $($tails:tt)* }) => {
        apis! { $($(#[$layout_doc])* $layout = $layout_number, $layout_first..=$layout_last;)* $($tails)* }

        impl Api {
            /// Those that [`Request`] and [`Response`] encode.
            pub const LAYOUTS: &[Api] = &[$(Api::$layout),*];

            pub fn has_layout(self) -> bool {
                matches!(self, $(Api::$layout)|*)
            }
        }
    };
    ($($(#[$doc:meta])* $name:ident = $number:literal, $first:literal..=$last:literal;)*) => {
        /// The kinds of requests: name, number on the wire, versions of the layout. Defined here and nowhere else.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Api {
            $($(#[$doc])* $name = $number,)*
        }

        impl Api {
            /// Every api, by number.
            pub const ALL: &[Api] = &[$(Api::$name),*];

            /// The api with this number.
            #[must_use]
            pub fn from_number(number: u8) -> Option<Api> {
                match number {
                    $($number => Some(Api::$name),)*
                    _ => None,
                }
            }

            /// The name, for logs and metrics.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Api::$name => stringify!($name),)*
                }
            }

            /// The layout versions that this build supports.
            #[must_use]
            pub fn versions(self) -> RangeInclusive<u8> {
                match self {
                    $(Api::$name => $first..=$last,)*
                }
            }
        }
    };
}

apis! {
    layouts {
        /// The first request of a connection: identifies the peer and selects a shard.
        Hello = 1, 1..=1;
        /// Topics, partitions, leaders, brokers' addresses.
        Metadata = 2, 1..=2;
        /// Appends record batches.
        Produce = 3, 1..=1;
        /// Reads records for a consumer.
        Fetch = 4, 1..=1;
        /// What [`Api::Acknowledge`] is in version 1.
        FetchAck = 5, 1..=1;
        /// The end offset of a leader epoch.
        EpochEnd = 6, 1..=1;
        /// Earliest, latest, or first offset at a time.
        ListOffsets = 7, 1..=1;
        /// A fresh producer id.
        InitProducer = 8, 1..=1;
        /// Deletes the first records of partitions.
        DeleteRecords = 9, 1..=1;
        /// Idempotent producers that partitions know.
        DescribeProducers = 10, 1..=1;
        /// Appends batches of another cluster to a topic's copy, at their own offsets. It has the layouts of Produce.
        Import = 11, 1..=1;
        /// Creates a topic.
        CreateTopic = 16, 1..=1;
        /// Deletes a topic.
        DeleteTopic = 17, 1..=1;
        /// Changes settings of a topic.
        AlterTopic = 18, 1..=1;
        /// Names and sizes of all topics.
        ListTopics = 19, 1..=1;
        /// Settings and partitions of one topic.
        DescribeTopic = 20, 1..=1;
        /// Raises the number of partitions of a topic.
        AddPartitions = 21, 1..=1;
        /// Elects leaders.
        Elect = 22, 1..=1;
        /// Moves partitions to other brokers.
        Reassign = 23, 1..=1;
        /// Topics that are being deleted.
        ListDeletions = 24, 1..=1;
        /// Unregisters a broker permanently.
        ForgetBroker = 25, 1..=2;
        /// Throttles replication to the new replicas of moves.
        Throttle = 26, 1..=1;
        /// Any change of a topic, also of its state.
        TopicCommand = 27, 2..=2;
        /// The state of brokers, shards and partitions.
        ClusterInfo = 32, 1..=2;
        /// Adds rules to the fault plan.
        FaultAdd = 33, 1..=1;
        /// The fault plan and its counters.
        FaultList = 34, 1..=1;
        /// Removes rules from the fault plan.
        FaultClear = 35, 1..=1;
        /// Reports damage in partitions, and scrubs them.
        Inspect = 36, 1..=1;
        /// Accepts the loss of damaged records.
        Repair = 37, 1..=1;
        /// What [`Api::Heartbeat`] is in version 1.
        Session = 48, 1..=1;
        /// A broker's long poll of the controller.
        Heartbeat = 49, 2..=2;
        /// A follower's fetch.
        Replicate = 50, 2..=2;
        /// What a follower says between its fetches. It has no response.
        Acknowledge = 51, 2..=2;
        /// Reads another replica's log, for a repair or a check.
        ReadReplica = 52, 2..=2;
        /// Measures the link to another broker.
        Ping = 53, 2..=2;
    }
    // They have codecs of their own. Most messages are in the frame's tail, in Kafka's encoding or as JSON.
    tails {
        /// A Kafka request.
        Envelope = 64, 1..=1;
        /// A broker's epochs and recent events of one partition.
        PartitionReport = 65, 1..=1;
        /// What transaction coordinators and partition leaders ask of each other.
        Transaction = 66, 1..=1;
        /// Rebalances, drains and decommissions.
        Balance = 67, 1..=1;
        /// The bytes that partitions take and serve.
        Traffic = 68, 1..=1;
        /// Starts, lists and ends fault scenarios.
        Scenario = 69, 1..=1;
        /// A change of settings, users or ACLs. Only the control port serves it.
        Proposal = 70, 1..=1;
        /// What partition leaders and the coordinators of share groups ask of each other.
        ShareState = 71, 1..=1;
        /// A follower lets its leader push a backlog.
        CatchUpCredit = 73, 1..=1;
        /// Adopts or discards a default that would delete records.
        HeldDefaults = 74, 1..=1;
        /// No request: a leader sends records of open fetches.
        Push = 75, 2..=2;
    }
}

impl Api {
    /// The number on the wire.
    #[must_use]
    pub fn number(self) -> u8 {
        self as u8
    }

    /// The newest version.
    #[must_use]
    pub fn version(self) -> u8 {
        *self.versions().end()
    }

    /// The version for a peer that speaks `protocol`.
    pub(super) fn version_in(self, protocol: ProtocolVersion) -> u8 {
        self.version().min(protocol as u8)
    }
}
