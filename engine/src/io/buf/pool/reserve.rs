//! Slabs that a background thread has already touched.
//!
//! The first touch of a huge page blocks while 2 MiB are zeroed, for milliseconds if a hypervisor has to back them
//! first. Until its cache is full, a shard would stall that long for every 2 MiB of records.

use std::sync::atomic::Ordering;
use std::sync::{Condvar, Mutex, MutexGuard, Once, PoisonError};

use super::{Chunk, LIMIT, RESIDENT, SLAB, map, page_size};

const MAX_SLABS: usize = 8;
/// The reserve is at most one part in this many of the pool, so that a small broker stays small.
const POOL_PARTS: usize = 12;

static READY: Mutex<Vec<Chunk>> = Mutex::new(Vec::new());
static TAKEN: Condvar = Condvar::new();

/// Starts the thread, once per process. It inherits the caller's cores.
pub(super) fn start() {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        if let Err(error) = std::thread::Builder::new()
            .name("prefault".to_owned())
            .spawn(refill)
        {
            tracing::warn!(%error, "cannot start the prefault thread; latency is higher while buffers grow");
        }
    });
}

/// Takes a slab, if one is ready.
pub(super) fn take() -> Option<Chunk> {
    let slab = ready().pop();
    TAKEN.notify_one();
    slab
}

fn ready() -> MutexGuard<'static, Vec<Chunk>> {
    READY.lock().unwrap_or_else(PoisonError::into_inner)
}

fn wanted_slabs(resident: usize, limit: usize) -> usize {
    ((resident / POOL_PARTS).min(limit.saturating_sub(resident)) / SLAB).min(MAX_SLABS)
}

fn refill() {
    _ = crate::io::threads::Policy::Batch.apply();
    loop {
        drop(TAKEN.wait_while(ready(), |slabs| {
            slabs.len() >= wanted_slabs(RESIDENT.load(Ordering::Relaxed), LIMIT.load(Ordering::Relaxed))
        }));
        let slab = map(SLAB);
        for at in (0..SLAB).step_by(page_size()) {
            // SAFETY: the offset lies in the new mapping, which has no other user yet.
            unsafe { slab.as_ptr().add(at).write_volatile(0) };
        }
        ready().push(Chunk(slab));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_a_small_part_of_the_pool_and_within_its_limit() {
        let wanted = [0usize, 20, 100, 500, 996, 2000].map(|mib| wanted_slabs(mib << 20, 1000 << 20));
        assert_eq!(wanted, [0, 0, 4, MAX_SLABS, 2, 0]);
    }
}
