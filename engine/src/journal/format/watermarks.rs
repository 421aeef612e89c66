//! The table of high watermarks that a `Mark` may have as its body.

use crate::formats::codec::{Put, Reader};
use crate::types::{Offset, PartitionId, TopicId};

/// Where a frame header holds the position and the length of the table.
pub(super) const PLACE_AT: usize = 88;
pub(crate) const ENTRY_BYTES: usize = 28;
/// The bit of an offset that marks a stopped replica.
const STOPPED: u64 = 1 << 63;

pub(crate) fn encode(partition: PartitionId, high_watermark: Offset, is_stopped: bool, table: &mut Vec<u8>) {
    table.put_u32(partition.index);
    table.put(partition.topic.0);
    table.put_u64(high_watermark.0 | if is_stopped { STOPPED } else { 0 });
}

/// The high watermarks in a verified frame, and whether each replica has stopped.
pub(crate) fn decode(frame: &[u8]) -> impl Iterator<Item = (PartitionId, Offset, bool)> {
    let mut reader = Reader::new(table_of(frame).unwrap_or_default());
    std::iter::from_fn(move || {
        let (index, topic) = (reader.u32()?, TopicId(reader.array()?));
        let bits = reader.u64()?;
        Some((
            PartitionId { topic, index },
            Offset(bits & !STOPPED),
            bits & STOPPED != 0,
        ))
    })
}

fn table_of(frame: &[u8]) -> Option<&[u8]> {
    let mut place = Reader::new(frame.get(PLACE_AT..)?);
    let (at, len) = (place.u32()? as usize, place.u32()? as usize);
    frame.get(at..)?.get(..len)
}
