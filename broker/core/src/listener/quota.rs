//! `max.connections`, counted over all shards: the kernel and clients do not spread connections evenly.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ringfence_protocol::Protocol;

/// A limit on open connections. Clones share the count.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionQuota {
    max: usize,
    /// Stays in force for the native listener, so that a lower limit locks out neither brokers nor the operator.
    at_start: usize,
    open: Arc<AtomicUsize>,
}

/// Counts as one connection until it is dropped.
#[derive(Debug)]
pub(super) struct Permit(Arc<AtomicUsize>);

impl ConnectionQuota {
    pub(crate) fn new(max: usize) -> ConnectionQuota {
        ConnectionQuota {
            max,
            at_start: max,
            open: Arc::default(),
        }
    }

    pub(super) fn set_max(&mut self, max: usize) {
        self.max = max;
    }

    pub(super) fn limit(&self, protocol: Protocol) -> usize {
        match protocol {
            // Applications that leak connections must leave some to other brokers.
            Protocol::Kafka => self.max - self.max / 8,
            Protocol::Native => self.max.max(self.at_start),
        }
    }

    pub(super) fn acquire(&self, protocol: Protocol) -> Option<Permit> {
        let before = self.open.fetch_add(1, Ordering::Relaxed);
        let permit = Permit(Arc::clone(&self.open));
        (before < self.limit(protocol)).then_some(permit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
