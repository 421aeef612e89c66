//! Serves the reads of other replicas.

use ringfence_engine::error::ReadError;
use ringfence_engine::io::scheduler::IoClass;
use ringfence_engine::partition::compaction::Horizon;
use ringfence_engine::store::{ReadBytes, ReadRequest, Store};
use ringfence_protocol::native::FetchedPartition;
use ringfence_protocol::native::replication::{FetchOutcome, ReadKind, ReplicaRead};

use super::{Context, Output, Repairs};
use crate::listener::call::CallRef;
use crate::replica::leader::Leader;
use crate::shard::StoreCall;
use crate::shard::partition::Partition;
use crate::work::{FetchResult, WorkResult};
use crate::{Offset, PartitionId, WireError};

impl Repairs {
    /// Serves a repair read of committed records. Any replica may do so, whatever its role.
    pub(in crate::shard) fn serve_repair_read(
        &mut self,
        cx: &mut Context<'_>,
        call: CallRef,
        (index, request): (u32, &ReplicaRead),
    ) {
        let (partition, kind) = (request.partition, request.kind);
        if let ReadKind::Repair { clean_to: Some(end) } = kind {
            cx.store.request_cleaning(partition, end);
        }
        let own = cx.store.horizon(partition);
        if own.clean.max(request.offset) < own.purged {
            // The requester refuses these batches until a pass has proved the log clean.
            cx.store.request_cleaning(partition, own.purged);
        }
        let end = match kind {
            // It stores nothing of what it reads.
            ReadKind::ForkCheck { epoch } => cx
                .partitions
                .leading(cx.metadata, partition, Some(epoch))
                .ok()
                .and_then(Partition::leader)
                .map(Leader::accepted_end),
            _ => cx.repair_limit(partition),
        };
        let limit = match (end, cx.store.view(partition)) {
            (None, _) | (_, None) => Err(WireError::NotLeaderOrFollower),
            _ if matches!(kind, ReadKind::Verify { scrub_for: Some(_) })
                && !self.scrub_for_resync(cx, partition) =>
            {
                Err(WireError::Overloaded)
            }
            (Some(limit), Some(view)) if (view.log_start..limit).contains(&request.offset) => Ok(limit),
            _ => Err(WireError::OffsetOutOfRange),
        };
        match limit {
            Ok(limit) => {
                let token = cx.store_calls.insert(StoreCall::RepairRead {
                    call,
                    index,
                    offset: request.offset,
                    horizon: own,
                });
                let read = ReadRequest {
                    token,
                    partition,
                    offset: request.offset,
                    limit,
                    max_bytes: request.max_bytes as usize,
                };
                cx.store.read_as(cx.now, IoClass::CatchUp, read, &mut cx.out.disk);
            }
            Err(error) => self.respond_to_repair_read(cx, call, index, partition, Err((error, None))),
        }
    }

    /// Scrubs a partition whose other copy is about to be deleted. Returns whether the scrub is complete.
    fn scrub_for_resync(&mut self, cx: &mut Context<'_>, id: PartitionId) -> bool {
        let Some(leader) = cx.partitions.get_mut(&id).and_then(Partition::leader_mut) else {
            return false;
        };
        let now_ms = cx.store.wall_time(cx.now).steady();
        let since_ms = *leader.scrub_since_ms.get_or_insert(now_ms);
        let is_done = cx.store.scrub(id, since_ms).is_some_and(|scrub| scrub.done);
        leader.scrub_since_ms.take_if(|_| is_done).is_some()
    }

    pub(in crate::shard) fn on_repair_read(
        &mut self,
        cx: &mut Context<'_>,
        (call, index): (CallRef, u32),
        (partition, offset, before): (PartitionId, Offset, Horizon),
        result: Result<ReadBytes, ReadError>,
    ) {
        // It must hold for batches that were read while it moved.
        let after = cx.store.horizon(partition);
        let horizon = Horizon::new(after.removed, after.purged, before.clean.min(after.clean));
        let result = result.map(|read| (read, horizon)).map_err(|error| {
            (
                WireError::from(&error),
                damage_end(cx.store, partition, offset, &error),
            )
        });
        self.respond_to_repair_read(cx, call, index, partition, result);
    }

    fn respond_to_repair_read(
        &mut self,
        cx: &mut Context<'_>,
        call: CallRef,
        index: u32,
        partition: PartitionId,
        result: Result<(ReadBytes, Horizon), (WireError, Option<Offset>)>,
    ) {
        let response = match result {
            Err((error @ WireError::OffsetOutOfRange, _)) => FetchedPartition {
                epoch: cx
                    .partitions
                    .leading(cx.metadata, partition, None)
                    .ok()
                    .map(Partition::assigned_epoch),
                high_watermark: cx.repair_limit(partition),
                log_start: cx.store.view(partition).map(|view| view.log_start),
                log_end: cx.store.view(partition).map(|view| view.log_end),
                ..FetchedPartition::failed(partition, error)
            },
            Err((error, damage_end)) => FetchedPartition {
                outcome: damage_end.map_or(FetchOutcome::Plain, |end| FetchOutcome::Damaged { end }),
                ..FetchedPartition::failed(partition, error)
            },
            Ok((read, source)) => {
                let view = cx.store.view(partition);
                FetchedPartition {
                    partition,
                    error: None,
                    epoch: None,
                    high_watermark: cx.repair_limit(partition),
                    log_start: view.map(|view| view.log_start),
                    log_end: view.map(|view| view.log_end),
                    outcome: FetchOutcome::of_records(&read.batches, source),
                    records: read.batches,
                }
            }
        };
        let response = FetchResult::from(response);
        self.outputs
            .push_back(Output::Finished(call, WorkResult::Fetch(vec![(index, response)])));
    }
}

/// The end of the offsets whose reads fail like that of `offset`. After an I/O error it is known once the scrub has been there.
fn damage_end(store: &Store, id: PartitionId, offset: Offset, error: &ReadError) -> Option<Offset> {
    match error {
        ReadError::Damaged { to, .. } => Some(*to),
        ReadError::Disk(_) => {
            let loss = store
                .losses(id)
                .into_iter()
                .find(|loss| loss.offsets.contains(&offset.0));
            loss.map(|loss| Offset(loss.offsets.end))
        }
        _ => None,
    }
}
