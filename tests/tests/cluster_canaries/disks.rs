//! Bugs with damaged, failed and full disks.

use ringfence_core::canary::Mutant;
use ringfence_engine::canary::Mutant as Engine;
use ringfence_tests::cluster::{Canary, Plan, Scenario};

use crate::{COMPACTION, GROUPS, RECORDS, assert_caught, assert_mode_catches, scripted};

#[test]
fn a_damaged_replica_that_stays_eligible_is_noticed() {
    assert_caught(Mutant::DamagedStaysEligible);
}

#[test]
fn a_resync_that_deletes_the_only_intact_copy_is_noticed() {
    assert_caught(Mutant::ResyncTrustsLoneLeader);
    assert_caught(Mutant::ResyncTrustsLeaderCache);
}

#[test]
fn a_full_leader_that_stays_is_caught_in_every_mode() {
    for mode in [RECORDS, GROUPS, COMPACTION] {
        assert_mode_catches(
            Canary::Mutant(Mutant::ExhaustedLeaderStays),
            mode.with_variants(&["full disks"]),
            "a full leader hands over",
        );
    }
}

#[test]
fn a_hole_that_reaches_into_live_records_is_caught() {
    let mode = RECORDS.with_variants(&["deleted records", "scarce space"]);
    assert_mode_catches(Canary::Engine(Engine::FreesFirstLiveBlock), mode, "");
}

#[test]
fn a_repair_that_gives_up_a_followers_records_is_caught() {
    let mode = scripted(Scenario::DamagedWinner, &["bad sector"]);
    assert_mode_catches(Canary::Mutant(Mutant::GivesUpPartialCopy), mode, "differ");
}

#[test]
fn a_give_up_of_more_than_every_replica_has_lost_is_caught() {
    for (mutant, variants) in [
        (Mutant::GivesUpBeyondSharedDamage, &["random faults"]),
        (Mutant::GivesUpDuringOutage, &["outage of all followers"]),
    ] {
        assert_mode_catches(
            Canary::Mutant(mutant),
            scripted(Scenario::SharedDamage, variants),
            "although a replica had it",
        );
    }
}

#[test]
fn a_give_up_beside_a_partial_copy_and_a_retrying_producer_is_checked() {
    for (canary, variants, symptom) in [
        (
            Canary::Mutant(Mutant::GivesUpUnasked),
            &["bad sector"][..],
            "differ",
        ),
        (
            Canary::Mutant(Mutant::DamagedLeaderBlocksIsr),
            &["commits need three", "lost file"],
            "each ISR has 3",
        ),
        (
            Canary::Engine(Engine::GivenUpBatchIsDuplicate),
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
        Canary::Mutant(Mutant::UnverifiedFollowerTakesOver),
        mode,
        "committed",
    );
}

#[test]
fn a_follower_that_waits_for_a_bad_sector_is_caught() {
    for (mutant, variants, symptom) in [
        (
            Mutant::FollowerAwaitsBadSector,
            &["on the leader"][..],
            "the follower rejoins",
        ),
        (
            Mutant::ForkCheckForgetsErrors,
            &["on a follower"],
            "the follower rejoins",
        ),
        (
            Mutant::UnreadTailStaysEligible,
            &["on an eligible follower"],
            "the follower rejoins",
        ),
        (
            Mutant::UnreadTailBlocksCommit,
            &["uncommitted"],
            "the follower rejoins",
        ),
    ] {
        assert_mode_catches(
            Canary::Mutant(mutant),
            scripted(Scenario::UnreadableTail, variants),
            symptom,
        );
    }
}

#[test]
fn bugs_with_several_drives_are_caught() {
    let mode = Plan::new(0, 0).with_scenario(Some(Scenario::Drives));
    for (mutant, variants, symptom) in [
        (Mutant::IgnoresDriveId, &["replaced drive"][..], ""),
        (Mutant::TrustsReturnedDrive, &["rolled-back drive"], ""),
        (Mutant::EmptyDirectoryIsDrive, &["rolled-back drive"], "unmounted"),
        (
            Mutant::SlowDriveEvictsBroker,
            &["slow drive"],
            "affects the others",
        ),
    ] {
        assert_mode_catches(Canary::Mutant(mutant), mode.with_variants(variants), symptom);
    }
}

#[test]
fn a_failed_write_that_costs_the_last_candidate_is_caught() {
    let plan = RECORDS.with_scenario(Some(Scenario::EarlyWriteFailure));
    let canary = Canary::Mutant(Mutant::EarlyWriteFailureIsLoss);
    assert_mode_catches(canary, plan, "the last candidate");
}
