//! How many bytes a leader may push to a follower.

use ringfence_engine::io::ConnId;

use crate::settings::Limits;

/// The flow control of one connection. The batch that fills it may exceed it.
#[derive(Debug)]
pub(super) struct Window {
    conn: ConnId,
    announced: usize,
    /// What all windows of the shard share.
    budget: usize,
    size: usize,
    /// Pushed, and not yet credited.
    in_flight: usize,
}

impl Window {
    pub(super) fn new(conn: ConnId, announced: usize, limits: &Limits) -> Window {
        // A connection beyond its limit would not be read, and acknowledgements would wait.
        let announced = announced.min(limits.max_connection_bytes / 2);
        Window {
            conn,
            announced,
            budget: limits.max_shard_bytes / 2,
            size: 0,
            in_flight: 0,
        }
    }

    pub(super) fn conn(&self) -> ConnId {
        self.conn
    }

    /// Makes it one of `windows`.
    pub(super) fn resize(&mut self, windows: usize) {
        self.size = self.announced.min(self.budget / windows).max(1);
    }

    #[inline]
    pub(super) fn room(&self) -> usize {
        self.size.saturating_sub(self.in_flight)
    }

    pub(super) fn on_pushed(&mut self, bytes: usize) {
        self.in_flight += bytes;
    }

    pub(super) fn on_credit(&mut self, bytes: usize) {
        self.in_flight = self.in_flight.saturating_sub(bytes);
    }
}
