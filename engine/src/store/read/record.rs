//! Reads one record of a large batch through the batch's [piece table](crate::formats::batch::pieces).
//!
//! This is only a shortcut. If anything does not match, the job reads the whole interval, which also tells what is damaged.

use std::ops::Range;

use super::B;
use crate::canary::Canary;
use crate::formats::batch::pieces::{PieceTable, max_table_bytes};
use crate::formats::index::{INTERVAL_BYTES, Interval, SegmentKey};
use crate::io::buf::BufSlice;
use crate::partition::log::Log;
use crate::partition::requests::{ReadBytes, ReadRequest};
use crate::partition::segment::IndexState;
use crate::types::{Offset, Pos};

/// What is read next.
#[derive(Debug)]
enum Stage {
    /// The end of the interval.
    Table,
    /// The smaller batches before the large one. The interval's checksum covers them too.
    Lead(PieceTable),
    Piece(PieceTable, Range<Pos>),
}

#[derive(Debug)]
pub(super) struct RecordRead {
    key: SegmentKey,
    interval: Interval,
    offset: Offset,
    stage: Stage,
}

pub(super) enum Progress {
    Continues(RecordRead),
    Found(ReadBytes),
    /// The record is in these verified batches.
    InLead(BufSlice),
    Failed,
}

impl RecordRead {
    /// `None` unless the record lies in a large interval that is wholly on disk.
    pub(super) fn begin(log: &Log, segment: Offset, request: &ReadRequest) -> Option<RecordRead> {
        let segment = log.segment(segment).filter(|_| !log.has_losses())?;
        let IndexState::Ready(builder) = &segment.index else {
            return None;
        };
        let interval = builder.index().find_offset(request.offset)?;
        let is_worthwhile = interval.len() > INTERVAL_BYTES + B && interval.next > interval.first.plus(1);
        let is_readable = interval.end <= segment.tail.start() && interval.next <= request.limit;
        (is_worthwhile && is_readable).then_some(RecordRead {
            key: builder.key(),
            interval,
            offset: request.offset,
            stage: Stage::Table,
        })
    }

    /// Whether both read the same bytes. A truncation may have replaced them.
    pub(super) fn is_like(&self, other: &RecordRead) -> bool {
        (self.key, self.interval) == (other.key, other.interval)
    }

    /// The bytes for [`Self::advance`].
    pub(super) fn wanted(&self) -> Range<Pos> {
        let Interval { pos, end, .. } = self.interval;
        match &self.stage {
            Stage::Table => Pos(end.0 - max_table_bytes(self.interval.len() as usize) as u64)..end,
            Stage::Lead(table) => pos..self.batch_start(table),
            Stage::Piece(_, range) => range.clone(),
        }
    }

    fn batch_start(&self, table: &PieceTable) -> Pos {
        Pos(self.interval.end.0 - table.size() as u64)
    }

    pub(super) fn advance(mut self, bytes: &BufSlice) -> Progress {
        match std::mem::replace(&mut self.stage, Stage::Table) {
            Stage::Table => match PieceTable::decode(bytes, self.interval.next, self.interval.epoch) {
                Some(table) if table.size() as u64 == self.interval.len() => {
                    self.verify(table, &BufSlice::empty())
                }
                Some(table) if (table.size() as u64) < self.interval.len() => self.at(Stage::Lead(table)),
                _ => Progress::Failed,
            },
            Stage::Lead(table) => self.verify(table, bytes),
            Stage::Piece(table, _) => match table.batch_of(self.offset, bytes) {
                Some((batch, next)) => Progress::Found(ReadBytes {
                    batches: vec![batch],
                    next,
                }),
                None => Progress::Failed,
            },
        }
    }

    fn verify(self, table: PieceTable, lead: &BufSlice) -> Progress {
        if !self.key.verify_with_label(&self.interval, lead, table.label())
            && !Canary::PieceTableIsTrusted.is_on()
        {
            return Progress::Failed;
        }
        let start = self.batch_start(&table);
        match table.locate(self.offset) {
            Some(piece) => self.at(Stage::Piece(
                table,
                start.plus(piece.start)..start.plus(piece.end),
            )),
            None => Progress::InLead(lead.clone()),
        }
    }

    fn at(self, stage: Stage) -> Progress {
        Progress::Continues(RecordRead { stage, ..self })
    }
}
