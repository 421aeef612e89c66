//! Tests of the cluster's tests: each deliberate bug of replication must be noticed, and nothing without it.
//!
//! Most are found by the cluster simulator. Some need so many things to meet that their timelines are told to the leader, the follower or
//! the election alone.
//! `cargo test -p ringfence-tests --features canary --test cluster_canaries -- --nocapture` prints what caught what.

mod compaction;
mod coordinators;
mod disks;
mod mirroring;
mod operations;
mod recovery;
mod replication;
mod seeds;
mod settings;
mod tiering;
mod timelines;

use ringfence_core::testing::canary::Canary;
use ringfence_engine::canary::Canary as Engine;
use ringfence_tests::cluster::{Bug, Compaction, Plan, Scenario, Transactions};

use crate::seeds::{PANIC, assert_catches};
use crate::timelines::{assert_told, timeline};

/// Faults of a simulated run.
const FAULTS: u64 = 25;

/// Any violation or assertion counts.
fn assert_noticed(canary: Bug) {
    let scenario = match canary {
        Bug::Broker(Canary::LastBackLeads) => Some(Scenario::LostTail),
        Bug::Broker(Canary::CutReplicaLeads) => Some(Scenario::LyingDisk),
        Bug::Broker(Canary::BackupUnnoticed) => Some(Scenario::Restored),
        Bug::Broker(Canary::AckPastSession) => Some(Scenario::PastSession),
        Bug::Broker(Canary::EligibleBelowMinimum) => Some(Scenario::LoweredMinimum),
        Bug::Broker(Canary::DecidesAlone) => Some(Scenario::CutController),
        Bug::Broker(Canary::DamagedStaysEligible) | Bug::Broker(Canary::RangeBeforeDivergence) => {
            Some(Scenario::DamagedEligible)
        }
        Bug::Broker(Canary::ResyncTrustsLoneLeader) => Some(Scenario::FailedSource),
        Bug::Broker(Canary::ResyncTrustsLeaderCache) => Some(Scenario::CachedSource),
        Bug::Broker(Canary::NewLeaderKeepsFetching) => Some(Scenario::ElectedInBackoff),
        _ => None,
    };
    let plan_of = |seed| Plan::new(seed, FAULTS).with_scenario(scenario);
    assert_catches(canary, plan_of, &["", PANIC]);
}

/// The rules of replication.
const REPLICATION: [Canary; 19] = [
    Canary::CutToWatermark,
    Canary::UnfencedFetch,
    Canary::UnmatchedAck,
    Canary::JoinsBelowEpochStart,
    Canary::ForgottenProposal,
    Canary::RangeBeforeDivergence,
    Canary::EligibleBelowMinimum,
    Canary::DropsNeededCopy,
    Canary::DroppedCopyCounts,
    Canary::WatermarkOutlivesCut,
    Canary::StrangersAtOnce,
    Canary::LastBackLeads,
    Canary::CutReplicaLeads,
    Canary::AnewWhereItSpoke,
    Canary::BackupUnnoticed,
    Canary::AckPastSession,
    Canary::GapBelowStart,
    Canary::DeepCutInSync,
    Canary::DecidesAlone,
];

#[test]
fn every_canary_is_caught() {
    let store = [Bug::Engine(Engine::AckBeforeSync)];
    for canary in store.into_iter().chain(REPLICATION.map(Bug::Broker)) {
        match timeline(canary) {
            Some((canary, timeline)) => assert_told(canary, timeline),
            None => assert_noticed(canary),
        }
    }
}

fn assert_caught(canary: Canary) {
    assert_noticed(Bug::Broker(canary));
}

fn assert_mode_catches(canary: Bug, mode: Plan, symptom: &str) {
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
            Bug::Broker(Canary::EligibleBelowMinimum),
            scripted(Scenario::LoweredMinimum, &[]),
            "eligible only while",
        ),
        (
            Bug::Broker(Canary::NewLeaderKeepsFetching),
            scripted(Scenario::ElectedInBackoff, &[]),
            "fetches only while it follows",
        ),
        (
            Bug::Broker(Canary::GroupAssignsUnreleased),
            GROUPS,
            "a partition has one holder",
        ),
        (
            Bug::Broker(Canary::TransactionActsBeforeCommit),
            GROUPS.with_transactions(Some(Transactions::Failovers)),
            "only for a committed decision",
        ),
    ] {
        assert_mode_catches(canary, mode.with_invariants(true), rule);
    }
}
