//! Bugs of tiered storage.

use ringfence_core::canary::Mutant;
use ringfence_engine::canary::Mutant as Engine;
use ringfence_tests::cluster::{Canary, Plan, Scenario, Transactions};

use crate::seeds::{PANIC, assert_catches};
use crate::{RECORDS, assert_mode_catches, scripted};

const TIERED: Plan = RECORDS.with_tiering(true);

#[test]
fn unchecked_transfers_of_tiered_storage_are_caught() {
    assert_tiering_catches(&[
        (Mutant::DownloadIsNotChecked, TIERED, ""),
        (Mutant::UploadIsNotVerified, TIERED, ""),
    ]);
}

#[test]
fn bugs_in_failovers_of_tiered_storage_are_caught() {
    let [tiered, deposed] = [Scenario::Tiered, Scenario::DeposedUploader].map(|it| scripted(it, &[]));
    assert_tiering_catches(&[
        (Mutant::LeaderAwaitsBucket, tiered, "beside a stalled bucket"),
        (Mutant::TailLacksProducers, tiered, "knows the producers"),
        (Mutant::UncleanLeaderSkipsBucket, tiered, ""),
        (
            Mutant::DeposedLeaderUploads,
            deposed,
            "does not continue the history",
        ),
    ]);
}

#[test]
fn bugs_in_deletions_of_tiered_storage_are_caught() {
    let [retaining, refusing, uneven] = [
        Scenario::PausedUploads,
        Scenario::RefusedDeletions,
        Scenario::UnevenBatches,
    ]
    .map(|it| scripted(it, &[]));
    assert_tiering_catches(&[
        (Mutant::BucketKeepsTooLittle, retaining, "bytes left of"),
        (
            Mutant::BucketTrustsEstimatedSize,
            uneven,
            "less than retention.bytes",
        ),
        (
            Mutant::DeletionSkipsBucket,
            TIERED.with_variants(&["deleted records"]),
            "were deleted",
        ),
        (Mutant::OrphansStay, refusing, "orphan"),
        (Mutant::EveryStartIsInherited, refusing, "orphan"),
    ]);
}

#[test]
fn an_open_transaction_in_tiered_storage_is_caught() {
    let plan = TIERED
        .with_groups(true)
        .with_transactions(Some(Transactions::Random));
    assert_tiering_catches(&[(Mutant::UploadPassesStableOffset, plan, "abort")]);
}

fn assert_tiering_catches(cases: &[(Mutant, Plan, &str)]) {
    for &(mutant, plan, symptom) in cases {
        // The simulated clients panic at a batch that fails its checksum.
        let symptoms = if symptom.is_empty() {
            &["", PANIC][..]
        } else {
            &[symptom]
        };
        assert_catches(Canary::Mutant(mutant), |seed| plan.with_seed(seed), symptoms);
    }
}

#[test]
fn misplaced_trust_in_a_bucket_is_caught() {
    for (mutant, mode, symptom) in [
        (
            Mutant::AnyBucketIsTrusted,
            scripted(Scenario::WrongBucket, &[]),
            "neither on its disk",
        ),
        (
            Mutant::FollowerTrustsLeadersBucket,
            scripted(Scenario::WrongBucket, &[]),
            "its own bucket lacks",
        ),
        (
            Mutant::AbsenceIsEmptyHistory,
            scripted(Scenario::StaleBucket, &["without manifests"]),
            "nobody deleted beyond",
        ),
        (
            Mutant::ConfirmedEndIsForgotten,
            scripted(Scenario::StaleBucket, &["with manifests"]),
            "neither on its disk",
        ),
        (
            Mutant::RestoredLeaderSkipsBucket,
            scripted(Scenario::RestoredBesideBucket, &["file copies"]),
            "offsets that the bucket holds",
        ),
        (
            Mutant::EqualEpochsProveEqualLogs,
            scripted(Scenario::RestoredBesideBucket, &["volume snapshots"]),
            "the bucket has others",
        ),
    ] {
        assert_mode_catches(Canary::Mutant(mutant), mode, symptom);
    }
}

#[test]
fn deletions_from_the_bucket_that_are_early_or_that_nobody_asked_for_are_caught() {
    for (mutant, scenario, symptom) in [
        (
            Mutant::ReleasedObjectsGoAtOnce,
            Scenario::RestoredTopic,
            "of their grace period",
        ),
        (
            Mutant::DeletedTopicGoesAtOnce,
            Scenario::RestoredTopic,
            "of their grace period",
        ),
        (
            Mutant::DeletionSkipsUpload,
            Scenario::RestoredTopic,
            "before their upload",
        ),
        (
            Mutant::TrimSkipsUpload,
            Scenario::RestoredTopic,
            "before their upload",
        ),
        (
            Mutant::CopySharesBucket,
            Scenario::CopiedCluster,
            "of a copy changes the bucket",
        ),
        (
            Mutant::BackupOverrulesBucket,
            Scenario::OutdatedRetention,
            "which nobody deleted",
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
fn freeing_a_full_bucket_ahead_of_a_follower_is_caught() {
    assert_mode_catches(
        Canary::Mutant(Mutant::FullBucketIsFreedEarly),
        RECORDS.with_scenario(Some(Scenario::FullBucket)),
        "though the objects below",
    );
}

#[test]
fn retention_that_leaves_a_gap_after_the_bucket_is_caught() {
    let mode = RECORDS.with_scenario(Some(Scenario::PausedUploads));
    assert_mode_catches(
        Canary::Engine(Engine::RetentionLeavesGap),
        mode,
        "neither on its disk",
    );
}
