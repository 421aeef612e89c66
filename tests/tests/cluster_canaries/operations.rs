//! Bugs in moves and other operations, and harm to a healthy cluster.

use ringfence_core::testing::canary::Canary;
use ringfence_tests::cluster::{Bug, Scenario};

use crate::{RECORDS, assert_mode_catches, scripted};

#[test]
fn bugs_of_moves_and_follower_reads_are_caught() {
    for (canary, scenario, symptom) in [
        (
            Canary::LateDeletionHitsSuccessor,
            Scenario::MovedBack,
            "deleted its new replica",
        ),
        (
            Canary::BalancerRemovesFirst,
            Scenario::Balancing,
            "lowers the replication factor",
        ),
        (
            Canary::DecommissionEndsEarly,
            Scenario::Balancing,
            "a decommissioned broker",
        ),
        (
            Canary::FollowerServesUncommitted,
            Scenario::Balancing,
            "are committed",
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
fn a_budget_that_locks_or_overflows_is_caught() {
    let bytes: &[&str] = &["bytes of a shard", "one owner"];
    for (canary, variants, symptom) in [
        (
            Canary::BacklogsLockBudget,
            bytes,
            "is locked, and has given up its leadership",
        ),
        (Canary::CrowdIsReadAtOnce, bytes, "far beyond its budget"),
        (Canary::LongPollsKeepBudget, &["long polls"], "get no response"),
    ] {
        assert_mode_catches(Bug::Broker(canary), scripted(Scenario::Crowd, variants), symptom);
    }
}

#[test]
fn blaming_one_of_equally_slow_brokers_is_caught() {
    let mode = RECORDS.with_scenario(Some(Scenario::SlowBroker));
    assert_mode_catches(Bug::Broker(Canary::SlowestBrokerIsSlow), mode, "all are alike");
}

#[test]
fn haste_with_a_silent_or_returning_host_is_caught() {
    for (canary, variants, symptom) in [
        (
            Canary::SilenceIgnoresJitter,
            &["growing pauses"],
            "slow or silent",
        ),
        (
            Canary::OneWitnessDeposes,
            &["broken link"],
            "controller is deposed",
        ),
        (
            Canary::SuccessorIgnoresLease,
            &["silent controller"],
            "may have a session",
        ),
        (Canary::RejoiningIsSlowness, &["busy return"], "slow or silent"),
    ] {
        assert_mode_catches(
            Bug::Broker(canary),
            scripted(Scenario::SilentHost, variants),
            symptom,
        );
    }
}

#[test]
fn a_rough_operation_is_noticed() {
    for (canary, variants, symptom) in [
        (
            Canary::ElectionIgnoresHandover,
            &["preferred election"][..],
            "ends in doubt",
        ),
        (
            Canary::HandoverSkipsCommit,
            &["preferred election"],
            "ends in doubt",
        ),
        (
            Canary::HandoverKeepsAppending,
            &["preferred election"],
            "ends in doubt",
        ),
        (
            Canary::HandoverDropsBacklog,
            &["drain behind a burst"],
            "records for",
        ),
        (
            Canary::EvictionSkipsDrain,
            &["eviction of a slow disk"],
            "ends in doubt",
        ),
        (
            Canary::LapsedHoldAcknowledges,
            &["late election"],
            "has lost the record",
        ),
        (
            Canary::NextLeaderRefuses,
            &["preferred election"],
            "refuses a write",
        ),
        (
            Canary::JoinerPacesAwaitedRecords,
            &["added replica"],
            "above the limit",
        ),
        (
            Canary::CoordinatorKeepsWriting,
            &["preferred election"],
            "with error 15",
        ),
        (
            Canary::SuccessorLoadsLate,
            &["rolling restart"],
            "above the limit",
        ),
        (
            Canary::SuccessorSkipsLastRecords,
            &["preferred election"],
            "and fetches",
        ),
        (Canary::BurstFillsWindow, &["burst"], "above the limit"),
        (
            Canary::CatchUpIgnoresDistance,
            &["busy rejoin"],
            "it does not happen that all replicas are in sync",
        ),
    ] {
        assert_mode_catches(
            Bug::Broker(canary),
            scripted(Scenario::Operations, variants),
            symptom,
        );
    }
}

#[test]
fn a_second_round_trip_is_noticed() {
    for (canary, variants, symptom) in [
        (
            Canary::FetchNeverStaysOpen,
            &["one partition"][..],
            "above the limit",
        ),
        (Canary::FetchNeverStaysOpen, &["16 partitions"], "above the limit"),
        (Canary::CreditIsKept, &["large batches"], "gets error 7"),
        (
            Canary::JoinerIsNeverAwaited,
            &["busy catch-up"],
            "does not catch up",
        ),
    ] {
        assert_mode_catches(
            Bug::Broker(canary),
            scripted(Scenario::RoundTrips, variants),
            symptom,
        );
    }
}

#[test]
fn harm_to_a_healthy_cluster_is_noticed() {
    for (canary, variants, symptom) in [
        (
            Canary::DistanceIsSlowness,
            &["one distant broker"][..],
            "one distant broker",
        ),
        (
            Canary::EvictionIgnoresRacks,
            &["a saturated link"],
            "a zone has dropped out",
        ),
        (
            Canary::EvictionChasesLoad,
            &["a hot partition"],
            "a hot partition",
        ),
        (Canary::CatchingUpIsSlowness, &["a catch-up"], "a catch-up"),
        (Canary::DialingOutProvesReach, &["late names"], "late names"),
    ] {
        assert_mode_catches(
            Bug::Broker(canary),
            scripted(Scenario::OrdinaryDay, variants),
            symptom,
        );
    }
}

#[test]
fn bugs_in_the_code_of_large_clusters_are_caught() {
    for (canary, symptom) in [
        (Canary::SlicedProduceIsOvertaken, "OutOfOrderSequence"),
        (Canary::SlicedUpdateEndsEarly, "does not come together"),
        (Canary::PagedUpdateSkipsRecord, "does not come together"),
        (Canary::DeferredFetchIsForgotten, "does not come together"),
    ] {
        assert_mode_catches(Bug::Broker(canary), scripted(Scenario::SlicedWork, &[]), symptom);
    }
}
