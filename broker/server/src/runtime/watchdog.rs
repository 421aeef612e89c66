//! Notices a shard that a hung drive has blocked in the kernel, and which therefore cannot report its own stall.
//!
//! Such a shard counts as stalled, so that its leaders move. Its listeners are shut down, so that the kernel gives new connections to the
//! other shards. The shard listens again when it resumes.

use std::net::Shutdown;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ringfence_core::shard::PUBLISH_INTERVAL_NS;
use ringfence_core::stats::ShardStats;
use ringfence_engine::io::Socket;
use socket2::SockRef;

/// Between two checks. They are counted rather than timed, so that a pause of the whole process blocks no shard.
pub(super) const INTERVAL: Duration = Duration::from_millis(250);
/// Even an idle shard leaves the kernel well before this, to publish its figures.
const MIN_LIMIT: Duration = Duration::from_nanos(3 * PUBLISH_INTERVAL_NS);

/// What a shard shows the watchdog.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(super) struct Pulse {
    /// Odd while the shard is in its ring.
    beats: AtomicU64,
    listeners: Mutex<Vec<Socket>>,
}

impl Pulse {
    /// Call it before and after each turn of the ring.
    #[inline]
    pub(super) fn beat(&self) {
        self.beats.store(self.beats.load(Relaxed) + 1, Relaxed);
    }

    pub(super) fn add_listener(&self, socket: Socket) {
        self.listeners
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(socket);
    }

    fn stop_listening(&self) {
        for socket in &*self.listeners.lock().unwrap_or_else(PoisonError::into_inner) {
            // It fails only for a listener that has stopped already.
            let _ = SockRef::from(socket).shutdown(Shutdown::Both);
        }
    }
}

#[derive(Debug)]
struct Watched {
    pulse: Arc<Pulse>,
    stats: Arc<ShardStats>,
    beats: u64,
    unchanged_for: Duration,
}

#[derive(Debug)]
pub(super) struct Watchdog {
    /// `None` if stalls are not detected.
    limit: Option<Duration>,
    shards: Vec<Watched>,
}

impl Watchdog {
    pub(super) fn new(stall_limit_ms: u64) -> Watchdog {
        Watchdog {
            limit: (stall_limit_ms > 0).then(|| Duration::from_millis(stall_limit_ms).max(MIN_LIMIT)),
            shards: Vec::new(),
        }
    }

    /// Adds the next shard.
    pub(super) fn watch(&mut self, stats: Arc<ShardStats>) -> Arc<Pulse> {
        let pulse = Arc::<Pulse>::default();
        self.shards.push(Watched {
            pulse: Arc::clone(&pulse),
            stats,
            beats: 0,
            unchanged_for: Duration::ZERO,
        });
        pulse
    }

    /// Call it after each [`INTERVAL`].
    pub(super) fn check(&mut self) {
        let Some(limit) = self.limit else { return };
        for (shard, watched) in self.shards.iter_mut().enumerate() {
            let beats = watched.pulse.beats.load(Relaxed);
            let stays = std::mem::replace(&mut watched.beats, beats) == beats && !beats.is_multiple_of(2);
            watched.unchanged_for = if stays { watched.unchanged_for + INTERVAL } else { Duration::ZERO };
            // It entered the kernel up to an interval before it was first seen there.
            let is_blocked = watched.unchanged_for + INTERVAL >= limit;
            if is_blocked && watched.stats.shard_blocked.get() == 0 {
                tracing::warn!(shard, "the shard is blocked in the kernel; check its drive");
                watched.pulse.stop_listening();
            }
            watched.stats.shard_blocked.set(is_blocked.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shard_that_stays_in_its_ring_for_the_limit_is_blocked() {
        let stats = [(); 3].map(|()| Arc::<ShardStats>::default());
        let mut watchdog = Watchdog::new(5_000);
        let [blocked, idle, _paused] = stats.clone().map(|it| watchdog.watch(it));
        blocked.beat();
        idle.beat();
        for check in 1..=40 {
            if check % 3 == 0 {
                idle.beat();
                idle.beat();
            }
            if check == 30 {
                blocked.beat();
            }
            watchdog.check();
            let found = stats.each_ref().map(|it| it.shard_blocked.get());
            assert_eq!(found, [(20..30).contains(&check).into(), 0, 0], "{check}");
        }
    }
}
