//! Bugs of tiered storage.

use ringfence_core::testing::canary::Canary;
use ringfence_engine::canary::Canary as Engine;
use ringfence_tests::cluster::{Bug, Plan, Scenario, Transactions};

use crate::seeds::{PANIC, assert_catches};
use crate::{RECORDS, assert_mode_catches, scripted};

const TIERED: Plan = RECORDS.with_tiering(true);

#[test]
fn unchecked_transfers_of_tiered_storage_are_caught() {
    assert_tiering_catches(&[
        (Canary::DownloadIsNotChecked, TIERED, ""),
        (Canary::UploadIsNotVerified, TIERED, ""),
    ]);
}

#[test]
fn bugs_in_failovers_of_tiered_storage_are_caught() {
    let [tiered, deposed] = [Scenario::Tiered, Scenario::DeposedUploader].map(|it| scripted(it, &[]));
    assert_tiering_catches(&[
        (Canary::LeaderAwaitsBucket, tiered, "beside a stalled bucket"),
        (Canary::TailLacksProducers, tiered, "knows the producers"),
        (Canary::UncleanLeaderSkipsBucket, tiered, ""),
        (
            Canary::DeposedLeaderUploads,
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
        (Canary::BucketKeepsTooLittle, retaining, "bytes left of"),
        (
            Canary::BucketTrustsEstimatedSize,
            uneven,
            "less than retention.bytes",
        ),
        (
            Canary::DeletionSkipsBucket,
            TIERED.with_variants(&["deleted records"]),
            "were deleted",
        ),
        (Canary::OrphansStay, refusing, "orphan"),
        (Canary::EveryStartIsInherited, refusing, "orphan"),
    ]);
}

#[test]
fn a_replica_that_is_in_sync_without_a_trim_of_the_bucket_is_caught() {
    let returning = scripted(Scenario::MissedTrim, &["returning follower"]);
    let restored = scripted(Scenario::MissedTrim, &["restored replica"]);
    let stopping = scripted(Scenario::MissedTrim, &["stopping leader"]);
    assert_tiering_catches(&[
        (Canary::JoinsBelowRemoteStart, returning, "were deleted"),
        (Canary::ComparisonIgnoresRemoteStart, restored, "were deleted"),
        (Canary::StoppingLeaderAcksTrim, stopping, "only the leader knows"),
    ]);
}

#[test]
fn an_open_transaction_in_tiered_storage_is_caught() {
    let plan = TIERED
        .with_groups(true)
        .with_transactions(Some(Transactions::Random));
    let deleting = Plan::new(1, 0)
        .with_tiering(true)
        .with_groups(true)
        .with_transactions(Some(Transactions::Failovers))
        .with_variants(&["last upload"]);
    assert_tiering_catches(&[
        (Canary::UploadPassesStableOffset, plan, "abort"),
        (
            Canary::DeletionLeavesTransactionOpen,
            deleting,
            "before their upload",
        ),
    ]);
}

fn assert_tiering_catches(cases: &[(Canary, Plan, &str)]) {
    for &(canary, plan, symptom) in cases {
        // The simulated clients panic at a batch that fails its checksum.
        let symptoms = if symptom.is_empty() { &["", PANIC][..] } else { &[symptom] };
        assert_catches(Bug::Broker(canary), |seed| plan.with_seed(seed), symptoms);
    }
}

#[test]
fn misplaced_trust_in_a_bucket_is_caught() {
    for (canary, mode, symptom) in [
        (
            Canary::AnyBucketIsTrusted,
            scripted(Scenario::WrongBucket, &[]),
            "neither on its disk",
        ),
        (
            Canary::FollowerTrustsLeadersBucket,
            scripted(Scenario::WrongBucket, &[]),
            "its own bucket lacks",
        ),
        (
            Canary::AbsenceIsEmptyHistory,
            scripted(Scenario::StaleBucket, &["without manifests"]),
            "nobody deleted beyond",
        ),
        (
            Canary::ConfirmedEndIsForgotten,
            scripted(Scenario::StaleBucket, &["with manifests"]),
            "neither on its disk",
        ),
        (
            Canary::RestoredLeaderSkipsBucket,
            scripted(Scenario::RestoredBesideBucket, &["file copies"]),
            "offsets that the bucket holds",
        ),
        (
            Canary::EqualEpochsProveEqualLogs,
            scripted(Scenario::RestoredBesideBucket, &["volume snapshots"]),
            "the bucket has others",
        ),
    ] {
        assert_mode_catches(Bug::Broker(canary), mode, symptom);
    }
}

#[test]
fn deletions_from_the_bucket_that_are_early_or_that_nobody_asked_for_are_caught() {
    for (canary, scenario, symptom) in [
        (
            Canary::ReleasedObjectsGoAtOnce,
            Scenario::RestoredTopic,
            "of their grace period",
        ),
        (
            Canary::DeletedTopicGoesAtOnce,
            Scenario::RestoredTopic,
            "of their grace period",
        ),
        (
            Canary::DeletionSkipsUpload,
            Scenario::RestoredTopic,
            "before their upload",
        ),
        (
            Canary::TrimSkipsUpload,
            Scenario::RestoredTopic,
            "before their upload",
        ),
        (
            Canary::CopySharesBucket,
            Scenario::CopiedCluster,
            "of a copy changes the bucket",
        ),
        (
            Canary::BackupOverrulesBucket,
            Scenario::OutdatedRetention,
            "which nobody deleted",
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
fn freeing_a_full_bucket_ahead_of_a_follower_is_caught() {
    assert_mode_catches(
        Bug::Broker(Canary::FullBucketIsFreedEarly),
        RECORDS.with_scenario(Some(Scenario::FullBucket)),
        "though the objects below",
    );
}

#[test]
fn retention_that_leaves_a_gap_after_the_bucket_is_caught() {
    let mode = RECORDS.with_scenario(Some(Scenario::PausedUploads));
    assert_mode_catches(
        Bug::Engine(Engine::RetentionLeavesGap),
        mode,
        "neither on its disk",
    );
}
