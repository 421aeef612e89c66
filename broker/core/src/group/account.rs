//! One group's part of `group.memory.bytes`.

use super::weight;
use crate::limits::budget::{Budget, Charge, Owner};
use crate::settings::memory::StateKind;
use crate::{GroupError, Now};

/// Each is an error that clients expect in the response to its request.
pub(super) const NO_ROOM_FOR_MEMBER: GroupError =
    GroupError::MAX_SIZE_REACHED.because(StateKind::Groups.refusal());
pub(super) const NO_ROOM_FOR_OFFSETS: GroupError =
    GroupError::COMMIT_TOO_LARGE.because(StateKind::Groups.refusal());
pub(super) const NO_ROOM_FOR_ASSIGNMENT: GroupError =
    GroupError::NOT_AVAILABLE.because(StateKind::Groups.refusal());

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Account {
    /// 0 until the group exists.
    charged: usize,
    /// The most that it has had without the reserve. It may return to that, as when its members restart.
    peak: usize,
}

impl Account {
    pub(super) fn admits(self, now: Now, budget: &Budget, group: &str, growth: usize) -> bool {
        match self.charged {
            0 => budget.admits(now, Owner::New, weight::group(group) + growth),
            own => budget.admits(
                now,
                Owner::Existing((own + growth).saturating_sub(self.peak)),
                growth,
            ),
        }
    }

    /// Records the group's weight after an event. `total` covers all groups of its partition.
    pub(super) fn update(&mut self, weight: usize, total: &mut Charge) {
        total.replace(self.charged, weight);
        if weight > self.peak && (self.charged == 0 || total.budget().has_room(0)) {
            self.peak = weight;
        }
        self.charged = weight;
    }
}
