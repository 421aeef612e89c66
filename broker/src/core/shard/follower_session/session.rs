//! The requests of one follower connection, and the size of its next response.

use std::collections::{BTreeMap, VecDeque};

use ringfence_engine::types::{Now, PartitionId};

use super::PendingRequest;
use crate::core::replica::leader::FollowerIdentity;
use crate::core::shard::fetch::FetchPart;
use crate::core::shard::partitions::Slot;

/// Maximum pending requests per session. One more completes the oldest, so that the follower can send another.
const MAX_PENDING_REQUESTS: usize = 2;

/// Bytes that reads have returned or reserved.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct BufferedBytes {
    pub(super) all: usize,
    /// The share of replicas outside the ISR.
    outside_isr: usize,
}

impl BufferedBytes {
    pub(super) fn of(bytes: usize, outside_isr: bool) -> BufferedBytes {
        BufferedBytes {
            all: bytes,
            outside_isr: if outside_isr { bytes } else { 0 },
        }
    }

    pub(super) fn add(&mut self, other: BufferedBytes) {
        self.all += other.all;
        self.outside_isr += other.outside_isr;
    }

    pub(super) fn sub(&mut self, other: BufferedBytes) {
        self.all -= other.all;
        self.outside_isr -= other.outside_isr;
    }
}

#[derive(Debug)]
pub(super) struct Session {
    pub(super) follower_id: FollowerIdentity,
    pub(super) heard_at: u64,
    pub(super) requests: VecDeque<PendingRequest>,
    /// Slots in the order in which they became ready.
    pub(super) ready: VecDeque<Slot>,
    /// Fetches whose divergence check waits for old epochs, with the token of the store call.
    pub(super) comparing: BTreeMap<PartitionId, u64>,
    /// Fetches that are not parked because they get an error or a divergence.
    pub(super) refused: Vec<FetchPart>,
    /// Slots to check again, in order, when the response has room.
    pub(super) no_room: Vec<Slot>,
    pub(super) buffered: BufferedBytes,
    /// The follower reports its log starts; see [`crate::core::replica::log_start`].
    pub(super) reports_starts: bool,
    pub(super) keeps_spans: bool,
    /// See [`crate::core::replica::acceptance`].
    pub(super) accepts_epochs: bool,
    /// The connection is closed.
    pub(super) closed: bool,
}

impl Session {
    pub(super) fn new(follower_id: FollowerIdentity) -> Session {
        Session {
            follower_id,
            heard_at: 0,
            requests: VecDeque::new(),
            comparing: BTreeMap::new(),
            ready: VecDeque::new(),
            refused: Vec::new(),
            no_room: Vec::new(),
            buffered: BufferedBytes::default(),
            reports_starts: false,
            keeps_spans: false,
            accepts_epochs: false,
            closed: false,
        }
    }

    pub(super) fn id(&self) -> u64 {
        self.follower_id.session
    }

    /// Returns how many bytes a read may return now, or `None` if the response has no room. `catch_up` limits a read for
    /// a replica outside the ISR.
    #[inline]
    pub(super) fn room(&self, catch_up: Option<usize>) -> Option<usize> {
        let max_bytes = self.requests.back()?.max_bytes;
        let left = max_bytes.saturating_sub(self.buffered.all);
        let left = match catch_up {
            None => left,
            Some(piece) if self.buffered.outside_isr >= piece / 2 => 0,
            Some(piece) => left
                .min(piece)
                .min((max_bytes / 2).saturating_sub(self.buffered.outside_isr)),
        };
        (left > 0).then_some(left)
    }

    /// Whether the oldest request must get its response.
    #[inline]
    pub(super) fn is_due(&self, now: Now, is_stopping: bool) -> bool {
        self.requests.front().is_some_and(|oldest| {
            let has_news = !self.ready.is_empty() || !self.refused.is_empty();
            has_news
                || oldest.deadline <= now.mono
                || is_stopping
                || self.closed
                || self.requests.len() > MAX_PENDING_REQUESTS
        })
    }
}
