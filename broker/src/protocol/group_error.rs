//! The errors of consumer group requests.

/// Kafka's error code, and a message for the responses that carry one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{message} (error {code})")]
pub(crate) struct GroupError {
    pub(crate) code: i16,
    pub(crate) message: &'static str,
}

macro_rules! errors {
    ($($name:ident = $code:literal $message:literal;)*) => {
        impl GroupError {
            $(pub(crate) const $name: GroupError = GroupError { code: $code, message: $message };)*

            pub(crate) fn from_code(code: i16) -> Option<GroupError> {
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
    INVALID_REGEX = 128 "the subscription is not a valid regular expression in RE2 syntax";
    UNSUPPORTED_VERSION = 35 "members of this group commit with OffsetCommit version 9 or later";
}

impl GroupError {
    pub(crate) const fn because(self, message: &'static str) -> GroupError {
        GroupError {
            code: self.code,
            message,
        }
    }

    /// Fails with this error unless `condition` holds.
    pub(crate) fn unless(self, condition: bool) -> Result<(), GroupError> {
        if condition { Ok(()) } else { Err(self) }
    }
}
