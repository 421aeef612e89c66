//! Errors of etcd, classified by what an operator has to do about them.

use std::error::Error as _;
use std::time::Duration;

use etcd_client::Error;

use crate::core::metadata::MetadataError;

/// Why a call failed. A later variant says more about the whole etcd cluster than an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FailureKind {
    /// No connection, no response in time, or an error without a kind of its own.
    Unavailable,
    /// The member has no leader.
    NoQuorum,
    /// Our user, password, permissions or a certificate were rejected.
    Denied,
    /// The storage quota is used up.
    Full,
}

const KINDS: [(&str, FailureKind); 8] = [
    ("database space exceeded", FailureKind::Full),
    ("authentication failed", FailureKind::Denied),
    ("permission denied", FailureKind::Denied),
    ("user name is empty", FailureKind::Denied),
    ("invalid auth token", FailureKind::Denied),
    ("certificate", FailureKind::Denied),
    ("Certificate", FailureKind::Denied),
    ("no leader", FailureKind::NoQuorum),
];

/// A failed call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Failure {
    pub(crate) kind: FailureKind,
    message: String,
}

impl Failure {
    pub(super) fn new(endpoint: &str, error: &Error) -> Failure {
        let text = describe(error);
        let known = KINDS.iter().find(|(phrase, _)| text.contains(phrase));
        Failure {
            kind: known.map_or(FailureKind::Unavailable, |(_, kind)| *kind),
            message: format!("etcd at {endpoint}: {text}"),
        }
    }

    pub(super) fn timeout(endpoint: &str, limit: Duration) -> Failure {
        Failure {
            kind: FailureKind::Unavailable,
            message: format!(
                "etcd at {endpoint} did not respond within {} ms",
                limit.as_millis()
            ),
        }
    }
}

impl From<Failure> for MetadataError {
    fn from(failure: Failure) -> MetadataError {
        match failure.kind {
            FailureKind::Full => MetadataError::Full,
            _ => MetadataError::Storage(failure.message),
        }
    }
}

fn describe(error: &Error) -> String {
    let (mut text, mut cause) = match error {
        Error::GRpcStatus(status) => (status.message().to_owned(), status.source()),
        other => (other.to_string(), other.source()),
    };
    // The causes name a refused connection or a bad certificate, and repeat each other.
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = error.source();
    }
    text
}

/// Whether etcd refused a call with this message. The messages are part of its interface: its own client matches on
/// them.
pub(super) fn has_message(error: &Error, reason: &str) -> bool {
    matches!(error, Error::GRpcStatus(status) if status.message().contains(reason))
}

/// Whether a call was refused, before it had any effect, for a token that etcd-client does not renew by itself.
/// Every change to etcd's users or roles outdates all JWT tokens.
pub(super) fn is_stale_token(error: &Error) -> bool {
    has_message(error, "revision of auth store is old") || has_message(error, "revision in header is old")
}
