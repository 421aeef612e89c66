//! Counts the memory of the writes that the store has not taken yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// About the memory of a call and its result, without the batch.
const CALL_BYTES: usize = 256;

#[derive(Debug, Clone)]
pub(super) struct Backlog {
    bytes: Arc<AtomicUsize>,
    limit: usize,
}

/// One append's share, which ends when this is dropped.
#[derive(Debug)]
pub(super) struct Charge {
    total: Arc<AtomicUsize>,
    bytes: usize,
}

impl Backlog {
    pub(super) fn new(limit: usize) -> Backlog {
        Backlog {
            bytes: Arc::default(),
            limit,
        }
    }

    pub(super) fn charge(&self, batch_bytes: usize) -> Charge {
        let bytes = batch_bytes + CALL_BYTES;
        self.bytes.fetch_add(bytes, Relaxed);
        Charge {
            total: Arc::clone(&self.bytes),
            bytes,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes() >= self.limit
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Relaxed);
    }
}
