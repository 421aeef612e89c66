//! Planning of extents: *runs* of batches that are written once, directly to their segments, instead of through the journal.
//!
//! [`policy`] chooses the path of each batch from the [`load`] and the [`costs`] that are measured, and [`queue`] gathers the runs and
//! orders their writes. None of them does I/O; [`crate::store::write_path`] issues the writes.

mod costs;
mod load;
pub(crate) mod policy;
pub(crate) mod queue;
#[cfg(test)]
mod tests;
