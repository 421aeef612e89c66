//! The faults that users inject into a running broker.

pub mod plan;
pub mod scenario;
