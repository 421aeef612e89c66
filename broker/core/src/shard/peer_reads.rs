//! The reads of other replicas' logs, for repairs, resyncs, fork checks and copy checks: their queues, batches and deadlines.
//!
//! A partition has at most one current read per purpose. The fetcher's links carry them.

use ringfence_protocol::native::replication::{MAX_READS, ReadKind};

use std::collections::BTreeMap;

use super::link_id::LinkId;
use crate::metadata_cache::MetadataCache;
use crate::{MonoTime, NodeId, Now, Offset, PartitionId};

const TIMEOUT_MS: u64 = 5_000;
/// Replication waits for a fork check, so its read is repeated early.
const FORK_CHECK_TIMEOUT_MS: u64 = 250;
/// The longest that reads wait for others to share their request.
const LINGER_MS: u64 = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    Repair,
    Resync,
    ForkCheck,
    CopyCheck,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct PeerRead {
    pub(super) node: NodeId,
    pub(super) partition: PartitionId,
    pub(super) kind: ReadKind,
    pub(super) offset: Offset,
    pub(super) max_bytes: u32,
    /// Lets a check tell the response from those to its earlier reads.
    pub(super) token: Option<u64>,
}

impl PeerRead {
    pub(super) fn purpose(&self) -> Purpose {
        match self.kind {
            ReadKind::Repair { .. } => Purpose::Repair,
            ReadKind::Verify { .. } => Purpose::Resync,
            ReadKind::ForkCheck { .. } => Purpose::ForkCheck,
            ReadKind::CopyCheck => Purpose::CopyCheck,
        }
    }

    fn link(&self, metadata: &MetadataCache) -> Option<LinkId> {
        let link = match self.purpose() {
            Purpose::Repair => LinkId::for_repair,
            Purpose::Resync | Purpose::ForkCheck => LinkId::for_verification,
            Purpose::CopyCheck => LinkId::for_copy_check,
        };
        Some(link(
            self.partition,
            self.node,
            metadata.brokers().get(&self.node)?.shards.max(1),
        ))
    }
}

#[derive(Debug)]
struct Current {
    began: Now,
    /// It is queued or in flight.
    is_pending: bool,
}

#[derive(Debug)]
struct Queue {
    reads: BTreeMap<PartitionId, PeerRead>,
    lingers_until: MonoTime,
}

#[derive(Debug, Default)]
pub(super) struct PeerReads {
    current: BTreeMap<(Purpose, PartitionId), Current>,
    /// None is empty.
    queues: BTreeMap<LinkId, Queue>,
}

impl PeerReads {
    /// A read of a broker that is down only times out.
    pub(super) fn begin(&mut self, now: Now, metadata: &MetadataCache, read: PeerRead) {
        let link = read.link(metadata);
        self.current.insert(
            (read.purpose(), read.partition),
            Current {
                began: now,
                is_pending: link.is_some(),
            },
        );
        if let Some(link) = link {
            let empty = || Queue {
                reads: BTreeMap::new(),
                lingers_until: now.instant().after_ms(LINGER_MS),
            };
            self.queues
                .entry(link)
                .or_insert_with(empty)
                .reads
                .insert(read.partition, read);
        }
    }

    /// A read in flight may still get its response.
    pub(super) fn cancel(&mut self, purpose: Purpose, id: PartitionId) {
        self.current.remove(&(purpose, id));
        self.queues.retain(|_, queue| {
            if queue.reads.get(&id).is_some_and(|read| read.purpose() == purpose) {
                queue.reads.remove(&id);
            }
            !queue.reads.is_empty()
        });
    }

    /// The read has got its response, or its connection has closed.
    pub(super) fn on_ended(&mut self, read: &PeerRead) {
        self.current
            .entry((read.purpose(), read.partition))
            .and_modify(|it| it.is_pending = false);
    }

    pub(super) fn is_pending(&self, purpose: Purpose, id: PartitionId) -> bool {
        self.current.get(&(purpose, id)).is_some_and(|it| it.is_pending)
    }

    pub(super) fn has_timed_out(&self, now: Now, purpose: Purpose, id: PartitionId) -> bool {
        let timeout_ms = if purpose == Purpose::ForkCheck { FORK_CHECK_TIMEOUT_MS } else { TIMEOUT_MS };
        self.current
            .get(&(purpose, id))
            .is_none_or(|it| it.began.instant().after_ms(timeout_ms) <= now.instant())
    }

    pub(super) fn forget_expired(&mut self, now: Now) {
        self.current
            .retain(|_, it| now.instant() < it.began.instant().after_ms(TIMEOUT_MS));
    }

    #[inline]
    pub(super) fn has_queued(&self) -> bool {
        !self.queues.is_empty()
    }

    pub(super) fn queued_links(&self) -> impl Iterator<Item = LinkId> {
        self.queues.keys().copied()
    }

    #[inline]
    pub(super) fn queued(&self, link: LinkId) -> usize {
        self.queues.get(&link).map_or(0, |queue| queue.reads.len())
    }

    /// Whether a link's reads should wait for those that are about to follow.
    pub(super) fn may_linger(&self, now: Now, link: LinkId) -> bool {
        self.queues
            .get(&link)
            .is_some_and(|it| it.reads.len() < MAX_READS && now.instant() < it.lingers_until)
    }

    /// The reads of one request.
    pub(super) fn take(&mut self, link: LinkId, most: usize) -> Vec<PeerRead> {
        let Some(queue) = self.queues.get_mut(&link) else {
            return Vec::new();
        };
        let reads = Vec::from_iter(std::iter::from_fn(|| Some(queue.reads.pop_first()?.1)).take(most));
        if queue.reads.is_empty() {
            self.queues.remove(&link);
        }
        reads
    }
}
