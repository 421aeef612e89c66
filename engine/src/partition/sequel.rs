//! What a library's log gets back in the frame of a truncation: its epoch, and the records that stay of the removed batches.

use std::ops::Range;

use crate::error::ReadError;
use crate::formats::batch::{self, BatchError, pieces};
use crate::formats::epochs::EpochEntry;
use crate::io::buf::BufSlice;
use crate::partition::log::Log;
use crate::types::{LeaderEpoch, Offset, Pos};

#[derive(Debug)]
pub(crate) struct Sequel {
    /// Where the truncation leaves the log's end.
    pub(crate) base: Offset,
    pub(crate) epochs: Vec<EpochEntry>,
    pub(crate) batches: Vec<(LeaderEpoch, BufSlice)>,
    /// The log start afterwards, which may lie inside the first batch.
    pub(crate) start: Offset,
}

impl Sequel {
    /// An empty log at `offset`. Its epoch begins before that, so that a truncation to the start keeps it.
    pub(crate) fn empty(offset: Offset, epoch: LeaderEpoch) -> Sequel {
        let start = Offset(offset.0.saturating_sub(1));
        Sequel {
            base: offset,
            epochs: vec![EpochEntry { epoch, start }],
            batches: Vec::new(),
            start: offset,
        }
    }

    /// Whether a [small log](Log::is_small) has nothing but whole batches. Lost ones leave zeros, which outlast their trim.
    pub(crate) fn can_rewrite(log: &Log) -> bool {
        let bytes = log.active().tail.copy_of(Pos(0), log.active().end());
        batch::batches(&bytes).all(|it| it.is_ok())
    }

    /// The batches from `start` on of a log that [can be rewritten](Self::can_rewrite).
    pub(crate) fn of_small_log(log: &Log, start: Offset) -> Sequel {
        let bytes = log.active().tail.copy_of(Pos(0), log.active().end());
        let all = batch::batches(&bytes).map(|it| it.expect("the trim has checked them"));
        let kept = Vec::from_iter(all.filter(|(header, _)| header.next_offset() > start));
        let base = kept.first().map_or(start, |(header, _)| header.base_offset);
        let mut table = log.epochs.clone();
        table.truncate_from_start(base.min(Offset(start.0.saturating_sub(1))));
        let copy = |(header, bytes): (batch::BatchHeader, &[u8])| {
            let copy = BufSlice::filled(bytes.len(), |out| out.copy_from_slice(bytes));
            (header.leader_epoch.unwrap_or_default(), copy)
        };
        Sequel {
            base,
            epochs: table.iter().collect(),
            batches: kept.into_iter().map(copy).collect(),
            start,
        }
    }

    /// The records at `kept`, with which `batch` begins.
    ///
    /// # Errors
    /// If they cannot be decoded.
    pub(crate) fn of_cut_batch(
        kept: Range<Offset>,
        batch: Option<&[u8]>,
        start: Offset,
    ) -> Result<Sequel, ReadError> {
        let mut sequel = Sequel {
            base: kept.start,
            epochs: Vec::new(),
            batches: Vec::new(),
            start,
        };
        let Some(batch) = batch.filter(|_| !kept.is_empty()) else {
            return Ok(sequel);
        };
        let encode = || {
            let records = batch::records(batch)?.take((kept.end.0 - kept.start.0) as usize);
            pieces::encode_copies(&records.collect::<Result<Vec<_>, BatchError>>()?)
        };
        let epoch = batch::peek(batch).and_then(|it| it.leader_epoch);
        let (epoch, encoded) = epoch.zip(encode().ok().flatten()).ok_or(ReadError::Damaged {
            from: kept.start,
            to: kept.end,
        })?;
        let start = kept.start;
        sequel.epochs.push(EpochEntry { epoch, start });
        sequel.batches.push((epoch, encoded.bytes));
        Ok(sequel)
    }
}
