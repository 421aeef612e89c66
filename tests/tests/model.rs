//! Every state of the replication model, within bounds: the rules hold, and without any one of them something breaks.
//!
//! `cargo test -p ringfence-tests --test model -- --nocapture` prints how much was searched. With `MODEL_TRACE=1` it also tells
//! how each flaw breaks its property, step by step.

#[path = "model/election.rs"]
mod election;

use ringfence_tests::model::rules::{ISR_EXPANDED, NOTHING_LOST, STRONG_ISR, TRUNCATED, TWO_EPOCHS};
use ringfence_tests::model::{Action, Bounds, Flaw, Pace, Replication, format_path};
use stateright::{Checker, Expectation, HasDiscoveries, Model};

const THREADS: usize = 2;

/// One record, two epochs, three changes; disks that keep what they are given.
const SMALL: Bounds = Bounds {
    min_insync: 2,
    records: 1,
    epochs: 2,
    versions: 4,
    wishes: 1,
    quick_disks: true,
    restarts: 0,
    words: 0,
    reconnects: 0,
};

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
    let two_records = Bounds { records: 2, ..SMALL };
    holds(two_records, &[TWO_EPOCHS, TRUNCATED, ISR_EXPANDED]);
    holds(Bounds { epochs: 3, ..SMALL }, &[TRUNCATED, ISR_EXPANDED]);
    holds(
        Bounds {
            min_insync: 1,
            ..two_records
        },
        &[TWO_EPOCHS, TRUNCATED, ISR_EXPANDED],
    );
}

#[test]
fn the_rules_hold_when_processes_end_before_a_sync() {
    let slow = Bounds {
        quick_disks: false,
        versions: 3,
        ..SMALL
    };
    holds(Bounds { restarts: 1, ..slow }, &[TRUNCATED]);
    holds(Bounds { versions: 4, ..slow }, &[TRUNCATED, ISR_EXPANDED]);
}

#[test]
fn the_rules_hold_when_words_are_late() {
    let late = Bounds { words: 1, ..SMALL };
    holds(
        Bounds {
            epochs: 3,
            versions: 3,
            wishes: 0,
            ..late
        },
        &[TRUNCATED],
    );
    holds(
        Bounds {
            versions: 2,
            reconnects: 1,
            ..late
        },
        &[TRUNCATED],
    );
}

#[test]
fn each_rule_is_needed() {
    let slow = Bounds {
        quick_disks: false,
        ..SMALL
    };
    let restarts = Bounds { restarts: 1, ..slow };
    breaks(Flaw::CutToWatermark, STRONG_ISR, SMALL, &[]);
    breaks(Flaw::UnmatchedAck, STRONG_ISR, SMALL, &[]);
    breaks(Flaw::ForgottenProposal, STRONG_ISR, SMALL, &[]);
    breaks(Flaw::JoinsBelowEpochStart, NOTHING_LOST, slow, &[]);
    breaks(Flaw::AckBeforeSync, NOTHING_LOST, restarts, &[]);
}

/// Node 2 asked node 1 in epoch 1, and the answer is still under way. Node 1 leads again in epoch 3, with other bytes there.
#[test]
fn epochs_have_to_be_compared() {
    let bounds = Bounds {
        epochs: 3,
        versions: 3,
        words: 2,
        ..SMALL
    };
    let before = [
        Action::Write(1),
        Action::Fetch(2, Pace::Late),
        Action::Deliver(0),
        Action::Elect(3),
        Action::Obey(3),
        Action::Write(3),
        Action::Obey(1),
        Action::Fetch(1, Pace::Prompt),
        Action::Fetch(1, Pace::Prompt),
        Action::Elect(1),
        Action::Obey(1),
        Action::Obey(2),
        Action::Obey(3),
    ];
    breaks(Flaw::UnfencedFetch, STRONG_ISR, bounds, &before);
}
