//! Ends a committed fetch where a purged abort marker would hide later commits.
//!
//! A Kafka consumer drops a producer's batches from the start of a listed transaction until it meets the abort marker.
//! A repair from a cleaner replica, or a pass between two reads of one fetch, can remove that marker. The consumer's
//! next fetch begins after it, and so no longer lists the transaction.

use std::collections::BTreeSet;

use crate::util::pieces::{headers, select};
use crate::{BufSlice, Canary, Offset};

/// `aborted` has the producer and the marker's offset of each listed transaction, by marker.
pub(super) fn end_before_hidden(pieces: &mut Vec<BufSlice>, aborted: impl Iterator<Item = (i64, Offset)>) {
    let (mut aborted, mut unmarked, mut kept) = (aborted.peekable(), BTreeSet::new(), 0..0);
    let is_hidden = aborted.peek().is_some()
        && headers(pieces).any(|header| {
            if unmarked.contains(&header.producer_id) && header.count > 0 {
                return true;
            }
            while let Some((producer, _)) = aborted.next_if(|(_, marker)| *marker < header.next_offset()) {
                unmarked.extend((!header.is_marker()).then_some(producer));
            }
            kept.end += header.size;
            false
        });
    if is_hidden && !Canary::PurgedMarkerHidesCommits.is_on() {
        *pieces = select(pieces, &[kept]);
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::formats::batch::marker::Marker;
    use ringfence_engine::formats::batch::{BatchBuilder, NewRecord};

    use super::*;

    fn data(producer: i64) -> Vec<u8> {
        let mut builder = BatchBuilder::new();
        builder.producer(producer, 0, 0);
        builder.push(NewRecord::default()).unwrap();
        builder.finish().unwrap()
    }

    #[test]
    fn a_response_ends_before_the_first_batch_that_the_consumer_would_drop() {
        let mut marker = Marker::default();
        marker.producer_id = 7;
        for (second, expected) in [(marker.encode(0), 5), (data(-1), 3)] {
            let log = [data(7), second, data(8), data(7), data(8)];
            let mut pieces: Vec<_> = (0u64..)
                .zip(log)
                .map(|(offset, mut batch)| {
                    batch[..8].copy_from_slice(&offset.to_be_bytes());
                    BufSlice::copy_of(&batch)
                })
                .collect();
            end_before_hidden(&mut pieces, [(7, Offset(1)), (8, Offset(9))].into_iter());
            assert_eq!(headers(&pieces).count(), expected, "batches in the response");
        }
    }

    #[test]
    #[cfg(feature = "canary")]
    #[should_panic(expected = "batches in the response")]
    fn a_fetch_that_passes_a_purged_marker_is_caught() {
        Canary::set(Some(Canary::PurgedMarkerHidesCommits));
        a_response_ends_before_the_first_batch_that_the_consumer_would_drop();
    }
}
