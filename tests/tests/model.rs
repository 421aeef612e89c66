//! Every state of the replication model, within bounds: the rules hold, and without any one of them something breaks.
//!
//! `cargo test -p ringfence-tests --test model -- --nocapture` prints how much was searched. With `MODEL_TRACE=1` it also tells
//! how each flaw breaks its property, step by step.

#[path = "model/election.rs"]
mod election;
#[path = "model/handover.rs"]
mod handover;
#[path = "model/open_fetch.rs"]
mod open_fetch;
#[path = "model/quorum.rs"]
mod quorum;
#[path = "model/share.rs"]
mod share;
#[path = "model/transactions.rs"]
mod transactions;

use ringfence_protocol::native::NodeId;
use ringfence_tests::model::rules::{ISR_EXPANDED, NOTHING_LOST, STRONG_ISR, TRUNCATED, TWO_EPOCHS};
use ringfence_tests::model::{Action, Bounds, Flaw, Pace, Replication, format_path};
use stateright::{Checker, Expectation, HasDiscoveries, Model};

const THREADS: usize = 2;

const SMALL: Bounds = Bounds::SMALL;

/// Searches everything within the bounds. What is named has to be seen.
fn holds(bounds: Bounds, seen: &[&str]) {
    searched(bounds, seen, &[]);
}

fn searched(bounds: Bounds, seen: &[&str], before: &[Action]) {
    let checker = Replication::new(bounds, None)
        .after(before)
        .checker()
        .threads(THREADS);
    let checker = checker
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    println!(
        "{bounds:?}: {} states, {} steps deep",
        checker.unique_state_count(),
        checker.max_depth()
    );
    let mut found = checker.discoveries();
    for property in checker.model().properties() {
        if property.expectation == Expectation::Always
            && let Some(path) = found.remove(property.name)
        {
            panic!("{} does not hold:\n{}", property.name, format_path(path));
        }
    }
    for name in seen {
        assert!(
            found.contains_key(name),
            "within {bounds:?} it never happens that {name}"
        );
    }
}

/// The flaw breaks the property, and nothing does without it.
fn breaks(flaw: Flaw, name: &'static str, bounds: Bounds, before: &[Action]) {
    let checker = Replication::new(bounds, Some(flaw)).after(before).checker();
    let wanted = HasDiscoveries::AllOf([name].into());
    let checker = checker.finish_when(wanted).spawn_bfs().join();
    let path = checker.discovery(name);
    let path = path.unwrap_or_else(|| panic!("{flaw:?} is not noticed within {bounds:?}"));
    println!("{flaw:?} breaks {name}, {} states", checker.unique_state_count());
    if std::env::var_os("MODEL_TRACE").is_some() {
        println!("{}", format_path(path));
    }
}

#[test]
fn the_rules_hold_with_quick_disks() {
    let two_records = SMALL.with_records(2);
    holds(two_records, &[TWO_EPOCHS, TRUNCATED, ISR_EXPANDED]);
    holds(SMALL.with_epochs(3), &[TRUNCATED, ISR_EXPANDED]);
    holds(
        two_records.with_min_insync(1),
        &[TWO_EPOCHS, TRUNCATED, ISR_EXPANDED],
    );
}

#[test]
fn the_rules_hold_when_processes_end_before_a_sync() {
    let slow = SMALL.with_quick_disks(false).with_versions(3);
    holds(slow.with_restarts(1), &[TRUNCATED]);
    holds(slow.with_versions(4), &[TRUNCATED, ISR_EXPANDED]);
}

#[test]
fn the_rules_hold_when_words_are_late() {
    let late = SMALL.with_words(1);
    holds(late.with_epochs(3).with_versions(3).with_wishes(0), &[TRUNCATED]);
    holds(late.with_versions(2).with_reconnects(1), &[TRUNCATED]);
}

#[test]
fn each_rule_is_needed() {
    let slow = SMALL.with_quick_disks(false);
    let restarts = slow.with_restarts(1);
    breaks(Flaw::CutToWatermark, STRONG_ISR, SMALL, &[]);
    breaks(Flaw::UnmatchedAck, STRONG_ISR, SMALL, &[]);
    breaks(Flaw::ForgottenProposal, STRONG_ISR, SMALL, &[]);
    breaks(Flaw::JoinsBelowEpochStart, NOTHING_LOST, slow, &[]);
    breaks(Flaw::AckBeforeSync, NOTHING_LOST, restarts, &[]);
}

/// Node 2 asked node 1 in epoch 1, and the answer is still under way. Node 1 leads again in epoch 3, with other bytes there.
#[test]
fn epochs_have_to_be_compared() {
    let bounds = SMALL.with_epochs(3).with_versions(3).with_words(2);
    let before = [
        Action::Write(NodeId(1)),
        Action::Fetch(NodeId(2), Pace::Late),
        Action::Deliver(0),
        Action::Elect(NodeId(3)),
        Action::Obey(NodeId(3)),
        Action::Write(NodeId(3)),
        Action::Obey(NodeId(1)),
        Action::Fetch(NodeId(1), Pace::Prompt),
        Action::Fetch(NodeId(1), Pace::Prompt),
        Action::Elect(NodeId(1)),
        Action::Obey(NodeId(1)),
        Action::Obey(NodeId(2)),
        Action::Obey(NodeId(3)),
    ];
    breaks(Flaw::UnfencedFetch, STRONG_ISR, bounds, &before);
}
