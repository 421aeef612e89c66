//! Reads the leader's log before a failed replica is [deleted for a resync](crate::replica::resync).

use ringfence_protocol::native::FetchedPartition;
use ringfence_protocol::native::replication::ReadKind;

use super::{Context, Output, PIECE, Repairs};
use crate::replica::resync::ResyncStep;
use crate::replica::safety_stop::{Evidence, LastCommitted};
use crate::shard::peer_reads::{PeerRead, Purpose};
use crate::{BufSlice, NodeId, PartitionId};

impl Repairs {
    /// Advances the deferred deletions of failed replicas.
    pub(in crate::shard) fn review_resyncs(&mut self, cx: &mut Context<'_>) {
        for id in self.resync_guard.partitions() {
            self.review_resync(cx, id);
        }
    }

    /// The record that the leader must have before a failed replica is deleted.
    fn last_committed(&self, cx: &Context<'_>, id: PartitionId) -> Option<LastCommitted> {
        let follower = cx.partitions.get(&id)?.follower()?;
        let offset = follower.last_protected(&cx.store.view(id)?)?;
        // The start of an epoch may have been lost with the records.
        let is_lost = cx
            .store
            .losses(id)
            .iter()
            .any(|loss| loss.offsets.contains(&offset.0));
        Some(LastCommitted {
            offset,
            epoch: cx.store.epoch_at(id, offset).filter(|_| !is_lost),
            leader_epoch: follower.epoch(),
            has_stopped: cx.store.has_stopped(id),
        })
    }

    /// A failed replica does not fetch, so only its reads before a resync show that the leader lacks committed records.
    pub(super) fn compare_failed_replica(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        part: &FetchedPartition<BufSlice>,
    ) {
        let id = part.partition;
        if self.resync_guard.on_response(cx.now, from, part) == Some(Evidence::Lacks)
            && !cx.store.has_stopped(id)
        {
            tracing::error!(
                partition = %id, leader = from.0,
                "the leader lacks committed records; keeping a failed replica, see 'A replica has stopped' in docs/troubleshooting.md"
            );
            cx.stats.replicas_stopped.add(1);
            cx.store.set_stopped(id, true);
        }
    }

    pub(super) fn review_resync(&mut self, cx: &mut Context<'_>, id: PartitionId) {
        let me = cx.metadata.node().node;
        let topic = cx.metadata.topic(id.topic);
        let record = topic.and_then(|topic| topic.partitions.get(id.index as usize));
        let last = self.last_committed(cx, id);
        self.resync_guard.protect(id, last);
        if cx.reads.has_timed_out(cx.now, Purpose::Resync, id) {
            self.resync_guard.on_timeout(id);
        }
        match self
            .resync_guard
            .poll(cx.now, (id, me), record, cx.store.view(id))
        {
            ResyncStep::Wait => {}
            ResyncStep::Read {
                leader,
                offset,
                scrub_for,
            } => {
                let read = PeerRead {
                    node: leader,
                    partition: id,
                    kind: ReadKind::Verify { scrub_for },
                    offset,
                    max_bytes: PIECE as u32,
                    token: None,
                };
                cx.reads.begin(cx.now, cx.metadata, read);
            }
            ResyncStep::Delete(commands) => self.outputs.push_back(Output::Delete(id, commands)),
            ResyncStep::Cancel(commands) => self.outputs.push_back(Output::Keep(id, commands)),
        }
    }
}
