//! What the `check_invariants` methods of the state machines share. They exist only for tests and the simulator.
//!
//! An invariant holds between any two events. A check changes nothing, so it cannot affect a seed's trace.

use std::fmt::Arguments;

use crate::NodeId;

/// A rule that does not hold.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("broken invariant \"{rule}\"{place}")]
pub struct Broken {
    rule: &'static str,
    place: String,
}

pub type Checked = Result<(), Broken>;

pub(crate) fn ensure(holds: bool, rule: &'static str) -> Checked {
    if holds {
        Ok(())
    } else {
        Err(Broken {
            rule,
            place: String::new(),
        })
    }
}

pub trait Within {
    /// Names the state that was checked. It is formatted only after a failure.
    fn within(self, place: Arguments<'_>) -> Checked;
}

impl Within for Checked {
    fn within(self, place: Arguments<'_>) -> Checked {
        self.map_err(|broken| Broken {
            place: format!(", {place}{}", broken.place),
            ..broken
        })
    }
}

pub(crate) fn is_subset(nodes: &[NodeId], all: &[NodeId]) -> bool {
    nodes.iter().all(|node| all.contains(node))
}

pub(crate) fn is_distinct<T: PartialEq>(items: &[T]) -> bool {
    (1..items.len()).all(|at| !items[..at].contains(&items[at]))
}

/// Words of a rule, and a change that breaks it.
#[cfg(test)]
type Breach<T> = (&'static str, fn(&mut T));

/// Asserts that the `valid` state passes the check, and that each change makes it fail with its own rule.
#[cfg(test)]
pub(crate) fn assert_each_breaks<T>(
    valid: impl Fn() -> T,
    check: impl Fn(&T) -> Checked,
    breaches: &[Breach<T>],
) {
    assert_eq!(check(&valid()), Ok(()));
    for (rule, change) in breaches {
        let mut state = valid();
        change(&mut state);
        let broken = check(&state).expect_err(rule);
        assert!(broken.rule.contains(rule), "expected '{rule}', found {broken}");
    }
}
