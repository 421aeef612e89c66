//! Stamps name a state of the cluster's metadata. A broker whose stamp etcd does not know proves that etcd was restored.

use serde::{Deserialize, Serialize};

/// The metadata as of one controller write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The controller epoch. A restored etcd issues the same epochs again.
    pub epoch: u32,
    /// Tells terms with the same epoch apart; 0 if none was stored.
    pub term: u64,
    /// etcd's revision; 0 for metadata that never was in etcd.
    pub revision: u64,
}

/// One controller's time in office.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Term {
    pub(crate) epoch: u32,
    /// The wall clock at its start.
    pub(crate) id: u64,
}

impl Stamp {
    /// `None` unless a controller has named its term.
    pub(crate) fn term(self) -> Option<Term> {
        let (epoch, id) = (self.epoch, self.term);
        (id != 0).then_some(Term { epoch, id })
    }

    /// Orders the stamps of one history.
    pub(crate) fn position(self) -> (u32, u64) {
        (self.epoch, self.revision)
    }

    /// Whether the stamp marks metadata that `--recover-metadata` found in a data directory.
    pub(crate) fn is_import(self) -> bool {
        self.term != 0 && self.revision == 0
    }
}

/// What the controller adds to every metadata update.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// See [`Stamp::term`].
    pub(crate) term: u64,
    /// Brokers that have not been heard since the metadata was restored.
    pub(crate) unreconciled: u32,
}
