//! Bugs of compaction.

use ringfence_core::testing::canary::Canary;
use ringfence_engine::canary::Canary as Engine;
use ringfence_tests::cluster::{Bug, Compaction};

use crate::seeds::assert_catches;
use crate::{RECORDS, assert_caught};

#[test]
fn random_seeds_find_deleted_records_that_can_return() {
    assert_caught(Canary::TrimAckedByLeaderAlone);
}

fn assert_compaction_catches(canary: Bug, script: Compaction, symptoms: &[&str]) {
    assert_catches(
        canary,
        |seed| RECORDS.with_seed(seed).with_compaction(Some(script)),
        symptoms,
    );
}

#[test]
fn compaction_that_loses_the_latest_value_is_caught() {
    for (canary, script) in [
        (Engine::CleansUncommitted, Compaction::Uncommitted),
        (Engine::TruncatesBelowHorizon, Compaction::UncleanElection),
    ] {
        assert_compaction_catches(Bug::Engine(canary), script, &["is lost"]);
    }
}

#[test]
fn compaction_that_lets_a_deleted_key_return_is_caught() {
    for (canary, script) in [
        (
            Bug::Broker(Canary::FollowerMissesTombstones),
            Compaction::AbsentReplica,
        ),
        (Bug::Engine(Engine::SpliceIgnoresHorizon), Compaction::Splice),
        (
            Bug::Engine(Engine::FailedSpliceCountsAsClean),
            Compaction::FailedSplice,
        ),
    ] {
        assert_compaction_catches(canary, script, &["returns"]);
    }
}

#[test]
fn a_copy_that_outlasts_its_tombstones_is_caught() {
    let canary = Bug::Broker(Canary::UncleanCopyContinues);
    assert_compaction_catches(canary, Compaction::UncleanCopy, &["returns"]);
}

#[test]
fn compaction_that_only_one_broker_asks_for_is_caught() {
    let canary = Bug::Broker(Canary::CompactOutranksDelete);
    assert_compaction_catches(
        canary,
        Compaction::DefaultPolicy,
        &["not all brokers have that policy"],
    );
}

#[test]
fn a_cleanup_policy_that_only_one_broker_applies_is_caught() {
    let canary = Bug::Broker(Canary::CleanupDefaultIsLocal);
    assert_compaction_catches(canary, Compaction::DefaultPolicy, &["nobody deleted"]);
}

#[test]
fn compaction_that_changes_offsets_is_caught() {
    let canary = Bug::Engine(Engine::CleanerRenumbers);
    assert_compaction_catches(canary, Compaction::Random, &["offsets changed"]);
}

#[test]
fn compaction_that_does_not_survive_a_power_cut_is_caught() {
    let canary = Bug::Engine(Engine::SwapBeforeSync);
    assert_compaction_catches(canary, Compaction::SwapSteps, &["cannot read"]);
}

#[test]
fn compaction_that_passes_over_damage_is_caught() {
    let canary = Bug::Engine(Engine::CleanerSkipsDamage);
    assert_compaction_catches(canary, Compaction::Damage, &["is lost", "blocked"]);
}
