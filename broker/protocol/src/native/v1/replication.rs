//! Replicas talk in Fetch and FetchAck. These values are reserved:
//!
//! | Value | Meaning |
//! |---|---|
//! | A `FetchAck` entry with epoch 2^31-1, 2^31-2, 2^31-5 or 2^31-6 | The log start, the remote start, the appended end, or a dropped registration |
//! | The same with 2^31-3 or 2^31-4, for the topic id `accepts-epochs..` | The window, or credit. Other entries for that id mean nothing |
//! | A fetch at offset 2^63-1 | A probe |
//! | A fetch of no partitions and 0 bytes | A ping |
//! | `epoch`, `last_fetched_epoch` or `durable_end` in a repair fetch | A fork check, a scrub, or the offset to clean to |
//! | A fetched partition with epoch 2^31-2 | A remote span |
//! | `diverging_end` without `diverging_epoch` | With `OffsetOutOfRange`: no candidate. Else `removed` of a horizon, whose `purged` is `log_end`, and whose `clean` is a read's `high_watermark` |
//! | Records with `OffsetOutOfRange` | A producer snapshot |
//! | `log_start` with a read's `DamagedRange` or `StorageError` | The end of the damage |

use ringfence_engine::formats::remote_span::RemoteSpan;
use ringfence_engine::partition::compaction::Horizon;
use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId, TopicId};

use crate::error::WireError;
use crate::native::fetch::FetchedHead;
use crate::native::push::{PartHeader, Push, Registration};
use crate::native::replication::{
    Ack, FetchOutcome, FollowerFetch, PartHead, PartStatus, PartitionAck, ReadKind, ReadReplicaRequest,
    ReplicaRead, ReplicateRequest, Shipment, SpanUpdate,
};
use crate::native::wire::{DecodeError, Reader, Wire, layout, put_count};
use crate::native::{
    Api, CurrentLeader, FetchPartition, FetchRequest, FetchedPartition, Isolation, NodeId, Records, Request,
    Response,
};

const LOG_START: LeaderEpoch = LeaderEpoch(i32::MAX as u32);
const SPAN: LeaderEpoch = LeaderEpoch(i32::MAX as u32 - 1);
const WINDOW: LeaderEpoch = LeaderEpoch(i32::MAX as u32 - 2);
const CREDIT: LeaderEpoch = LeaderEpoch(i32::MAX as u32 - 3);
const APPENDED: LeaderEpoch = LeaderEpoch(i32::MAX as u32 - 4);
const DROPPED: LeaderEpoch = LeaderEpoch(i32::MAX as u32 - 5);
const LINK: PartitionId = PartitionId {
    topic: TopicId(*b"accepts-epochs.."),
    index: 0,
};

layout! {
    pub struct FetchAck {
        pub replica: NodeId,
        pub generation: u64,
        pub partitions: Vec<AckEntry>,
    }

    pub struct AckEntry {
        pub partition: PartitionId,
        pub epoch: LeaderEpoch,
        pub durable_end: Offset,
    }
}

/// The form in which broker `node` of this generation sends a request.
pub fn downgrade_request<B>(request: Request<B>, node: NodeId, generation: u64) -> Request<B> {
    let fetch = |max_wait_ms, min_bytes, max_bytes, isolation, partitions| {
        let replica = Some(node);
        Request::Fetch(FetchRequest {
            max_wait_ms,
            min_bytes,
            max_bytes,
            isolation,
            replica,
            generation,
            partitions,
        })
    };
    match request {
        Request::Replicate(it) => {
            let partitions = it.partitions.iter().map(FollowerFetch::range).collect();
            fetch(
                it.max_wait_ms,
                1,
                it.max_bytes,
                Isolation::Uncommitted,
                partitions,
            )
        }
        Request::ReadReplica(it) => fetch(
            0,
            0,
            it.max_bytes,
            Isolation::Repair,
            it.reads.iter().map(range_of).collect(),
        ),
        Request::Ping => fetch(0, 0, 0, Isolation::Uncommitted, Vec::new()),
        Request::Acknowledge(acks) => Request::FetchAck(FetchAck {
            replica: node,
            generation,
            partitions: acks.into_iter().map(entry_of).collect(),
        }),
        other => other,
    }
}

/// Translates what broker `node` of this generation has sent. A request in another broker's name stays as it is.
pub fn upgrade_request<B>(request: Request<B>, node: NodeId, generation: u64) -> Request<B> {
    match request {
        Request::FetchAck(it) if (it.replica, it.generation) == (node, generation) => {
            Request::Acknowledge(it.partitions.iter().filter_map(ack_of).collect())
        }
        Request::Fetch(it) if it.replica == Some(node) => match it.isolation {
            Isolation::Repair => Request::ReadReplica(ReadReplicaRequest {
                max_bytes: it.max_bytes,
                reads: it.partitions.iter().map(read_of).collect(),
            }),
            _ if it.max_bytes == 0 && it.partitions.is_empty() => Request::Ping,
            _ => Request::Replicate(ReplicateRequest {
                max_wait_ms: it.max_wait_ms,
                max_bytes: it.max_bytes,
                partitions: it.partitions.iter().map(fetch_of).collect(),
            }),
        },
        other => other,
    }
}

fn fetch_of(range: &FetchPartition) -> FollowerFetch {
    FollowerFetch {
        partition: range.partition,
        epoch: range.epoch.unwrap_or_default(),
        log_end: Some(range.offset).filter(|it| *it != FollowerFetch::OUT_OF_RANGE),
        last_epoch: range.last_fetched_epoch,
        durable_end: range.durable_end.unwrap_or_default(),
        max_bytes: range.max_bytes,
    }
}

fn range_of(read: &ReplicaRead) -> FetchPartition {
    let (epoch, last_fetched_epoch, durable_end) = match read.kind {
        ReadKind::Repair { clean_to } => (None, None, clean_to),
        ReadKind::Verify { scrub_for } => (None, scrub_for, None),
        ReadKind::ForkCheck { epoch } => (Some(epoch), None, None),
        ReadKind::CopyCheck => (None, None, None),
    };
    let ReplicaRead {
        partition,
        offset,
        max_bytes,
        ..
    } = *read;
    FetchPartition {
        partition,
        epoch,
        offset,
        max_bytes,
        last_fetched_epoch,
        durable_end,
    }
}

/// The reads that ask nothing special of their source cannot be told apart.
fn read_of(range: &FetchPartition) -> ReplicaRead {
    ReplicaRead {
        partition: range.partition,
        offset: range.offset,
        max_bytes: range.max_bytes,
        kind: match (range.epoch, range.last_fetched_epoch, range.durable_end) {
            (Some(epoch), ..) => ReadKind::ForkCheck { epoch },
            (None, scrub_for @ Some(_), _) => ReadKind::Verify { scrub_for },
            (None, None, clean_to) => ReadKind::Repair { clean_to },
        },
    }
}

fn entry_of(ack: Ack) -> AckEntry {
    let (partition, epoch, durable_end) = match ack {
        Ack::Window(bytes) => (LINK, WINDOW, Offset(bytes)),
        Ack::Credit(bytes) => (LINK, CREDIT, Offset(bytes)),
        Ack::Partition(id, PartitionAck::Synced { epoch, end }) => (id, epoch, end),
        Ack::Partition(id, PartitionAck::Appended(end)) => (id, APPENDED, end),
        Ack::Partition(id, PartitionAck::LogStart(start)) => (id, LOG_START, start),
        Ack::Partition(id, PartitionAck::RemoteStart(start)) => (id, SPAN, start),
        Ack::Partition(id, PartitionAck::Dropped(registration)) => (id, DROPPED, Offset(registration.0)),
    };
    AckEntry {
        partition,
        epoch,
        durable_end,
    }
}

fn ack_of(entry: &AckEntry) -> Option<Ack> {
    let end = entry.durable_end;
    let ack = match entry.epoch {
        WINDOW => return Some(Ack::Window(end.0)),
        CREDIT => return Some(Ack::Credit(end.0)),
        _ if entry.partition == LINK => return None,
        APPENDED => PartitionAck::Appended(end),
        LOG_START => PartitionAck::LogStart(end),
        SPAN => PartitionAck::RemoteStart(end),
        DROPPED => PartitionAck::Dropped(Registration(end.0)),
        epoch => PartitionAck::Synced { epoch, end },
    };
    Some(Ack::Partition(entry.partition, ack))
}

fn head_of_span(&SpanUpdate { partition, span }: &SpanUpdate) -> FetchedHead {
    FetchedHead {
        status: PartStatus {
            partition,
            error: None,
            epoch: Some(SPAN),
            high_watermark: Some(Offset(span.bytes)),
            log_start: Some(span.start),
            log_end: Some(span.end),
        },
        diverging_epoch: Some(LeaderEpoch(
            span.generation << 1 | u32::from(span.is_start_inherited),
        )),
        diverging_end: Some(Offset(span.newest_ms.max(0).cast_unsigned())),
        len: 0,
    }
}

fn span_of(head: &FetchedHead) -> Option<SpanUpdate> {
    head.status.epoch.filter(|it| *it == SPAN)?;
    let (mut span, partition) = (RemoteSpan::default(), head.status.partition);
    let LeaderEpoch(generation) = head.diverging_epoch?;
    (span.generation, span.is_start_inherited) = (generation >> 1, generation & 1 != 0);
    (span.start, span.end) = (head.status.log_start?, head.status.log_end?);
    (span.bytes, span.newest_ms) = (head.status.high_watermark?.0, head.diverging_end?.0.cast_signed());
    Some(SpanUpdate { partition, span })
}

fn head_of_part<B: Records>(part: &FetchedPartition<B>, is_read: bool) -> FetchedHead {
    let mut head = FetchedHead::of(&PartHead::of(part));
    match part.outcome {
        FetchOutcome::Plain | FetchOutcome::Diverged(_) | FetchOutcome::Producers => {}
        FetchOutcome::NoCandidate => head.diverging_end = Some(FollowerFetch::OUT_OF_RANGE),
        FetchOutcome::Damaged { end } => head.status.log_start = Some(end),
        FetchOutcome::Compacted(horizon) => {
            (head.diverging_end, head.status.log_end) = (Some(horizon.removed), Some(horizon.purged));
            head.status.high_watermark =
                if is_read { Some(horizon.clean) } else { head.status.high_watermark };
        }
    }
    head
}

fn part_of(head: &FetchedHead, is_read: bool) -> PartHead {
    let mut part = head.part_head();
    let is_out_of_range = head.status.error == Some(WireError::OffsetOutOfRange);
    let is_damaged = is_read
        && matches!(
            head.status.error,
            Some(WireError::DamagedRange | WireError::StorageError)
        );
    part.outcome = match (head.diverging_epoch, head.diverging_end, head.status.log_end) {
        (None, Some(removed), Some(purged)) if !is_out_of_range => {
            let clean = part.status.high_watermark.take_if(|_| is_read);
            part.status.log_end = None;
            FetchOutcome::Compacted(Horizon::new(removed, purged, clean.unwrap_or_default()))
        }
        (None, Some(_), _) => FetchOutcome::NoCandidate,
        _ if is_out_of_range && head.len > 0 => FetchOutcome::Producers,
        _ if is_damaged && let Some(end) = part.status.log_start.take() => FetchOutcome::Damaged { end },
        _ => part.outcome,
    };
    part
}

pub(super) fn put_shipment<B: Records>(
    spans: &[SpanUpdate],
    parts: &[FetchedPartition<B>],
    is_read: bool,
    out: &mut Vec<u8>,
) {
    put_count::<FetchedHead>(spans.len() + parts.len(), out);
    let parts = parts.iter().map(|part| head_of_part(part, is_read));
    spans
        .iter()
        .map(head_of_span)
        .chain(parts)
        .for_each(|head| head.put(out));
    put_count::<CurrentLeader>(0, out);
}

pub(in crate::native) fn take_shipment<B: Records>(
    api: Api,
    input: &mut Reader<'_>,
    tail: &B,
) -> Result<Response<B>, DecodeError> {
    let (mut spans, mut heads) = (Vec::new(), Vec::new());
    for head in Vec::<FetchedHead>::take(input)? {
        match span_of(&head) {
            Some(span) => spans.push(span),
            None => heads.push(part_of(&head, api == Api::ReadReplica)),
        }
    }
    Vec::<CurrentLeader>::take(input)?;
    let shipment = Shipment::of_heads(spans, &heads, tail)?;
    Ok(match api {
        Api::Replicate => Response::Replicate(shipment),
        Api::ReadReplica => Response::ReadReplica(shipment),
        _ => Response::Ping,
    })
}

pub(in crate::native) fn put_push(Push { spans, parts }: &Push, out: &mut Vec<u8>) {
    put_count::<PartHeader>(spans.len() + parts.len(), out);
    let spans = spans
        .iter()
        .map(|span| (PartHeader::default(), head_of_span(span)));
    for (header, head) in spans.chain(
        parts
            .iter()
            .map(|it| (it.header, head_of_part(&it.fetched, false))),
    ) {
        header.put(out);
        head.put(out);
    }
}

/// Reads the head of a pushed part, unless that is a span.
pub(in crate::native) fn take_pushed_head(
    input: &mut Reader<'_>,
    on_span: impl FnOnce(SpanUpdate),
) -> Result<Option<PartHead>, DecodeError> {
    let head = FetchedHead::take(input)?;
    Ok(span_of(&head)
        .map(on_span)
        .is_none()
        .then(|| part_of(&head, false)))
}
