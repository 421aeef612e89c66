//! Every state of the model of quorum commit, within bounds. Each flaw is searched within bounds in which the intact rules hold.

use ringfence_tests::model::quorum::{
    Bounds, DEPOSED_COMMITS, ENDS_AFTER_ELECTION, FOLLOWER_SKIPPED, Flaw, NOTHING_LOST, QuorumCommit,
};
use stateright::{Checker, HasDiscoveries, Model};

fn holds(bounds: Bounds, seen: &[&'static str]) {
    let checker = QuorumCommit::new(bounds, None).checker();
    let checker = checker
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    println!("{bounds:?}: {} states", checker.unique_state_count());
    let steps = checker
        .discovery(NOTHING_LOST)
        .map(stateright::Path::into_actions);
    assert!(steps.is_none(), "a committed record is lost: {steps:?}");
    for name in seen.iter().chain(&[FOLLOWER_SKIPPED, DEPOSED_COMMITS]) {
        assert!(
            checker.discovery(name).is_some(),
            "within {bounds:?} it never happens that {name}"
        );
    }
}

#[test]
fn three_voters_lose_no_committed_record() {
    holds(Bounds::THREE, &[ENDS_AFTER_ELECTION]);
}

#[test]
fn four_voters_lose_no_committed_record() {
    holds(
        Bounds::THREE.with_replicas(4).with_records(1).with_leaders(1),
        &[],
    );
}

#[test]
fn each_rule_is_needed() {
    for flaw in [
        Flaw::LoneReporter,
        Flaw::UnverifiedPair,
        Flaw::ReportsBeforeFencing,
        Flaw::EndsBelowEpochStart,
        Flaw::SkipsWhileEnding,
    ] {
        let checker = QuorumCommit::new(Bounds::THREE.with_records(1), Some(flaw)).checker();
        let checker = checker
            .finish_when(HasDiscoveries::AnyFailures)
            .spawn_bfs()
            .join();
        let path = checker.discovery(NOTHING_LOST);
        let path = path.unwrap_or_else(|| panic!("{flaw:?} is not noticed"));
        if std::env::var_os("MODEL_TRACE").is_some() {
            println!("{flaw:?}: {:?}", path.into_actions());
        }
    }
}
