//! Makes one batch of the single records that a log gets one after another for the same frame. They are durable together anyway,
//! and a batch for each would cost more than a small record.
//!
//! Invariant: the storage has admitted the batch, and gets it before it is used in any other way.

use std::task::Poll;

use super::storage::{Claim, Demand, ENTRY_BYTES, LogNumber, SPAN_BYTES, Seq, Size, Storage};
use crate::formats::batch::{BatchBuilder, NewRecord};
use crate::types::{Now, Offset};

/// A larger batch would need a piece table.
const BATCH_BYTES: usize = 24 << 10;
pub(super) const MAX_VALUE_BYTES: usize = 2 << 10;
/// More than a record takes besides its value.
const RECORD_BYTES: usize = 32;

struct Open {
    log: LogNumber,
    next: Offset,
    builder: BatchBuilder,
}

#[derive(Default)]
pub(super) struct Coalescer {
    open: Option<Open>,
}

impl Coalescer {
    /// Returns the record's offset and frame, or `None` if it should be an ordinary change.
    pub(super) fn append(
        &mut self,
        now: Now,
        log: LogNumber,
        record: NewRecord<'_>,
        storage: &mut Storage,
    ) -> Option<(Offset, Seq)> {
        let bytes = record.value.map_or(0, <[u8]>::len) + RECORD_BYTES;
        match &self.open {
            Some(open) if open.log == log && open.builder.size() + bytes <= BATCH_BYTES => {
                storage.count_change();
            }
            _ => {
                self.flush(storage);
                self.open = Open::begin(now, log, storage);
            }
        }
        let open = self.open.as_mut()?;
        open.builder.push(record).expect("it is small");
        let offset = open.next;
        open.next = offset.plus(1);
        Some((offset, storage.last_seq()))
    }

    #[inline]
    pub(super) fn flush(&mut self, storage: &mut Storage) {
        if let Some(Open { log, builder, .. }) = self.open.take() {
            storage.append(log, &builder.finish().expect("it has a record"));
        }
    }
}

impl Open {
    /// Only a log that already has a change in the open frame is likely to get more.
    fn begin(now: Now, log: LogNumber, storage: &mut Storage) -> Option<Open> {
        let state = storage.index().log(log).filter(|it| !it.is_fenced())?;
        let (next, seq) = (state.bounds().end, state.changed());
        let demand = Demand {
            size: Size {
                body: BATCH_BYTES,
                directory: ENTRY_BYTES,
            },
            claim: Claim::Growth,
            snapshot_bytes: SPAN_BYTES,
        };
        let is_admitted = storage.is_open(seq) && storage.admit(now, demand) == Poll::Ready(Ok(()));
        (is_admitted && storage.is_open(seq)).then(|| Open {
            log,
            next,
            builder: BatchBuilder::new(),
        })
    }
}
