//! Client errors. Each message names the cause and the next step.

use std::time::Duration;

use ringfence_engine::formats::batch::BatchError;
use ringfence_engine::types::{Offset, PartitionId, TopicId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{NodeId, Refusal};
use thiserror::Error;

/// An error of the client library.
#[derive(Debug, Clone, PartialEq, Error)]
pub enum ClientError {
    /// There is no address to connect to.
    #[error("no bootstrap address is given; name one with --bootstrap HOST:PORT")]
    NoBootstrap,
    /// The address cannot be resolved.
    #[error("cannot resolve {address}: {cause}; give HOST:PORT, for instance 127.0.0.1:9192")]
    Resolve { address: String, cause: String },
    /// The connection was refused, or the network failed.
    #[error("cannot connect to {address}: {cause}; is a broker running there? `ringfence serve` starts one")]
    Connect { address: String, cause: String },
    /// The connection closed while a response was pending.
    #[error("the connection to {address} ended: {cause}")]
    Disconnected { address: String, cause: String },
    /// The response is not valid in the native protocol.
    #[error("{address} does not speak this native protocol: {cause}; check address, port and versions")]
    Protocol { address: String, cause: String },
    /// The broker refused the request.
    #[error("{}: {message}", refusal_name(*error, message))]
    Refused { error: WireError, message: String },
    /// The topic does not exist.
    #[error(
        "topic '{0}' does not exist; `ringfence topics create {0}` creates it, but if it was a tiered topic, try `ringfence topics restore {0}` first"
    )]
    UnknownTopic(String),
    /// The partition does not exist.
    #[error("topic '{topic}' has no partition {partition}; it has {count}, numbered from 0")]
    UnknownPartition {
        topic: String,
        partition: u32,
        count: u32,
    },
    /// The partition currently has no leader.
    #[error("partition {0} has no leader at the moment; `ringfence cluster` shows why")]
    NoLeader(PartitionId),
    /// Metadata names a broker without an address.
    #[error("broker {0} is not known (down, or just started); `ringfence cluster` lists the live ones")]
    UnknownNode(NodeId),
    /// A record is larger than a batch may be.
    #[error("a record of {size} bytes does not fit into a batch: {cause}")]
    RecordTooLarge { size: usize, cause: BatchError },
    /// A fetched batch is corrupt or has an unexpected offset.
    #[error("partition {partition}: the batch at offset {offset} cannot be used: {cause}")]
    Damaged {
        partition: PartitionId,
        offset: Offset,
        cause: String,
    },
    /// Retries continued until the deadline.
    #[error("gave up after {:.1} s: {last}", waited.as_secs_f32())]
    GaveUp {
        waited: Duration,
        last: Box<ClientError>,
    },
    /// A batch was not stored because one before it in its partition failed.
    #[error("not stored, to keep the order: an earlier batch of the partition failed ({0})")]
    EarlierFailed(Box<ClientError>),
    /// The producer was dropped before the batch was acknowledged.
    #[error("the producer was closed before the batch was acknowledged")]
    Closed,
    /// A batch failed but may have been stored. After any other delivery error the batch is not stored.
    #[error("{0}; the batch may be stored, because a response is missing")]
    InDoubt(Box<ClientError>),
}

pub(super) const LOGIN_FAILED: &str = "cannot authenticate with";

/// Calls a topic's partitions by its name in the message of an error, which has only its id. Paths keep the id.
pub fn name_topic(message: &str, id: TopicId, name: &str) -> String {
    message.replace(&format!("partition {id}-"), &format!("partition {name}-"))
}

/// The protocol has one code for failed logins and for denials, which programs match on.
fn refusal_name(error: WireError, message: &str) -> &'static str {
    match error {
        WireError::TopicAuthorizationFailed if message.starts_with(LOGIN_FAILED) => "AUTHENTICATION_FAILED",
        _ => error.name(),
    }
}

impl ClientError {
    /// Whether the same request may succeed later.
    #[must_use]
    pub fn retriable(&self) -> bool {
        match self {
            ClientError::Connect { .. }
            | ClientError::Disconnected { .. }
            | ClientError::NoLeader(_)
            | ClientError::UnknownNode(_) => true,
            // The name of a pod does not resolve while the pod is replaced. A malformed address never will.
            ClientError::Resolve { address, .. } => address.rsplit_once(':').is_some_and(|(host, port)| {
                !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok()
            }),
            // An unknown topic is far more often a typo than a race.
            ClientError::Refused { error, .. } => {
                error.retriable() && *error != WireError::UnknownTopicOrPartition
            }
            _ => false,
        }
    }

    /// The broker's error code, if there is one.
    #[must_use]
    pub fn wire(&self) -> Option<WireError> {
        match self {
            ClientError::Refused { error, .. } => Some(*error),
            ClientError::GaveUp { last, .. }
            | ClientError::EarlierFailed(last)
            | ClientError::InDoubt(last) => last.wire(),
            _ => None,
        }
    }

    /// The error for a code in a response. An empty `message` is replaced by the code's own.
    #[must_use]
    #[doc(hidden)]
    pub fn refused(error: WireError, message: &str) -> ClientError {
        let message = if message.is_empty() { error.message() } else { message };
        ClientError::Refused {
            error,
            message: message.to_owned(),
        }
    }

    pub(super) fn gave_up(self, waited: Duration) -> ClientError {
        ClientError::GaveUp {
            waited,
            last: Box::new(self),
        }
    }

    /// Marks the error of a batch that may have been stored.
    pub(super) fn in_doubt(self) -> ClientError {
        ClientError::InDoubt(Box::new(self))
    }

    /// The error for the batches queued behind one that failed with this error.
    pub(super) fn of_earlier(self) -> ClientError {
        match self {
            ClientError::EarlierFailed(_) => self,
            cause => ClientError::EarlierFailed(Box::new(cause)),
        }
    }

    /// Whether a produce request that failed with this error may have stored its batch.
    pub(super) fn leaves_doubt(&self) -> bool {
        match self {
            ClientError::Disconnected { .. } | ClientError::Protocol { .. } => true,
            ClientError::Refused { error, .. } => error.may_follow_append(),
            _ => false,
        }
    }

    pub(super) fn protocol(address: &str, cause: impl ToString) -> ClientError {
        ClientError::Protocol {
            address: address.to_owned(),
            cause: cause.to_string(),
        }
    }

    pub(super) fn wrong_response(address: &str) -> ClientError {
        ClientError::protocol(address, "the response type does not match the request")
    }

    pub(super) fn disconnected(address: &str, cause: impl ToString) -> ClientError {
        ClientError::Disconnected {
            address: address.to_owned(),
            cause: cause.to_string(),
        }
    }

    pub(super) fn silent(address: &str, timeout: Duration) -> ClientError {
        ClientError::disconnected(address, format!("no response within {timeout:?}"))
    }
}

impl From<Refusal> for ClientError {
    fn from(refusal: Refusal) -> ClientError {
        let error = refusal.error.unwrap_or(WireError::UnknownServerError);
        ClientError::refused(error, &refusal.message)
    }
}
