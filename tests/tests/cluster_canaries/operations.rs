//! Bugs in moves and other operations, and harm to a healthy cluster.

use ringfence_core::canary::Mutant;
use ringfence_tests::cluster::{Canary, Scenario};

use crate::{RECORDS, assert_mode_catches, scripted};

#[test]
fn bugs_of_moves_and_follower_reads_are_caught() {
    for (mutant, scenario, symptom) in [
        (
            Mutant::LateDeletionHitsSuccessor,
            Scenario::MovedBack,
            "deleted its new replica",
        ),
        (
            Mutant::BalancerRemovesFirst,
            Scenario::Balancing,
            "lowers the replication factor",
        ),
        (
            Mutant::DecommissionEndsEarly,
            Scenario::Balancing,
            "a decommissioned broker",
        ),
        (
            Mutant::FollowerServesUncommitted,
            Scenario::Balancing,
            "are committed",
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
fn blaming_one_of_equally_slow_brokers_is_caught() {
    let mode = RECORDS.with_scenario(Some(Scenario::SlowBroker));
    assert_mode_catches(Canary::Mutant(Mutant::SlowestBrokerIsSlow), mode, "all are alike");
}

#[test]
fn a_rough_operation_is_noticed() {
    for (mutant, variants, symptom) in [
        (
            Mutant::ElectionIgnoresHandover,
            &["preferred election"][..],
            "ends in doubt",
        ),
        (
            Mutant::HandoverSkipsCommit,
            &["preferred election"],
            "ends in doubt",
        ),
        (
            Mutant::HandoverKeepsAppending,
            &["preferred election"],
            "ends in doubt",
        ),
        (
            Mutant::NextLeaderRefuses,
            &["preferred election"],
            "refuses a write",
        ),
        (
            Mutant::JoinerPacesAwaitedRecords,
            &["added replica"],
            "above the limit",
        ),
        (Mutant::BurstFillsWindow, &["burst"], "above the limit"),
        (
            Mutant::CatchUpIgnoresDistance,
            &["busy rejoin"],
            "it does not happen that all replicas are in sync",
        ),
    ] {
        assert_mode_catches(
            Canary::Mutant(mutant),
            scripted(Scenario::Operations, variants),
            symptom,
        );
    }
}

#[test]
fn a_second_round_trip_is_noticed() {
    for (mutant, variants, symptom) in [
        (
            Mutant::FetchNeverStaysOpen,
            &["one partition"][..],
            "above the limit",
        ),
        (Mutant::FetchNeverStaysOpen, &["16 partitions"], "above the limit"),
        (Mutant::CreditIsKept, &["large batches"], "gets error 7"),
        (
            Mutant::JoinerIsNeverAwaited,
            &["busy catch-up"],
            "does not catch up",
        ),
    ] {
        assert_mode_catches(
            Canary::Mutant(mutant),
            scripted(Scenario::RoundTrips, variants),
            symptom,
        );
    }
}

#[test]
fn harm_to_a_healthy_cluster_is_noticed() {
    for (mutant, variants, symptom) in [
        (
            Mutant::DistanceIsSlowness,
            &["one distant broker"][..],
            "one distant broker",
        ),
        (
            Mutant::EvictionIgnoresRacks,
            &["a saturated link"],
            "a zone has dropped out",
        ),
        (
            Mutant::EvictionChasesLoad,
            &["a hot partition"],
            "a hot partition",
        ),
        (Mutant::CatchingUpIsSlowness, &["a catch-up"], "a catch-up"),
        (Mutant::DialingOutProvesReach, &["late names"], "late names"),
    ] {
        assert_mode_catches(
            Canary::Mutant(mutant),
            scripted(Scenario::OrdinaryDay, variants),
            symptom,
        );
    }
}

#[test]
fn bugs_in_the_code_of_large_clusters_are_caught() {
    for (mutant, symptom) in [
        (Mutant::SlicedProduceIsOvertaken, "OutOfOrderSequence"),
        (Mutant::SlicedUpdateEndsEarly, "does not come together"),
        (Mutant::PagedUpdateSkipsRecord, "does not come together"),
        (Mutant::DeferredFetchIsForgotten, "does not come together"),
    ] {
        assert_mode_catches(
            Canary::Mutant(mutant),
            scripted(Scenario::SlicedWork, &[]),
            symptom,
        );
    }
}
