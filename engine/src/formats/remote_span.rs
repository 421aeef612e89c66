//! What a replica remembers of its partition's records in a bucket.

use crate::clock::WallTime;
use crate::formats::codec::{Put, Reader};
use crate::types::Offset;

/// The part of a tiered log that its bucket must hold. The store keeps it durable, and its retention raises `start`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemoteSpan {
    /// How often the topic's tiering was disabled.
    pub generation: u32,
    /// Records below this are deleted. Those from here to the store's log start are only in the bucket.
    pub start: Offset,
    /// The history was found to begin there, as after a restore. Nothing shows that earlier records were deleted on purpose.
    pub is_start_inherited: bool,
    /// The end of the confirmed uploads; 0 if none is known.
    pub end: Offset,
    /// Their size.
    pub bytes: u64,
    /// None of them is newer, by its timestamp or for retention.
    pub newest_ms: i64,
    /// Identifies the data directory in which this was recorded, so that a copy of it is noticed; 0 if unknown.
    pub directory: u64,
}

impl RemoteSpan {
    /// The length of its encoding.
    pub(crate) const BYTES: usize = 45;

    /// Raises the start for retention or a client.
    pub fn delete_below(&mut self, start: Offset) {
        if self.start < start {
            (self.start, self.is_start_inherited) = (start, false);
        }
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        out.put_u32(self.generation);
        out.put([u8::from(self.is_start_inherited)]);
        for field in [
            self.start.0,
            self.end.0,
            self.bytes,
            self.newest_ms.cast_unsigned(),
            self.directory,
        ] {
            out.put_u64(field);
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Option<RemoteSpan> {
        Some(RemoteSpan {
            generation: reader.u32()?,
            is_start_inherited: reader.u8()? != 0,
            start: Offset(reader.u64()?),
            end: Offset(reader.u64()?),
            bytes: reader.u64()?,
            newest_ms: reader.i64()?,
            directory: reader.u64()?,
        })
    }

    /// Retention by time stops at the first record that is too young, which may be in the bucket.
    pub(crate) fn holds_back(self, local_start: Offset, keep_ms: u64, time: WallTime) -> bool {
        self.start < local_start && (self.end < local_start || !time.has_outlived(self.newest_ms, keep_ms))
    }
}
