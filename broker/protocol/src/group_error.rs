//! The errors of requests to the group and the transaction coordinator.

use super::error::WireError;

/// Kafka's error code, and a message for the responses that carry one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{message} (error {code})")]
pub struct GroupError {
    pub code: i16,
    pub message: &'static str,
}

macro_rules! errors {
    ($($name:ident = $code:literal $message:literal;)*) => {
        impl GroupError {
            $(pub const $name: GroupError = GroupError { code: $code, message: $message };)*

            pub fn from_code(code: i16) -> Option<GroupError> {
                [$(GroupError::$name),*].into_iter().find(|error| error.code == code)
            }
        }
    };
}

errors! {
    RECORD_TOO_LARGE = -1 "the group's metadata exceed max.message.bytes of __consumer_offsets; raise it";
    OFFSET_METADATA_TOO_LARGE = 12 "the offset's metadata exceed offset.metadata.max.bytes";
    LOAD_IN_PROGRESS = 14 "the coordinator is loading its groups; retry";
    NOT_AVAILABLE = 15 "the coordinator is not available; check the leaders, ISR and disks of __consumer_offsets";
    NOT_COORDINATOR = 16 "this broker does not coordinate the group; find its coordinator again";
    ILLEGAL_GENERATION = 22 "the generation is not the group's; rejoin";
    INCONSISTENT_PROTOCOL = 23 "the member has no protocol in common with the group; use the other members' protocol and assignor, or another group";
    INVALID_GROUP_ID = 24 "the group id is empty";
    UNKNOWN_MEMBER = 25 "the group has no such member";
    INVALID_SESSION_TIMEOUT = 26 "the session timeout is outside group.min.session.timeout.ms and group.max.session.timeout.ms";
    REBALANCE_IN_PROGRESS = 27 "the group is rebalancing; rejoin";
    COMMIT_TOO_LARGE = 28 "the commit exceeds max.message.bytes of __consumer_offsets; commit fewer partitions at once";
    TOPIC_DENIED = 29 "not authorized for a topic; see `ringfence acls`";
    GROUP_DENIED = 30 "not authorized for the group; see `ringfence acls`";
    INVALID_REQUEST = 42 "the request is not valid";
    INVALID_PRODUCER_EPOCH = 47 "a newer epoch of this producer has taken over";
    INVALID_TXN_STATE = 48 "the transaction is not in a state that allows this";
    INVALID_PRODUCER_ID_MAPPING = 49 "the producer id does not belong to this transactional id, which may have expired; start a new producer";
    INVALID_TRANSACTION_TIMEOUT = 50 "transaction.timeout.ms is not between 1 and the brokers' transaction.max.timeout.ms";
    CONCURRENT_TRANSACTIONS = 51 "the previous transaction is still ending; retry";
    COORDINATOR_FENCED = 52 "a newer transaction coordinator has taken over";
    TRANSACTIONAL_ID_DENIED = 53 "not authorized for the transactional id; see `ringfence acls`";
    NOT_ATTEMPTED = 55 "another partition of the request was refused";
    UNSTABLE_OFFSET = 88 "an open transaction has committed this offset; retry";
    PRODUCER_FENCED = 90 "a newer producer has this transactional id, or the transaction timed out";
    TRANSACTIONAL_ID_NOT_FOUND = 105 "the transactional id does not exist; `ringfence transactions list` shows those that do";
    TRANSACTION_ABORTABLE = 120 "the partition is not part of an open transaction; abort it";
    NON_EMPTY_GROUP = 68 "the group has members; stop its consumers first";
    GROUP_NOT_FOUND = 69 "the group does not exist; `ringfence groups list` shows those that do";
    MEMBER_ID_REQUIRED = 79 "join again with this member id";
    MAX_SIZE_REACHED = 81 "group.max.size or offsets.partition.max.groups is reached; raise it, or remove members or groups";
    FENCED_INSTANCE = 82 "another consumer has this group.instance.id";
    SUBSCRIBED_TO_TOPIC = 86 "the group subscribes to the topic; stop its consumers first";
    FENCED_MEMBER_EPOCH = 110 "the member epoch is fenced; give up all partitions and rejoin";
    UNRELEASED_INSTANCE = 111 "a member with this group.instance.id has not left yet";
    UNSUPPORTED_ASSIGNOR = 112 "the assignor is unknown; use uniform or range";
    STALE_MEMBER_EPOCH = 113 "the member epoch is stale; retry after the next heartbeat";
    INVALID_RECORD_STATE = 121 "this member does not hold the records: their locks have expired, or they were already acknowledged";
    SHARE_SESSION_NOT_FOUND = 122 "the share session does not exist; open one with epoch 0";
    INVALID_SHARE_SESSION_EPOCH = 123 "the share session has another epoch; open a new one with epoch 0";
    FENCED_STATE_EPOCH = 124 "another leader has loaded the group's progress, or it was reset";
    SHARE_SESSION_LIMIT_REACHED = 133 "fetch.session.memory.bytes has no room for more share sessions; raise the limit";
    INVALID_REGEX = 128 "the subscription is not a valid regular expression in RE2 syntax";
    UNSUPPORTED_VERSION = 35 "members of this group commit with OffsetCommit version 9 or later";
}

impl From<WireError> for GroupError {
    fn from(error: WireError) -> GroupError {
        GroupError {
            code: error.in_kafka().code(),
            message: error.message(),
        }
    }
}

impl GroupError {
    pub const fn because(self, message: &'static str) -> GroupError {
        GroupError {
            code: self.code,
            message,
        }
    }

    /// Whether the same request may succeed later, perhaps at another coordinator.
    pub fn is_transient(self) -> bool {
        let transient = [
            GroupError::LOAD_IN_PROGRESS,
            GroupError::NOT_AVAILABLE,
            GroupError::NOT_COORDINATOR,
            GroupError::CONCURRENT_TRANSACTIONS,
        ];
        transient.iter().any(|error| error.code == self.code)
    }

    /// Whether a request that fails with this error may have been stored. Kafka's coordinators use the same two codes.
    pub fn may_follow_append(self) -> bool {
        [GroupError::NOT_AVAILABLE.code, GroupError::NOT_COORDINATOR.code].contains(&self.code)
    }

    /// Fails with this error unless `condition` holds.
    pub fn unless(self, condition: bool) -> Result<(), GroupError> {
        if condition { Ok(()) } else { Err(self) }
    }
}
