//! The requests of one follower connection, and the size of its next response or push.

use std::collections::{BTreeMap, VecDeque};

use ringfence_engine::types::{Now, PartitionId};

use super::PendingRequest;
use super::catch_up::CatchUpPace;
use super::window::Window;
use crate::core::replica::leader::FollowerIdentity;
use crate::core::shard::fetch::FetchPart;
use crate::core::shard::partitions::Slot;

/// Maximum pending requests per session. One more completes the oldest, so that the follower can send another.
const MAX_PENDING_REQUESTS: usize = 2;
/// The approximate size of a push and of one read for it. The follower writes one while it receives the next.
pub(super) const PUSH_BYTES: usize = 512 << 10;

/// Bytes that reads have returned or reserved.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct BufferedBytes {
    pub(super) all: usize,
    /// The share of replicas outside the ISR.
    pub(super) outside_isr: usize,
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
    /// Slots in the order in which they became ready for a response, or for a push.
    pub(super) ready: VecDeque<Slot>,
    pub(super) ready_to_push: VecDeque<Slot>,
    /// Followers before 0.5.0 announce none.
    pub(super) window: Option<Window>,
    /// Fetches whose divergence check waits for old epochs, with the token of the store call.
    pub(super) comparing: BTreeMap<PartitionId, u64>,
    /// Fetches that are not parked because they get an error or a divergence.
    pub(super) refused: Vec<FetchPart>,
    /// Slots to check again, in order, when the response or the window has room.
    pub(super) no_room: Vec<Slot>,
    pub(super) buffered: BufferedBytes,
    pub(super) catch_up: CatchUpPace,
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
            ready_to_push: VecDeque::new(),
            window: None,
            refused: Vec::new(),
            no_room: Vec::new(),
            buffered: BufferedBytes::default(),
            catch_up: CatchUpPace::default(),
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

    /// The same for a push.
    #[inline]
    pub(super) fn room_to_push(&self) -> Option<usize> {
        let reserved = self.buffered.all - self.buffered.outside_isr;
        let left = self.window.as_ref()?.room().saturating_sub(reserved);
        (left > 0).then_some(left.min(PUSH_BYTES))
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
