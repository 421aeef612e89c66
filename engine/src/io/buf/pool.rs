//! The buffer pool: size classes, a small cache per thread, and a shared overflow list.
//!
//! Sizes are powers of two, starting at one block. Chunks of up to 1 MiB are carved from 2 MiB slabs that stay mapped;
//! larger ones are separate mappings. While the pool is over its limit, free memory is released to the kernel; carved
//! chunks keep their addresses. Otherwise 10,000 partitions whose buffers grow from 4 to 64 KiB would leave memory
//! behind in every class, and the pool would take twice what it needs.
//!
//! A buffer may be dropped on a thread that did not allocate it (a request for another shard). A thread that only drops
//! moves its surplus to the shared list, and a thread that only allocates takes from that list before it maps more.
//!
//! Memory is zero when mapped and may hold an earlier buffer's bytes when recycled; it is never uninitialised.

mod reserve;

use std::alloc::{Layout, handle_alloc_error};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::io::probe::page_size;
use crate::limits::BLOCK;

/// Size and alignment of a slab: one huge page.
const SLAB: usize = 2 << 20;

/// Largest size carved from a slab.
const MAX_CARVED: usize = 1 << 20;

/// Largest size that is recycled at all; beyond it every buffer is mapped and unmapped.
const MAX_POOLED: usize = 64 << 20;

/// Smallest size whose slabs ask for huge pages; smaller ones hold idle partitions and must cost single pages.
/// Measured (2-core VM, Linux 6.18): 4 GiB of 1 MiB direct writes take 0.07 s of system time from huge pages and
/// 0.2 s from small ones, because the kernel pins one page instead of 256.
const MIN_HUGE: usize = 64 << 10;

const CLASSES: usize = (MAX_POOLED / BLOCK).ilog2() as usize + 1;

/// Bytes mapped for buffers, in use or free.
static MAPPED: AtomicUsize = AtomicUsize::new(0);

/// The mapped bytes that are backed by memory.
static RESIDENT: AtomicUsize = AtomicUsize::new(0);

/// Above this many resident bytes, free memory is released.
static LIMIT: AtomicUsize = AtomicUsize::new(usize::MAX);

/// The free memory that one thread keeps, if it uses buffers of all usual sizes. It counts against the limit.
#[doc(hidden)]
pub const THREAD_CACHE_BYTES: u64 = 44 << 20;

/// Limits the memory of all buffers of this process, in use or free. Above the limit, free memory is released to the
/// kernel. Buffers in use may exceed it, and each thread keeps a few MiB regardless.
///
/// The first call starts a thread that touches new memory before buffers need it.
pub fn limit_memory(bytes: usize) {
    budget(|it| it.explicit = (bytes < usize::MAX).then_some(bytes));
    reserve::start();
}

/// What [`LIMIT`] follows from.
struct PoolSizing {
    explicit: Option<usize>,
    /// The sum of all [`MemoryShare`]s.
    shares: usize,
}

fn budget(change: impl FnOnce(&mut PoolSizing)) {
    static BUDGET: Mutex<PoolSizing> = Mutex::new(PoolSizing {
        explicit: None,
        shares: 0,
    });
    let mut budget = BUDGET.lock().unwrap_or_else(PoisonError::into_inner);
    let before = budget.shares;
    change(&mut budget);
    let limit = budget.explicit.unwrap_or(budget.shares);
    if budget.shares < before {
        LIMIT.store(limit, Ordering::Relaxed);
        give_shared(0, std::iter::empty());
    }
    let is_limited = budget.explicit.is_some() || budget.shares > 0;
    LIMIT.store(if is_limited { limit } else { usize::MAX }, Ordering::Relaxed);
}

/// Unless [`limit_memory`] was called, the limit is the sum of these. Dropping one returns its free memory to the kernel.
#[derive(Debug)]
pub(crate) struct MemoryShare(usize);

impl MemoryShare {
    pub(crate) fn new(bytes: usize) -> MemoryShare {
        // The sum must not overflow.
        let bytes = bytes.min(usize::MAX >> 16);
        budget(|it| it.shares += bytes);
        MemoryShare(bytes)
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        budget(|it| it.shares -= self.0);
    }
}

/// Bytes of address space that all buffers of this process, in use or free, have mapped.
#[must_use]
pub fn mapped_bytes() -> usize {
    MAPPED.load(Ordering::Relaxed)
}

/// A free allocation of one size class.
struct Chunk(NonNull<u8>);

// SAFETY: a free chunk is owned only by the list that holds it, and is neither read nor written.
unsafe impl Send for Chunk {}

/// The capacity of a buffer that must hold at least `wanted` bytes.
pub(super) fn capacity_for(wanted: usize) -> usize {
    if wanted <= MAX_POOLED {
        wanted.max(BLOCK).next_power_of_two()
    } else {
        wanted
            .checked_next_multiple_of(SLAB)
            .expect("a buffer is smaller than the address space")
    }
}

fn class_of(capacity: usize) -> usize {
    (capacity / BLOCK).ilog2() as usize
}

fn capacity_of(class: usize) -> usize {
    BLOCK << class
}

/// How many free chunks of a class one thread may cache: about a slab's worth, and at least 8 for carved sizes.
fn local_bound(class: usize) -> usize {
    let min_chunks = if capacity_of(class) <= MAX_CARVED { 8 } else { 1 };
    (SLAB / capacity_of(class)).max(min_chunks)
}

/// The part of a slab that is not carved yet.
#[derive(Clone, Copy)]
struct SlabRemainder {
    next: NonNull<u8>,
    left: usize,
}

/// The free memory of one thread.
struct Local {
    free: [Vec<Chunk>; CLASSES],
    rest: [Option<SlabRemainder>; CLASSES],
}

thread_local! {
    static LOCAL: RefCell<Local> = const {
        RefCell::new(Local { free: [const { Vec::new() }; CLASSES], rest: [None; CLASSES] })
    };
}

/// Free memory outside the thread caches, by class.
struct Shared {
    /// The most recently used chunk is at the back.
    free: [VecDeque<Chunk>; CLASSES],
    /// Chunks whose pages were released to the kernel.
    released: [Vec<Chunk>; CLASSES],
}

static SHARED: Mutex<Shared> = Mutex::new(Shared {
    free: [const { VecDeque::new() }; CLASSES],
    released: [const { Vec::new() }; CLASSES],
});

fn shared() -> MutexGuard<'static, Shared> {
    SHARED.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    fn take(&mut self, class: usize) -> Option<Chunk> {
        self.free[class]
            .pop_back()
            .or_else(|| self.split_larger(class))
            .or_else(|| {
                let chunk = self.released[class].pop()?;
                RESIDENT.fetch_add(capacity_of(class), Ordering::Relaxed);
                Some(chunk)
            })
    }

    /// Splits a larger free chunk, whose pages are already resident: in a virtual machine, faulting new ones in can
    /// take most of a shard's time. Applies only to huge-page sizes, and only if the larger class has more free chunks
    /// than one thread may cache.
    fn split_larger(&mut self, class: usize) -> Option<Chunk> {
        let capacity = capacity_of(class);
        let larger = (class + 1..=class_of(MAX_CARVED))
            .find(|larger| capacity >= MIN_HUGE && self.free[*larger].len() > local_bound(*larger))?;
        let whole = self.free[larger].pop_front()?;
        // SAFETY: every offset lies within the free chunk, whose only owner is `whole`.
        let piece = |at| Chunk(unsafe { whole.0.add(at) });
        self.free[class].extend((capacity..capacity_of(larger)).step_by(capacity).map(piece));
        Some(whole)
    }

    /// The class with the most free bytes among those that consist of whole pages. The kernel rounds MADV_DONTNEED up to a
    /// page, so releasing a smaller chunk would zero its live neighbours.
    fn class_to_release(&self, page: usize) -> Option<usize> {
        (0..CLASSES)
            .filter(|class| capacity_of(*class) >= page)
            .max_by_key(|class| self.free[*class].len() * capacity_of(*class))
    }

    /// Removes the least recently used chunk of the class to release, if memory is over its limit.
    fn surplus(&mut self) -> Option<(usize, Chunk)> {
        if RESIDENT.load(Ordering::Relaxed) <= LIMIT.load(Ordering::Relaxed) {
            return None;
        }
        let class = self.class_to_release(page_size())?;
        let chunk = self.free[class].pop_front()?;
        RESIDENT.fetch_sub(capacity_of(class), Ordering::Relaxed);
        Some((class, chunk))
    }
}

/// Memory for a capacity given by [`capacity_for`]: aligned to the block, initialised, owned by the caller.
pub(super) fn take(capacity: usize) -> NonNull<u8> {
    if capacity > MAX_POOLED {
        return map(capacity);
    }
    let class = class_of(capacity);
    // The thread-local is unavailable only while its thread exits; the shared list is used then.
    LOCAL
        .try_with(|local| local.borrow_mut().take(class))
        .unwrap_or_else(|_| {
            let free = shared().take(class);
            free.map_or_else(|| map(capacity), |chunk| chunk.0)
        })
}

/// Returns to the pool what [`take`] allocated for `capacity`.
pub(super) fn give(start: NonNull<u8>, capacity: usize) {
    if capacity > MAX_POOLED {
        // SAFETY: mapped by `take` with exactly this capacity, and the caller gives up its only owner.
        unsafe { unmap(start, capacity) };
        return;
    }
    let class = class_of(capacity);
    let chunk = Chunk(start);
    let mut slot = Some(chunk);
    let kept = LOCAL.try_with(|local| {
        if let Some(chunk) = slot.take() {
            local.borrow_mut().give(class, chunk);
        }
    });
    if let (Err(_), Some(chunk)) = (kept, slot) {
        give_shared(class, std::iter::once(chunk));
    }
}

fn give_shared(class: usize, chunks: impl Iterator<Item = Chunk>) {
    let surplus: Vec<(usize, Chunk)> = {
        let mut shared = shared();
        shared.free[class].extend(chunks);
        std::iter::from_fn(|| shared.surplus()).collect()
    };
    // No lock is needed: this thread now owns these chunks.
    let mut released = Vec::new();
    for (class, chunk) in surplus {
        let capacity = capacity_of(class);
        if capacity > MAX_CARVED {
            // `surplus` has already subtracted the chunk, and `unmap` subtracts it again.
            RESIDENT.fetch_add(capacity, Ordering::Relaxed);
            // SAFETY: a chunk above the carved sizes is a mapping of its own, of its class's capacity, and free.
            unsafe { unmap(chunk.0, capacity) };
        } else {
            if capacity >= MIN_HUGE {
                // Otherwise the kernel fills the hole again, uncounted, to make a huge page.
                let slab = chunk.0.as_ptr().map_addr(|address| address & !(SLAB - 1));
                // SAFETY: the advice only selects pages, and changes no contents.
                unsafe { libc::madvise(slab.cast(), SLAB, libc::MADV_NOHUGEPAGE) };
            }
            // SAFETY: the chunk is free and whole pages of a private anonymous mapping: they will read as zeros.
            unsafe { libc::madvise(chunk.0.as_ptr().cast(), capacity, libc::MADV_DONTNEED) };
            released.push((class, chunk));
        }
    }
    if !released.is_empty() {
        let mut shared = shared();
        released
            .into_iter()
            .for_each(|(class, chunk)| shared.released[class].push(chunk));
    }
}

impl Local {
    fn take(&mut self, class: usize) -> NonNull<u8> {
        if let Some(chunk) = self.free[class].pop() {
            return chunk.0;
        }
        {
            let mut shared = shared();
            let some = local_bound(class).div_ceil(2);
            self.free[class].extend(std::iter::from_fn(|| shared.take(class)).take(some));
        }
        let start = match self.free[class].pop() {
            Some(chunk) => chunk.0,
            None => self.fresh(class),
        };
        // A growing class may never free a chunk, so allocation must also release the surplus of other classes.
        if RESIDENT.load(Ordering::Relaxed) > LIMIT.load(Ordering::Relaxed) {
            give_shared(class, std::iter::empty());
        }
        start
    }

    fn fresh(&mut self, class: usize) -> NonNull<u8> {
        let capacity = capacity_of(class);
        if capacity > MAX_CARVED {
            return map(capacity);
        }
        let rest = self.rest[class].take().unwrap_or_else(|| SlabRemainder {
            next: new_slab(capacity),
            left: SLAB,
        });
        if rest.left > capacity {
            // SAFETY: `left` bytes from `next` are the rest of a slab, and more than `capacity`.
            let next = unsafe { rest.next.add(capacity) };
            self.rest[class] = Some(SlabRemainder {
                next,
                left: rest.left - capacity,
            });
        }
        rest.next
    }

    fn give(&mut self, class: usize, chunk: Chunk) {
        let free = &mut self.free[class];
        free.push(chunk);
        if free.len() > local_bound(class) {
            let from = free.len() / 2;
            give_shared(class, free.drain(from..));
        }
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        for class in 0..CLASSES {
            give_shared(class, self.free[class].drain(..));
            while self.rest[class].is_some() {
                let chunk = Chunk(self.fresh(class));
                give_shared(class, std::iter::once(chunk));
            }
        }
    }
}

fn new_slab(chunk: usize) -> NonNull<u8> {
    if chunk >= MIN_HUGE
        && let Some(slab) = reserve::take()
    {
        return slab.0;
    }
    let slab = map(SLAB);
    if chunk < MIN_HUGE {
        // SAFETY: the range was just mapped. The advice cannot fail in a way that matters: it only selects pages.
        unsafe { libc::madvise(slab.as_ptr().cast(), SLAB, libc::MADV_NOHUGEPAGE) };
    }
    slab
}

/// Maps `len` zeroed bytes, aligned to a huge page when at least that long, and asks for huge pages.
fn map(len: usize) -> NonNull<u8> {
    let len = len.next_multiple_of(page_size());
    let padded = len.saturating_add(SLAB);
    let (protection, flags) = (
        libc::PROT_READ | libc::PROT_WRITE,
        libc::MAP_PRIVATE | libc::MAP_ANONYMOUS,
    );
    // SAFETY: an anonymous mapping at an address of the kernel's choice touches no other memory.
    let raw = unsafe { libc::mmap(std::ptr::null_mut(), padded, protection, flags, -1, 0) };
    let layout = Layout::from_size_align(len, BLOCK).expect("a buffer is smaller than isize::MAX");
    if raw == libc::MAP_FAILED {
        handle_alloc_error(layout);
    }
    let raw: *mut u8 = raw.cast();
    let head = raw.align_offset(SLAB);
    // SAFETY: `head < SLAB`, so `start..start + len` lies in the mapping; head and tail around it are page-aligned,
    // unused parts of the same mapping.
    let start = unsafe {
        let start = raw.add(head);
        if head > 0 {
            libc::munmap(raw.cast(), head);
        }
        if SLAB > head {
            libc::munmap(start.add(len).cast(), SLAB - head);
        }
        if len >= SLAB {
            libc::madvise(start.cast(), len, libc::MADV_HUGEPAGE);
        }
        start
    };
    MAPPED.fetch_add(len, Ordering::Relaxed);
    RESIDENT.fetch_add(len, Ordering::Relaxed);
    NonNull::new(start).unwrap_or_else(|| handle_alloc_error(layout))
}

/// # Safety
/// `start..start + len` is exactly one mapping made by [`map`], and is no longer in use.
unsafe fn unmap(start: NonNull<u8>, len: usize) {
    // SAFETY: guaranteed by the caller.
    unsafe { libc::munmap(start.as_ptr().cast(), len) };
    MAPPED.fetch_sub(len, Ordering::Relaxed);
    RESIDENT.fetch_sub(len, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::buf::AppendBuf;

    #[test]
    fn capacities_are_powers_of_two_up_to_the_pooled_limit() {
        for (wanted, capacity) in [
            (0, BLOCK),
            (1, BLOCK),
            (BLOCK, BLOCK),
            (BLOCK + 1, 2 * BLOCK),
            (1 << 20, 1 << 20),
            (MAX_POOLED, MAX_POOLED),
            (MAX_POOLED + 1, MAX_POOLED + SLAB),
        ] {
            assert_eq!(capacity_for(wanted), capacity, "{wanted}");
        }
    }

    #[test]
    fn a_dropped_buffer_is_the_next_one_of_its_class() {
        for capacity in [BLOCK, 64 << 10, 1 << 20, 4 << 20] {
            let first = AppendBuf::with_capacity(capacity);
            let address = first.as_ptr();
            drop(first);
            assert_eq!(AppendBuf::with_capacity(capacity).as_ptr(), address);
        }
    }

    #[test]
    fn buffers_of_every_size_are_writable_to_the_end_and_disjoint() {
        let mut buffers: Vec<AppendBuf> = (0..60)
            .map(|n| AppendBuf::with_capacity(BLOCK << (n % 10)))
            .collect();
        for (n, buffer) in buffers.iter_mut().enumerate() {
            let len = buffer.capacity();
            buffer.spare().fill(n as u8);
            buffer.advance(len);
        }
        for (n, buffer) in buffers.iter().enumerate() {
            assert!(buffer.iter().all(|byte| *byte == n as u8), "{n}");
        }
    }

    #[test]
    fn only_whole_pages_are_released() {
        let mut shared = Shared {
            free: [const { VecDeque::new() }; CLASSES],
            released: [const { Vec::new() }; CLASSES],
        };
        let sizes = [(4 << 10, 1000), (16 << 10, 100), (64 << 10, 1)];
        for (capacity, count) in sizes {
            shared.free[class_of(capacity)].resize_with(count, || Chunk(NonNull::dangling()));
        }
        for (page, _) in sizes {
            assert_eq!(shared.class_to_release(page).map(capacity_of), Some(page));
        }
    }

    /// The resident size of this process, in bytes.
    fn resident() -> usize {
        let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
        statm.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * page_size()
    }

    #[test]
    fn what_one_size_no_longer_needs_goes_back() {
        const ROUND: usize = 384 << 20;
        let before = resident();
        limit_memory(ROUND);
        let mut peak = 0;
        for capacity in [1, 2, 4, 8, 16, 256, 16, 2].map(|pages| pages * page_size()) {
            let buffers: Vec<AppendBuf> = (0..ROUND / capacity)
                .map(|n| {
                    let mut buffer = AppendBuf::with_capacity(capacity);
                    buffer.spare().fill(n as u8);
                    buffer.advance(capacity);
                    buffer
                })
                .collect();
            let whole = |(n, buffer): (usize, &AppendBuf)| buffer.iter().all(|byte| *byte == n as u8);
            assert!(buffers.iter().enumerate().all(whole));
            peak = peak.max(resident().saturating_sub(before));
        }
        // The rounds allocated 3 GiB in total. Concurrent tests of this process use some memory too.
        let left = resident().saturating_sub(before);
        limit_memory(usize::MAX);
        assert!(left < ROUND * 3 / 2, "{} MiB are kept", left >> 20);
        assert!(peak < ROUND * 7 / 4, "{} MiB while a size grew", peak >> 20);
    }

    #[test]
    fn a_thread_that_only_drops_feeds_the_one_that_only_allocates() {
        let before = mapped_bytes();
        let (send, receive) = std::sync::mpsc::sync_channel::<AppendBuf>(64);
        let dropper = std::thread::spawn(move || receive.into_iter().count());
        let total = 100_000;
        for _ in 0..total {
            send.send(AppendBuf::with_capacity(BLOCK)).unwrap();
        }
        drop(send);
        assert_eq!(dropper.join().unwrap(), total);
        // 400 MB went through; other tests of this process map some memory meanwhile.
        assert!(
            mapped_bytes() < before + (200 << 20),
            "{}",
            mapped_bytes() - before
        );
    }
}
