//! The invariants of a KIP-848 group.

use super::ConsumerGroup;
use super::member::Member;
use crate::group::protocols::Protocols;
use crate::group::records::{CurrentValue, Key, Value};
use crate::group::stored::Stored;
use crate::testing::invariants::{Checked, ensure};

impl ConsumerGroup {
    pub(in crate::group) fn check_invariants(&self, stored: &Stored) -> Checked {
        let mut held: Vec<_> = self.members.values().flat_map(Member::held).collect();
        held.sort_unstable();
        ensure(held.is_sorted_by(|a, b| a < b), "a partition has one holder")?;
        ensure(
            self.taken.iter().eq(held),
            "the taken partitions are those that members hold",
        )?;
        ensure(
            self.target_epoch <= self.epoch,
            "the target is not ahead of the group epoch",
        )?;
        for (id, member) in &self.members {
            ensure(
                member.epoch <= self.target_epoch,
                "no member is ahead of the target",
            )?;
            ensure(
                is_stored(id, member, stored),
                "a member's epoch and partitions are stored",
            )?;
        }
        self.check_indexes()
    }

    fn check_indexes(&self) -> Checked {
        let mut statics = self
            .members
            .iter()
            .filter_map(|(id, member)| Some((member.info.instance.as_ref()?, id)));
        ensure(
            statics.clone().count() == self.instances.len()
                && statics.all(|(instance, id)| self.instances.get(instance) == Some(id)),
            "each instance id names its one member",
        )?;
        let offers = self
            .members
            .values()
            .filter_map(|member| Some(&*member.info.classic()?.protocols));
        ensure(
            self.classic == Protocols::of(offers),
            "the protocol counts are those of the classic members",
        )
    }
}

/// Whether the next coordinator would load the same epoch and partitions.
fn is_stored(id: &str, member: &Member, stored: &Stored) -> bool {
    let mut loaded = Member::default();
    if let Some(Ok(value)) = stored
        .get(&Key::Current(id.to_owned()))
        .map(|bytes| CurrentValue::decode(bytes))
    {
        loaded.restore(&value);
    }
    loaded.epoch == member.epoch && loaded.held().eq(member.held())
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::PartitionId;

    use super::*;
    use crate::testing::invariants::assert_each_breaks;

    fn holder() -> Member {
        Member::holding(Default::default(), 0, [PartitionId::default()].into())
    }

    #[test]
    fn each_check_can_fail() {
        let mut stored = Stored::default();
        stored.insert(Key::Current("a".into()), holder().value().encode());
        assert_each_breaks::<ConsumerGroup>(
            || ConsumerGroup::restore(&stored).unwrap(),
            |it| it.check_invariants(&stored),
            &[
                ("one holder", |it| *it.entry("b") = holder()),
                ("taken", |it| it.taken.clear()),
                ("group epoch", |it| it.target_epoch = 1),
                ("no member is ahead", |it| it.entry("a").epoch = 1),
                ("are stored", |it| it.entry("a").epoch = -2),
                ("instance id", |it| it.entry("a").info.instance = Some("i".into())),
                ("protocol counts", |it| it.classic.add(&[])),
            ],
        );
    }
}
