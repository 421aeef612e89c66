//! Searches for a seed that catches a canary. `canary-seeds.txt` remembers the results, which only saves time.

use std::collections::BTreeSet;
use std::panic::catch_unwind;
use std::sync::Mutex;

use ringfence_tests::cluster::{Bug, Plan, run};

const KNOWN: &str = include_str!("../../canary-seeds.txt");
/// A canary that needs more seeds depends on luck, and is not remembered.
const LAST_KNOWN: u64 = 20;
const LAST: u64 = 200;

/// The symptom of a run that ends in an assertion of the broker or of a client.
pub(crate) const PANIC: &str = "a panic";

/// Some seed must fail with one of the symptoms, and pass without the bug.
pub(crate) fn assert_catches(canary: Bug, plan_of: impl Fn(u64) -> Plan, symptoms: &[&str]) {
    let name = format!("{canary:?} ");
    let known = KNOWN.lines().filter_map(|line| line.strip_prefix(&name));
    let known = Vec::from_iter(
        known
            .map(|seed| seed.parse().expect("a seed"))
            .filter(|seed| *seed <= LAST_KNOWN),
    );
    let others = (1..=LAST).filter(|seed| !known.contains(seed));
    let mut seeds = known.iter().copied().chain(others);
    let seed = seeds.find(|seed| shows(canary, plan_of(*seed), symptoms));
    let seed = seed.unwrap_or_else(|| panic!("no seed shows {symptoms:?} with {canary:?}"));
    if seed > LAST_KNOWN {
        println!("{canary:?} needed {seed} seeds; script the state that it needs");
    } else if seed > 1 && !known.contains(&seed) {
        println!("new line for canary-seeds.txt: {name}{seed}");
    }
    assert_passes(plan_of(seed));
}

fn shows(canary: Bug, plan: Plan, symptoms: &[&str]) -> bool {
    match catch_unwind(|| run(plan.with_canary(Some(canary)))) {
        Ok(Ok(_)) => false,
        Ok(Err(violation)) => {
            let found = violation.to_string();
            println!("{canary:?}: seed {}: {found:.200}", plan.seed);
            symptoms.iter().any(|symptom| found.contains(symptom))
        }
        Err(_) => {
            println!("{canary:?}: seed {}: {PANIC}", plan.seed);
            symptoms.contains(&PANIC)
        }
    }
}

/// Many canaries are caught by the same plan, which only the first of them runs.
fn assert_passes(plan: Plan) {
    static TAKEN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let is_first = TAKEN
        .lock()
        .expect("nobody panics with it")
        .insert(format!("{plan:?}"));
    if is_first && let Err(violation) = run(plan) {
        panic!("{plan:?} fails without any bug: {violation}");
    }
}
