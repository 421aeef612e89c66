//! Wire errors: what a client or peer may see, each defined once in the table below.
//!
//! Where Kafka has the error, its code and retriability are Kafka's. Ringfence's own codes begin at 1000. A code never
//! changes its meaning; new ones are appended. Kafka clients treat unknown codes as fatal, so [`WireError::in_kafka`]
//! maps Ringfence's codes for them.

use ringfence_engine::error::{AppendError, CommandError, FenceReason, ReadError};
use ringfence_engine::formats::batch::BatchError;
use ringfence_engine::io::DiskError;

macro_rules! wire_errors {
    ($($variant:ident $code:literal $name:ident $retry:ident $text:literal;)*) => {
        /// An error on the wire.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[repr(i16)]
        pub enum WireError {
            $(#[doc = $text] $variant = $code,)*
        }

        impl WireError {
            /// Every error, in the order of the table.
            pub const ALL: &[WireError] = &[$(WireError::$variant),*];

            /// The error with this code; `None` for 0 (no error) and for codes that this version does not know.
            #[must_use]
            pub fn from_code(code: i16) -> Option<WireError> {
                match code {
                    $($code => Some(WireError::$variant),)*
                    _ => None,
                }
            }

            /// The name in Kafka's spelling.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(WireError::$variant => stringify!($name),)*
                }
            }

            /// A human-readable cause and next step.
            #[must_use]
            pub fn message(self) -> &'static str {
                match self {
                    $(WireError::$variant => $text,)*
                }
            }

            /// Whether the same request may succeed later, perhaps at another broker after a metadata refresh.
            #[must_use]
            pub fn retriable(self) -> bool {
                match self {
                    $(WireError::$variant => wire_errors!(@$retry),)*
                }
            }
        }
    };
    (@retry) => { true };
    (@final) => { false };
}

wire_errors! {
    UnknownServerError -1 UNKNOWN_SERVER_ERROR final "unexpected broker error; see the broker's log";
    OffsetOutOfRange 1 OFFSET_OUT_OF_RANGE final "the offset is outside the log; ask for its earliest or latest offset";
    CorruptMessage 2 CORRUPT_MESSAGE retry "the record batch failed validation; send it again";
    UnknownTopicOrPartition 3 UNKNOWN_TOPIC_OR_PARTITION retry "no such topic or partition; see `ringfence topics list`";
    LeaderNotAvailable 5 LEADER_NOT_AVAILABLE retry "the partition has no leader at the moment; retry";
    NotLeaderOrFollower 6 NOT_LEADER_OR_FOLLOWER retry "this broker does not lead the partition; refresh the metadata";
    RequestTimedOut 7 REQUEST_TIMED_OUT retry "the acknowledgement did not arrive within the request's timeout; retry";
    MessageTooLarge 10 MESSAGE_TOO_LARGE final "the batch exceeds the topic's max.message.bytes; send smaller batches";
    CoordinatorNotAvailable 15 COORDINATOR_NOT_AVAILABLE retry "the group coordinator is not available; retry";
    InvalidTopic 17 INVALID_TOPIC final "a topic name has 1 to 249 of the characters a-z A-Z 0-9 . _ - and is not . or ..";
    NotEnoughReplicas 19 NOT_ENOUGH_REPLICAS retry "fewer replicas are in sync than min.insync.replicas; retry";
    NotEnoughReplicasAfterAppend 20 NOT_ENOUGH_REPLICAS_AFTER_APPEND retry "the ISR shrank below min.insync.replicas after the append; retry";
    InvalidRequiredAcks 21 INVALID_REQUIRED_ACKS final "acks must be all, 1 or 0";
    TopicAuthorizationFailed 29 TOPIC_AUTHORIZATION_FAILED final "the topic does not allow that";
    InvalidTimestamp 32 INVALID_TIMESTAMP final "a record timestamp is further from the broker's clock than the topic allows (message.timestamp.before.max.ms, message.timestamp.after.max.ms)";
    UnsupportedVersion 35 UNSUPPORTED_VERSION final "unsupported request version; the Hello response lists the supported ones";
    TopicAlreadyExists 36 TOPIC_ALREADY_EXISTS final "a topic of this name exists";
    InvalidPartitions 37 INVALID_PARTITIONS final "the number of partitions is out of range, or not above the present one";
    InvalidReplicationFactor 38 INVALID_REPLICATION_FACTOR final "the replication factor is out of range for this cluster";
    InvalidReplicaAssignment 39 INVALID_REPLICA_ASSIGNMENT final "the replicas asked for are not distinct brokers of this cluster, or too few";
    InvalidConfig 40 INVALID_CONFIG final "a setting is unknown or its value is out of range";
    NotController 41 NOT_CONTROLLER retry "this broker is not the controller; refresh the metadata";
    InvalidRequest 42 INVALID_REQUEST final "the request is malformed or not allowed on this connection";
    UnsupportedForMessageFormat 43 UNSUPPORTED_FOR_MESSAGE_FORMAT final "only record batches with magic 2 are supported";
    OutOfOrderSequenceNumber 45 OUT_OF_ORDER_SEQUENCE_NUMBER final "the producer's sequence has a gap; start a new producer";
    InvalidProducerEpoch 47 INVALID_PRODUCER_EPOCH final "fenced by a newer epoch of this producer";
    StorageError 56 KAFKA_STORAGE_ERROR retry "the disk of this replica failed or is fenced; see the broker's log";
    UnknownProducerId 59 UNKNOWN_PRODUCER_ID final "the producer id is not known; start a new producer";
    StaleBrokerEpoch 77 STALE_BROKER_EPOCH final "a newer incarnation of this broker has registered";
    DuplicateBrokerRegistration 101 DUPLICATE_BROKER_REGISTRATION final "another broker has this node.id; choose another one";
    BrokerIdNotRegistered 102 BROKER_ID_NOT_REGISTERED final "no broker has this id; `ringfence cluster` lists them";
    FetchSessionIdNotFound 70 FETCH_SESSION_ID_NOT_FOUND retry "incremental fetch sessions are not supported; send full fetch requests";
    TopicDeletionDisabled 73 TOPIC_DELETION_DISABLED final "topics cannot be deleted here (delete.topic.enable=false)";
    FencedLeaderEpoch 74 FENCED_LEADER_EPOCH retry "the leader epoch is older than the partition's; refresh the metadata";
    UnknownLeaderEpoch 75 UNKNOWN_LEADER_EPOCH retry "the leader epoch is newer than this broker knows; retry";
    OffsetNotAvailable 78 OFFSET_NOT_AVAILABLE retry "the new leader does not know yet what is committed; retry";
    PreferredLeaderNotAvailable 80 PREFERRED_LEADER_NOT_AVAILABLE retry "the preferred replica is not in the ISR";
    EligibleLeadersNotAvailable 83 ELIGIBLE_LEADERS_NOT_AVAILABLE retry "no eligible replica is available";
    ElectionNotNeeded 84 ELECTION_NOT_NEEDED final "no election is needed";
    NoReassignmentInProgress 85 NO_REASSIGNMENT_IN_PROGRESS final "the partition is not being moved";
    InvalidRecord 87 INVALID_RECORD final "counts, offsets or lengths inside the record batch disagree";
    UnsupportedCompressionType 76 UNSUPPORTED_COMPRESSION_TYPE final "this request version does not support zstd; use a newer client, or another codec";
    UnknownTopicId 100 UNKNOWN_TOPIC_ID retry "no topic has this id (deleted, or not known yet); refresh the metadata";
    InconsistentClusterId 104 INCONSISTENT_CLUSTER_ID final "the broker belongs to another cluster; check --bootstrap";
    DiskFull 1000 DISK_FULL retry "the broker's disk is full; free space or lower retention, produce resumes by itself";
    Overloaded 1001 OVERLOADED retry "the shard is at its limit of open files (ulimit -n), memory or journal space; retry, and see /readyz if it lasts";
    DamagedRange 1002 DAMAGED_RANGE final "these offsets are damaged on this replica and are not served; `ringfence cluster` shows them, `ringfence repair` skips them";
    ShuttingDown 1003 SHUTTING_DOWN retry "the broker is stopping; reconnect";
    HelloRequired 1004 HELLO_REQUIRED final "the first request of a connection must be Hello";
    FaultInjectionOff 1005 FAULT_INJECTION_OFF final "fault injection is off; start the broker with `ringfence serve --enable-fault-injection`, on data that it may damage";
    NotDamaged 1006 NOT_DAMAGED final "only whole damaged ranges can be given up; `ringfence cluster` shows them";
    DiskStalled 1007 DISK_STALLED retry "the broker's disk is stalled; retry, produce resumes when it recovers";
    Decommissioned 1008 DECOMMISSIONED final "this broker was decommissioned";
}

impl WireError {
    /// The error to send to a Kafka client.
    ///
    /// A full, overloaded or stalled disk becomes `KAFKA_STORAGE_ERROR`. The Java client and librdkafka then refresh
    /// their metadata (leadership may have moved to a healthy disk) and resend the batch, knowing that it was not
    /// stored. `REQUEST_TIMED_OUT` would imply that it may have been stored, and `NOT_ENOUGH_REPLICAS` would not make
    /// them look for another leader.
    #[must_use]
    pub fn in_kafka(self) -> WireError {
        match self {
            WireError::DiskFull | WireError::Overloaded | WireError::DiskStalled => WireError::StorageError,
            WireError::DamagedRange => WireError::CorruptMessage,
            WireError::ShuttingDown => WireError::NotLeaderOrFollower,
            WireError::HelloRequired | WireError::FaultInjectionOff | WireError::NotDamaged => {
                WireError::InvalidRequest
            }
            WireError::Decommissioned => WireError::DuplicateBrokerRegistration,
            known => known,
        }
    }

    /// Whether a batch that fails with this error in the native protocol may be stored. Released clients have this list,
    /// so it cannot grow.
    pub fn may_follow_append(self) -> bool {
        matches!(
            self,
            WireError::UnknownServerError
                | WireError::NotLeaderOrFollower
                | WireError::RequestTimedOut
                | WireError::NotEnoughReplicasAfterAppend
                | WireError::StorageError
                | WireError::UnknownTopicId
        )
    }

    /// The error code on the wire.
    #[must_use]
    pub fn code(self) -> i16 {
        self as i16
    }
}

impl std::fmt::Display for WireError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.name(), self.message())
    }
}

impl std::error::Error for WireError {}

impl From<FenceReason> for WireError {
    fn from(reason: FenceReason) -> WireError {
        match reason {
            FenceReason::JournalFailed
            | FenceReason::SegmentFailed
            | FenceReason::SyncFailed
            | FenceReason::Damaged
            | FenceReason::FilesMissing => WireError::StorageError,
        }
    }
}

impl From<DiskError> for WireError {
    fn from(error: DiskError) -> WireError {
        match error {
            DiskError::NoSpace => WireError::DiskFull,
            DiskError::TooManyFiles => WireError::Overloaded,
            DiskError::NotFound | DiskError::Exists | DiskError::Denied(_) | DiskError::Io(_) => {
                WireError::StorageError
            }
        }
    }
}

impl From<&BatchError> for WireError {
    fn from(error: &BatchError) -> WireError {
        match error {
            BatchError::Crc { .. } | BatchError::TooShort { .. } => WireError::CorruptMessage,
            BatchError::Magic(_) => WireError::UnsupportedForMessageFormat,
            BatchError::TooLarge { .. } => WireError::MessageTooLarge,
            _ => WireError::InvalidRecord,
        }
    }
}

impl From<&AppendError> for WireError {
    fn from(error: &AppendError) -> WireError {
        match error {
            AppendError::UnknownPartition(_) => WireError::UnknownTopicOrPartition,
            AppendError::Fenced(reason) => (*reason).into(),
            AppendError::InvalidBatch(batch) => batch.into(),
            AppendError::TooLarge { .. } => WireError::MessageTooLarge,
            AppendError::WrongEpoch { asked, current } if asked < current => WireError::FencedLeaderEpoch,
            AppendError::WrongEpoch { .. } => WireError::UnknownLeaderEpoch,
            AppendError::NotNext { .. } => WireError::OffsetOutOfRange,
            AppendError::OutOfOrderSequence { .. } => WireError::OutOfOrderSequenceNumber,
            AppendError::UnknownProducer { full: true, .. } => WireError::UnknownProducerId,
            // Retriable: the shard decides later at which sequence the unknown producer may start.
            AppendError::UnknownProducer { full: false, .. } => WireError::NotLeaderOrFollower,
            AppendError::InvalidProducerEpoch { .. } => WireError::InvalidProducerEpoch,
            AppendError::NoSpace => WireError::DiskFull,
            AppendError::Busy => WireError::Overloaded,
            AppendError::Stalled => WireError::DiskStalled,
            AppendError::Place(disk) => (*disk).into(),
        }
    }
}

impl From<&ReadError> for WireError {
    fn from(error: &ReadError) -> WireError {
        match error {
            ReadError::UnknownPartition(_) => WireError::UnknownTopicOrPartition,
            ReadError::OutOfRange { .. } => WireError::OffsetOutOfRange,
            ReadError::Damaged { .. } => WireError::DamagedRange,
            ReadError::Disk(disk) => (*disk).into(),
            ReadError::Busy => WireError::Overloaded,
        }
    }
}

impl From<&CommandError> for WireError {
    fn from(error: &CommandError) -> WireError {
        match error {
            CommandError::UnknownPartition(_) => WireError::UnknownTopicOrPartition,
            CommandError::Fenced(reason) => (*reason).into(),
            CommandError::StaleEpoch { .. } => WireError::FencedLeaderEpoch,
            CommandError::OutOfRange { .. } => WireError::OffsetOutOfRange,
            CommandError::NoSpace => WireError::DiskFull,
            CommandError::Unreadable(read) => read.into(),
            CommandError::Busy => WireError::Overloaded,
            CommandError::NoCopy => WireError::InvalidRecord,
            CommandError::Disk(disk) => (*disk).into(),
            CommandError::NotDamaged { .. } | CommandError::NotFenced => WireError::NotDamaged,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_engine::types::LeaderEpoch;

    #[test]
    fn codes_are_unique_and_come_back() {
        for error in WireError::ALL {
            assert_eq!(WireError::from_code(error.code()), Some(*error));
        }
        let mut codes: Vec<i16> = WireError::ALL.iter().map(|error| error.code()).collect();
        codes.sort_unstable();
        codes.dedup();
        assert_eq!(codes.len(), WireError::ALL.len());
        assert_eq!(WireError::from_code(0), None);
        assert_eq!(WireError::from_code(32_000), None);
    }

    #[test]
    fn kafka_clients_see_numbers_of_kafka_and_retry_what_is_retriable() {
        for error in WireError::ALL {
            let mapped = error.in_kafka();
            assert!(mapped.code() < 1000, "{error}");
            assert!(mapped.retriable() || !error.retriable(), "{error}");
        }
        assert_eq!(WireError::DiskStalled.in_kafka(), WireError::StorageError);
    }

    #[test]
    fn an_old_epoch_is_fenced_and_a_future_one_unknown() {
        let error = |asked, current| {
            WireError::from(&AppendError::WrongEpoch {
                asked: LeaderEpoch(asked),
                current: LeaderEpoch(current),
            })
        };
        assert_eq!(error(1, 2), WireError::FencedLeaderEpoch);
        assert_eq!(error(3, 2), WireError::UnknownLeaderEpoch);
        assert!(WireError::from(&AppendError::NoSpace).retriable());
    }
}
