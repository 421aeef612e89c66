//! The kernel's [`IdleMemory`].
//!
//! Its pages are marked with `MADV_FREE`. They count as available, are never swapped, and read as zeros once they are reclaimed.
//! A write to a page removes its mark, which is how a page is kept while it is lent. The kernel makes that write: to touch each page
//! from here would cost more than to send it.
//! A thread of their own fills them, so that no shard waits for a page fault or spends time on the copy.
//! They are small pages: in a virtual machine the first touch of a huge one can hold a CPU for milliseconds.

#![allow(unsafe_code)]

use std::io;
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use super::witness::Witness;
use super::{IdleMemory, Write};
use crate::io::buf::BufSlice;
use crate::io::probe::page_size;
use crate::io::threads::Policy;

/// Pages are marked once so many bytes are written, or after a pause, because each call interrupts the other threads.
const MARK_BYTES: usize = 4 << 20;
const MARK_PAUSE: Duration = Duration::from_millis(2);
/// A paced copy sleeps after working this long, which leaves its CPU to shards and to the kernel's workers that complete a journal write.
const BURST: Duration = Duration::from_micros(100);
const STEP_BYTES: usize = 16 << 10;

/// The pages, followed by a [`Witness`] for each, which is never marked.
#[derive(Debug)]
struct Mapping {
    start: NonNull<u8>,
    pages: usize,
    page_bytes: usize,
    completed: AtomicU64,
}

// SAFETY: it owns its memory. `LazyPages` keeps reads apart from writes.
unsafe impl Send for Mapping {}
// SAFETY: as above.
unsafe impl Sync for Mapping {}

impl Mapping {
    fn new(capacity: usize) -> io::Result<Mapping> {
        let (page_bytes, protection) = (page_size(), libc::PROT_READ | libc::PROT_WRITE);
        let pages = capacity / page_bytes;
        let len = pages * (page_bytes + size_of::<Witness>());
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: an anonymous mapping at an address of the kernel's choice touches no other memory.
        let raw = unsafe { libc::mmap(std::ptr::null_mut(), len, protection, flags, -1, 0) };
        let start = NonNull::new(raw.cast()).filter(|_| raw != libc::MAP_FAILED);
        let mapping = Mapping {
            start: start.ok_or_else(io::Error::last_os_error)?,
            pages,
            page_bytes,
            completed: AtomicU64::new(0),
        };
        mapping.advise(0..pages, libc::MADV_FREE)?;
        mapping.advise(0..pages, libc::MADV_DONTDUMP)?;
        // khugepaged would join marked pages into huge ones that it cannot reclaim. This fails only where there are none.
        _ = mapping.advise(0..pages, libc::MADV_NOHUGEPAGE);
        Ok(mapping)
    }

    /// The numbers of the pages that these bytes touch.
    fn pages_of(&self, bytes: &Range<usize>) -> Range<usize> {
        let pages = bytes.start / self.page_bytes..bytes.end.div_ceil(self.page_bytes);
        assert!(
            bytes.start <= bytes.end && pages.end <= self.pages,
            "within the mapping"
        );
        pages
    }

    fn address(&self, page: usize) -> *mut u8 {
        self.start.as_ptr().wrapping_add(page * self.page_bytes)
    }

    fn witness(&self, page: usize) -> *mut Witness {
        self.address(self.pages).cast::<Witness>().wrapping_add(page)
    }

    /// # Safety
    /// The page lies in the mapping, is not marked, and is not written while the result exists.
    unsafe fn page(&self, page: usize) -> &[u8] {
        // SAFETY: as required of the caller.
        unsafe { std::slice::from_raw_parts(self.address(page), self.page_bytes) }
    }

    /// Removes the pages' marks, and makes them count as used. Returns whether that took a page fault, as each reclaimed one does.
    fn populate(&self, pages: Range<usize>) -> io::Result<bool> {
        let before = page_faults()?;
        self.advise(pages, libc::MADV_POPULATE_WRITE)?;
        Ok(page_faults()? != before)
    }

    /// None of the pages may be lent if the advice can discard them.
    fn advise(&self, pages: Range<usize>, advice: i32) -> io::Result<()> {
        assert!(pages.end <= self.pages, "within the mapping");
        let (start, len) = (self.address(pages.start), pages.len() * self.page_bytes);
        // SAFETY: the pages lie in the mapping, and nothing refers to those that may change.
        match unsafe { libc::madvise(start.cast(), len, advice) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

/// Those of the calling thread.
fn page_faults() -> io::Result<libc::c_long> {
    // SAFETY: zeros are a valid `rusage`, which lives across the call.
    let (status, usage) = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        (libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage), usage)
    };
    match status {
        0 => Ok(usage.ru_minflt.wrapping_add(usage.ru_majflt)),
        _ => Err(io::Error::last_os_error()),
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        let len = self.pages * (self.page_bytes + size_of::<Witness>());
        // SAFETY: this is its last owner.
        unsafe { libc::munmap(self.start.as_ptr().cast(), len) };
    }
}

/// Ends when the last view of its pages is dropped, on any thread.
struct Loan {
    _mapping: Arc<Mapping>,
    pages: Range<usize>,
    ended: Sender<Range<usize>>,
}

impl Drop for Loan {
    fn drop(&mut self) {
        _ = self.ended.send(self.pages.clone());
    }
}

/// A write, and whether it needs new pages. A socket may refer to a page long after its loan has ended.
type Job = (Write, bool);

/// The kernel's [`IdleMemory`].
#[derive(Debug)]
pub struct LazyPages {
    mapping: Arc<Mapping>,
    jobs: Sender<Job>,
    /// The number of each page's loans.
    loans: Vec<u32>,
    /// Since each was written. A page that is found lost has been replaced, and takes no further fault.
    was_lent: Vec<bool>,
    is_lost: Vec<bool>,
    ended: (Sender<Range<usize>>, Receiver<Range<usize>>),
}

impl LazyPages {
    /// Its thread inherits the caller's cores.
    ///
    /// # Errors
    /// When the kernel refuses the mapping or the thread.
    pub fn new(capacity: usize) -> io::Result<LazyPages> {
        let (mapping, (jobs, queue)) = (Arc::new(Mapping::new(capacity)?), channel());
        if mapping.pages > 0 && !mapping.populate(0..1)? {
            return Err(io::Error::other("this kernel does not count page faults"));
        }
        let filler = Filler {
            mapping: Arc::clone(&mapping),
            unmarked: Vec::new(),
            unmarked_bytes: 0,
            awake_since: Instant::now(),
        };
        let thread = std::thread::Builder::new().name("cache".to_owned());
        thread.spawn(move || {
            if let Err(error) = filler.run(&queue) {
                // No further write completes, so the cache stops growing.
                tracing::warn!(%error, "cannot offer the cache's memory to the kernel; nothing more is cached");
            }
        })?;
        Ok(LazyPages {
            jobs,
            loans: vec![0; mapping.pages],
            was_lent: vec![false; mapping.pages],
            is_lost: vec![false; mapping.pages],
            ended: channel(),
            mapping,
        })
    }

    /// Counts a loan of pages whose write has completed. Returns whether they are intact.
    fn hold(&mut self, pages: Range<usize>) -> bool {
        self.loans[pages.clone()].iter_mut().for_each(|it| *it += 1);
        self.was_lent[pages.clone()].fill(true);
        match self.mapping.populate(pages.clone()) {
            Ok(false) => {}
            // A page that the kernel is moving also takes a fault.
            Ok(true) => pages.clone().for_each(|page| {
                // SAFETY: a page with a loan is neither marked nor written. Its witness was stored before its write completed.
                let is_intact = unsafe { (*self.mapping.witness(page)).confirms(self.mapping.page(page)) };
                self.is_lost[page] |= !is_intact;
            }),
            Err(_) => self.is_lost[pages.clone()].fill(true),
        }
        !self.is_lost[pages].contains(&true)
    }

    fn release(&mut self, pages: Range<usize>) {
        let (mut start, loans) = (pages.start, &mut self.loans[pages]);
        loans.iter_mut().for_each(|it| *it -= 1);
        for run in loans.chunk_by(|a, b| (*a == 0) == (*b == 0)) {
            if run[0] == 0 {
                // It has worked for these pages before.
                _ = self.mapping.advise(start..start + run.len(), libc::MADV_FREE);
            }
            start += run.len();
        }
    }
}

impl IdleMemory for LazyPages {
    fn capacity(&self) -> usize {
        self.mapping.pages * self.mapping.page_bytes
    }

    fn page_bytes(&self) -> usize {
        self.mapping.page_bytes
    }

    fn write(&mut self, write: Write) {
        assert!(write.at.is_multiple_of(self.page_bytes()) && !self.is_lent(write.range()));
        let pages = self.mapping.pages_of(&write.range());
        let needs_new_pages = self.was_lent[pages.clone()].contains(&true);
        if needs_new_pages {
            self.was_lent[pages.clone()].fill(false);
            self.is_lost[pages].fill(false);
        }
        _ = self.jobs.send((write, needs_new_pages));
    }

    fn completed_bytes(&mut self) -> u64 {
        self.mapping.completed.load(Ordering::Acquire)
    }

    fn lend(&mut self, range: Range<usize>) -> Option<BufSlice> {
        let pages = self.mapping.pages_of(&range);
        if !self.hold(pages.clone()) {
            self.release(pages);
            return None;
        }
        let loan = Loan {
            _mapping: Arc::clone(&self.mapping),
            pages,
            ended: self.ended.0.clone(),
        };
        // SAFETY: the range lies in the mapping. Until the loan ends, its pages exist and are neither marked nor written.
        Some(unsafe { BufSlice::lent(self.mapping.start.add(range.start), range.len(), Box::new(loan)) })
    }

    fn is_lent(&mut self, range: Range<usize>) -> bool {
        self.loans[self.mapping.pages_of(&range)].iter().any(|it| *it > 0)
    }

    fn end_loans(&mut self) {
        while let Ok(pages) = self.ended.1.try_recv() {
            self.release(pages);
        }
    }
}

/// The thread's side of [`LazyPages`]. It does not populate pages by a system call, which would hold a lock of the
/// address space for long.
struct Filler {
    mapping: Arc<Mapping>,
    /// The pages that are written and not yet reclaimable. Their writes complete when they are.
    unmarked: Vec<Range<usize>>,
    unmarked_bytes: usize,
    awake_since: Instant,
}

impl Filler {
    fn run(mut self, jobs: &Receiver<Job>) -> io::Result<()> {
        _ = Policy::Batch.apply();
        loop {
            let next = if self.unmarked.is_empty() {
                jobs.recv().map_err(RecvTimeoutError::from)
            } else {
                jobs.recv_timeout(MARK_PAUSE)
            };
            match next {
                Ok(job) => self.write(job)?,
                Err(RecvTimeoutError::Timeout) => self.mark()?,
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
        }
    }

    fn write(&mut self, (write, needs_new_pages): Job) -> io::Result<()> {
        let pages = self.mapping.pages_of(&write.range());
        if needs_new_pages {
            self.mapping.advise(pages.clone(), libc::MADV_DONTNEED)?;
        }
        self.unmarked_bytes += write.range().len();
        self.copy(write, pages.start);
        for page in pages.clone() {
            // SAFETY: the page has just been written. Nothing reads its witness before the write completes.
            unsafe { *self.mapping.witness(page) = Witness::of(self.mapping.page(page)) };
        }
        match self.unmarked.iter_mut().find(|it| it.end == pages.start) {
            Some(before) => before.end = pages.end,
            None => self.unmarked.push(pages),
        }
        if self.unmarked_bytes >= MARK_BYTES {
            self.mark()?;
        }
        Ok(())
    }

    fn copy(&mut self, write: Write, first_page: usize) {
        let mut target = self.mapping.address(first_page);
        for step in write.slices.iter().flat_map(|it| it.chunks(STEP_BYTES)) {
            // SAFETY: the steps together fill the write's range, which lies in the mapping and is not lent.
            unsafe { target.copy_from_nonoverlapping(step.as_ptr(), step.len()) };
            target = target.wrapping_add(step.len());
            if write.is_paced && self.awake_since.elapsed() >= BURST {
                std::thread::sleep(Duration::from_nanos(1));
                self.awake_since = Instant::now();
            }
        }
    }

    fn mark(&mut self) -> io::Result<()> {
        for pages in self.unmarked.drain(..) {
            self.mapping.advise(pages, libc::MADV_FREE)?;
        }
        let bytes = std::mem::take(&mut self.unmarked_bytes) as u64;
        self.mapping.completed.fetch_add(bytes, Ordering::Release);
        Ok(())
    }
}

#[cfg(test)]
impl LazyPages {
    /// Writes at the start, and waits for it.
    pub(in crate::io) fn store(&mut self, bytes: &[u8]) {
        let goal = self.completed_bytes() + bytes.len() as u64;
        self.write(Write {
            at: 0,
            slices: bytes.chunks(100_001).map(BufSlice::copy_of).collect(),
            is_paced: false,
        });
        while self.completed_bytes() < goal {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Like memory pressure, it takes only marked pages that nothing else refers to.
    pub(in crate::io) fn reclaim(&self) {
        let mapping = &self.mapping;
        mapping.advise(0..mapping.pages, libc::MADV_PAGEOUT).unwrap();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn the_kernel_reclaims_without_swap_all_but_what_is_lent() {
        let (mut pages, bytes) = (LazyPages::new(8 * MIB).unwrap(), vec![7; 4 * MIB]);
        pages.store(&bytes);
        let (first, second) = (pages.lend(100..2 * MIB), pages.lend(MIB..3 * MIB - 1));
        std::thread::scope(|scope| _ = scope.spawn(|| drop(first)));
        pages.end_loans();
        pages.reclaim();
        assert!(*second.clone().unwrap() == bytes[MIB..3 * MIB - 1]);
        let lent = [0, 1, 2, 3].map(|it| pages.is_lent(it * MIB..(it + 1) * MIB));
        assert_eq!(lent, [false, true, true, false]);
        assert!(pages.lend(0..MIB).is_none() && pages.lend(2 * MIB..4 * MIB).is_none());

        drop(second);
        pages.end_loans();
        assert!(!pages.is_lent(0..8 * MIB));
        pages.reclaim();
        assert!(pages.lend(MIB..2 * MIB).is_none());
    }

    #[test]
    fn a_lost_page_stays_lost_until_it_is_written() {
        let mut pages = LazyPages::new(8 * MIB).unwrap();
        pages.store(&vec![7; 4 * MIB]);
        pages.reclaim();
        for _ in 0..2 {
            assert!(pages.lend(0..MIB).is_none());
        }
        pages.store(&vec![8; MIB]);
        assert!(*pages.lend(0..MIB).unwrap() == *vec![8; MIB]);
    }

    #[test]
    fn a_view_outlives_the_cache() {
        let mut pages = LazyPages::new(MIB).unwrap();
        pages.store(b"record");
        let view = pages.lend(1..4).unwrap();
        drop(pages);
        assert_eq!(&*view, b"eco");
    }
}
