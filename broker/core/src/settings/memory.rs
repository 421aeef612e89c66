//! The memory limits for each kind of state that clients create.

/// The memory that the defaults assume where no host is known, as in a simulation.
const ASSUMED_MEMORY: u64 = 16 << 30;
/// The sum of the fractions in [`MemoryLimits::of`].
const DEFAULT_SIXTEENTHS: u64 = 11;

pub(crate) const TOPIC_MEMORY: &str = "topic.memory.bytes";
/// The smallest default of `queued.max.request.bytes`.
pub const MIN_REQUEST_MEMORY: u64 = 8 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateKind {
    Transactions,
    Groups,
    Producers,
    Aborted,
    FetchSessions,
    Topics,
    Security,
}

impl StateKind {
    pub const fn setting(self) -> &'static str {
        match self {
            StateKind::Transactions => "transaction.memory.bytes",
            StateKind::Groups => "group.memory.bytes",
            StateKind::Producers => "producer.memory.bytes",
            StateKind::Aborted => "aborted.transaction.memory.bytes",
            StateKind::FetchSessions => "fetch.session.memory.bytes",
            StateKind::Topics => TOPIC_MEMORY,
            StateKind::Security => "security.memory.bytes",
        }
    }

    /// The cause of a refusal and the next step.
    pub(crate) const fn refusal(self) -> &'static str {
        match self {
            StateKind::Transactions => {
                "transaction.memory.bytes has no room for more transactional ids or larger transactions; reuse ids, lower transactional.id.expiration.ms, or raise the limit"
            }
            StateKind::Groups => {
                "group.memory.bytes has no room for more groups, members, assignments or offsets; delete unused groups, or raise the limit"
            }
            StateKind::Producers => {
                "producer.memory.bytes has no room for more idempotent producers; reuse producers, lower producer.id.expiration.ms, or raise the limit"
            }
            StateKind::Aborted => {
                "aborted.transaction.memory.bytes has no room for more aborted transactions; shorten the retention of their topics, or raise the limit"
            }
            StateKind::FetchSessions => {
                "fetch.session.memory.bytes has no room for more fetch sessions, so some consumers send full fetches; raise the limit"
            }
            StateKind::Security => {
                "security.memory.bytes has no room for more users, ACLs, quotas or stored settings; remove some, or raise the limit"
            }
            StateKind::Topics => {
                "topic.memory.bytes has no room for more topics, partitions or topic settings; delete unused topics, or raise the limit"
            }
        }
    }
}

/// Bytes per broker. `None` is a fraction of the host's memory.
#[derive(Debug, Clone, Copy, Default)]
pub struct MemoryLimits {
    pub(super) transactions: Option<u64>,
    pub(super) groups: Option<u64>,
    pub(super) producers: Option<u64>,
    pub(super) aborted: Option<u64>,
    pub(super) fetch_sessions: Option<u64>,
    pub(super) topics: Option<u64>,
    pub(super) security: Option<u64>,
    host: Option<u64>,
}

impl MemoryLimits {
    /// With the defaults for a process that may use `memory` bytes. They shrink in proportion if their sum exceeds `room`.
    pub fn on_host(self, memory: u64, room: u64) -> MemoryLimits {
        MemoryLimits {
            host: Some(memory.min((room / DEFAULT_SIXTEENTHS).saturating_mul(16))),
            ..self
        }
    }

    pub fn of(self, kind: StateKind) -> usize {
        let (chosen, fraction) = match kind {
            StateKind::Transactions => (self.transactions, 16),
            StateKind::Groups => (self.groups, 8),
            StateKind::Producers => (self.producers, 16),
            StateKind::Aborted => (self.aborted, 32),
            StateKind::FetchSessions => (self.fetch_sessions, 32),
            StateKind::Topics => (self.topics, 4),
            StateKind::Security => (self.security, 8),
        };
        let bytes = chosen.unwrap_or(self.host.unwrap_or(ASSUMED_MEMORY) / fraction);
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }
}
