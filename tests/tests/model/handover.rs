//! Every state of a planned handover, for a leader, its successor and a third member of the ISR.
//!
//! There are no clocks: the controller may give up on a leader and the leader may end its hold at any time. Messages and the write of the
//! election take any time, or are lost.

use stateright::{Checker, HasDiscoveries, Model, Property};

const COMMITS_SURVIVE: &str = "the successor has every committed record";
const ACKNOWLEDGED_SURVIVE: &str = "the successor of a leader that was ready has every acknowledged record";
const NOTHING_IN_DOUBT: &str = "a leader that was ready has committed all that it appended";
const LOGS_ARE_EQUAL: &str = "followers that skip the fork check have the successor's log";
const HANDS_OVER: &str = "a leader with records hands over after a withdrawal";
const FALLS_BACK: &str = "a failover leaves a record in doubt";

const MAX_RECORDS: u8 = 3;
const SUCCESSOR: usize = 0;
/// Odd versions of the controller's list announce a handover, whose id is that version. Even ones have none.
const MAX_VERSION: u8 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    ReadyBeforeCommit,
    ReadyOnceSuccessorHasAll,
    KeepsAppending,
    AdmittedBatchIsOverlooked,
    ReportOfWithdrawnHandoverCounts,
    LapsedHoldAcknowledges,
    WithdrawsDuringWrite,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Hold {
    #[default]
    Off,
    Holding,
    Committing(u8),
    Ready,
    /// It was ready, and has ended the hold without knowing the outcome.
    Undecided,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct State {
    /// A batch has passed the hold, and waits for its validation or for the store.
    is_admitted: bool,
    end: u8,
    /// The end of what was acknowledged with `acks=1`.
    acknowledged: u8,
    /// By follower: its log end, and what the leader knows of that.
    synced: [u8; 2],
    acked: [u8; 2],
    hold: Hold,
    /// The leader has ended a hold by itself.
    has_lapsed: bool,
    known_version: u8,
    version: u8,
    /// A bit for each id that was reported as ready.
    reports: u8,
    /// The election of a ready leader is on its way to the store.
    is_writing: bool,
    /// Whether the leader counted as ready. The followers take no more of its records.
    election: Option<bool>,
}

impl State {
    fn committed(&self) -> u8 {
        self.acked[0].min(self.acked[1])
    }

    fn is_handed_over(&self) -> bool {
        self.election == Some(true) && !self.has_lapsed
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Admit,
    Append,
    Replicate(usize),
    Acknowledge(usize),
    AnnounceOrWithdraw,
    Learn(u8),
    Review,
    Lapse,
    Respond,
    ElectReady,
    Store,
    FailOver,
}

struct Handover(Option<Flaw>);

impl Handover {
    fn has(&self, flaw: Flaw) -> bool {
        self.0 == Some(flaw)
    }

    fn review(&self, state: &mut State) -> Option<()> {
        let reached = match self.0 {
            Some(Flaw::ReadyBeforeCommit) => state.end,
            Some(Flaw::ReadyOnceSuccessorHasAll) => state.acked[SUCCESSOR],
            _ => state.committed(),
        };
        state.hold = match state.hold {
            Hold::Holding if !state.is_admitted || self.has(Flaw::AdmittedBatchIsOverlooked) => {
                Hold::Committing(state.end)
            }
            Hold::Committing(end) if reached >= end => {
                state.reports |= 1 << state.known_version;
                Hold::Ready
            }
            _ => return None,
        };
        Some(())
    }

    fn is_reported(&self, state: &State) -> bool {
        state.reports & 1 << state.version != 0
            || (state.reports != 0 && self.has(Flaw::ReportOfWithdrawnHandoverCounts))
    }
}

impl Model for Handover {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend([
            Action::Admit,
            Action::Append,
            Action::Review,
            Action::Lapse,
            Action::Respond,
        ]);
        actions.extend([0, 1].map(Action::Acknowledge));
        actions.extend((state.known_version + 1..=state.version).map(Action::Learn));
        if state.election.is_none() {
            actions.extend([0, 1].map(Action::Replicate));
            actions.extend([
                Action::AnnounceOrWithdraw,
                Action::ElectReady,
                Action::Store,
                Action::FailOver,
            ]);
        }
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = *before;
        let is_open = matches!(state.hold, Hold::Off | Hold::Undecided) || self.has(Flaw::KeepsAppending);
        let may_withdraw = !state.is_writing || self.has(Flaw::WithdrawsDuringWrite);
        let is_announced = state.version % 2 == 1;
        match action {
            Action::Admit if is_open && state.end < MAX_RECORDS => state.is_admitted = true,
            Action::Append if state.is_admitted => (state.is_admitted, state.end) = (false, state.end + 1),
            Action::Replicate(node) if state.synced[node] < state.end => state.synced[node] += 1,
            Action::Acknowledge(node) => state.acked[node] = state.synced[node],
            Action::AnnounceOrWithdraw if state.version < MAX_VERSION && may_withdraw => state.version += 1,
            Action::Learn(version) => {
                state.known_version = version;
                state.hold = if version % 2 == 1 { Hold::Holding } else { Hold::Off };
            }
            Action::Review => self.review(&mut state)?,
            Action::Lapse if state.hold == Hold::Ready && !self.has(Flaw::LapsedHoldAcknowledges) => {
                (state.hold, state.has_lapsed) = (Hold::Undecided, true);
            }
            Action::Lapse if !is_open => (state.hold, state.has_lapsed) = (Hold::Off, true),
            Action::Respond if state.hold == Hold::Undecided => {
                state.acknowledged = state.acknowledged.max(state.committed());
            }
            Action::Respond => state.acknowledged = state.end,
            Action::ElectReady if is_announced && self.is_reported(&state) => state.is_writing = true,
            Action::Store if state.is_writing => state.election = Some(true),
            Action::FailOver if is_announced => state.election = Some(false),
            _ => return None,
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Handover>> {
        vec![
            Property::always(COMMITS_SURVIVE, |_, it: &State| {
                it.committed() <= it.synced[SUCCESSOR]
            }),
            Property::always(ACKNOWLEDGED_SURVIVE, |_, it: &State| {
                it.election != Some(true) || it.acknowledged <= it.synced[SUCCESSOR]
            }),
            Property::always(NOTHING_IN_DOUBT, |_, it: &State| {
                !it.is_handed_over() || (it.committed() == it.end && !it.is_admitted)
            }),
            Property::always(LOGS_ARE_EQUAL, |_, it: &State| {
                !it.is_handed_over() || it.synced[0] == it.synced[1]
            }),
            Property::sometimes(HANDS_OVER, |_, it: &State| {
                it.is_handed_over() && it.end > 0 && it.version == MAX_VERSION
            }),
            Property::sometimes(FALLS_BACK, |_, it: &State| {
                it.election == Some(false) && it.committed() < it.end
            }),
        ]
    }
}

#[test]
fn a_handover_leaves_nothing_in_doubt_and_its_timeouts_lose_nothing() {
    let checker = Handover(None).checker().spawn_bfs().join();
    println!("handover: {} states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn each_rule_is_needed() {
    for (flaw, broken) in [
        (Flaw::ReadyBeforeCommit, NOTHING_IN_DOUBT),
        (Flaw::ReadyOnceSuccessorHasAll, LOGS_ARE_EQUAL),
        (Flaw::KeepsAppending, NOTHING_IN_DOUBT),
        (Flaw::AdmittedBatchIsOverlooked, NOTHING_IN_DOUBT),
        (Flaw::ReportOfWithdrawnHandoverCounts, NOTHING_IN_DOUBT),
        (Flaw::LapsedHoldAcknowledges, ACKNOWLEDGED_SURVIVE),
        (Flaw::WithdrawsDuringWrite, ACKNOWLEDGED_SURVIVE),
    ] {
        let checker = Handover(Some(flaw)).checker();
        let checker = checker.finish_when(HasDiscoveries::AllOf([broken].into()));
        assert!(
            checker.spawn_bfs().join().discovery(broken).is_some(),
            "{flaw:?} is not noticed"
        );
    }
}
