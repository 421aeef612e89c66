//! Bounds on what clients may take, and on how much work is done at once.

pub mod budget;
pub mod quota;
pub mod tuning;
