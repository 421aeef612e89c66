//! The replica state machine.
//!
//! A replica's state is derived from its partition's record, and a record with an illegal transition is not written.
//! The replicas of a deleted topic have no record; [`super::deletion`] tracks their states.

use crate::NodeId;
use crate::metadata::records::PartitionRecord;

/// A replica's state in the controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ReplicaStage {
    /// Not assigned yet, or fully deleted.
    NonExistent,
    /// Just assigned.
    New,
    /// In the ISR.
    Online,
    /// Outside the ISR: it lags, its broker is down, or it was told to stop.
    Offline,
    /// Its broker was told to delete it.
    DeletionStarted,
    /// Its broker has deleted it, durably.
    DeletionSuccessful,
    /// It must be deleted, but its broker is down.
    DeletionIneligible,
}

impl ReplicaStage {
    /// All states.
    #[cfg(test)]
    pub(crate) const ALL: [ReplicaStage; 7] = [
        ReplicaStage::NonExistent,
        ReplicaStage::New,
        ReplicaStage::Online,
        ReplicaStage::Offline,
        ReplicaStage::DeletionStarted,
        ReplicaStage::DeletionSuccessful,
        ReplicaStage::DeletionIneligible,
    ];

    /// The state of a node's replica according to a record.
    #[must_use]
    pub(crate) fn of(record: &PartitionRecord, node: NodeId) -> ReplicaStage {
        match record.replicas.contains(&node) {
            true if record.isr.contains(&node) => ReplicaStage::Online,
            true => ReplicaStage::Offline,
            false if record.dropping.contains(&node) => ReplicaStage::DeletionStarted,
            false => ReplicaStage::NonExistent,
        }
    }

    /// Whether one write may move a replica to `next`, possibly through intermediate states that are not stored.
    #[must_use]
    pub(crate) fn may_reach(self, next: ReplicaStage) -> bool {
        use ReplicaStage::{DeletionStarted, DeletionSuccessful, New, NonExistent, Offline, Online};
        let way: &[ReplicaStage] = match (self, next) {
            _ if self == next => &[],
            (NonExistent, Offline) => &[New, Offline],
            (Online, DeletionStarted) => &[Offline, DeletionStarted],
            (DeletionStarted, NonExistent) => &[DeletionSuccessful, NonExistent],
            // Assigned again: its broker completes the deletion first.
            (DeletionStarted, Offline) => &[DeletionSuccessful, NonExistent, New, Offline],
            _ => return self.may_become(next),
        };
        let from = std::iter::once(&self).chain(way);
        from.zip(way).all(|(from, to)| from.may_become(*to))
    }

    /// Whether the direct transition to `next` is legal.
    #[must_use]
    pub(crate) fn may_become(self, next: ReplicaStage) -> bool {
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
            // A new replica has no records yet.
            (NonExistent, Online),
            (DeletionStarted, Online),
            // Its files would never be deleted.
            (Online, NonExistent),
            (Offline, NonExistent),
            (NonExistent, DeletionStarted),
        ];
        for from in written {
            for to in written {
                assert_eq!(
                    from.may_reach(to),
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
