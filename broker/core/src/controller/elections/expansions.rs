//! Lets the ISR expansions of a chunk share a write. A returning broker catches up partition by partition, and each write
//! stores the whole chunk.
//!
//! Waiting is safe, because a leader's commits wait for a follower from the moment that it proposes it.

use std::collections::{BTreeMap, BTreeSet};

use super::{ChunkId, Context, IsrChange, IsrRequest, MS, chunk_of};
use crate::limits::tuning::Threshold;
use crate::metadata::records::CHUNK;
use crate::{MonoTime, PartitionId};

const MAX_WAIT_NS: u64 = 2_000 * MS;

#[derive(Debug, Default)]
pub(super) struct Expansions {
    /// When the first undecided ISR change of each chunk arrived.
    since: BTreeMap<ChunkId, MonoTime>,
    /// Those with changes that have not been looked at.
    unseen: BTreeSet<ChunkId>,
}

impl Expansions {
    pub(super) fn on_change(&mut self, now: MonoTime, at: PartitionId) {
        self.since.entry(chunk_of(at)).or_insert(now);
        self.unseen.insert(chunk_of(at));
    }

    #[cfg(any(test, feature = "sim"))]
    pub(super) fn has(&self, chunk: ChunkId) -> bool {
        self.since.contains_key(&chunk)
    }

    pub(super) fn on_decided(&mut self, chunk: ChunkId) {
        self.since.remove(&chunk);
        self.unseen.remove(&chunk);
    }

    /// The chunks that must be decided now.
    pub(super) fn take_due<'a>(
        &mut self,
        cx: &Context<'_>,
        change_of: impl Fn(PartitionId) -> Option<&'a IsrChange>,
    ) -> Vec<ChunkId> {
        let unseen = std::mem::take(&mut self.unseen)
            .into_iter()
            .filter(|chunk| !should_wait(cx, *chunk, &change_of));
        let overdue = self
            .since
            .iter()
            .filter_map(|(chunk, since)| (since + MAX_WAIT_NS <= cx.now).then_some(*chunk));
        let due: Vec<_> = unseen.chain(overdue).collect();
        due.iter().for_each(|chunk| self.on_decided(*chunk));
        due
    }
}

fn should_wait<'a>(
    cx: &Context<'_>,
    (topic, number): ChunkId,
    change_of: impl Fn(PartitionId) -> Option<&'a IsrChange>,
) -> bool {
    let Some(stored) = cx.topics.get(&topic) else {
        return false;
    };
    let mut expected = 0;
    for at in (number * CHUNK..(number + 1) * CHUNK).map(|index| PartitionId { topic, index }) {
        let Some(record) = cx.record(at) else { break };
        match change_of(at).map(|it| &it.request) {
            None => {
                expected += usize::from(
                    record
                        .replicas
                        .iter()
                        .any(|node| !record.isr.contains(node) && cx.brokers.may_lead(*node, at)),
                );
            }
            // Nothing waits that writes or a failover could depend on.
            Some(IsrRequest::Set(isr))
                if record.isr.len() >= record.min_isr(&stored.topic.settings).max(2) as usize
                    && isr.len() > record.isr.len()
                    && record
                        .isr
                        .iter()
                        .all(|node| isr.iter().any(|it| it.node == *node))
                    && isr.iter().all(|it| cx.brokers.may_lead(it.node, at)) => {}
            Some(_) => return false,
        }
    }
    cx.tuning.is_crossed(Threshold::Stragglers, expected)
}
