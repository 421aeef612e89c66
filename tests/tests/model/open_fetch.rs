//! The replication rules with a fetch that stays open.

use ringfence_protocol::native::NodeId;
use ringfence_tests::model::open_fetch::{
    Flaw, Limits, NEVER_STRANDED, OpenFetch, PUSHED, RECORDS_IN_PLACE, REPLACED, RULES_HOLD, Step, TRUNCATED,
};
use ringfence_tests::model::{Action, Bounds, Pace};
use stateright::{Checker, HasDiscoveries, Model};

const ONE_EPOCH: Bounds = Bounds::SMALL
    .with_records(2)
    .with_epochs(1)
    .with_versions(1)
    .with_wishes(0);
const TWO_EPOCHS: Bounds = Bounds::SMALL.with_versions(2).with_wishes(0);
const LIMITS: Limits = Limits {
    fetches: 2,
    frames: 2,
};
const MORE: Limits = Limits {
    fetches: 3,
    frames: 3,
};
/// The fetch of node 2 is open, and a record is on its way there.
const IN_FLIGHT: [Step; 5] = [
    Step::Fetch,
    Step::Serve(NodeId(1)),
    Step::Receive(NodeId(1)),
    Step::Other(Action::Write(NodeId(1))),
    Step::Push(NodeId(1)),
];

/// No invariant may break, and the `expected` states must be reached.
fn holds(model: OpenFetch, expected: &[&str]) {
    let checker = model
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    println!("{expected:?}: {} states", checker.unique_state_count());
    let mut found = checker.discoveries();
    for name in [RULES_HOLD, RECORDS_IN_PLACE, NEVER_STRANDED] {
        if let Some(path) = found.remove(name) {
            panic!("{name} does not hold after {:?}", path.into_actions());
        }
    }
    for name in expected {
        assert!(found.contains_key(name), "the search does not find '{name}'");
    }
}

fn breaks(model: OpenFetch, name: &'static str) {
    let checker = model
        .checker()
        .finish_when(HasDiscoveries::AllOf([name].into()))
        .spawn_bfs()
        .join();
    let path = checker
        .discovery(name)
        .unwrap_or_else(|| panic!("{name} holds despite the flaw"));
    println!("{name} breaks after {:?}", path.into_actions());
}

#[test]
fn a_registration_may_end_at_any_moment() {
    holds(
        OpenFetch::new(ONE_EPOCH.with_reconnects(1), MORE, &[], &[]),
        &[PUSHED, REPLACED],
    );
    holds(
        OpenFetch::new(ONE_EPOCH.with_quick_disks(false), LIMITS, &[], &[]),
        &[PUSHED, REPLACED],
    );
}

fn in_flight_during(actions: &[Action]) -> Vec<Step> {
    IN_FLIGHT
        .into_iter()
        .chain(actions.iter().cloned().map(Step::Other))
        .collect()
}

#[test]
fn a_follower_may_leave_and_join_the_isr() {
    let before = in_flight_during(&[Action::Expire(NodeId(2), NodeId(2))]);
    holds(
        OpenFetch::new(
            Bounds::SMALL.with_epochs(1).with_versions(3),
            LIMITS,
            &before,
            &[],
        ),
        &[PUSHED],
    );
}

#[test]
fn parts_may_outlast_their_epoch() {
    let limits = Limits { frames: 2, ..MORE };
    holds(
        OpenFetch::new(TWO_EPOCHS, limits, &IN_FLIGHT, &[]),
        &[PUSHED, TRUNCATED],
    );
}

/// Node 1 leads again, with another record at the offset of the part. The epoch refuses that even if the registration does not.
#[test]
fn a_leader_may_return() {
    let before = in_flight_during(&[
        Action::Elect(NodeId(3)),
        Action::Obey(NodeId(3)),
        Action::Write(NodeId(3)),
        Action::Obey(NodeId(1)),
        Action::Fetch(NodeId(1), Pace::Prompt),
        Action::Fetch(NodeId(1), Pace::Prompt),
        Action::Elect(NodeId(1)),
    ]);
    for flaws in [&[][..], &[Flaw::ReplacedPartIsAppended]] {
        holds(
            OpenFetch::new(TWO_EPOCHS.with_epochs(3).with_versions(3), MORE, &before, flaws),
            &[REPLACED],
        );
    }
}

#[test]
fn processes_may_end_before_a_sync() {
    holds(
        OpenFetch::new(
            TWO_EPOCHS.with_quick_disks(false).with_restarts(1),
            LIMITS,
            &IN_FLIGHT,
            &[],
        ),
        &[PUSHED, TRUNCATED],
    );
}

/// A registration has no gaps, and within an epoch an offset always has the same record. So each check covers for the other.
#[test]
fn a_part_needs_one_of_its_two_checks() {
    let flaws = [Flaw::ReplacedPartIsAppended, Flaw::GapIsAccepted];
    for flaw in flaws {
        holds(OpenFetch::new(ONE_EPOCH, MORE, &[], &[flaw]), &[REPLACED]);
    }
    breaks(OpenFetch::new(ONE_EPOCH, LIMITS, &[], &flaws), RECORDS_IN_PLACE);
}

#[test]
fn acknowledgements_and_drops_must_not_apply_to_a_later_fetch() {
    breaks(
        OpenFetch::new(TWO_EPOCHS, MORE, &IN_FLIGHT, &[Flaw::AckOutlivesTruncation]),
        RULES_HOLD,
    );
    breaks(
        OpenFetch::new(ONE_EPOCH, LIMITS, &[], &[Flaw::DropEndsAnyRegistration]),
        NEVER_STRANDED,
    );
}
