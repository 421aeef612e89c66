//! Bugs with damaged, failed and full disks.

use ringfence_core::testing::canary::Canary;
use ringfence_engine::canary::Canary as Engine;
use ringfence_tests::cluster::{Bug, Plan, Scenario};

use crate::{COMPACTION, GROUPS, RECORDS, assert_caught, assert_mode_catches, scripted};

#[test]
fn a_damaged_replica_that_stays_eligible_is_noticed() {
    assert_caught(Canary::DamagedStaysEligible);
}

#[test]
fn a_resync_that_deletes_the_only_intact_copy_is_noticed() {
    assert_caught(Canary::ResyncTrustsLoneLeader);
    assert_caught(Canary::ResyncTrustsLeaderCache);
}

#[test]
fn a_full_leader_that_stays_is_caught_in_every_mode() {
    for mode in [RECORDS, GROUPS, COMPACTION] {
        assert_mode_catches(
            Bug::Broker(Canary::ExhaustedLeaderStays),
            mode.with_variants(&["full disks"]),
            "a full leader hands over",
        );
    }
}

#[test]
fn a_hole_that_reaches_into_live_records_is_caught() {
    let mode = RECORDS.with_variants(&["deleted records", "scarce space"]);
    assert_mode_catches(Bug::Engine(Engine::FreesFirstLiveBlock), mode, "");
}

#[test]
fn a_repair_that_gives_up_a_followers_records_is_caught() {
    let mode = scripted(Scenario::DamagedWinner, &["bad sector"]);
    assert_mode_catches(Bug::Broker(Canary::GivesUpPartialCopy), mode, "differ");
}

#[test]
fn a_give_up_of_more_than_every_replica_has_lost_is_caught() {
    for (canary, variants) in [
        (Canary::GivesUpBeyondSharedDamage, &["random faults"]),
        (Canary::GivesUpDuringOutage, &["outage of all followers"]),
    ] {
        assert_mode_catches(
            Bug::Broker(canary),
            scripted(Scenario::SharedDamage, variants),
            "although a replica had it",
        );
    }
}

#[test]
fn a_give_up_beside_a_partial_copy_and_a_retrying_producer_is_checked() {
    for (canary, variants, symptom) in [
        (Bug::Broker(Canary::GivesUpUnasked), &["bad sector"][..], "differ"),
        (
            Bug::Broker(Canary::DamagedLeaderBlocksIsr),
            &["commits need three", "lost file"],
            "each ISR has 3",
        ),
        (
            Bug::Engine(Engine::GivenUpBatchIsDuplicate),
            &["lost file"],
            "is not acknowledged",
        ),
    ] {
        assert_mode_catches(canary, scripted(Scenario::PartialCopy, variants), symptom);
    }
}

#[test]
fn a_restored_follower_that_replaces_an_unreadable_leader_is_caught() {
    let mode = scripted(Scenario::UnreadableWinner, &["intact follower is late"]);
    assert_mode_catches(
        Bug::Broker(Canary::UnverifiedFollowerTakesOver),
        mode,
        "committed",
    );
}

#[test]
fn a_follower_that_waits_for_a_bad_sector_is_caught() {
    for (canary, variants, symptom) in [
        (
            Canary::FollowerAwaitsBadSector,
            &["on the leader"][..],
            "the follower rejoins",
        ),
        (
            Canary::ForkCheckForgetsErrors,
            &["on a follower"],
            "the follower rejoins",
        ),
        (
            Canary::UnreadTailStaysEligible,
            &["on an eligible follower"],
            "the follower rejoins",
        ),
        (
            Canary::UnreadTailBlocksCommit,
            &["uncommitted"],
            "the follower rejoins",
        ),
    ] {
        assert_mode_catches(
            Bug::Broker(canary),
            scripted(Scenario::UnreadableTail, variants),
            symptom,
        );
    }
}

#[test]
fn bugs_with_several_drives_are_caught() {
    let mode = Plan::new(0, 0).with_scenario(Some(Scenario::Drives));
    for (canary, variants, symptom) in [
        (Canary::IgnoresDriveId, &["replaced drive"][..], ""),
        (Canary::TrustsReturnedDrive, &["rolled-back drive"], ""),
        (Canary::EmptyDirectoryIsDrive, &["rolled-back drive"], "unmounted"),
        (
            Canary::SlowDriveEvictsBroker,
            &["slow drive"],
            "affects the others",
        ),
    ] {
        assert_mode_catches(Bug::Broker(canary), mode.with_variants(variants), symptom);
    }
}

#[test]
fn a_failed_write_that_costs_the_last_candidate_is_caught() {
    let plan = RECORDS.with_scenario(Some(Scenario::EarlyWriteFailure));
    let canary = Bug::Broker(Canary::EarlyWriteFailureIsLoss);
    assert_mode_catches(canary, plan, "the last candidate");
}
