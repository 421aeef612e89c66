//! A shard's journal: the format of its files and frames, and group commit.

pub(crate) mod commit;
mod format;

pub use format::*;
