//! The invariants of one partition of the offsets topic.

use super::OffsetsPartition;
use crate::group::entry::Group;
use crate::testing::invariants::{Checked, Within, ensure};

impl OffsetsPartition {
    pub(in crate::group) fn check_invariants(&self) -> Checked {
        if self.loader.is_some() {
            return ensure(
                !self.log.has_unsent(),
                "nothing is written before the log is loaded",
            );
        }
        let effects = &self.effects;
        ensure(
            effects.records.is_empty() && effects.transactional.is_none() && effects.responses.is_empty(),
            "the effects of an event are carried out",
        )?;
        ensure(
            self.held.iter().is_sorted_by_key(|held| held.position),
            "responses wait in log order",
        )?;
        ensure(
            self.held
                .front()
                .is_none_or(|held| !self.log.is_committed(held.position)),
            "a response waits only for uncommitted records",
        )?;
        let groups = &self.groups.by_id;
        ensure(
            self.timers.len() == groups.values().filter_map(Group::timer).count()
                && self
                    .timers
                    .iter()
                    .all(|(at, id)| groups.get(id).and_then(Group::timer) == Some(*at)),
            "the timers are those of the groups",
        )?;
        for group in groups.values() {
            group
                .check_invariants(self.is_stalled)
                .within(format_args!("{group:?}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::MonoTime;
    use ringfence_engine::types::ShardId;

    use super::*;
    use crate::coordinator::{Position, Record, Term, Ticket};
    use crate::group::GroupResponse;
    use crate::group::partition::Held;
    use crate::group::records::Key;
    use crate::limits::budget::Budgets;
    use crate::testing::invariants::assert_each_breaks;

    fn loading() -> OffsetsPartition {
        OffsetsPartition::new(Term::default(), 1 << 20, &Budgets::default().groups)
    }

    fn record() -> Record {
        Key::Classic.record(&"g".to_owned(), None)
    }

    fn hold(partition: &mut OffsetsPartition, position: Position) {
        partition.held.push_back(Held {
            position,
            deadline: MonoTime::ZERO,
            ticket: Ticket {
                home: ShardId(0),
                call: 1,
            },
            result: Ok(GroupResponse::Done),
        });
    }

    fn writing() -> OffsetsPartition {
        let mut partition = loading();
        partition.loader = None;
        partition.log.push(vec![record()], 1 << 20);
        partition
    }

    #[test]
    fn each_check_can_fail() {
        assert_each_breaks(
            writing,
            OffsetsPartition::check_invariants,
            &[
                ("is loaded", |it| it.loader = loading().loader),
                ("carried out", |it| it.effects.records.push(record())),
                ("log order", |it| {
                    hold(it, it.log.pushed());
                    hold(it, Position::default());
                }),
                ("uncommitted", |it| hold(it, Position::default())),
                ("timers", |it| _ = it.timers.insert((MonoTime(1), "g".into()))),
            ],
        );
    }
}
