//! Planning of extents: batches that are written once, directly to their segments, instead of through the journal.
//!
//! [`policy`] chooses the path of each batch from what [`costs`] has measured, and [`queue`] merges and orders the writes. Neither
//! does I/O; [`crate::store::extent`] issues the writes and keeps the journal records in order.

pub(crate) mod costs;
pub(crate) mod policy;
pub(crate) mod queue;
#[cfg(test)]
mod tests;
