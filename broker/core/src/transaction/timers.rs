//! One deadline per transactional id: the timeout of its transaction, the record of its completion, or its expiry.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use crate::{MonoTime, Now};

#[derive(Debug, Default)]
pub(super) struct Timers {
    by_id: BTreeMap<Rc<str>, MonoTime>,
    by_time: BTreeSet<(MonoTime, Rc<str>)>,
}

impl Timers {
    pub(super) fn set(&mut self, id: &Rc<str>, deadline: Option<MonoTime>) {
        if let Some((id, old)) = self.by_id.remove_entry(id) {
            self.by_time.remove(&(old, id));
        }
        if let Some(deadline) = deadline {
            self.by_id.insert(Rc::clone(id), deadline);
            self.by_time.insert((deadline, Rc::clone(id)));
        }
    }

    #[cfg(any(test, feature = "sim"))]
    pub(super) fn is_set(&self, id: &str) -> bool {
        self.by_id.contains_key(id)
    }

    pub(super) fn next_wake(&self) -> Option<MonoTime> {
        self.by_time.first().map(|(at, _)| *at)
    }

    pub(super) fn pop_due(&mut self, now: Now) -> Option<Rc<str>> {
        let (_, id) = self
            .by_time
            .first()
            .filter(|(at, _)| *at <= now.instant())?
            .clone();
        self.set(&id, None);
        Some(id)
    }
}
