//! Authentication and authorization. Sans-IO; see `docs/security.md`.

pub(crate) mod acl;
pub mod admin;
pub(crate) mod authorizer;
pub mod broker_settings;
pub mod group_settings;
mod quotas;
pub mod registry;
mod room;
pub mod sasl;
pub mod state;
#[cfg(test)]
mod tests;

pub use authorizer::{Access, Authorizer, Caller, Denied};
pub use state::SecurityState;

pub const UNPROVEN_BROKER: &str = "only a broker may do this, with a certificate that has the name urn:ringfence:broker:ID for its own node id (with security.cluster.name, urn:ringfence:broker:NAME:ID)";
use ringfence_protocol::connection::security::Identity;

/// The principal of a peer's `former_subject`, if it differs from today's.
pub fn alias(identity: &Identity) -> Option<String> {
    let former = identity.former_subject.as_deref();
    (former != identity.subject.as_deref()).then(|| Caller::principal_of(former))
}

/// Lets ten log lines through in ten seconds.
#[derive(Debug, Default)]
pub struct LogBudget(std::sync::Mutex<(u64, u32)>);

impl LogBudget {
    pub fn take(&self, mono: u64) -> bool {
        let mut guard = self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let (until, used) = &mut *guard;
        if mono >= *until {
            (*until, *used) = (mono + 10_000_000_000, 0);
        }
        *used = used.saturating_add(1);
        *used <= 10
    }
}
