//! Reads the transactional batches on both sides of a lost range, up to a limit.

use std::ops::Range;

use ringfence_client::groups::{GroupClientError, StoredPartition};
use ringfence_engine::formats::batch::marker::Marker;
use ringfence_engine::formats::batch::{self, BatchError};
use ringfence_protocol::native::Loss;

use super::crossing::{Batch, Content};

const MAX_BYTES_PER_SIDE: usize = 64 << 20;
const FETCH_BYTES: i32 = 512 << 10;

/// Why a scan ended inside the log.
#[derive(Debug, thiserror::Error)]
pub(super) enum ScanError {
    #[error("at most {} MiB are read on each side", MAX_BYTES_PER_SIDE >> 20)]
    Limit,
    #[error("another range is lost there")]
    OtherLoss,
    #[error("the leader returned no records")]
    NoRecords,
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error(transparent)]
    Fetch(#[from] GroupClientError),
}

/// The offsets from the range to `reached`. They have no gap, which could hide a marker.
pub(super) struct Side {
    pub(super) batches: Vec<Batch>,
    pub(super) reached: u64,
    pub(super) error: Option<ScanError>,
}

impl Side {
    fn at(reached: u64) -> Side {
        Side {
            batches: Vec::new(),
            reached,
            error: None,
        }
    }
}

pub(super) struct Scan<'a> {
    partition: &'a mut StoredPartition,
    /// A fetch skips those that were given up without a trace.
    losses: &'a [Loss],
    bytes: usize,
}

impl<'a> Scan<'a> {
    pub(super) fn of(partition: &'a mut StoredPartition, losses: &'a [Loss]) -> Scan<'a> {
        Scan {
            partition,
            losses,
            bytes: 0,
        }
    }

    /// Reads `offsets` from their start.
    pub(super) async fn forwards(&mut self, offsets: Range<u64>) -> Side {
        let mut side = Side::at(offsets.start);
        while side.reached < offsets.end && side.error.is_none() {
            side.error = self.extend(&mut side, &offsets).await.err();
        }
        side
    }

    /// Reads `offsets` from their end, in steps that double until one fails, and halve from then on.
    pub(super) async fn backwards(&mut self, offsets: Range<u64>) -> Side {
        let (mut side, mut step, mut growth) = (Side::at(offsets.end), 16u64, 2);
        while side.reached > offsets.start && step > 0 {
            let from = side.reached.saturating_sub(step).max(offsets.start);
            let earlier = self.forwards(from..side.reached).await;
            side.error = earlier.error;
            match side.error {
                None => {
                    side.batches.splice(..0, earlier.batches);
                    (side.reached, step) = (from, step.saturating_mul(growth));
                }
                Some(ScanError::Fetch(GroupClientError::Connection(_))) => break,
                Some(_) => (step, growth) = ((side.reached - from) / 2, 1),
            }
        }
        side
    }

    /// Fetches once, and keeps the batches that end among `offsets`.
    async fn extend(&mut self, side: &mut Side, offsets: &Range<u64>) -> Result<(), ScanError> {
        if self.bytes >= MAX_BYTES_PER_SIDE {
            return Err(ScanError::Limit);
        }
        let from = side.reached;
        if self
            .losses
            .iter()
            .any(|loss| (loss.first.0..loss.next.0).contains(&from))
        {
            return Err(ScanError::OtherLoss);
        }
        let records = self.partition.fetch(from, FETCH_BYTES).await?.records;
        self.bytes += records.len();
        for found in records.0.iter().flat_map(|bytes| batch::batches(bytes)) {
            let (header, bytes) = found?;
            if side.reached >= offsets.end {
                break;
            }
            let next = header.next_offset().0.min(offsets.end);
            if self
                .losses
                .iter()
                .any(|loss| loss.first.0 < next && side.reached < loss.next.0)
            {
                return Err(ScanError::OtherLoss);
            }
            side.reached = next;
            if header.is_transactional() && offsets.contains(&header.last_offset().0) {
                side.batches.extend(summarize(&header, bytes));
            }
        }
        (side.reached > from).then_some(()).ok_or(ScanError::NoRecords)
    }
}

fn summarize(header: &batch::BatchHeader, bytes: &[u8]) -> Option<Batch> {
    let content = if header.is_marker() {
        Content::Marker {
            is_commit: Marker::parse(bytes)?.is_commit,
        }
    } else {
        Content::Records {
            first_sequence: header.base_sequence,
            last_sequence: header.last_sequence(),
        }
    };
    Some(Batch {
        producer_id: header.producer_id,
        epoch: header.producer_epoch.into(),
        offsets: header.base_offset.0..header.next_offset().0,
        content,
    })
}
