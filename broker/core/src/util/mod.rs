//! Data structures and helpers that know nothing of brokers.

pub mod pieces;
pub(crate) mod table;
pub mod text;
