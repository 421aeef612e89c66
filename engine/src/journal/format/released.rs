//! The released [`Record`], and the functions that take or return it. The engine itself uses [`RedoRecord`].

use super::record::SPAN_OFFSET;
use super::{Body, Directory, Frame, FrameStamp, Group, JournalError, MAX_RECORDS, PlacedBatch, RedoRecord};
use crate::formats::codec::Reader;
use crate::formats::remote_span::RemoteSpan;
use crate::io::buf::BufSlice;
use crate::types::{LeaderEpoch, Offset, PartitionId, Pos, Term};

/// The released form of [`RedoRecord`]. It cannot grow, so two kinds of record take the shape of others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// One batch; the frame holds its bytes.
    Append { batch: PlacedBatch },
    /// One batch whose whole blocks were written to the segment before this record ([`super::ExtentPlace`]). The frame holds
    /// its header and the bytes after its last whole block.
    Extent { batch: PlacedBatch },
    /// Leader epoch `epoch` begins at `start`. Also creates the partition if it is new.
    EpochStart {
        partition: PartitionId,
        epoch: LeaderEpoch,
        start: Offset,
    },
    /// The log is truncated to `offset`, which is at `pos` of `segment`. `prefix` repeats the bytes of that block
    /// before `pos`. With the highest possible offset, it holds the remote span of a tiered log instead.
    Truncate {
        partition: PartitionId,
        offset: Offset,
        segment: Offset,
        pos: Pos,
        prefix: Vec<u8>,
    },
    /// The log starts at `offset`.
    LogStart { partition: PartitionId, offset: Offset },
    /// The partition is deleted.
    Drop { partition: PartitionId },
    /// The operator gave the damaged offsets `from..to` up, at that wall time (ms since 1970). With `from >= to` it
    /// holds the horizon of a compacted log instead: `removed`, `purged`, and the epoch of the leader that it was copied from.
    GiveUp {
        partition: PartitionId,
        from: Offset,
        to: Offset,
        wall_ms: i64,
    },
    /// The operator accepted an unidentified loss of records after the log end, so the partition is no longer fenced.
    AcceptLoss { partition: PartitionId },
    /// The log is emptied and restarts at `offset`, for the full resync of a follower.
    StartAt { partition: PartitionId, offset: Offset },
    /// A process start.
    Start { term: Term },
    /// No fields: its frame records a `durable_lsn`, and may hold high watermarks.
    Mark,
}

impl Record {
    /// The partition the record is about.
    #[must_use]
    pub fn partition(&self) -> Option<PartitionId> {
        RedoRecord::from(self.clone()).partition()
    }

    /// Bytes of the record in a directory.
    #[must_use]
    pub fn dir_bytes(&self) -> usize {
        RedoRecord::from(self.clone()).dir_bytes()
    }
}

impl From<Record> for RedoRecord {
    fn from(record: Record) -> RedoRecord {
        if let (Record::Truncate { partition, .. }, Some(span)) = (&record, RemoteSpan::of(&record)) {
            return RedoRecord::RemoteSpan {
                partition: *partition,
                span,
            };
        }
        match record {
            Record::GiveUp {
                partition,
                from,
                to,
                wall_ms,
            } => RedoRecord::give_up_or_horizon(partition, from, to, wall_ms),
            Record::Append { batch } => RedoRecord::Append { batch },
            Record::Extent { batch } => RedoRecord::Extent { batch },
            Record::EpochStart {
                partition,
                epoch,
                start,
            } => RedoRecord::EpochStart {
                partition,
                epoch,
                start,
            },
            Record::Truncate {
                partition,
                offset,
                segment,
                pos,
                prefix,
            } => RedoRecord::Truncate {
                partition,
                offset,
                segment,
                pos,
                prefix,
            },
            Record::LogStart { partition, offset } => RedoRecord::LogStart { partition, offset },
            Record::Drop { partition } => RedoRecord::Drop { partition },
            Record::AcceptLoss { partition } => RedoRecord::AcceptLoss { partition },
            Record::StartAt { partition, offset } => RedoRecord::StartAt { partition, offset },
            Record::Start { term } => RedoRecord::Start { term },
            Record::Mark => RedoRecord::Mark,
        }
    }
}

impl From<RedoRecord> for Record {
    fn from(record: RedoRecord) -> Record {
        match record {
            RedoRecord::Horizon {
                partition,
                removed,
                purged,
                source_epoch,
            } => Record::GiveUp {
                partition,
                from: removed,
                to: purged,
                wall_ms: source_epoch.0.into(),
            },
            RedoRecord::RemoteSpan { partition, span } => {
                let mut prefix = Vec::new();
                span.encode(&mut prefix);
                Record::Truncate {
                    partition,
                    offset: SPAN_OFFSET,
                    segment: SPAN_OFFSET,
                    pos: Pos(0),
                    prefix,
                }
            }
            RedoRecord::Append { batch } => Record::Append { batch },
            RedoRecord::Extent { batch } => Record::Extent { batch },
            RedoRecord::EpochStart {
                partition,
                epoch,
                start,
            } => Record::EpochStart {
                partition,
                epoch,
                start,
            },
            RedoRecord::Truncate {
                partition,
                offset,
                segment,
                pos,
                prefix,
            } => Record::Truncate {
                partition,
                offset,
                segment,
                pos,
                prefix,
            },
            RedoRecord::LogStart { partition, offset } => Record::LogStart { partition, offset },
            RedoRecord::Drop { partition } => Record::Drop { partition },
            RedoRecord::GiveUp {
                partition,
                from,
                to,
                wall_ms,
            } => Record::GiveUp {
                partition,
                from,
                to,
                wall_ms,
            },
            RedoRecord::AcceptLoss { partition } => Record::AcceptLoss { partition },
            RedoRecord::StartAt { partition, offset } => Record::StartAt { partition, offset },
            RedoRecord::Start { term } => Record::Start { term },
            RedoRecord::Mark => Record::Mark,
        }
    }
}

fn convert<A, B: From<A>>(records: Vec<A>) -> Vec<B> {
    records.into_iter().map(B::from).collect()
}

fn with_bodies(records: &[(Record, Body)]) -> Vec<(RedoRecord, Body)> {
    let records = records.iter().cloned();
    records.map(|(record, body)| (record.into(), body)).collect()
}

impl RemoteSpan {
    /// The span in a journal record, if it is one.
    #[must_use]
    pub fn of(record: &Record) -> Option<RemoteSpan> {
        match record {
            Record::Truncate {
                offset: SPAN_OFFSET,
                prefix,
                ..
            } => RemoteSpan::decode(&mut Reader::new(prefix)),
            _ => None,
        }
    }
}

impl Directory {
    /// Encodes `records` for recovery's first frame.
    #[must_use]
    pub fn of(records: &[Record]) -> Directory {
        Directory::of_records(&convert(records.to_vec()))
    }
}

impl Frame<'_> {
    /// [`Frame::records`] in the released form.
    ///
    /// # Errors
    /// When the directory is damaged.
    pub fn directory(&self) -> Result<Vec<Record>, JournalError> {
        self.records().map(convert)
    }

    /// [`Frame::previous_records`] in the released form.
    ///
    /// # Errors
    /// When the copy is damaged.
    pub fn previous_directory(&self) -> Result<Vec<Record>, JournalError> {
        self.previous_records().map(convert)
    }

    /// [`Frame::verify_body`] for records in the released form.
    ///
    /// # Errors
    /// When a checksum does not match.
    pub fn check_body(&self, records: &[Record]) -> Result<(), JournalError> {
        self.verify_body(&convert(records.to_vec()))
    }
}

/// Length of the frame that `records` with a previous directory of `prev_dir` bytes will have.
#[must_use]
pub fn frame_len(records: &[(Record, Body)], prev_dir: usize, grain: usize) -> usize {
    Group::of(with_bodies(records), prev_dir, grain).1.frame_bytes
}

/// Encodes one frame; sets `body_at` of each record with a body. Returns the buffers to write, in order, and the directory.
#[must_use]
pub fn encode_frame(
    stamp: FrameStamp,
    records: &mut [(Record, Body)],
    prev: &Directory,
    grain: usize,
) -> (Vec<BufSlice>, Directory) {
    assert!(
        records.len() <= MAX_RECORDS,
        "the group is split before it has too many records"
    );
    let (mut group, layout) = Group::of(with_bodies(records), prev.len(), grain);
    for ((record, _), placed) in records.iter_mut().zip(group.records()) {
        *record = placed.clone().into();
    }
    let mut directory = prev.clone();
    (group.encode(&layout, stamp, 0, &mut directory), directory)
}
