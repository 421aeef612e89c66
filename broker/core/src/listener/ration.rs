//! Limits what a crowd can send beyond the shard's budget.
//!
//! The driver empties a socket before a pause takes effect, which can add megabytes to each backlog. So while the backlogs are large,
//! clients are read in small pieces, and the rest stays in their sockets.

use crate::Canary;

const MIN_BYTES: usize = 4 << 10;
/// One buffer of the driver.
const MAX_BYTES: usize = 64 << 10;
/// It ends after this many reviews without large backlogs, because each change touches every connection.
const CALM_REVIEWS: u8 = 4;

#[derive(Debug, Default)]
pub(super) struct Ration {
    /// 0 while there is none.
    reviews_left: u8,
}

impl Ration {
    /// What each of so many connections may receive at a time.
    pub(super) fn bytes(&self, budget: usize, connections: usize) -> Option<u32> {
        (self.reviews_left > 0).then(|| (budget / 4 / connections.max(1)).clamp(MIN_BYTES, MAX_BYTES) as u32)
    }

    /// Returns whether it begins.
    pub(super) fn on_backlogs(&mut self, bytes: usize, budget: usize) -> bool {
        bytes > budget / 4
            && !Canary::CrowdIsReadAtOnce.is_on()
            && std::mem::replace(&mut self.reviews_left, CALM_REVIEWS) == 0
    }

    /// Returns whether it ends.
    pub(super) fn on_review(&mut self, bytes: usize, budget: usize) -> bool {
        let counts = self.reviews_left > 0 && bytes <= budget / 4;
        self.reviews_left -= u8::from(counts);
        counts && self.reviews_left == 0
    }
}
