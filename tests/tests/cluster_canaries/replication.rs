//! Bugs of replication, elections and sessions.

use ringfence_core::testing::canary::Canary;
use ringfence_engine::canary::Canary as Engine;
use ringfence_tests::cluster::{Bug, Scenario};

use crate::{RECORDS, assert_caught, assert_mode_catches, scripted};

#[test]
fn a_new_leader_that_keeps_fetching_is_noticed() {
    assert_caught(Canary::NewLeaderKeepsFetching);
}

#[test]
fn random_seeds_find_a_replica_stuck_inside_a_batch() {
    assert_caught(Canary::StartInsideBatchIgnored);
}

#[test]
fn elections_that_pick_a_stale_log_are_caught() {
    let told = |scenario| RECORDS.with_scenario(Some(scenario));
    for (canary, mode, symptom) in [
        (
            Canary::FollowersSkipEmptyEpochs,
            RECORDS,
            "without having accepted",
        ),
        (
            Canary::CandidateBeatsLaterEpoch,
            told(Scenario::StaleFork),
            "record",
        ),
        (Canary::LoneCandidateLeads, told(Scenario::StaleFork), "record"),
        (Canary::WinnerKeepsLogStart, told(Scenario::StaleStart), "deleted"),
    ] {
        assert_mode_catches(Bug::Broker(canary), mode, symptom);
    }
}

#[test]
fn a_truncation_of_the_last_copy_is_caught() {
    for (canary, variants) in [
        (Bug::Broker(Canary::TruncatesWithoutSaving), &["reads work"]),
        (Bug::Broker(Canary::SaveSkipsErrors), &["read outage"]),
        (Bug::Engine(Engine::DivergedNotSynced), &["reads work"]),
    ] {
        assert_mode_catches(canary, scripted(Scenario::TwoRestored, variants), "the last copy");
    }
}

#[test]
fn a_restart_that_forgets_the_high_watermark_is_caught() {
    let mode = scripted(Scenario::UndetectedRestore, &["followers crash"]);
    assert_mode_catches(
        Bug::Engine(Engine::ReplayForgetsWatermarks),
        mode,
        "are committed",
    );
}

#[test]
fn an_isr_that_shrinks_to_a_dead_broker_is_caught() {
    assert_mode_catches(
        Bug::Broker(Canary::ShrinksToSilentBroker),
        RECORDS.with_scenario(Some(Scenario::UnnoticedDeath)),
        "the intact replica is elected",
    );
}

#[test]
fn bugs_of_quorum_commit_are_caught() {
    for (canary, variants, symptom) in [
        (Canary::VoterLeadsUncompared, &["one crash"][..], ""),
        (Canary::LoneVoterLeads, &["two crashes"], ""),
        (Canary::QuorumEndsBelowEpochStart, &["unannounced commit"], ""),
        (Canary::QuorumSkipsWhileEnding, &["unnoticed end"], ""),
    ] {
        assert_mode_catches(
            Bug::Broker(canary),
            scripted(Scenario::QuorumFailover, variants),
            symptom,
        );
    }
}

#[test]
fn breaking_a_rule_of_the_session_is_caught() {
    for (canary, scenario, symptom) in [
        (
            Canary::ControllersBrokerHasFullSession,
            Scenario::DeposedController,
            "may still lead",
        ),
        (
            Canary::SessionResumesWithOldRoles,
            Scenario::DeposedController,
            "with its old roles",
        ),
        (
            Canary::TopicsPrecedeProfile,
            Scenario::OverruledDefault,
            "overrule",
        ),
    ] {
        assert_mode_catches(
            Bug::Broker(canary),
            RECORDS.with_scenario(Some(scenario)),
            symptom,
        );
    }
}

#[test]
fn a_commit_of_pushed_records_before_their_sync_is_noticed() {
    assert_caught(Canary::AppendedCountsAsSynced);
}

#[test]
fn a_report_of_logs_before_the_end_of_an_update_is_caught() {
    let mode = scripted(Scenario::PagedRecovery, &[]);
    assert_mode_catches(Bug::Broker(Canary::EarlyPageReportsLogs), mode, "can still grow");
}
