//! The invariants of the group coordinator. Each type that it is made of checks its own.

use super::GroupCoordinator;
use crate::testing::invariants::{Checked, Within, ensure};

impl GroupCoordinator {
    pub(crate) fn check_invariants(&self) -> Checked {
        for (index, partition) in &self.partitions {
            let is_woken = |due| self.wake_at.is_some_and(|at| at <= due);
            ensure(
                partition.next_wake().is_none_or(is_woken),
                "the coordinator wakes when a partition has work",
            )
            .and_then(|()| partition.check_invariants())
            .within(format_args!("group coordinator {index}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::Term;
    use crate::limits::budget::Budgets;
    use crate::settings::Config;
    use crate::testing::invariants::assert_each_breaks;

    #[test]
    fn the_check_can_fail() {
        let loading = || {
            let mut coordinator = GroupCoordinator::new(Config::default().groups, Budgets::default().groups);
            coordinator.lead(&[Term::default()], 1 << 20);
            coordinator
        };
        assert_each_breaks(
            loading,
            GroupCoordinator::check_invariants,
            &[("wakes", |it| it.wake_at = None)],
        );
    }
}
