//! Memory that the kernel takes back whenever it needs it, like the page cache.

mod pages;
pub(super) mod witness;

use std::fmt::Debug;
use std::ops::Range;

use super::buf::BufSlice;
pub use pages::LazyPages;

/// Slices to copy, one after the other.
#[derive(Debug)]
pub struct Write {
    /// The start of a page. What follows the slices in their last page is lost.
    pub(crate) at: usize,
    pub(crate) slices: Vec<BufSlice>,
    /// The copy pauses often, for the sake of producers that wait for each write.
    pub(crate) is_paced: bool,
}

impl Write {
    pub(crate) fn range(&self) -> Range<usize> {
        self.at..self.at + self.slices.iter().map(|it| it.len()).sum::<usize>()
    }
}

/// A range of memory in which any page may be lost at any time, unless it is lent.
pub trait IdleMemory: Debug + Send {
    fn capacity(&self) -> usize;

    fn page_bytes(&self) -> usize;

    /// Starts a write to pages that are not lent. Writes complete in order.
    fn write(&mut self, write: Write);

    /// The bytes of all completed writes.
    fn completed_bytes(&mut self) -> u64;

    /// A view of what a completed write has put there, unless a page of it is lost. Its pages are lent while it exists.
    fn lend(&mut self, range: Range<usize>) -> Option<BufSlice>;

    /// Whether any page of the range is lent.
    fn is_lent(&mut self, range: Range<usize>) -> bool;

    /// Lets the kernel reclaim the pages whose views are gone.
    fn end_loans(&mut self);
}
