//! Bugs with restored disks and restored metadata.

use ringfence_core::testing::canary::Canary;
use ringfence_tests::cluster::{Bug, Compaction, Scenario};

use crate::{COMPACTION, GROUPS, RECORDS, assert_caught, assert_mode_catches, scripted};

#[test]
fn random_seeds_find_producer_ids_repeated_by_a_stale_copy() {
    assert_caught(Canary::ProducerIdsFromDisk);
}

#[test]
fn random_seeds_find_a_stale_copy_that_leads() {
    assert_caught(Canary::SnapshotTrusted);
}

#[test]
fn random_seeds_find_a_stale_copy_that_displaces_its_owner() {
    assert_caught(Canary::CloneDisplacesOwner);
}

#[test]
fn ignoring_missing_records_is_caught() {
    for (canary, scenario, symptom) in [
        (
            Canary::SequenceIgnoresLostBatches,
            Scenario::LostFrame,
            "belongs to",
        ),
        (
            Canary::ShutdownTrustsAnyLogs,
            Scenario::PartialRestore,
            "restored logs",
        ),
        (Canary::AnyDirectoryIsReinstated, Scenario::Unmounted, ""),
        (
            Canary::StopEndsOutsideIsr,
            Scenario::UndetectedRestore,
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
fn a_fork_within_an_epoch_is_caught() {
    for (canary, variants, symptom) in [
        (
            Canary::SkipsForkCheck,
            &["leader crashes", "reads work"][..],
            "differ",
        ),
        (Canary::ForkCheckSkipsErrors, &["short read outage"], "differ"),
        (Canary::ForkCheckPassesUnread, &["long read outage"], "differ"),
        (
            Canary::EarlierForkFollowsLeader,
            &["leader stays", "short read outage"],
            "belongs to",
        ),
    ] {
        assert_mode_catches(
            Bug::Broker(canary),
            scripted(Scenario::ResumedSnapshot, variants),
            symptom,
        );
    }
    let mode = RECORDS.with_compaction(Some(Compaction::CompactedFork));
    assert_mode_catches(Bug::Broker(Canary::ForkCheckTrustsCompacted), mode, "on node");
}

#[test]
fn a_move_that_loses_records_during_a_recovery_is_caught() {
    for (canary, scenario) in [
        (Canary::LateCopyUndoesMove, Scenario::FinishedMove),
        (Canary::CancelPrecedesComparison, Scenario::CancelledMove),
    ] {
        assert_mode_catches(
            Bug::Broker(canary),
            RECORDS.with_scenario(Some(scenario)),
            "committed",
        );
    }
}

#[test]
fn a_late_copy_that_undoes_a_change_is_caught() {
    for (canary, scenario, symptom) in [
        (Canary::MergeForgetsOrigin, Scenario::RedirectedMove, "its origin"),
        (Canary::LateCopyUndoesDrain, Scenario::LateDrain, "undoes a drain"),
        (Canary::LateCopyUndoesRemoval, Scenario::LateDrain, "is awaited"),
        (
            Canary::LateCopyUndoesPassword,
            Scenario::LatePassword,
            "password returns",
        ),
        (
            Canary::LateCopyDropsKeptDefaults,
            Scenario::LateDefaults,
            "nobody deleted beyond",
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
fn restored_metadata_that_is_believed_is_caught() {
    let retention = RECORDS.with_scenario(Some(Scenario::StaleRetention));
    for canary in [
        Canary::RestoreIgnoresCopies,
        Canary::RetentionBeforeReconciliation,
    ] {
        assert_mode_catches(Bug::Broker(canary), retention, "nobody deleted beyond");
    }
    for mode in [RECORDS, GROUPS, COMPACTION] {
        assert_mode_catches(
            Bug::Broker(Canary::BackupUnnoticed),
            mode.with_variants(&["store restores"]),
            "the restore is noticed",
        );
    }
}

#[test]
fn a_recovery_that_deletes_for_a_clone_is_caught() {
    for (canary, variants, symptom) in [
        (
            Canary::RecoveryAdoptsDeletions,
            &["alone", "shorter retention"][..],
            "nobody deleted beyond",
        ),
        (
            Canary::RecoveryAdoptsDeletions,
            &["alone", "deleted topic"],
            "nobody deleted on this cluster",
        ),
        (
            Canary::RefusedCloneIsMerged,
            &["beside its original"],
            "changes the metadata: true",
        ),
    ] {
        assert_mode_catches(Bug::Broker(canary), scripted(Scenario::Cloned, variants), symptom);
    }
}

#[test]
fn a_rollback_that_a_new_controller_overlooks_is_caught() {
    let mode = scripted(Scenario::ResumedAlone, &["controller is lost"]);
    assert_mode_catches(Bug::Broker(Canary::CountsEndWithController), mode, "");
}

#[test]
fn a_forked_leader_that_wins_every_comparison_is_caught() {
    for (canary, mode, symptom) in [
        (
            Canary::DisputedLeaderIsTrusted,
            scripted(Scenario::ResumedAlone, &["quorum commit", "leader forks"]),
            "in sync",
        ),
        (
            Canary::ForkOutvotesLastVoter,
            scripted(
                Scenario::ResumedSnapshot,
                &["quorum commit", "two voters are left"],
            ),
            "elections do not end",
        ),
    ] {
        assert_mode_catches(Bug::Broker(canary), mode, symptom);
    }
}

#[test]
fn a_fork_that_outvotes_the_committed_records_is_caught() {
    for (canary, variants, symptom) in [
        (
            Canary::UnconfirmedTailIsSent,
            &[
                "quorum commit",
                "all return",
                "leader stays",
                "reads work",
                "skipped follower stays",
            ][..],
            "",
        ),
        (
            Canary::QuorumEndsUnconfirmed,
            &[
                "quorum commit",
                "all return",
                "leader stays",
                "reads work",
                "skipped follower stays",
            ],
            "",
        ),
        (
            Canary::JoinPrecedesConfirmation,
            &[
                "quorum commit",
                "all return",
                "reads work",
                "skipped follower leaves",
            ],
            "",
        ),
        (
            Canary::CommittedForkPasses,
            &["quorum commit", "both sides commit"],
            "",
        ),
        (
            Canary::ForkAwaitsIdleLeader,
            &["quorum commit", "others go on idle"],
            "",
        ),
    ] {
        assert_mode_catches(
            Bug::Broker(canary),
            scripted(Scenario::ResumedSnapshot, variants),
            symptom,
        );
    }
}
