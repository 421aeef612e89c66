//! Constants, in two classes: part of the on-disk format, or bounds of this process.

/// On-disk format: version of every file's layout. Raised on an incompatible change.
pub const FORMAT_VERSION: u32 = 3;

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
