//! What a shard does about damaged replicas: it restores ranges from others, serves their reads, guards resyncs, and gives up
//! records when an operator says so.

mod copies;
mod give_up;
mod restore;
mod resync;
mod source;

use std::collections::VecDeque;

use ringfence_engine::store::Store;

use super::StoreCall;
use super::fetcher::ReadEvent;
use super::partitions::Partitions;
use super::peer_reads::{PeerReads, Purpose};
use crate::listener::call::CallRef;
use crate::mailbox::step::Outbox;
use crate::metadata::records::PartitionRecord;
use crate::metadata_cache::MetadataCache;
use crate::replica::copy_check::CopyChecks;
use crate::replica::resync::ResyncGuard;
use crate::stats::ShardStats;
use crate::util::table::Table;
use crate::work::WorkResult;
use crate::{Canary, NodeId, Now, Offset, PartitionId, TopicId};
pub(super) use give_up::LossRead;
use give_up::{RepairTask, WaitingRepair};
use restore::Restores;

/// Maximum bytes per read. A larger range is fetched in pieces.
const PIECE: u64 = 1 << 20;

/// What the repairs borrow from their shard.
pub(super) struct Context<'a> {
    pub(super) now: Now,
    pub(super) store: &'a mut Store,
    pub(super) store_calls: &'a mut Table<StoreCall>,
    pub(super) partitions: &'a mut Partitions,
    pub(super) reads: &'a mut PeerReads,
    pub(super) metadata: &'a MetadataCache,
    pub(super) stats: &'a ShardStats,
    pub(super) out: &'a mut Outbox,
}

impl Context<'_> {
    /// The end of what this replica repairs and supplies: its high watermark, or all that a leader may have to keep.
    fn repair_limit(&self, id: PartitionId) -> Option<Offset> {
        let state = self.partitions.get(&id)?;
        let leading = state.leader().map(|leader| leader.possibly_committed_end());
        leading.or(state.follower().map(|follower| follower.high_watermark()))
    }

    /// The other live replicas, in the order in which they are tried.
    fn sources(&self, id: PartitionId) -> Vec<NodeId> {
        let topic = self.metadata.topic(id.topic);
        let Some(record) = topic.and_then(|topic| topic.partitions.get(id.index as usize)) else {
            return Vec::new();
        };
        let me = self.metadata.node().node;
        let others = record.replicas.iter().copied();
        let mut others: Vec<NodeId> = others
            .filter(|node| *node != me && self.metadata.brokers().contains_key(node))
            .collect();
        others.sort_by_key(|node| (record.leader != Some(*node), !record.isr.contains(node)));
        others
    }

    /// The other live replicas. A follower asks nobody, because it refuses to give up.
    fn followers_to_ask(&self, id: PartitionId) -> Vec<NodeId> {
        let follows = self
            .partitions
            .get(&id)
            .is_some_and(|state| state.follower().is_some());
        if follows || Canary::GivesUpUnasked.is_on() { Vec::new() } else { self.sources(id) }
    }
}

#[derive(Debug)]
pub(super) enum Output {
    Finished(CallRef, WorkResult),
    /// Delete a failed replica for these control commands.
    Delete(PartitionId, Vec<u64>),
    /// Complete these control commands, but keep the replica.
    Keep(PartitionId, Vec<u64>),
}

#[derive(Debug, Default)]
pub(super) struct Repairs {
    restores: Restores,
    copy_checks: CopyChecks,
    waiting_repairs: Vec<WaitingRepair>,
    tasks: Table<RepairTask>,
    resync_guard: ResyncGuard,
    outputs: VecDeque<Output>,
}

impl Repairs {
    pub(super) fn next_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Whether no operator's request waits for the disk.
    pub(super) fn is_idle(&self) -> bool {
        self.tasks.len() == 0
    }

    /// Repeats the reads that have timed out, and starts those that are due.
    pub(super) fn review(&mut self, cx: &mut Context<'_>) {
        self.resume_repairs(cx);
        self.repair_from_replicas(cx);
        self.review_resyncs(cx);
    }

    pub(super) fn on_read_event(&mut self, cx: &mut Context<'_>, event: ReadEvent) {
        match event {
            ReadEvent::Response(read, part) => match (read.purpose(), read.token) {
                (Purpose::Repair, _) => {
                    self.on_copy(cx, read.node, &part);
                    self.resume_repairs(cx);
                }
                (Purpose::Resync, _) => {
                    self.compare_failed_replica(cx, read.node, &part);
                    self.review_resync(cx, part.partition);
                }
                (Purpose::CopyCheck, Some(token)) => self.on_copy_check(cx, token, &part),
                _ => debug_assert!(false, "no repair has asked for {read:?}"),
            },
            ReadEvent::Lost(read) if read.purpose() == Purpose::Repair => {
                self.on_repair_link_closed(cx, read.node, read.partition);
            }
            // The others are repeated after their timeout.
            ReadEvent::Lost(_) => {}
            ReadEvent::Disconnected(node) => self.copy_checks.on_disconnected(node),
        }
    }

    /// Holds back a command's deletion of a failed replica until its leader is verified.
    pub(super) fn defer_deletion(&mut self, id: PartitionId, command: u64) {
        self.resync_guard.defer(id, command);
    }

    pub(super) fn on_metadata(&mut self, topic: TopicId) {
        self.resync_guard.on_metadata(topic);
    }

    /// See [`Restores::may_restore_batches_of`].
    pub(super) fn may_restore_batches_of(
        &self,
        store: &Store,
        metadata: &MetadataCache,
        id: PartitionId,
        producer_id: i64,
    ) -> bool {
        self.restores
            .may_restore_batches_of(store, metadata, id, producer_id)
    }

    /// See [`Restores::may_restore_batches`].
    pub(super) fn may_restore_batches(
        &self,
        store: &Store,
        metadata: &MetadataCache,
        id: PartitionId,
    ) -> bool {
        self.restores.may_restore_batches(store, metadata, id)
    }

    /// See [`Restores::wants_successor`].
    pub(super) fn wants_successor(
        &mut self,
        store: &Store,
        id: PartitionId,
        record: &PartitionRecord,
    ) -> bool {
        self.restores.wants_successor(store, id, record)
    }
}
