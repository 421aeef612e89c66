//! One deadline per transactional id: the timeout of its transaction, the record of its completion, or its expiry.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::types::Now;

#[derive(Debug, Default)]
pub(super) struct Timers {
    by_id: BTreeMap<String, u64>,
    by_time: BTreeSet<(u64, String)>,
}

impl Timers {
    pub(super) fn set(&mut self, id: &str, deadline: Option<u64>) {
        if let Some((id, old)) = self.by_id.remove_entry(id) {
            self.by_time.remove(&(old, id));
        }
        if let Some(deadline) = deadline {
            self.by_id.insert(id.to_owned(), deadline);
            self.by_time.insert((deadline, id.to_owned()));
        }
    }

    #[cfg(any(test, feature = "sim"))]
    pub(super) fn is_set(&self, id: &str) -> bool {
        self.by_id.contains_key(id)
    }

    pub(super) fn next_wake(&self) -> Option<u64> {
        self.by_time.first().map(|(at, _)| *at)
    }

    pub(super) fn pop_due(&mut self, now: Now) -> Option<String> {
        let (_, id) = self.by_time.first().filter(|(at, _)| *at <= now.mono)?.clone();
        self.set(&id, None);
        Some(id)
    }
}
