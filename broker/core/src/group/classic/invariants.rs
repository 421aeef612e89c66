//! The invariants of a classic group.

use super::{ClassicGroup, Phase};
use crate::group::protocols::Protocols;
use crate::group::records::{ClassicValue, Key, Value};
use crate::group::stored::Stored;
use crate::testing::invariants::{Checked, ensure};

impl ClassicGroup {
    pub(in crate::group) fn check_invariants(&self, stored: &Stored) -> Checked {
        self.check_indexes()?;
        let unparked = self.members.iter().filter(|(_, member)| member.parked.is_none());
        let has_leader = || {
            ensure(
                self.members.contains_key(&self.leader),
                "a generation's leader is a member",
            )
        };
        match self.phase {
            Phase::Empty => ensure(self.members.is_empty(), "an empty group has no members"),
            Phase::Preparing { .. } => ensure(
                unparked.map(|(id, _)| id).eq(&self.awaited),
                "a rebalance awaits the members that have not joined",
            ),
            Phase::Completing => has_leader(),
            Phase::Stable => {
                has_leader()?;
                ensure(
                    unparked.count() == self.members.len(),
                    "no request is parked in a stable group",
                )?;
                ensure(
                    self.is_stored(stored),
                    "a stable generation is stored with its assignment",
                )
            }
        }
    }

    fn check_indexes(&self) -> Checked {
        let mut statics = self
            .members
            .iter()
            .filter_map(|(id, member)| Some((member.instance.as_ref()?, id)));
        ensure(
            statics.clone().count() == self.instances.len()
                && statics.all(|(instance, id)| self.instances.get(instance) == Some(id)),
            "each instance id names its one member",
        )?;
        let offers = self.members.values().map(|member| &*member.protocols);
        ensure(
            self.protocols == Protocols::of(offers),
            "the protocol counts are those of the members",
        )
    }

    fn is_stored(&self, stored: &Stored) -> bool {
        let value = stored
            .get(&Key::Classic)
            .and_then(|bytes| ClassicValue::decode(bytes).ok());
        value.is_some_and(|value| {
            let own = self.members.iter().map(|(id, member)| (id, &member.assignment));
            value.generation == self.generation
                && own.eq(value.members.iter().map(|it| (&it.member, &it.assignment)))
        })
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::MonoTime;
    use ringfence_engine::types::ShardId;

    use super::*;
    use crate::coordinator::Ticket;
    use crate::testing::invariants::assert_each_breaks;

    #[test]
    fn each_check_can_fail() {
        let value = ClassicValue {
            members: vec![Default::default()],
            ..Default::default()
        };
        let mut stored = Stored::default();
        stored.insert(Key::Classic, value.encode());
        assert_each_breaks::<ClassicGroup>(
            || ClassicGroup::restore(value.clone()),
            |it| it.check_invariants(&stored),
            &[
                ("instance id", |it| {
                    _ = it.instances.insert("a".into(), "b".into());
                }),
                ("protocol counts", |it| it.protocols.add(&[])),
                ("no members", |it| it.phase = Phase::Empty),
                ("awaits", |it| {
                    it.phase = Phase::Preparing {
                        deadline: MonoTime::ZERO,
                        gather_until: None,
                    }
                }),
                ("leader", |it| it.leader = "gone".into()),
                ("parked", |it| {
                    it.members.get_mut("").unwrap().parked = Some(Ticket {
                        home: ShardId(0),
                        call: 1,
                    });
                }),
                ("is stored", |it| it.generation += 1),
            ],
        );
    }
}
