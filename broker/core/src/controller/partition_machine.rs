//! The partition state machine.

use crate::metadata::records::PartitionRecord;

/// A partition's state in the controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum PartitionStage {
    /// Not created yet, or deleted.
    NonExistent,
    /// It has replicas but has never had a leader.
    New,
    /// It has a leader.
    Online,
    /// It has lost its leader.
    Offline,
}

impl PartitionStage {
    /// All states.
    #[cfg(test)]
    pub(crate) const ALL: [PartitionStage; 4] = [
        PartitionStage::NonExistent,
        PartitionStage::New,
        PartitionStage::Online,
        PartitionStage::Offline,
    ];

    /// The state that a record represents.
    #[must_use]
    pub(crate) fn of(record: &PartitionRecord) -> PartitionStage {
        match (record.leader, record.leader_epoch) {
            (Some(_), _) => PartitionStage::Online,
            (None, 0) => PartitionStage::New,
            (None, _) => PartitionStage::Offline,
        }
    }

    /// Whether the transition to `next` is legal.
    #[must_use]
    pub(crate) fn may_become(self, next: PartitionStage) -> bool {
        use PartitionStage::{New, NonExistent, Offline, Online};
        match next {
            New => self == NonExistent,
            Online | Offline => matches!(self, New | Online | Offline),
            NonExistent => self == Offline,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_transition_is_allowed_or_not() {
        use PartitionStage::{New, NonExistent, Offline, Online};
        let allowed = [
            (NonExistent, New),
            (New, Online),
            (New, Offline),
            (Online, Online),
            (Online, Offline),
            (Offline, Online),
            (Offline, Offline),
            (Offline, NonExistent),
        ];
        for from in PartitionStage::ALL {
            for to in PartitionStage::ALL {
                assert_eq!(
                    from.may_become(to),
                    allowed.contains(&(from, to)),
                    "{from:?} to {to:?}"
                );
            }
        }
    }
}
