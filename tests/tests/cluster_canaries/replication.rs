//! Bugs of replication, elections and sessions.

use ringfence_core::canary::Mutant;
use ringfence_engine::canary::Mutant as Engine;
use ringfence_tests::cluster::{Canary, Scenario};

use crate::{RECORDS, assert_caught, assert_mode_catches, scripted};

#[test]
fn a_new_leader_that_keeps_fetching_is_noticed() {
    assert_caught(Mutant::NewLeaderKeepsFetching);
}

#[test]
fn random_seeds_find_a_replica_stuck_inside_a_batch() {
    assert_caught(Mutant::StartInsideBatchIgnored);
}

#[test]
fn elections_that_pick_a_stale_log_are_caught() {
    let told = |scenario| RECORDS.with_scenario(Some(scenario));
    for (mutant, mode, symptom) in [
        (
            Mutant::FollowersSkipEmptyEpochs,
            RECORDS,
            "without having accepted",
        ),
        (
            Mutant::CandidateBeatsLaterEpoch,
            told(Scenario::StaleFork),
            "record",
        ),
        (Mutant::LoneCandidateLeads, told(Scenario::StaleFork), "record"),
        (Mutant::WinnerKeepsLogStart, told(Scenario::StaleStart), "deleted"),
    ] {
        assert_mode_catches(Canary::Mutant(mutant), mode, symptom);
    }
}

#[test]
fn a_truncation_of_the_last_copy_is_caught() {
    for (canary, variants) in [
        (Canary::Mutant(Mutant::TruncatesWithoutSaving), &["reads work"]),
        (Canary::Mutant(Mutant::SaveSkipsErrors), &["read outage"]),
        (Canary::Engine(Engine::DivergedNotSynced), &["reads work"]),
    ] {
        assert_mode_catches(canary, scripted(Scenario::TwoRestored, variants), "the last copy");
    }
}

#[test]
fn a_restart_that_forgets_the_high_watermark_is_caught() {
    let mode = scripted(Scenario::UndetectedRestore, &["followers crash"]);
    assert_mode_catches(
        Canary::Engine(Engine::ReplayForgetsWatermarks),
        mode,
        "are committed",
    );
}

#[test]
fn an_isr_that_shrinks_to_a_dead_broker_is_caught() {
    assert_mode_catches(
        Canary::Mutant(Mutant::ShrinksToSilentBroker),
        RECORDS.with_scenario(Some(Scenario::UnnoticedDeath)),
        "the intact replica is elected",
    );
}

#[test]
fn bugs_of_quorum_commit_are_caught() {
    for (mutant, variants, symptom) in [
        (Mutant::VoterLeadsUncompared, &["one crash"][..], ""),
        (Mutant::LoneVoterLeads, &["two crashes"], ""),
        (Mutant::QuorumEndsBelowEpochStart, &["unannounced commit"], ""),
        (Mutant::QuorumSkipsWhileEnding, &["unnoticed end"], ""),
    ] {
        assert_mode_catches(
            Canary::Mutant(mutant),
            scripted(Scenario::QuorumFailover, variants),
            symptom,
        );
    }
}

#[test]
fn breaking_a_rule_of_the_session_is_caught() {
    for (mutant, scenario, symptom) in [
        (
            Mutant::ControllersBrokerHasFullSession,
            Scenario::DeposedController,
            "may still lead",
        ),
        (
            Mutant::SessionResumesWithOldRoles,
            Scenario::DeposedController,
            "with its old roles",
        ),
        (
            Mutant::TopicsPrecedeProfile,
            Scenario::OverruledDefault,
            "overrule",
        ),
    ] {
        assert_mode_catches(
            Canary::Mutant(mutant),
            RECORDS.with_scenario(Some(scenario)),
            symptom,
        );
    }
}

#[test]
fn a_commit_of_pushed_records_before_their_sync_is_noticed() {
    assert_caught(Mutant::AppendedCountsAsSynced);
}

#[test]
fn a_report_of_logs_before_the_end_of_an_update_is_caught() {
    let mode = scripted(Scenario::PagedRecovery, &[]);
    assert_mode_catches(
        Canary::Mutant(Mutant::EarlyPageReportsLogs),
        mode,
        "can still grow",
    );
}
