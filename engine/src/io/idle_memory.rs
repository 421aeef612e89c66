//! Memory that the kernel takes back whenever it needs it, like the page cache.
//!
//! Its pages are marked with `MADV_FREE`. They count as available, are never swapped, and read as zeros once they are reclaimed.
//! A thread that runs only on idle CPUs fills them, so that no shard waits for a page fault or spends time on the copy.
//! They are small pages: in a virtual machine the first touch of a huge one can hold a CPU for milliseconds.

#![allow(unsafe_code)]

use std::fmt::Debug;
use std::io;
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use super::buf::BufSlice;
use super::probe::page_size;

/// Pages are marked once so many bytes are written, because each call interrupts the other threads.
const MARK_BYTES: usize = 4 << 20;
/// Beside producers, the thread sleeps after working this long. Its priority does not count against the threads of other
/// control groups, such as the kernel's workers that complete a journal write.
const BURST: Duration = Duration::from_micros(100);
const STEP_BYTES: usize = 16 << 10;

/// Slices to copy, one after the other.
#[derive(Debug)]
pub struct Write {
    pub(crate) at: usize,
    pub(crate) slices: Vec<BufSlice>,
    pub(crate) is_beside_producers: bool,
}

impl Write {
    pub(crate) fn range(&self) -> Range<usize> {
        self.at..self.at + self.slices.iter().map(|it| it.len()).sum::<usize>()
    }
}

/// A range of memory in which any byte may turn to zero at any time.
pub trait IdleMemory: Debug + Send {
    fn capacity(&self) -> usize;

    /// Starts a write. Writes complete in order.
    fn write(&mut self, write: Write);

    /// The bytes of all completed writes.
    fn completed_bytes(&mut self) -> u64;

    /// No write to this range may be in progress.
    fn read(&mut self, at: usize, out: &mut [u8]);
}

#[derive(Debug)]
struct Mapping {
    start: NonNull<u8>,
    len: usize,
    completed: AtomicU64,
}

// SAFETY: it owns its memory, to which no reference is ever made. `LazyPages` keeps reads apart from writes.
unsafe impl Send for Mapping {}
// SAFETY: as above.
unsafe impl Sync for Mapping {}

impl Mapping {
    fn new(len: usize) -> io::Result<Mapping> {
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: an anonymous mapping at an address of the kernel's choice touches no other memory.
        let raw = unsafe { libc::mmap(std::ptr::null_mut(), len, protection, flags, -1, 0) };
        let start = NonNull::new(raw.cast()).filter(|_| raw != libc::MAP_FAILED);
        let mapping = Mapping {
            start: start.ok_or_else(io::Error::last_os_error)?,
            len,
            completed: AtomicU64::new(0),
        };
        mapping.advise(0..len, libc::MADV_FREE)?;
        mapping.advise(0..len, libc::MADV_DONTDUMP)?;
        // khugepaged would join marked pages into huge ones that it cannot reclaim. This fails only where there are none.
        _ = mapping.advise(0..len, libc::MADV_NOHUGEPAGE);
        Ok(mapping)
    }

    fn address(&self, range: &Range<usize>) -> *mut u8 {
        assert!(
            range.start <= range.end && range.end <= self.len,
            "within the mapping"
        );
        self.start.as_ptr().wrapping_add(range.start)
    }

    /// For all pages that the range touches.
    fn advise(&self, range: Range<usize>, advice: i32) -> io::Result<()> {
        let pages = range.start / page_size() * page_size()..range.end;
        // SAFETY: the range lies in the mapping, whose users expect any of its bytes to turn to zero.
        match unsafe { libc::madvise(self.address(&pages).cast(), pages.len(), advice) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this is its last owner.
        unsafe { libc::munmap(self.start.as_ptr().cast(), self.len) };
    }
}

/// The kernel's [`IdleMemory`].
#[derive(Debug)]
pub struct LazyPages {
    mapping: Arc<Mapping>,
    writes: Sender<Write>,
}

impl LazyPages {
    /// Its thread inherits the caller's cores.
    ///
    /// # Errors
    /// When the kernel refuses the mapping or the thread.
    pub fn new(capacity: usize) -> io::Result<LazyPages> {
        let (mapping, (writes, queue)) = (Arc::new(Mapping::new(capacity)?), channel());
        let filler = Filler {
            mapping: Arc::clone(&mapping),
            unmarked: Vec::new(),
            awake_since: Instant::now(),
        };
        let thread = std::thread::Builder::new().name("cache".to_owned());
        thread.spawn(move || {
            if let Err(error) = filler.run(&queue) {
                // No further write completes, so the cache stops growing.
                tracing::warn!(%error, "cannot offer the cache's memory to the kernel; nothing more is cached");
            }
        })?;
        Ok(LazyPages { mapping, writes })
    }
}

/// The thread's side of [`LazyPages`].
struct Filler {
    mapping: Arc<Mapping>,
    /// Written, and not yet reclaimable.
    unmarked: Vec<Range<usize>>,
    awake_since: Instant,
}

impl Filler {
    fn run(mut self, writes: &Receiver<Write>) -> io::Result<()> {
        // SAFETY: zeros are a valid parameter, which is read only during the call.
        unsafe { libc::sched_setscheduler(0, libc::SCHED_IDLE, &std::mem::zeroed::<libc::sched_param>()) };
        for write in writes {
            let range = write.range();
            self.copy(write);
            (self.mapping.completed).fetch_add(range.len() as u64, Ordering::Release);
            self.mark(range)?;
        }
        Ok(())
    }

    fn copy(&mut self, write: Write) {
        if !write.is_beside_producers {
            // One call is cheaper than a fault for each page, but cannot pause. It needs Linux 5.14.
            _ = self.mapping.advise(write.range(), libc::MADV_POPULATE_WRITE);
        }
        let mut target = self.mapping.address(&write.range());
        for step in write.slices.iter().flat_map(|it| it.chunks(STEP_BYTES)) {
            // SAFETY: the steps together fill the range, which lies in the mapping, and which is not read until it is complete.
            unsafe { target.copy_from_nonoverlapping(step.as_ptr(), step.len()) };
            target = target.wrapping_add(step.len());
            if write.is_beside_producers && self.awake_since.elapsed() >= BURST {
                std::thread::sleep(Duration::from_nanos(1));
                self.awake_since = Instant::now();
            }
        }
    }

    fn mark(&mut self, written: Range<usize>) -> io::Result<()> {
        match self.unmarked.iter_mut().find(|it| it.end == written.start) {
            Some(before) => before.end = written.end,
            None => self.unmarked.push(written),
        }
        if self.unmarked.iter().map(Range::len).sum::<usize>() < MARK_BYTES {
            return Ok(());
        }
        let mut ranges = self.unmarked.drain(..);
        ranges.try_for_each(|it| self.mapping.advise(it, libc::MADV_FREE))
    }
}

impl IdleMemory for LazyPages {
    fn capacity(&self) -> usize {
        self.mapping.len
    }

    fn write(&mut self, write: Write) {
        _ = self.writes.send(write);
    }

    fn completed_bytes(&mut self) -> u64 {
        self.mapping.completed.load(Ordering::Acquire)
    }

    fn read(&mut self, at: usize, out: &mut [u8]) {
        let source = self.mapping.address(&(at..at + out.len()));
        // SAFETY: the range lies in the mapping, and no write to it is in progress. Only this copy is used, so a page that the
        // kernel replaces meanwhile cannot change bytes that have been checked.
        unsafe { source.copy_to_nonoverlapping(out.as_mut_ptr(), out.len()) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_can_be_read_until_the_kernel_reclaims_it_without_swap() {
        let (mut pages, bytes) = (LazyPages::new(2 * MARK_BYTES).unwrap(), vec![7; MARK_BYTES]);
        let write = |at, parts: &[&[u8]]| Write {
            at,
            slices: parts.iter().map(|it| BufSlice::copy_of(it)).collect(),
            is_beside_producers: at > 0,
        };
        pages.write(write(100, &[&bytes, b"end"]));
        // It completes after the first is marked.
        pages.write(write(0, &[b"x"]));
        while pages.completed_bytes() < MARK_BYTES as u64 + 4 {
            std::thread::sleep(Duration::from_millis(1));
        }
        let mut end = [0; 5];
        pages.read(98 + MARK_BYTES, &mut end);
        assert_eq!(&end, b"\x07\x07end");

        pages
            .mapping
            .advise(0..2 * MARK_BYTES, libc::MADV_PAGEOUT)
            .unwrap();
        let mut left = bytes.clone();
        pages.read(100, &mut left);
        // A few pages may still be in a CPU's batch.
        assert!(left.iter().filter(|it| **it == 0).count() > MARK_BYTES / 2);
    }
}
