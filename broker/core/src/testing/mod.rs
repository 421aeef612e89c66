//! What only the simulator and the tests use.

pub mod canary;
#[cfg(any(test, feature = "sim"))]
pub mod invariants;
