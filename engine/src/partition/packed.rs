//! The bytes of a *pack*, which is the file that held the records of the [small logs](super::log::Log::is_small) in the library of release 0.7.0.
//!
//! A pack is a sequence of blocks, each with whole fragments: u32 key, u16 position, u16 length, and so many bytes of a segment.
//! A length of 0 ends the block. Snapshots name the key, the length and the checksum of each log's bytes, so a damaged block
//! affects only the logs that have a fragment in it.

use std::collections::HashMap;

use crate::formats::codec::Reader;
use crate::limits::{BLOCK, SMALL_LOG_BYTES};
use crate::types::{Offset, Pos};

const _: () = assert!(SMALL_LOG_BYTES <= u16::MAX as u64);

/// The part of a pack that a snapshot refers to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PackSpan {
    pub(crate) generation: u64,
    pub(crate) len: u64,
}

/// The first bytes of a segment, which are in a pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Packed {
    pub(crate) key: u32,
    pub(crate) crc: u32,
    pub(crate) end: Pos,
    /// The offset of the batch at `end`.
    pub(crate) next: Offset,
}

/// Adds the fragments in whole `blocks` to the bytes of their keys.
pub(crate) fn decode(blocks: &[u8], segments: &mut HashMap<u32, Vec<u8>>) {
    for block in blocks.chunks(BLOCK) {
        let mut reader = Reader::new(block);
        let mut next = || {
            let (key, pos) = (reader.u32()?, reader.u16()?);
            let len = reader.u16().filter(|len| *len > 0)?;
            Some((key, pos, reader.bytes(len.into())?))
        };
        while let Some((key, pos, bytes)) = next() {
            let segment = segments.entry(key).or_default();
            segment.resize(pos.into(), 0);
            segment.extend_from_slice(bytes);
        }
    }
}
