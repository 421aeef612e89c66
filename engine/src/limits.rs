//! Constants, in two classes: part of the on-disk format, or bounds of this process.

use crate::types::Owner;

/// On-disk format: version of every file's layout. Raised on an incompatible change.
pub const FORMAT_VERSION: u32 = 3;

/// On-disk format: the version of the `journal-set` and snapshots of the library in release 0.7.0.
const OLD_LIBRARY_FORMAT_VERSION: u32 = 4;

/// On-disk format: the version of a library's `journal-set`.
const LIBRARY_FORMAT_VERSION: u32 = 6;

/// On-disk format: the version of a journal file that may hold the records of runs.
pub(crate) const RUNS_FORMAT_VERSION: u32 = 5;

/// On-disk format: in the library of release 0.7.0, a log had no files of its own up to this size.
pub(crate) const SMALL_LOG_BYTES: u64 = 32 << 10;

pub(crate) fn format_version(owner: Owner) -> u32 {
    match owner {
        Owner::Broker => FORMAT_VERSION,
        Owner::OldLibrary => OLD_LIBRARY_FORMAT_VERSION,
        Owner::Library => LIBRARY_FORMAT_VERSION,
    }
}

/// Whose files have this version, if it is known.
pub(crate) fn owner_of_version(version: u32) -> Option<Owner> {
    [Owner::Broker, Owner::OldLibrary, Owner::Library]
        .into_iter()
        .find(|owner| format_version(*owner) == version)
}

/// On-disk format: the block size of segment writes, and the minimum frame grain.
pub const BLOCK: usize = 4096;

/// The largest record batch that the engine accepts, regardless of a topic's `max.message.bytes`.
pub const MAX_BATCH_BYTES: usize = 64 << 20;

/// Segment files stay below this so that Kafka's 32-bit positions can address them.
pub const MAX_SEGMENT_BYTES: u64 = (i32::MAX as u64) & !(BLOCK as u64 - 1);

/// The maximum journal writes in flight per shard (`docs/internals/storage.md`).
pub(crate) const MAX_FRAMES_IN_FLIGHT: usize = 8;

/// Deleted records get their space back before the rest of their segment once they take this many bytes.
pub const MIN_FREED_BYTES: u64 = 1 << 20;
