//! Authentication and authorization. Sans-IO; see `docs/security.md`.

pub(crate) mod acl;
pub(crate) mod admin;
pub(crate) mod authorizer;
pub(crate) mod broker_settings;
pub(crate) mod group_settings;
mod quotas;
pub(crate) mod registry;
mod room;
pub(crate) mod sasl;
pub(crate) mod scram;
pub(crate) mod state;
#[cfg(test)]
mod tests;

pub(crate) use authorizer::{Access, Authorizer, Caller, Denied};
pub(crate) use state::SecurityState;

pub(crate) const UNPROVEN_BROKER: &str = "only a broker may do this, with a certificate that has the name urn:ringfence:broker:ID for its own node id (with security.cluster.name, urn:ringfence:broker:NAME:ID)";

/// What the transport knows of a connection's peer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) is_encrypted: bool,
    /// The subject of a verified client certificate.
    pub(crate) subject: Option<String>,
    /// The same as earlier releases wrote it. ACLs in that form still match.
    pub(crate) former_subject: Option<String>,
    /// The node id that the peer has proven.
    pub(crate) broker: Option<u32>,
}

impl Identity {
    /// The principal of `former_subject`, if it differs from today's.
    pub(crate) fn alias(&self) -> Option<String> {
        (self.former_subject != self.subject).then(|| Caller::principal_of(self.former_subject.as_deref()))
    }
}

/// Lets ten log lines through in ten seconds.
#[derive(Debug, Default)]
pub(crate) struct LogBudget(std::sync::Mutex<(u64, u32)>);

impl LogBudget {
    pub(crate) fn take(&self, mono: u64) -> bool {
        let mut guard = self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let (until, used) = &mut *guard;
        if mono >= *until {
            (*until, *used) = (mono + 10_000_000_000, 0);
        }
        *used = used.saturating_add(1);
        *used <= 10
    }
}
