//! The messages between replicas. Protocol version 1 carries them as fetches and acknowledgements, in the fields shown here.

use ringfence_engine::formats::remote_span::RemoteSpan;
use ringfence_engine::partition::compaction::Horizon;
use ringfence_protocol::native::push::Registration;
use ringfence_protocol::native::{Ack, FetchPartition, FetchedPartition};

use crate::{LeaderEpoch, Offset, PartitionId, TopicId, WireError};

/// Out of range in any log.
const PROBE_OFFSET: Offset = Offset(i64::MAX as u64);
/// Marks the report of a log start.
const REPORT_EPOCH: LeaderEpoch = LeaderEpoch(i32::MAX as u32);
/// The same, for what concerns the bucket.
const SPAN_EPOCH: LeaderEpoch = LeaderEpoch(i32::MAX as u32 - 1);
/// The same, for open fetches.
const WINDOW_EPOCH: LeaderEpoch = LeaderEpoch(i32::MAX as u32 - 2);
const CREDIT_EPOCH: LeaderEpoch = LeaderEpoch(i32::MAX as u32 - 3);
const APPENDED_EPOCH: LeaderEpoch = LeaderEpoch(i32::MAX as u32 - 4);
const DROPPED_EPOCH: LeaderEpoch = LeaderEpoch(i32::MAX as u32 - 5);
const SPAN_ANNOUNCEMENT: Ack = Ack {
    epoch: SPAN_EPOCH,
    ..ANNOUNCEMENT
};
const ANNOUNCEMENT: Ack = Ack {
    partition: PartitionId {
        topic: TopicId(*b"accepts-epochs.."),
        index: 0,
    },
    epoch: REPORT_EPOCH,
    durable_end: Offset(0),
};

pub(crate) const MAX_BATCHED_READS: usize = 256;

/// Where a follower's fetch begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FetchPosition {
    /// It asks only for the leader's offsets, and counts as no progress.
    Probe,
    LogEnd {
        offset: Offset,
        last_epoch: Option<LeaderEpoch>,
    },
}

impl FetchPosition {
    #[inline]
    pub(crate) fn of(part: &FetchPartition) -> FetchPosition {
        match part.offset {
            PROBE_OFFSET => FetchPosition::Probe,
            offset => FetchPosition::LogEnd {
                offset,
                last_epoch: part.last_fetched_epoch,
            },
        }
    }

    #[inline]
    pub(crate) fn encode(
        self,
        partition: PartitionId,
        epoch: LeaderEpoch,
        durable_end: Offset,
        max_bytes: u32,
    ) -> FetchPartition {
        let (offset, last_fetched_epoch) = match self {
            FetchPosition::Probe => (PROBE_OFFSET, None),
            FetchPosition::LogEnd { offset, last_epoch } => (offset, last_epoch),
        };
        FetchPartition {
            partition,
            epoch: Some(epoch),
            offset,
            max_bytes,
            last_fetched_epoch,
            durable_end: Some(durable_end),
        }
    }
}

/// What a follower says between its fetches. All but the last two are about one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FollowerAck {
    Synced {
        epoch: LeaderEpoch,
        end: Offset,
    },
    LogStart(Offset),
    /// Of a tiered log, with its records in the bucket.
    RemoteStart(Offset),
    /// The log end of an open fetch, synced or not.
    Appended(Offset),
    /// It has discarded a part of this fetch, and will take no further one.
    Dropped(Registration),
    /// It takes pushes of up to so many bytes on this connection.
    Window(usize),
    /// It has applied or discarded so many pushed bytes.
    Credit(usize),
}

impl FollowerAck {
    #[inline]
    pub(crate) fn of(ack: &Ack) -> FollowerAck {
        match ack.epoch {
            REPORT_EPOCH => FollowerAck::LogStart(ack.durable_end),
            SPAN_EPOCH => FollowerAck::RemoteStart(ack.durable_end),
            APPENDED_EPOCH => FollowerAck::Appended(ack.durable_end),
            DROPPED_EPOCH => FollowerAck::Dropped(Registration(ack.durable_end.0)),
            WINDOW_EPOCH => FollowerAck::Window(ack.durable_end.0 as usize),
            CREDIT_EPOCH => FollowerAck::Credit(ack.durable_end.0 as usize),
            epoch => FollowerAck::Synced {
                epoch,
                end: ack.durable_end,
            },
        }
    }

    #[inline]
    pub(crate) fn encode_for_link(self) -> Ack {
        self.encode(ANNOUNCEMENT.partition)
    }

    #[inline]
    pub(crate) fn encode(self, partition: PartitionId) -> Ack {
        let (epoch, durable_end) = match self {
            FollowerAck::Synced { epoch, end } => (epoch, end),
            FollowerAck::LogStart(start) => (REPORT_EPOCH, start),
            FollowerAck::RemoteStart(start) => (SPAN_EPOCH, start),
            FollowerAck::Appended(end) => (APPENDED_EPOCH, end),
            FollowerAck::Dropped(registration) => (DROPPED_EPOCH, Offset(registration.0)),
            FollowerAck::Window(bytes) => (WINDOW_EPOCH, Offset(bytes as u64)),
            FollowerAck::Credit(bytes) => (CREDIT_EPOCH, Offset(bytes as u64)),
        };
        Ack {
            partition,
            epoch,
            durable_end,
        }
    }
}

/// What a follower announces at the start of a connection, each in a request of its own. Only a leader of 0.6.0 reads them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Capability {
    ReportsLogStarts,
    AcceptsEpochs,
    KeepsSpans,
}

impl Capability {
    #[inline]
    pub(crate) fn is_announced_by(acks: &[Ack]) -> bool {
        matches!(acks, [only] if *only == ANNOUNCEMENT || *only == SPAN_ANNOUNCEMENT)
    }

    pub(crate) fn encode(self) -> Vec<Ack> {
        match self {
            Capability::ReportsLogStarts => Vec::new(),
            Capability::AcceptsEpochs => vec![ANNOUNCEMENT],
            Capability::KeepsSpans => vec![SPAN_ANNOUNCEMENT],
        }
    }
}

/// A part of a response that answers no fetch. It precedes the part whose log start it explains.
pub(crate) struct SpanUpdate(pub(crate) RemoteSpan);

impl SpanUpdate {
    #[inline]
    pub(crate) fn of<B>(part: &FetchedPartition<B>) -> Option<SpanUpdate> {
        part.epoch.filter(|it| *it == SPAN_EPOCH)?;
        let mut span = RemoteSpan::default();
        let LeaderEpoch(generation) = part.diverging_epoch?;
        (span.generation, span.is_start_inherited) = (generation >> 1, generation & 1 != 0);
        (span.start, span.end) = (part.log_start?, part.log_end?);
        (span.bytes, span.newest_ms) = (part.high_watermark?.0, part.diverging_end?.0.cast_signed());
        Some(SpanUpdate(span))
    }

    pub(crate) fn encode<B>(self, partition: PartitionId) -> FetchedPartition<B> {
        let SpanUpdate(span) = self;
        FetchedPartition {
            partition,
            error: None,
            epoch: Some(SPAN_EPOCH),
            high_watermark: Some(Offset(span.bytes)),
            log_start: Some(span.start),
            log_end: Some(span.end),
            diverging_epoch: Some(LeaderEpoch(
                span.generation << 1 | u32::from(span.is_start_inherited),
            )),
            diverging_end: Some(Offset(span.newest_ms.max(0).cast_unsigned())),
            records: Vec::new(),
        }
    }
}

/// Why a replica reads another's log outside replication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplicaRead {
    /// The source must be cleaned up to `clean_to`, because the reader has purged the tombstones below.
    Repair { clean_to: Option<Offset> },
    /// Before a failed replica is deleted. With that replica's epoch, the leader scrubs its log first.
    Verify { scrub_for: Option<LeaderEpoch> },
    /// Of the leader of `epoch`, including its uncommitted records.
    ForkCheck { epoch: LeaderEpoch },
    /// Shows whether a follower has a batch.
    CopyCheck,
}

impl ReplicaRead {
    /// The source cannot tell apart the reads that ask nothing special of it.
    pub(crate) fn of(part: &FetchPartition) -> ReplicaRead {
        match (part.epoch, part.last_fetched_epoch) {
            (Some(epoch), _) => ReplicaRead::ForkCheck { epoch },
            (None, scrub_for @ Some(_)) => ReplicaRead::Verify { scrub_for },
            (None, None) => ReplicaRead::Repair {
                clean_to: part.durable_end,
            },
        }
    }

    pub(crate) fn encode(self, partition: PartitionId, offset: Offset, max_bytes: u32) -> FetchPartition {
        let (epoch, last_fetched_epoch, durable_end) = match self {
            ReplicaRead::Repair { clean_to } => (None, None, clean_to),
            ReplicaRead::Verify { scrub_for } => (None, scrub_for, None),
            ReplicaRead::ForkCheck { epoch } => (Some(epoch), None, None),
            ReplicaRead::CopyCheck => (None, None, None),
        };
        FetchPartition {
            partition,
            epoch,
            offset,
            max_bytes,
            last_fetched_epoch,
            durable_end,
        }
    }
}

/// The newest epoch that two logs may have in common, and its end in the leader's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Divergence {
    pub(crate) epoch: LeaderEpoch,
    pub(crate) end: Offset,
}

/// What the response for a partition says besides its records, offsets and error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FetchOutcome {
    Plain,
    Diverged(Divergence),
    /// To a probe: records may have been committed without this follower.
    NoCandidate,
    /// The records are of a compacted log. The response then has no log end.
    Compacted {
        removed: Offset,
        purged: Offset,
    },
}

impl FetchOutcome {
    #[inline]
    pub(crate) fn of<B>(part: &FetchedPartition<B>) -> FetchOutcome {
        match (part.diverging_end, part.diverging_epoch, part.log_end) {
            (None, ..) => FetchOutcome::Plain,
            (Some(end), Some(epoch), _) => FetchOutcome::Diverged(Divergence { epoch, end }),
            (Some(removed), None, Some(purged)) if part.error != Some(WireError::OffsetOutOfRange) => {
                FetchOutcome::Compacted { removed, purged }
            }
            (Some(_), None, _) => FetchOutcome::NoCandidate,
        }
    }

    #[inline]
    pub(crate) fn of_records(horizon: Horizon) -> FetchOutcome {
        if horizon == Horizon::default() {
            FetchOutcome::Plain
        } else {
            FetchOutcome::Compacted {
                removed: horizon.removed,
                purged: horizon.purged,
            }
        }
    }

    #[inline]
    pub(crate) fn add_to<B>(self, part: &mut FetchedPartition<B>) {
        match self {
            FetchOutcome::Plain => {}
            FetchOutcome::Diverged(Divergence { epoch, end }) => {
                (part.diverging_epoch, part.diverging_end) = (Some(epoch), Some(end));
            }
            FetchOutcome::NoCandidate => part.diverging_end = Some(PROBE_OFFSET),
            FetchOutcome::Compacted { .. } if part.records.is_empty() => {}
            FetchOutcome::Compacted { removed, purged } => {
                (part.diverging_end, part.log_end) = (Some(removed), Some(purged));
            }
        }
    }

    #[inline]
    pub(crate) fn divergence(self) -> Option<Divergence> {
        match self {
            FetchOutcome::Diverged(divergence) => Some(divergence),
            _ => None,
        }
    }

    /// A follower is not told how far its leader is clean.
    #[inline]
    pub(crate) fn horizon(self) -> Horizon {
        match self {
            FetchOutcome::Compacted { removed, purged } => Horizon::new(removed, purged, Offset(0)),
            _ => Horizon::default(),
        }
    }
}

/// The log that has served a [`ReplicaRead`]. If it is compacted, its horizon displaces its log end and high watermark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SourceLog {
    pub(crate) end: Option<Offset>,
    pub(crate) horizon: Horizon,
}

impl SourceLog {
    pub(crate) fn of<B>(part: &FetchedPartition<B>) -> SourceLog {
        let outcome = FetchOutcome::of(part);
        let mut horizon = outcome.horizon();
        if horizon != Horizon::default() {
            horizon.clean = part.high_watermark.unwrap_or_default();
        }
        SourceLog {
            end: part.log_end.filter(|_| outcome == FetchOutcome::Plain),
            horizon,
        }
    }

    pub(crate) fn add_to<B>(self, part: &mut FetchedPartition<B>) {
        part.log_end = self.end;
        FetchOutcome::of_records(self.horizon).add_to(part);
        if part.diverging_end.is_some() {
            part.high_watermark = Some(self.horizon.clean);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_keeps_its_released_fields() {
        let (id, epoch, offset) = (PartitionId::default(), LeaderEpoch(3), Offset(7));
        for (read, fields) in [
            (ReplicaRead::ForkCheck { epoch }, (Some(epoch), None, None)),
            (
                ReplicaRead::Verify {
                    scrub_for: Some(epoch),
                },
                (None, Some(epoch), None),
            ),
            (
                ReplicaRead::Repair {
                    clean_to: Some(offset),
                },
                (None, None, Some(offset)),
            ),
        ] {
            let part = read.encode(id, Offset(1), 1);
            assert_eq!(
                (
                    (part.epoch, part.last_fetched_epoch, part.durable_end),
                    ReplicaRead::of(&part)
                ),
                (fields, read)
            );
        }
        assert_eq!(
            FetchPosition::Probe.encode(id, epoch, offset, 1).offset.0,
            0x7fff_ffff_ffff_ffff
        );
        assert_eq!(FollowerAck::LogStart(offset).encode(id).epoch.0, 0x7fff_ffff);
        assert_eq!(
            &Capability::AcceptsEpochs.encode()[0].partition.topic.0,
            b"accepts-epochs.."
        );

        let source = SourceLog {
            end: None,
            horizon: Horizon::new(Offset(9), Offset(5), offset),
        };
        let mut part = FetchedPartition {
            error: None,
            records: vec![ringfence_engine::io::buf::BufSlice::copy_of(b"x")],
            ..FetchedPartition::failed(id, WireError::Overloaded)
        };
        source.add_to(&mut part);
        assert_eq!(
            [part.diverging_end, part.log_end, part.high_watermark],
            [9, 5, 7].map(|it| Some(Offset(it)))
        );
        assert_eq!(SourceLog::of(&part), source);
    }
}
