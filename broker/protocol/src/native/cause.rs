//! Causes of refusals for which protocol version 1 has no error code.
//!
//! They travel as a general code and a fixed phrase in the message. 0.7.0 sends and recognizes those phrases, so
//! `broker/protocol/fixtures/native/refusal-causes.txt` pins them. No other module interprets a refusal's message.

use std::fmt::Display;

use super::Refusal;
use crate::error::WireError;

/// Why a request was refused, where its error code does not tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalCause {
    /// The broker's release lacks the API.
    TooOld,
    /// The heartbeat is from a decommissioned broker.
    Decommissioned,
    /// The request names a broker that is not registered.
    UnknownBroker,
}

impl RefusalCause {
    const ALL: [RefusalCause; 3] = [
        RefusalCause::TooOld,
        RefusalCause::Decommissioned,
        RefusalCause::UnknownBroker,
    ];

    pub(crate) fn error(self) -> WireError {
        match self {
            RefusalCause::TooOld | RefusalCause::UnknownBroker => WireError::InvalidRequest,
            RefusalCause::Decommissioned => WireError::DuplicateBrokerRegistration,
        }
    }

    fn phrase(self) -> &'static str {
        match self {
            RefusalCause::TooOld => "is too old for this command; upgrade it",
            RefusalCause::Decommissioned => "this broker was decommissioned",
            RefusalCause::UnknownBroker => "in the cluster metadata",
        }
    }

    /// The message about broker `node`.
    pub fn message(self, node: impl Display) -> String {
        let phrase = self.phrase();
        match self {
            RefusalCause::TooOld => format!("broker {node} {phrase}"),
            RefusalCause::Decommissioned => format!(
                "{phrase}; to use node {node} again, give it an empty data directory, or run `ringfence cluster \
                 decommission {node} --cancel`"
            ),
            RefusalCause::UnknownBroker => format!("there is no broker {node} {phrase}"),
        }
    }

    pub fn refusal(self, node: impl Display) -> Refusal {
        Refusal::because(self.error(), self.message(node))
    }

    /// The cause that a received refusal carries.
    pub fn decode(error: WireError, message: &str) -> Option<RefusalCause> {
        let is_named = |cause: RefusalCause| match cause {
            RefusalCause::Decommissioned => message.starts_with(cause.phrase()),
            RefusalCause::TooOld | RefusalCause::UnknownBroker => message.ends_with(cause.phrase()),
        };
        RefusalCause::ALL
            .into_iter()
            .find(|cause| cause.error() == error && is_named(*cause))
    }
}

impl Refusal {
    pub fn cause(&self) -> Option<RefusalCause> {
        RefusalCause::decode(self.error?, &self.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_cross_the_wire_as_released() {
        let lines = RefusalCause::ALL.map(|cause| {
            assert_eq!(cause.refusal(7).cause(), Some(cause));
            format!("{} {}\n", cause.error().code(), cause.message(7))
        });
        assert_eq!(
            lines.concat(),
            include_str!("../../fixtures/native/refusal-causes.txt")
        );
    }

    #[test]
    fn neither_a_code_nor_a_quoted_phrase_is_a_cause() {
        for cause in RefusalCause::ALL {
            let quoted = format!("'{}' is not a valid name", cause.message(7));
            assert_eq!(Refusal::of(cause.error()).cause(), None);
            assert_eq!(RefusalCause::decode(cause.error(), &quoted), None);
            assert_eq!(
                RefusalCause::decode(WireError::StorageError, &cause.message(7)),
                None
            );
        }
    }
}
