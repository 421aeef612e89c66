//! Aligned, pooled, reference-counted buffers that the ring can own until a completion.
//!
//! An [`AppendBuf`] is the only writer of its memory and writes only beyond its length; a [`BufSlice`] sees only bytes
//! below the length at the time it was made. So a slice never changes, and may be in flight while its buffer grows.
//! Memory is block-aligned unless it is [small](AppendBuf::small), always initialised, and recycled when the last view of it is dropped.

#![allow(unsafe_code)]

mod pool;

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::cell::Cell;
use std::fmt;
use std::ops::{Deref, Range};
use std::panic::RefUnwindSafe;
use std::ptr::NonNull;
use std::sync::Arc;

use crate::limits::BLOCK;
pub(crate) use pool::MemoryShare;
#[doc(hidden)]
pub use pool::THREAD_CACHE_BYTES;
pub use pool::{limit_memory, mapped_bytes};

pub(crate) const CACHE_LINE: usize = 64;
/// A buffer that small slices share. Any one of them keeps all of it alive.
const SHARED_BYTES: usize = 16 << 10;

/// A block-aligned allocation from the pool, one of less than a block from the heap, or memory that is lent.
struct Memory {
    start: NonNull<u8>,
    capacity: usize,
    loan: Option<Box<dyn Send + Sync + RefUnwindSafe>>,
}

// SAFETY: `Memory` is a plain owned allocation. `AppendBuf` and `BufSlice` control access to it, and the writer's range
// never overlaps a reader's.
unsafe impl Send for Memory {}
// SAFETY: as above; shared readers see only bytes that are no longer written.
unsafe impl Sync for Memory {}

impl Memory {
    fn new(capacity: usize) -> Memory {
        let capacity = pool::capacity_for(capacity);
        Memory {
            start: pool::take(capacity),
            capacity,
            loan: None,
        }
    }

    fn small(capacity: usize) -> Memory {
        assert!((1..BLOCK).contains(&capacity), "less than a block");
        let layout = heap_layout(capacity);
        // SAFETY: the size is not zero.
        let start = NonNull::new(unsafe { alloc_zeroed(layout) });
        Memory {
            start: start.unwrap_or_else(|| handle_alloc_error(layout)),
            capacity,
            loan: None,
        }
    }
}

fn heap_layout(capacity: usize) -> Layout {
    Layout::array::<u8>(capacity).expect("less than a block")
}

impl Drop for Memory {
    fn drop(&mut self) {
        match self.capacity {
            _ if self.loan.is_some() => {}
            // SAFETY: only `Memory::small` gives such a capacity, and it allocates with this layout.
            ..BLOCK => unsafe { dealloc(self.start.as_ptr(), heap_layout(self.capacity)) },
            _ => pool::give(self.start, self.capacity),
        }
    }
}

/// A buffer that grows by appending, within a capacity fixed at creation.
pub struct AppendBuf {
    memory: Arc<Memory>,
    len: usize,
}

impl AppendBuf {
    /// An empty buffer for at least `capacity` bytes, block-aligned; up to 64 MiB the capacity is a power of two.
    #[must_use]
    pub fn with_capacity(capacity: usize) -> AppendBuf {
        AppendBuf {
            memory: Arc::new(Memory::new(capacity)),
            len: 0,
        }
    }

    /// An empty buffer for less than a block. It is not aligned, so its bytes must be copied for direct I/O.
    pub(crate) fn small(capacity: usize) -> AppendBuf {
        AppendBuf {
            memory: Arc::new(Memory::small(capacity)),
            len: 0,
        }
    }

    /// A view of `len` zeros.
    pub(crate) fn zeros(len: usize) -> BufSlice {
        let mut zeros = AppendBuf::with_capacity(len);
        zeros.append_zeros(len);
        zeros.freeze()
    }

    /// Bytes written.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether nothing is written yet.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Bytes the buffer can hold.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.memory.capacity
    }

    /// Bytes that still fit.
    #[must_use]
    #[inline]
    pub fn remaining(&self) -> usize {
        self.memory.capacity - self.len
    }

    /// Appends `bytes`.
    ///
    /// # Panics
    /// When they do not fit.
    #[inline]
    pub fn append(&mut self, bytes: &[u8]) {
        self.spare()[..bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    /// Appends both parts, and returns a view of them.
    #[inline(always)]
    pub(crate) fn append_viewed<const N: usize>(&mut self, head: &[u8; N], rest: &[u8]) -> BufSlice {
        // First, because an atomic operation waits for all earlier stores, and those of the copy miss the cache.
        let mut view = self.slice(self.len..self.len);
        view.len = N + rest.len();
        let (to_head, to_rest) = self.spare()[..view.len].split_at_mut(N);
        to_head.copy_from_slice(head);
        to_rest.copy_from_slice(rest);
        self.len += view.len;
        view
    }

    /// Appends `count` zero bytes.
    ///
    /// # Panics
    /// When they do not fit.
    #[inline]
    pub fn append_zeros(&mut self, count: usize) {
        self.spare()[..count].fill(0);
        self.len += count;
    }

    /// The unwritten capacity. Fill it in place, then call [`AppendBuf::advance`].
    #[inline]
    pub fn spare(&mut self) -> &mut [u8] {
        // SAFETY: the range len..capacity lies in the allocation and is initialised; no `BufSlice` covers bytes at
        // or above `len`, and `self` is the only writer (not Clone, `&mut self`).
        unsafe {
            std::slice::from_raw_parts_mut(
                self.memory.start.as_ptr().add(self.len),
                self.memory.capacity - self.len,
            )
        }
    }

    /// Extends the length by `count` bytes that were written through [`AppendBuf::spare`].
    ///
    /// # Panics
    /// When `count` exceeds the remaining capacity.
    #[inline]
    pub fn advance(&mut self, count: usize) {
        assert!(count <= self.remaining(), "advance within the capacity");
        self.len += count;
    }

    /// An immutable view of `range`.
    ///
    /// # Panics
    /// When the range ends beyond the length.
    #[must_use]
    #[inline]
    pub fn slice(&self, range: Range<usize>) -> BufSlice {
        assert!(
            range.start <= range.end && range.end <= self.len,
            "slice within the written bytes"
        );
        BufSlice {
            memory: Some(Arc::clone(&self.memory)),
            start: self.memory.start.as_ptr().wrapping_add(range.start),
            len: range.len(),
        }
    }

    /// The whole buffer as an immutable view.
    #[must_use]
    pub fn freeze(self) -> BufSlice {
        let len = self.len;
        BufSlice {
            start: self.memory.start.as_ptr(),
            memory: Some(self.memory),
            len,
        }
    }

    /// Empties the buffer, unless a slice of it exists. The memory keeps its contents.
    pub(crate) fn try_clear(&mut self) -> bool {
        let is_unshared = Arc::get_mut(&mut self.memory).is_some();
        if is_unshared {
            self.len = 0;
        }
        is_unshared
    }

    /// Overwrites bytes already written, for headers whose content is known last.
    ///
    /// # Panics
    /// When a slice of this buffer exists (it would see its bytes change) or the range is out of bounds.
    pub(crate) fn patch(&mut self, at: usize, bytes: &[u8]) {
        assert!(
            Arc::get_mut(&mut self.memory).is_some(),
            "patch only while nobody looks"
        );
        assert!(at + bytes.len() <= self.len, "patch within the written bytes");
        // SAFETY: the range lies in the allocation and, as just asserted, no other reference to it exists.
        let target =
            unsafe { std::slice::from_raw_parts_mut(self.memory.start.as_ptr().add(at), bytes.len()) };
        target.copy_from_slice(bytes);
    }
}

impl Deref for AppendBuf {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: bytes below `len` are initialised and change only through `patch`, which takes `&mut self`.
        unsafe { std::slice::from_raw_parts(self.memory.start.as_ptr(), self.len) }
    }
}

impl fmt::Debug for AppendBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AppendBuf({} of {})", self.len, self.memory.capacity)
    }
}

/// An immutable, cheaply cloned view of bytes in an aligned buffer.
#[derive(Clone)]
pub struct BufSlice {
    memory: Option<Arc<Memory>>,
    /// Points into `memory`, so that a read need not load the cache line of the reference count. Never null.
    start: *const u8,
    len: usize,
}

// SAFETY: `start` is only used to read immutable bytes of `memory`, which is `Send` and `Sync`.
unsafe impl Send for BufSlice {}
// SAFETY: as above.
unsafe impl Sync for BufSlice {}

impl Default for BufSlice {
    #[inline]
    fn default() -> BufSlice {
        BufSlice {
            memory: None,
            start: std::ptr::without_provenance(BLOCK),
            len: 0,
        }
    }
}

impl BufSlice {
    /// An empty slice.
    #[must_use]
    pub fn empty() -> BufSlice {
        BufSlice::default()
    }

    /// A copy of `bytes` in a buffer of its own.
    #[must_use]
    pub fn copy_of(bytes: &[u8]) -> BufSlice {
        if bytes.is_empty() {
            return BufSlice::empty();
        }
        let mut buf = AppendBuf::with_capacity(bytes.len());
        buf.append(bytes);
        buf.freeze()
    }

    /// A view of `len` new bytes, all of which `fill` must write. Small ones share a buffer with the thread's earlier ones.
    pub(crate) fn filled(len: usize, fill: impl FnOnce(&mut [u8])) -> BufSlice {
        thread_local!(static SHARED: Cell<Option<AppendBuf>> = const { Cell::new(None) });
        let is_small = len <= BLOCK / 2;
        // The thread-local is unavailable only while its thread exits.
        let shared = is_small.then(|| SHARED.try_with(Cell::take).ok()?).flatten();
        let mut buf = shared
            .filter(|buf| len <= buf.remaining())
            .unwrap_or_else(|| AppendBuf::with_capacity(if is_small { SHARED_BYTES } else { len }));
        let start = buf.len();
        fill(&mut buf.spare()[..len]);
        buf.advance(len);
        let view = buf.slice(start..start + len);
        if is_small {
            let _ = SHARED.try_with(|shared| shared.set(Some(buf)));
        }
        view
    }

    /// A view of memory that another owns. A socket may refer to its pages instead of copying them, even after the loan.
    ///
    /// # Safety
    /// The `len` bytes at `start` are initialised, and do not change until `loan` is dropped.
    pub(super) unsafe fn lent(
        start: NonNull<u8>,
        len: usize,
        loan: Box<dyn Send + Sync + RefUnwindSafe>,
    ) -> BufSlice {
        let memory = Memory {
            start,
            capacity: len,
            loan: Some(loan),
        };
        BufSlice {
            memory: Some(Arc::new(memory)),
            start: start.as_ptr(),
            len,
        }
    }

    pub(super) fn is_lent(&self) -> bool {
        self.memory.as_ref().is_some_and(|it| it.loan.is_some())
    }

    /// The offset of the first byte within its block of memory.
    pub(crate) fn block_offset(&self) -> usize {
        self.start.addr() % BLOCK
    }

    /// Extends this view over `next`, if that continues it in the same buffer.
    pub(crate) fn try_join(&mut self, next: &BufSlice) -> bool {
        let continues = matches!((&self.memory, &next.memory), (Some(a), Some(b)) if Arc::ptr_eq(a, b))
            && self.start.wrapping_add(self.len) == next.start;
        if continues {
            self.len += next.len;
        }
        continues
    }

    /// A view of `range` within this view.
    ///
    /// # Panics
    /// When the range is out of bounds.
    #[must_use]
    #[inline]
    pub fn slice(&self, range: Range<usize>) -> BufSlice {
        assert!(
            range.start <= range.end && range.end <= self.len,
            "slice within the view"
        );
        BufSlice {
            memory: self.memory.clone(),
            start: self.start.wrapping_add(range.start),
            len: range.len(),
        }
    }
}

impl Deref for BufSlice {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: a view without memory is empty. Any other keeps its memory alive. Its range was below the length of the
        // only writer when it was made, and that writer never writes there again (`patch` panics while a view exists).
        unsafe { std::slice::from_raw_parts(self.start, self.len) }
    }
}

impl fmt::Debug for BufSlice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BufSlice({} bytes)", self.len)
    }
}

/// Starts to load the first of `bytes` into the processor's cache. Its own prefetcher follows only a few streams, not the
/// tails of a hundred partitions.
#[inline(always)]
pub(crate) fn prefetch(bytes: &[u8]) {
    const MAX_LINES: usize = 8;
    for line in (0..MAX_LINES).map_while(|index| bytes.get(index * CACHE_LINE)) {
        prefetch_line(line);
    }
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn prefetch_line(byte: &u8) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: every x86-64 processor has SSE, and a prefetch changes no memory.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(std::ptr::from_ref(byte).cast()) };
}

#[cfg(not(target_arch = "x86_64"))]
fn prefetch_line(_: &u8) {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slice_keeps_its_bytes_while_the_buffer_grows() {
        let mut buf = AppendBuf::with_capacity(10);
        assert_eq!(buf.capacity(), BLOCK);
        buf.append(b"hello");
        let early = buf.slice(1..5);
        buf.append(b" world");
        buf.append_zeros(2);
        assert_eq!(&*early, b"ello");
        assert_eq!(&*buf, b"hello world\0\0");
        assert_eq!(&*early.slice(1..3), b"ll");
        assert_eq!(buf.as_ptr() as usize % BLOCK, 0);
    }

    #[test]
    #[should_panic(expected = "patch only while nobody looks")]
    fn a_patch_under_a_living_slice_is_refused() {
        let mut buf = AppendBuf::with_capacity(10);
        buf.append(b"abc");
        let _slice = buf.slice(0..1);
        buf.patch(0, b"x");
    }
}
