//! Record batches, indexes, leader epochs, producer state and identity files: their bytes and their rules. No I/O.

pub mod batch;
pub(crate) mod codec;
pub(crate) mod crc;
pub mod epochs;
pub mod index;
pub mod meta;
pub mod producers;
pub mod remote_span;
pub mod transactions;
