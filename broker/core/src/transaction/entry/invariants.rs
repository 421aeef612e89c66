//! The invariants of one transactional id.

use super::{Entry, LAST_EPOCH, State};
use crate::testing::invariants::{Checked, ensure};

impl Entry {
    pub(in crate::transaction) fn check_invariants(&self) -> Checked {
        let (state, epoch) = (self.state, self.producer.epoch);
        ensure(
            !state.is_idle() || (self.partitions.is_empty() && self.previous.is_none()),
            "an idle id has no partitions and owes no markers",
        )?;
        ensure(
            state != State::Ongoing || epoch <= LAST_EPOCH,
            "an epoch is left to fence an open transaction",
        )?;
        ensure(
            self.next_id.is_none() || (state.is_ending() && epoch > LAST_EPOCH),
            "an id has a successor only while its last epoch ends",
        )?;
        ensure(
            self.previous
                .as_ref()
                .is_none_or(|it| it.marker.batch_epoch < self.batch_epoch()),
            "overlapping transactions have different epochs",
        )?;
        ensure(
            !self.is_changed || state.is_idle(),
            "only the record of a completion is delayed",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::Producer;
    use crate::testing::invariants::assert_each_breaks;

    fn ongoing() -> Entry {
        let producer = Producer { id: 7, epoch: 0 };
        let mut entry = Entry::new(producer, 1_000);
        entry.add(producer, &[("t".into(), 0)], 0).unwrap();
        entry.take_change(0);
        entry
    }

    #[test]
    fn each_check_can_fail() {
        assert_each_breaks(
            ongoing,
            Entry::check_invariants,
            &[
                ("idle", |it| it.state = State::CompleteCommit),
                ("to fence", |it| it.producer.epoch = i16::MAX),
                ("successor", |it| it.next_id = Some(8)),
                ("overlapping", |it| it.previous = Some(it.decision())),
                ("delayed", |it| it.is_changed = true),
            ],
        );
    }
}
