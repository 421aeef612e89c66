//! Decides when a caller writes its own frame, which spares it two switches between threads. Sans-IO.
//!
//! A call must not block, and its change must become durable even if nobody waits for it. So the frame is *held* for the caller only
//! if the same thread has lately waited right after its changes, and the engine's thread takes it if that does not happen again.

use super::waiter::Seat;

/// A longer pause between two calls means that the caller has other work, which the write should overlap. It is about the time
/// of the two switches.
const PAUSE_NS: u64 = 50_000;
const HOLD_NS: u64 = 1_000_000;
/// The waits in a row after which frames are held.
const STREAK: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct LoneWriter {
    is_enabled: bool,
    thread: Option<Seat>,
    /// About when its last change was accepted.
    called_at: u64,
    /// Whether its changes since its last wait have come without a pause. `None` without any.
    is_brisk: Option<bool>,
    streak: u32,
    held_since: Option<u64>,
    /// The engine's thread will look again within the time of a hold.
    is_watched: bool,
}

impl LoneWriter {
    pub(super) fn set_enabled(&mut self, is_enabled: bool) {
        self.is_enabled = is_enabled;
        self.release();
    }

    pub(super) fn is_holding(&self) -> bool {
        self.held_since.is_some()
    }

    pub(super) fn is_watched(&self) -> bool {
        self.is_watched
    }

    /// Leaves this frame and the next ones to the engine's thread. Returns whether one was held.
    pub(super) fn release(&mut self) -> bool {
        self.streak = 0;
        self.held_since.take().is_some()
    }

    fn follows_at_once(&self, now: u64, thread: Seat) -> bool {
        self.thread == Some(thread) && now <= self.called_at + PAUSE_NS
    }

    /// The change has begun at `now`. Copying each of its `bytes` is taken to need a nanosecond at most.
    pub(super) fn on_change(&mut self, now: u64, thread: Seat, bytes: usize) {
        let is_brisk = match self.is_brisk {
            None => self.thread == Some(thread),
            Some(is_brisk) => is_brisk && self.follows_at_once(now, thread),
        };
        (self.thread, self.called_at, self.is_brisk) = (Some(thread), now + bytes as u64, Some(is_brisk));
        if !is_brisk {
            self.release();
        } else if self.is_enabled && self.streak >= STREAK {
            self.held_since.get_or_insert(now);
        }
    }

    /// A thread is about to block until a frame is durable.
    pub(super) fn on_wait(&mut self, now: u64, thread: Seat) {
        match self.is_brisk.take() {
            Some(true) if self.follows_at_once(now, thread) => self.streak = self.streak.saturating_add(1),
            Some(_) => self.streak = 0,
            None => {}
        }
    }

    /// The caller has taken what was held.
    pub(super) fn on_taken(&mut self) {
        self.held_since = None;
    }

    /// Called by the engine's thread before it sleeps. Returns when it has to look again.
    pub(super) fn watch(&mut self, now: u64) -> Option<u64> {
        if self.held_since.is_some_and(|since| now >= since + HOLD_NS) {
            self.release();
        }
        let is_active = self.is_enabled && self.streak >= STREAK && now < self.called_at + HOLD_NS;
        self.is_watched = is_active || self.is_holding();
        self.is_watched.then(|| self.held_since.unwrap_or(now) + HOLD_NS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_waits(thread: Seat, pause: u64) -> LoneWriter {
        let mut lone = LoneWriter::default();
        lone.set_enabled(true);
        for now in (0..4).map(|turn| turn * HOLD_NS) {
            lone.on_change(now, thread, 100);
            lone.on_wait(now + pause, thread);
            lone.on_taken();
        }
        lone.on_change(4 * HOLD_NS, thread, 100);
        lone
    }

    #[test]
    fn a_frame_is_held_only_for_one_thread_that_waits_at_once() {
        let (own, other) = (Seat::own(), std::thread::spawn(Seat::own).join().unwrap());
        assert!(!after_waits(own, 2 * PAUSE_NS).is_holding());
        let mut lone = after_waits(own, 0);
        assert!(lone.is_holding());
        lone.on_change(4 * HOLD_NS, other, 100);
        assert!(!lone.is_holding());
    }

    #[test]
    fn the_engine_takes_a_frame_that_nobody_waits_for_and_then_sleeps() {
        let mut lone = after_waits(Seat::own(), 0);
        assert_eq!(lone.watch(4 * HOLD_NS + 1), Some(5 * HOLD_NS));
        assert_eq!((lone.watch(5 * HOLD_NS), lone.is_holding()), (None, false));
    }
}
