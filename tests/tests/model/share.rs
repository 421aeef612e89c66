//! Loading, storing and resetting a share group's state, with two leaders and calls that are delayed, lost or repeated.

use std::collections::BTreeSet;

use stateright::{Checker, Model, Property};

const MAX_TOKENS: u8 = 4;
const RECORDS: [u8; 2] = [0b01, 0b10];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    StoreIgnoresToken,
    StoreIgnoresSequence,
    ResetKeepsToken,
    LoadIgnoresEpoch,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Window {
    token: u8,
    sequence: u8,
    finished: u8,
    /// Only the properties see this.
    is_after_reset: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct State {
    stored: Window,
    /// The epoch of the last load, and the highest.
    loaded_by: (usize, usize),
    /// By epoch. The deposed one does not know that.
    leaders: [Option<Window>; 2],
    /// Each may arrive at any time, and more than once.
    stores: BTreeSet<Window>,
    /// Since the reset.
    confirmed: u8,
    is_reset: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Action {
    Load { epoch: usize, is_response_lost: bool },
    Acknowledge { epoch: usize, record: u8 },
    Store(Window),
    Reset,
}

struct Share(Option<Bug>);

impl Share {
    fn guard(&self, holds: bool, unless: Bug) -> Option<()> {
        (holds || self.0 == Some(unless)).then_some(())
    }
}

impl Model for Share {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for epoch in 0..2 {
            actions.extend([false, true].map(|is_response_lost| Action::Load {
                epoch,
                is_response_lost,
            }));
            actions.extend(RECORDS.map(|record| Action::Acknowledge { epoch, record }));
        }
        actions.extend(state.stores.iter().copied().map(Action::Store));
        actions.extend((!state.is_reset).then_some(Action::Reset));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let (mut next, stored) = (state.clone(), state.stored);
        match action {
            Action::Load {
                epoch,
                is_response_lost,
            } => {
                self.guard(epoch >= state.loaded_by.0, Bug::LoadIgnoresEpoch)?;
                next.loaded_by = (epoch, epoch.max(state.loaded_by.1));
                (next.stored.token, next.stored.sequence) = (stored.token + 1, 0);
                if !is_response_lost {
                    next.leaders[epoch] = Some(next.stored);
                }
            }
            Action::Acknowledge { epoch, record } => {
                let window = next.leaders[epoch]
                    .as_mut()
                    .filter(|it| it.finished & record == 0)?;
                (window.finished, window.sequence) = (window.finished | record, window.sequence + 1);
                next.stores.insert(*window);
            }
            Action::Store(window) => {
                self.guard(window.token == stored.token, Bug::StoreIgnoresToken)?;
                self.guard(window.sequence >= stored.sequence, Bug::StoreIgnoresSequence)?;
                next.stored = Window {
                    token: stored.token,
                    ..window
                };
                next.confirmed |= window.finished;
            }
            Action::Reset => {
                let token = stored.token + u8::from(self.0 != Some(Bug::ResetKeepsToken));
                next.stored = Window {
                    token,
                    is_after_reset: true,
                    ..Window::default()
                };
                (next.confirmed, next.is_reset) = (0, true);
            }
        }
        (next.stored.token <= MAX_TOKENS).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("confirmed", |_, state: &State| {
                let current = state
                    .leaders
                    .iter()
                    .flatten()
                    .filter(|it| it.token == state.stored.token);
                current
                    .chain([&state.stored])
                    .all(|it| state.confirmed & !it.finished == 0)
            }),
            Property::always("reset", |_, state: &State| {
                state.stored.is_after_reset == state.is_reset
            }),
            Property::always("deposed", |_, state: &State| {
                state.loaded_by.0 == state.loaded_by.1
            }),
            Property::sometimes("drained", |_, state: &State| {
                state.is_reset && state.confirmed == 0b11
            }),
        ]
    }
}

#[test]
fn confirmed_acknowledgements_and_resets_last() {
    Share(None).checker().spawn_bfs().join().assert_properties();
}

#[test]
fn each_rule_is_needed() {
    for (bug, property) in [
        (Bug::StoreIgnoresToken, "confirmed"),
        (Bug::StoreIgnoresSequence, "confirmed"),
        (Bug::ResetKeepsToken, "reset"),
        (Bug::LoadIgnoresEpoch, "deposed"),
    ] {
        assert!(
            Share(Some(bug))
                .checker()
                .spawn_bfs()
                .join()
                .discovery(property)
                .is_some(),
            "{bug:?}"
        );
    }
}
