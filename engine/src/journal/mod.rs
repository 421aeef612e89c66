//! A shard's journal: the format of its files and frames, and group commit.

pub mod commit;
mod format;

pub use format::*;
