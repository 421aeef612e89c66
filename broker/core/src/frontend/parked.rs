//! The calls that may wait a long time, by connection.

use std::collections::BTreeSet;

use ringfence_engine::io::ConnId;

#[derive(Debug, Default)]
pub(super) struct ParkedCalls {
    /// A fetch that finds its records in memory ends before the next one begins, and so never enters the tree.
    newest: Option<(ConnId, u64)>,
    older: BTreeSet<(ConnId, u64)>,
}

impl ParkedCalls {
    pub(super) fn len(&self) -> usize {
        self.older.len() + usize::from(self.newest.is_some())
    }

    #[inline]
    pub(super) fn insert(&mut self, conn: ConnId, call: u64) {
        if let Some(older) = self.newest.replace((conn, call)) {
            self.older.insert(older);
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, conn: ConnId, call: u64) {
        if self.newest.take_if(|newest| *newest == (conn, call)).is_none() {
            self.older.remove(&(conn, call));
        }
    }

    /// The calls of one connection, or of all.
    pub(super) fn of(&mut self, conn: Option<ConnId>) -> Vec<u64> {
        self.older.extend(self.newest.take());
        let range = match conn {
            Some(conn) => self.older.range((conn, 0)..=(conn, u64::MAX)),
            None => self.older.range(..),
        };
        range.map(|(_, call)| *call).collect()
    }
}
