//! Errors of etcd, classified by what an operator has to do about them.

use std::error::Error as _;
use std::time::Duration;

use etcd_client::Error;
use ringfence_core::metadata::MetadataError;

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
pub struct Failure {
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
        let awaited = if ringfence_client::names::is_resolving(endpoint) {
            "the DNS lookup for etcd"
        } else {
            "etcd"
        };
        Failure {
            kind: FailureKind::Unavailable,
            message: format!(
                "{awaited} at {endpoint} did not respond within {} ms",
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

/// A refusal by etcd that the caller handles itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rejection {
    Compacted,
    PermissionDenied,
    LeaseNotFound,
    /// The call had no effect, and etcd-client does not renew this token by itself. Every change to etcd's users or roles
    /// outdates all JWT tokens.
    StaleToken,
}

/// etcd's gRPC codes are ambiguous, so its messages are part of its interface: its own client matches on them.
const REJECTIONS: [(&str, Rejection); 5] = [
    ("has been compacted", Rejection::Compacted),
    ("permission denied", Rejection::PermissionDenied),
    ("lease not found", Rejection::LeaseNotFound),
    ("revision of auth store is old", Rejection::StaleToken),
    ("revision in header is old", Rejection::StaleToken),
];

impl Rejection {
    pub(super) fn of(error: &Error) -> Option<Rejection> {
        let Error::GRpcStatus(status) = error else {
            return None;
        };
        let known = REJECTIONS
            .iter()
            .find(|(phrase, _)| status.message().contains(phrase));
        known.map(|(_, rejection)| *rejection)
    }
}

pub(super) fn is_stale_token(error: &Error) -> bool {
    Rejection::of(error) == Some(Rejection::StaleToken)
}

#[cfg(test)]
mod tests {
    use super::FailureKind::{Denied, Full, NoQuorum, Unavailable};
    use super::Rejection::{Compacted, LeaseNotFound, PermissionDenied, StaleToken};
    use super::*;

    #[test]
    fn the_messages_of_etcd_have_typed_causes() {
        for (message, kind, rejection) in [
            (
                "mvcc: required revision has been compacted",
                Unavailable,
                Some(Compacted),
            ),
            ("mvcc: database space exceeded", Full, None),
            ("permission denied", Denied, Some(PermissionDenied)),
            ("invalid auth token", Denied, None),
            ("requested lease not found", Unavailable, Some(LeaseNotFound)),
            ("revision of auth store is old", Unavailable, Some(StaleToken)),
            ("no leader", NoQuorum, None),
            ("request timed out", Unavailable, None),
        ] {
            let error = Error::GRpcStatus(tonic::Status::unknown(format!("etcdserver: {message}")));
            let found = (Failure::new("etcd", &error).kind, Rejection::of(&error));
            assert_eq!(found, (kind, rejection), "{message}");
        }
    }
}
