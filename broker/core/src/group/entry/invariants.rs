//! The invariants of a group under either protocol.

use super::{Group, Membership};
use crate::MonoTime;
use crate::group::records::Key;
use crate::testing::invariants::{Checked, ensure};

impl Group {
    /// No session expires while the log `is_stalled`.
    pub(in crate::group) fn check_invariants(&self, is_stalled: bool) -> Checked {
        ensure(self.exists(), "a group has a live record")?;
        let deadline = match &self.state.membership {
            Membership::Classic(group) => {
                group.check_invariants(&self.stored)?;
                group.next_deadline()
            }
            Membership::Share(group) => {
                ensure(
                    self.stored.contains_key(&Key::ShareEpoch),
                    "a share group's record tells its kind",
                )?;
                group.next_deadline()
            }
            Membership::Consumer(group) => {
                ensure(
                    !self.stored.contains_key(&Key::Classic),
                    "a KIP-848 group has no classic record, which would prevail",
                )?;
                group.check_invariants(&self.stored)?;
                group.next_deadline()
            }
        };
        let is_timed = |deadline: MonoTime| self.timer.is_some_and(|at| at <= deadline.max(self.rests_until));
        ensure(
            is_stalled || deadline.is_none_or(is_timed),
            "no deadline is earlier than the group's timer",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::records::{ClassicValue, Value};
    use crate::testing::invariants::assert_each_breaks;

    fn group() -> Group {
        let value = ClassicValue {
            members: vec![Default::default()],
            ..Default::default()
        };
        let mut group = Group::new("g".into());
        group.replay(Key::Classic, Some(&value.encode()), None).unwrap();
        group.restore().unwrap();
        group.wake_by(MonoTime::ZERO);
        group
    }

    #[test]
    fn each_check_can_fail() {
        assert_each_breaks(
            group,
            |it| it.check_invariants(false),
            &[
                ("live record", |it| it.stored = Default::default()),
                ("no classic record", |it| {
                    it.state.membership = Membership::Consumer(Default::default());
                }),
                ("timer", |it| it.timer = Some(MonoTime(1))),
            ],
        );
    }
}
