//! Every state of the election model, within bounds. Each flaw is searched within bounds in which the intact rules hold.

use ringfence_tests::model::election::{
    Bounds, COMMITS_LOST_BY_RESTORE, Election, Flaw, NOTHING_LOST, OUTSIDER_WINS, START_ADOPTED,
    STAYS_DELETED,
};
use stateright::{Checker, HasDiscoveries, Model};

const FORKS: Bounds = Bounds::FORKS;
const LONE_CANDIDATES: Bounds = FORKS.with_min_insync(1).with_epochs(4);
const DELETIONS: Bounds = FORKS.with_epochs(2).with_deletions(1);

fn holds(bounds: Bounds, seen: &[&'static str]) {
    let checker = Election::new(bounds, None).checker();
    let checker = checker
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    println!("{bounds:?}: {} states", checker.unique_state_count());
    for name in [NOTHING_LOST, STAYS_DELETED] {
        let steps = checker.discovery(name).map(|path| path.into_vec());
        assert!(steps.is_none(), "it does not hold that {name}: {steps:#?}");
    }
    for name in seen.iter().chain(&[OUTSIDER_WINS, COMMITS_LOST_BY_RESTORE]) {
        assert!(
            checker.discovery(name).is_some(),
            "within {bounds:?} it never happens that {name}"
        );
    }
}

fn breaks(flaw: Flaw, name: &'static str, bounds: Bounds) {
    let checker = Election::new(bounds, Some(flaw)).checker();
    let checker = checker.finish_when(HasDiscoveries::AllOf([name].into()));
    let path = checker.spawn_dfs().join().discovery(name);
    let path = path.unwrap_or_else(|| panic!("{flaw:?} is not noticed within {bounds:?}"));
    if std::env::var_os("MODEL_TRACE").is_some() {
        println!("{flaw:?}: {:?}", path.into_vec());
    }
}

#[test]
fn no_committed_record_is_lost() {
    holds(FORKS, &[]);
}

#[test]
fn no_committed_record_is_lost_with_an_isr_of_one() {
    holds(LONE_CANDIDATES, &[]);
}

#[test]
fn no_deletion_is_undone() {
    for min_insync in [1, 2] {
        holds(DELETIONS.with_min_insync(min_insync), &[START_ADOPTED]);
    }
}

#[test]
fn each_rule_is_needed() {
    breaks(Flaw::RanksByLastRecord, NOTHING_LOST, FORKS);
    breaks(Flaw::CountsBeforeAccepting, NOTHING_LOST, FORKS);
    breaks(Flaw::TruncationLowersEpoch, NOTHING_LOST, LONE_CANDIDATES);
    breaks(Flaw::LoneCandidateLeads, NOTHING_LOST, LONE_CANDIDATES);
    breaks(Flaw::NoStartAdoption, STAYS_DELETED, DELETIONS);
    breaks(Flaw::TieKeepsStart, STAYS_DELETED, DELETIONS);
}
