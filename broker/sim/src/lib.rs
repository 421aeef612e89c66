//! The cluster simulator ([`run`]) and the replication model check. They exist only with the cargo feature `sim`.
//!
//! `docs/internals/testing.md` says what they check, and how to replay a seed.

#![forbid(unsafe_code)]

/// Defines setters, because other crates cannot use struct update syntax on a `#[non_exhaustive]` type.
macro_rules! setters {
    ($($name:ident($field:ident: $type:ty);)*) => {$(
        #[doc = concat!("Sets `", stringify!($field), "`.")]
        #[must_use]
        pub const fn $name(mut self, $field: $type) -> Self {
            self.$field = $field;
            self
        }
    )*};
}

mod batch;
mod cluster;
mod kafka;
// Run by the tests of `ringfence-tests`, and not part of the API.
#[doc(hidden)]
pub mod model;
// The engine's storage simulator in `ringfence-tests` uses it too.
#[doc(hidden)]
pub mod shared_disk;

#[cfg(feature = "canary")]
pub use cluster::Bug;
pub use cluster::{Compaction, EXERCISED, Plan, Scenario, Summary, Transactions, run};

/// A broken invariant.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Violation(String);
