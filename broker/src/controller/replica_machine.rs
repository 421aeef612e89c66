//! States of a replica on one broker, and which may follow which.
//!
//! Of a partition's replica the record tells the stage, and no change is written that takes one where it may not go. The replicas of a deleted
//! topic have no record: [`super::deletion`] moves them.

use crate::metadata::records::PartitionRecord;

/// How a copy stands in the eyes of the controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ReplicaStage {
    /// Not there yet, or deleted for good.
    NonExistent,
    /// Assigned just now.
    New,
    /// In sync.
    Online,
    /// Not in sync: it is behind, its broker is gone, or it was told to stop.
    Offline,
    /// Its broker was told to delete it.
    DeletionStarted,
    /// Its broker has deleted it, durably.
    DeletionSuccessful,
    /// It shall be deleted, but its broker is away.
    DeletionIneligible,
}

impl ReplicaStage {
    /// All of them.
    pub const ALL: [ReplicaStage; 7] = [
        ReplicaStage::NonExistent,
        ReplicaStage::New,
        ReplicaStage::Online,
        ReplicaStage::Offline,
        ReplicaStage::DeletionStarted,
        ReplicaStage::DeletionSuccessful,
        ReplicaStage::DeletionIneligible,
    ];

    /// The stage that a record gives the copy of a node.
    #[must_use]
    pub fn of(record: &PartitionRecord, node: u32) -> ReplicaStage {
        match record.replicas.contains(&node) {
            true if record.isr.contains(&node) => ReplicaStage::Online,
            true => ReplicaStage::Offline,
            false if record.dropping.contains(&node) => ReplicaStage::DeletionStarted,
            false => ReplicaStage::NonExistent,
        }
    }

    /// Whether one change of a record may take a copy from here to `next`. It may pass other stages, which are not written down.
    #[must_use]
    pub fn may_pass_to(self, next: ReplicaStage) -> bool {
        use ReplicaStage::{DeletionStarted, DeletionSuccessful, New, NonExistent, Offline, Online};
        let way: &[ReplicaStage] = match (self, next) {
            _ if self == next => &[],
            (NonExistent, Offline) => &[New, Offline],
            (Online, DeletionStarted) => &[Offline, DeletionStarted],
            (DeletionStarted, NonExistent) => &[DeletionSuccessful, NonExistent],
            // Wanted again: its broker ends the deletion first.
            (DeletionStarted, Offline) => &[DeletionSuccessful, NonExistent, New, Offline],
            _ => return self.may_become(next),
        };
        let from = std::iter::once(&self).chain(way);
        from.zip(way).all(|(from, to)| from.may_become(*to))
    }

    /// Whether a replica may go from here to `next`.
    #[must_use]
    pub fn may_become(self, next: ReplicaStage) -> bool {
        use ReplicaStage::{
            DeletionIneligible, DeletionStarted, DeletionSuccessful, New, NonExistent, Offline, Online,
        };
        match next {
            New => self == NonExistent,
            Online | Offline => matches!(self, New | Online | Offline | DeletionIneligible),
            DeletionStarted => self == Offline,
            DeletionSuccessful => self == DeletionStarted,
            DeletionIneligible => matches!(self, Offline | DeletionStarted),
            NonExistent => self == DeletionSuccessful,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_change_takes_a_copy_as_far_as_this() {
        use ReplicaStage::{DeletionStarted, NonExistent, Offline, Online};
        let written = [NonExistent, Online, Offline, DeletionStarted];
        let refused = [
            // It has nothing yet.
            (NonExistent, Online),
            (DeletionStarted, Online),
            // Nobody would delete its files.
            (Online, NonExistent),
            (Offline, NonExistent),
            (NonExistent, DeletionStarted),
        ];
        for from in written {
            for to in written {
                assert_eq!(
                    from.may_pass_to(to),
                    !refused.contains(&(from, to)),
                    "{from:?} to {to:?}"
                );
            }
        }
    }

    #[test]
    fn every_transition_is_allowed_or_not() {
        use ReplicaStage::{
            DeletionIneligible, DeletionStarted, DeletionSuccessful, New, NonExistent, Offline, Online,
        };
        let allowed = [
            (NonExistent, New),
            (New, Online),
            (New, Offline),
            (Online, Online),
            (Online, Offline),
            (Offline, Online),
            (Offline, Offline),
            (DeletionIneligible, Online),
            (DeletionIneligible, Offline),
            (Offline, DeletionStarted),
            (DeletionStarted, DeletionSuccessful),
            (Offline, DeletionIneligible),
            (DeletionStarted, DeletionIneligible),
            (DeletionSuccessful, NonExistent),
        ];
        for from in ReplicaStage::ALL {
            for to in ReplicaStage::ALL {
                assert_eq!(
                    from.may_become(to),
                    allowed.contains(&(from, to)),
                    "{from:?} to {to:?}"
                );
            }
        }
    }
}
