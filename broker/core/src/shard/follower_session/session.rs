//! The requests of one follower connection, and the size of its next response or push.

use std::collections::{BTreeMap, VecDeque};

use super::PendingRequest;
use super::window::Window;
use crate::frontend::PushTarget;
use crate::replica::leader::FollowerIdentity;
use crate::shard::fetch::FetchPart;
use crate::shard::partitions::Slot;
use crate::{MonoTime, Now, PartitionId};

/// Maximum pending requests per session. One more completes the oldest, so that the follower can send another.
const MAX_PENDING_REQUESTS: usize = 2;
/// The approximate size of a push and of one read for it. The follower writes one while it receives the next.
pub(super) const PUSH_BYTES: usize = 512 << 10;
/// A partition with no more new bytes than this may use the reserve of a window.
const LIGHT_BYTES: usize = 32 << 10;

/// Bytes that reads have returned or reserved.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct BufferedBytes {
    pub(super) all: usize,
    /// The share of replicas that are catching up.
    pub(super) catch_up: usize,
}

impl BufferedBytes {
    pub(super) fn of(bytes: usize, is_catch_up: bool) -> BufferedBytes {
        BufferedBytes {
            all: bytes,
            catch_up: if is_catch_up { bytes } else { 0 },
        }
    }

    pub(super) fn add(&mut self, other: BufferedBytes) {
        self.all += other.all;
        self.catch_up += other.catch_up;
    }

    pub(super) fn sub(&mut self, other: BufferedBytes) {
        self.all -= other.all;
        self.catch_up -= other.catch_up;
    }
}

#[derive(Debug)]
pub(super) struct Session {
    pub(super) follower_id: FollowerIdentity,
    pub(super) heard_at: MonoTime,
    pub(super) requests: VecDeque<PendingRequest>,
    /// Slots in the order in which they became ready for a response, or for a push.
    pub(super) ready: VecDeque<Slot>,
    pub(super) ready_to_push: VecDeque<Slot>,
    /// A connection that only reads for repairs announces none.
    pub(super) window: Option<Window>,
    /// It comes with the window.
    pub(super) target: Option<PushTarget>,
    /// The first credit for catching up opens it.
    pub(super) catch_up_window: Option<Window>,
    /// Fetches whose divergence check waits for old epochs, with the token of the store call.
    pub(super) comparing: BTreeMap<PartitionId, u64>,
    /// Fetches that are not parked because they get an error or a divergence.
    pub(super) refused: Vec<FetchPart>,
    /// Slots to check again, in order, when the response or the window has room.
    pub(super) no_room: Vec<Slot>,
    pub(super) buffered: BufferedBytes,
    /// The connection is closed.
    pub(super) closed: bool,
}

impl Session {
    pub(super) fn new(follower_id: FollowerIdentity) -> Session {
        Session {
            follower_id,
            heard_at: MonoTime::ZERO,
            requests: VecDeque::new(),
            comparing: BTreeMap::new(),
            ready: VecDeque::new(),
            ready_to_push: VecDeque::new(),
            window: None,
            target: None,
            catch_up_window: None,
            refused: Vec::new(),
            no_room: Vec::new(),
            buffered: BufferedBytes::default(),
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
            Some(piece) if self.buffered.catch_up >= piece / 2 => 0,
            Some(piece) => left
                .min(piece)
                .min((max_bytes / 2).saturating_sub(self.buffered.catch_up)),
        };
        (left > 0).then_some(left)
    }

    /// The same for a push. `unsent` estimates the bytes that the partition has for this follower.
    #[inline]
    pub(super) fn room_to_push(&self, unsent: impl FnOnce() -> u64) -> Option<usize> {
        let (window, reserved) = (self.window.as_ref()?, self.buffered.all - self.buffered.catch_up);
        let left = match window.room().saturating_sub(reserved) {
            0 if unsent() <= LIGHT_BYTES as u64 => window
                .room_with_reserve()
                .saturating_sub(reserved)
                .min(LIGHT_BYTES),
            left => left,
        };
        (left > 0).then_some(left.min(PUSH_BYTES))
    }

    /// The same for a push of committed records to a replica outside the ISR.
    pub(super) fn room_to_catch_up(&self, preferred: Option<usize>) -> Option<usize> {
        let window = self.catch_up_window.as_ref()?;
        Some(window.catch_up_room(self.buffered.catch_up, preferred)).filter(|left| *left > 0)
    }

    /// Whether the oldest request must get its response.
    #[inline]
    pub(super) fn is_due(&self, now: Now, is_stopping: bool) -> bool {
        self.requests.front().is_some_and(|oldest| {
            let has_news = !self.ready.is_empty() || !self.refused.is_empty();
            has_news
                || oldest.deadline <= now.instant()
                || is_stopping
                || self.closed
                || self.requests.len() > MAX_PENDING_REQUESTS
        })
    }
}
