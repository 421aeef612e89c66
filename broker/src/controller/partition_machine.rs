//! States of a partition, and which may follow which.

use crate::metadata::records::PartitionRecord;

/// How a partition stands in the eyes of the controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PartitionStage {
    /// Not there yet, or deleted.
    NonExistent,
    /// It has replicas; nobody ever led it.
    New,
    /// Somebody leads it.
    Online,
    /// Nobody leads it now.
    Offline,
}

impl PartitionStage {
    /// All of them.
    pub const ALL: [PartitionStage; 4] = [
        PartitionStage::NonExistent,
        PartitionStage::New,
        PartitionStage::Online,
        PartitionStage::Offline,
    ];

    /// The stage that a record stands for.
    #[must_use]
    pub fn of(record: &PartitionRecord) -> PartitionStage {
        match (record.leader, record.leader_epoch) {
            (Some(_), _) => PartitionStage::Online,
            (None, 0) => PartitionStage::New,
            (None, _) => PartitionStage::Offline,
        }
    }

    /// Whether a partition may go from here to `next`.
    #[must_use]
    pub fn may_become(self, next: PartitionStage) -> bool {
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
