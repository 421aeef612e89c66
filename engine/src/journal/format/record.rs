//! The kinds of journal record, and their bytes in a frame's directory.

use std::sync::Arc;

use super::{JournalError, PLACED_BATCH_BYTES, PlacedBatch, PlacedRun};
use crate::formats::codec::{Put, Reader};
use crate::formats::remote_span::RemoteSpan;
use crate::io::buf::AppendBuf;
use crate::types::{LeaderEpoch, Offset, PartitionId, Pos, Term, TopicId};

/// The kind and the partition, with which every record begins.
const RECORD_HEAD_BYTES: usize = 24;
/// A remote span is stored with the fields of a truncation to this offset and segment.
pub(super) const SPAN_OFFSET: Offset = Offset(u64::MAX);

/// One physical redo record. Replay is idempotent and does not depend on history.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RedoRecord {
    /// One batch; the frame holds its bytes.
    Append { batch: PlacedBatch },
    /// Adjacent batches whose whole blocks were written to the segment before this record. The frame holds the bytes after
    /// those, and the headers of the batches that have a producer.
    Run { run: Box<PlacedRun> },
    /// Leader epoch `epoch` begins at `start`. Also creates the partition if it is new.
    EpochStart {
        partition: PartitionId,
        epoch: LeaderEpoch,
        start: Offset,
    },
    /// The log is truncated to `offset`, which is at `pos` of `segment`. `prefix` repeats the bytes of that block
    /// before `pos`.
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
    /// The operator gave the damaged offsets `from..to` up, at that wall time (ms since 1970).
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
    /// The compaction horizon of the log. While the log ends below `removed`, it is a copy from the leader of `source_epoch`.
    Horizon {
        partition: PartitionId,
        removed: Offset,
        purged: Offset,
        source_epoch: LeaderEpoch,
    },
    /// The part of a tiered log that its bucket must hold.
    RemoteSpan {
        partition: PartitionId,
        span: RemoteSpan,
    },
    /// The value that a library keeps beside the log.
    Value {
        partition: PartitionId,
        value: Arc<[u8]>,
    },
    /// A process start.
    Start { term: Term },
    /// No fields: its frame records a `durable_lsn`, and may hold high watermarks.
    Mark,
}

const KIND_APPEND: u8 = 1;
const KIND_EPOCH: u8 = 2;
const KIND_TRUNCATE: u8 = 3;
const KIND_LOG_START: u8 = 4;
const KIND_DROP: u8 = 5;
const KIND_START: u8 = 6;
const KIND_MARK: u8 = 7;
const KIND_SINGLE_RUN: u8 = 8;
const KIND_GIVE_UP: u8 = 9;
const KIND_ACCEPT_LOSS: u8 = 10;
const KIND_START_AT: u8 = 11;
const KIND_REMOTE_SPAN: u8 = 12;
const KIND_VALUE: u8 = 13;
const KIND_RUN: u8 = 14;

impl RedoRecord {
    /// The partition the record is about.
    #[must_use]
    pub fn partition(&self) -> Option<PartitionId> {
        match self {
            RedoRecord::Append { batch } => Some(batch.partition),
            RedoRecord::Run { run } => Some(run.partition()),
            RedoRecord::EpochStart { partition, .. }
            | RedoRecord::Truncate { partition, .. }
            | RedoRecord::LogStart { partition, .. }
            | RedoRecord::StartAt { partition, .. }
            | RedoRecord::Drop { partition }
            | RedoRecord::GiveUp { partition, .. }
            | RedoRecord::Horizon { partition, .. }
            | RedoRecord::RemoteSpan { partition, .. }
            | RedoRecord::Value { partition, .. }
            | RedoRecord::AcceptLoss { partition } => Some(*partition),
            RedoRecord::Start { .. } | RedoRecord::Mark => None,
        }
    }

    /// The record's batch, if the frame holds all of its bytes.
    pub(super) fn full_batch(&self) -> Option<&PlacedBatch> {
        match self {
            RedoRecord::Append { batch } => Some(batch),
            _ => None,
        }
    }

    fn kind(&self) -> u8 {
        match self {
            RedoRecord::Append { .. } => KIND_APPEND,
            RedoRecord::Run { .. } => KIND_RUN,
            RedoRecord::EpochStart { .. } => KIND_EPOCH,
            RedoRecord::RemoteSpan { .. } => KIND_REMOTE_SPAN,
            RedoRecord::Truncate { .. } => KIND_TRUNCATE,
            RedoRecord::LogStart { .. } => KIND_LOG_START,
            RedoRecord::Drop { .. } => KIND_DROP,
            RedoRecord::Start { .. } => KIND_START,
            RedoRecord::Mark => KIND_MARK,
            RedoRecord::GiveUp { .. } | RedoRecord::Horizon { .. } => KIND_GIVE_UP,
            RedoRecord::AcceptLoss { .. } => KIND_ACCEPT_LOSS,
            RedoRecord::StartAt { .. } => KIND_START_AT,
            RedoRecord::Value { .. } => KIND_VALUE,
        }
    }

    /// Bytes of the record in a directory.
    #[must_use]
    #[inline]
    pub(crate) fn dir_bytes(&self) -> usize {
        RECORD_HEAD_BYTES
            + match self {
                RedoRecord::Append { .. } => PLACED_BATCH_BYTES,
                RedoRecord::Run { run } => run.encoded_bytes(),
                RedoRecord::EpochStart { .. } => 12,
                RedoRecord::Truncate { prefix, .. } => 28 + prefix.len(),
                RedoRecord::LogStart { .. } | RedoRecord::StartAt { .. } | RedoRecord::Start { .. } => 8,
                RedoRecord::GiveUp { .. } | RedoRecord::Horizon { .. } => 24,
                RedoRecord::RemoteSpan { .. } => 28 + RemoteSpan::BYTES,
                RedoRecord::Value { value, .. } => 4 + value.len(),
                RedoRecord::Drop { .. } | RedoRecord::AcceptLoss { .. } | RedoRecord::Mark => 0,
            }
    }

    #[inline(always)]
    pub(super) fn encode(&self, out: &mut AppendBuf) {
        const LEN: usize = RECORD_HEAD_BYTES + PLACED_BATCH_BYTES;
        let RedoRecord::Append { batch } = self else {
            return out.append(&self.encoded_by_field());
        };
        // Nearly all records. This checks the capacity once.
        let mut rest = &mut out.spare()[..LEN];
        self.encode_head(&mut rest);
        rest.put(batch.encode());
        out.advance(LEN);
    }

    #[inline(always)]
    fn encode_head(&self, out: &mut impl Put) {
        let partition = self.partition().unwrap_or_default();
        out.put([self.kind(), 0, 0, 0]);
        out.put_u32(partition.index);
        out.put(partition.topic.0);
    }

    #[inline(never)]
    fn encoded_by_field(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.dir_bytes());
        self.encode_by_field(&mut bytes);
        bytes
    }

    fn encode_by_field(&self, out: &mut Vec<u8>) {
        self.encode_head(out);
        match self {
            RedoRecord::Append { batch } => out.put(batch.encode()),
            RedoRecord::Run { run } => run.encode(out),
            RedoRecord::EpochStart { epoch, start, .. } => {
                out.put_u32(epoch.0);
                out.put_u64(start.0);
            }
            RedoRecord::Truncate {
                offset,
                segment,
                pos,
                prefix,
                ..
            } => {
                out.put_u64(offset.0);
                out.put_u64(segment.0);
                out.put_u64(pos.0);
                out.put_u32(prefix.len() as u32);
                out.extend_from_slice(prefix);
            }
            RedoRecord::LogStart { offset, .. } | RedoRecord::StartAt { offset, .. } => out.put_u64(offset.0),
            RedoRecord::Start { term } => out.put_u64(term.0),
            RedoRecord::GiveUp {
                from, to, wall_ms, ..
            } => {
                out.put_u64(from.0);
                out.put_u64(to.0);
                out.put_i64(*wall_ms);
            }
            RedoRecord::Horizon {
                removed,
                purged,
                source_epoch,
                ..
            } => {
                assert!(
                    removed >= purged,
                    "only an empty range tells a horizon from offsets that are given up"
                );
                out.put_u64(removed.0);
                out.put_u64(purged.0);
                out.put_i64(source_epoch.0.into());
            }
            RedoRecord::RemoteSpan { span, .. } => {
                out.put_u64(SPAN_OFFSET.0);
                out.put_u64(SPAN_OFFSET.0);
                out.put_u64(0);
                out.put_u32(RemoteSpan::BYTES as u32);
                span.encode(out);
            }
            RedoRecord::Value { value, .. } => {
                out.put_u32(value.len() as u32);
                out.extend_from_slice(value);
            }
            RedoRecord::Drop { .. } | RedoRecord::AcceptLoss { .. } | RedoRecord::Mark => {}
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<RedoRecord, JournalError> {
        const SHORT: JournalError = JournalError::Length("directory");
        let kind = reader.u8().ok_or(SHORT)?;
        let _reserved = reader.bytes(3).ok_or(SHORT)?;
        let index = reader.u32().ok_or(SHORT)?;
        let partition = PartitionId {
            topic: TopicId(reader.array().ok_or(SHORT)?),
            index,
        };
        RedoRecord::decode_rest(kind, partition, reader)
            .ok_or(SHORT)?
            .ok_or(JournalError::Kind(kind))
    }

    /// Outer `None`: bytes ran out; inner `None`: unknown kind.
    fn decode_rest(kind: u8, partition: PartitionId, reader: &mut Reader<'_>) -> Option<Option<RedoRecord>> {
        Some(Some(match kind {
            KIND_APPEND => RedoRecord::Append {
                batch: PlacedBatch::decode(partition, reader)?,
            },
            KIND_SINGLE_RUN => RedoRecord::Run {
                run: Box::new(PlacedRun::decode_single(partition, reader)?),
            },
            KIND_RUN => RedoRecord::Run {
                run: Box::new(PlacedRun::decode(partition, reader)?),
            },
            KIND_EPOCH => RedoRecord::EpochStart {
                partition,
                epoch: LeaderEpoch(reader.u32()?),
                start: Offset(reader.u64()?),
            },
            KIND_REMOTE_SPAN => {
                let _unused = reader.bytes(24)?;
                let len = reader.u32()? as usize;
                let span = RemoteSpan::decode(&mut Reader::new(reader.bytes(len)?))?;
                RedoRecord::RemoteSpan { partition, span }
            }
            KIND_TRUNCATE => RedoRecord::Truncate {
                partition,
                offset: Offset(reader.u64()?),
                segment: Offset(reader.u64()?),
                pos: Pos(reader.u64()?),
                prefix: {
                    let len = reader.u32()? as usize;
                    reader.bytes(len)?.to_vec()
                },
            },
            KIND_LOG_START => RedoRecord::LogStart {
                partition,
                offset: Offset(reader.u64()?),
            },
            KIND_DROP => RedoRecord::Drop { partition },
            KIND_START => RedoRecord::Start {
                term: Term(reader.u64()?),
            },
            KIND_MARK => RedoRecord::Mark,
            KIND_GIVE_UP => {
                let (from, to) = (Offset(reader.u64()?), Offset(reader.u64()?));
                RedoRecord::give_up_or_horizon(partition, from, to, reader.i64()?)
            }
            KIND_ACCEPT_LOSS => RedoRecord::AcceptLoss { partition },
            KIND_START_AT => RedoRecord::StartAt {
                partition,
                offset: Offset(reader.u64()?),
            },
            KIND_VALUE => {
                let len = reader.u32()? as usize;
                let value = reader.bytes(len)?.into();
                RedoRecord::Value { partition, value }
            }
            _ => return Some(None),
        }))
    }

    /// Both are stored as one kind, so that releases without compaction take a horizon for an empty range.
    pub(super) fn give_up_or_horizon(
        partition: PartitionId,
        from: Offset,
        to: Offset,
        value: i64,
    ) -> RedoRecord {
        match u32::try_from(value) {
            Ok(epoch) if from >= to => RedoRecord::Horizon {
                partition,
                removed: from,
                purged: to,
                source_epoch: LeaderEpoch(epoch),
            },
            _ => RedoRecord::GiveUp {
                partition,
                from,
                to,
                wall_ms: value,
            },
        }
    }
}
