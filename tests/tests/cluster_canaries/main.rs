//! Tests of the cluster's tests: each deliberate bug of replication must be noticed, and nothing without it.
//!
//! Most are found by the cluster simulator. Some need so many things to meet that their timelines are told to the leader, the follower or
//! the election alone.
//! `cargo test -p ringfence-tests --features canary --test cluster_canaries -- --nocapture` prints what caught what.

mod compaction;
mod coordinators;
mod disks;
mod operations;
mod recovery;
mod replication;
mod seeds;
mod settings;
mod tiering;
mod timelines;

use ringfence_core::canary::{Canary as Replica, Mutant};
use ringfence_engine::canary::Canary as Store;
use ringfence_tests::cluster::{Canary, Compaction, Plan, Scenario, Transactions};

use crate::seeds::{PANIC, assert_catches};
use crate::timelines::{assert_told, timeline};

/// Faults of a simulated run.
const FAULTS: u64 = 25;

/// Any violation or assertion counts.
fn assert_noticed(canary: Canary) {
    let scenario = match canary {
        Canary::Replica(Replica::LastBackLeads) => Some(Scenario::LostTail),
        Canary::Replica(Replica::CutReplicaLeads) => Some(Scenario::LyingDisk),
        Canary::Replica(Replica::BackupUnnoticed) => Some(Scenario::Restored),
        Canary::Replica(Replica::AckPastSession) => Some(Scenario::PastSession),
        Canary::Replica(Replica::EligibleBelowMinimum) => Some(Scenario::LoweredMinimum),
        Canary::Replica(Replica::DecidesAlone) => Some(Scenario::CutController),
        Canary::Mutant(Mutant::DamagedStaysEligible) | Canary::Replica(Replica::RangeBeforeDivergence) => {
            Some(Scenario::DamagedEligible)
        }
        Canary::Mutant(Mutant::ResyncTrustsLoneLeader) => Some(Scenario::FailedSource),
        Canary::Mutant(Mutant::ResyncTrustsLeaderCache) => Some(Scenario::CachedSource),
        Canary::Mutant(Mutant::NewLeaderKeepsFetching) => Some(Scenario::ElectedInBackoff),
        _ => None,
    };
    let plan_of = |seed| Plan::new(seed, FAULTS).with_scenario(scenario);
    assert_catches(canary, plan_of, &["", PANIC]);
}

#[test]
fn every_canary_is_caught() {
    let store = [Canary::Store(Store::AckBeforeSync)];
    for canary in store.into_iter().chain(Replica::ALL.map(Canary::Replica)) {
        match timeline(canary) {
            Some((canary, timeline)) => assert_told(canary, timeline),
            None => assert_noticed(canary),
        }
    }
}

fn assert_caught(mutant: Mutant) {
    assert_noticed(Canary::Mutant(mutant));
}

fn assert_mode_catches(canary: Canary, mode: Plan, symptom: &str) {
    assert_catches(canary, |seed| mode.with_seed(seed), &[symptom]);
}

const fn scripted(scenario: Scenario, variants: &'static [&'static str]) -> Plan {
    RECORDS.with_scenario(Some(scenario)).with_variants(variants)
}

const RECORDS: Plan = Plan::new(0, 12);

const GROUPS: Plan = RECORDS.with_groups(true);

const COMPACTION: Plan = RECORDS.with_compaction(Some(Compaction::Random));

#[test]
fn the_simulator_reports_broken_invariants() {
    for (canary, mode, rule) in [
        (
            Canary::Replica(Replica::EligibleBelowMinimum),
            scripted(Scenario::LoweredMinimum, &[]),
            "eligible only while",
        ),
        (
            Canary::Mutant(Mutant::NewLeaderKeepsFetching),
            scripted(Scenario::ElectedInBackoff, &[]),
            "fetches only while it follows",
        ),
        (
            Canary::Mutant(Mutant::GroupAssignsUnreleased),
            GROUPS,
            "a partition has one holder",
        ),
        (
            Canary::Mutant(Mutant::TransactionActsBeforeCommit),
            GROUPS.with_transactions(Some(Transactions::Failovers)),
            "only for a committed decision",
        ),
    ] {
        assert_mode_catches(canary, mode.with_invariants(true), rule);
    }
}
