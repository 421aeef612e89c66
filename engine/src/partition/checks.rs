//! Verifies bytes read from disk: against the index intervals, or batch by batch where no interval covers them.

use crate::formats::batch;
use crate::partition::damage::{Cause, Damage};
use crate::partition::log::Log;
use crate::partition::segment::IndexState;
use crate::types::{Offset, Pos};

/// The result of verifying bytes read from disk.
pub(crate) enum Checked {
    /// This many leading bytes are complete, valid batches.
    Good(usize),
    /// The batches are valid but do not match the index.
    StaleIndex,
    /// The first batches are damaged.
    Bad(Damage),
}

/// Verifies each index interval of a range. Bytes outside the intervals are verified by offsets, epochs and batch
/// checksums.
pub(crate) fn check_bytes(log: &Log, segment: Offset, from: Pos, bytes: &[u8]) -> Checked {
    let Some(in_segment) = log.segment(segment) else {
        return Checked::StaleIndex;
    };
    let IndexState::Ready(builder) = &in_segment.index else {
        return Checked::StaleIndex;
    };
    let index = builder.index();
    let mut good = 0;
    while good < bytes.len() {
        let pos = from.plus(good as u64);
        let (len, offsets, whole) = match index.covering(pos) {
            Some(interval) if interval.pos == pos && good + interval.len() as usize <= bytes.len() => {
                let len = interval.len() as usize;
                let whole = index.key().verify(&interval, &bytes[good..good + len]);
                (len, interval.first.0..interval.next.0, whole)
            }
            Some(_) => {
                return if good > 0 { Checked::Good(good) } else { Checked::StaleIndex };
            }
            None => {
                let (_, open_offset) = builder.open_start();
                (bytes.len() - good, open_offset.0..builder.next_offset().0, false)
            }
        };
        let part = &bytes[good..good + len];
        if !whole {
            let indexed = index.covering(pos).is_some();
            // The open interval may have grown since the read began.
            let ends = indexed || pos.plus(len as u64) == builder.end();
            let end = ends.then_some(Offset(offsets.end));
            let chained = batches_are_good(log, part, Offset(offsets.start), end);
            match (chained, good) {
                (true, 0) if indexed => return Checked::StaleIndex,
                (true, _) if indexed => return Checked::Good(good),
                (true, _) => {}
                (false, 0) => {
                    let bytes = pos.0..pos.0 + len as u64;
                    return Checked::Bad(Damage {
                        offsets,
                        segment,
                        bytes,
                        cause: Cause::Rotten,
                        since_ms: 0,
                    });
                }
                (false, _) => return Checked::Good(good),
            }
        }
        good += len;
    }
    Checked::Good(good)
}

/// Whether `bytes` are complete batches with valid checksums, epochs that the epoch table allows, and contiguous
/// offsets from `first` (up to `end`, if given).
pub(crate) fn batches_are_good(log: &Log, bytes: &[u8], first: Offset, end: Option<Offset>) -> bool {
    let mut next = first;
    for batch in batch::batches(bytes) {
        let Ok((header, batch)) = batch else { return false };
        let epoch = header.leader_epoch;
        let chained = header.base_offset == next
            && epoch.is_some_and(|e| log.epochs.allows(header.base_offset, header.last_offset(), e));
        if !chained || !batch::verify_crc(batch) {
            return false;
        }
        next = header.next_offset();
    }
    end.is_none_or(|end| next == end)
}
