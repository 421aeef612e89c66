//! Tests of merging, waves, the choice of path and the cost estimate.

mod policy;
mod queue;

const K: u64 = 1 << 10;
const MS: u64 = 1_000_000;
