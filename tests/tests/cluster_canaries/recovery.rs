//! Bugs with restored disks and restored metadata.

use ringfence_core::canary::{Canary as Replica, Mutant};
use ringfence_tests::cluster::{Canary, Compaction, Scenario};

use crate::{COMPACTION, GROUPS, RECORDS, assert_caught, assert_mode_catches, scripted};

#[test]
fn random_seeds_find_producer_ids_repeated_by_a_stale_copy() {
    assert_caught(Mutant::ProducerIdsFromDisk);
}

#[test]
fn random_seeds_find_a_stale_copy_that_leads() {
    assert_caught(Mutant::SnapshotTrusted);
}

#[test]
fn random_seeds_find_a_stale_copy_that_displaces_its_owner() {
    assert_caught(Mutant::CloneDisplacesOwner);
}

#[test]
fn ignoring_missing_records_is_caught() {
    for (mutant, scenario, symptom) in [
        (
            Mutant::SequenceIgnoresLostBatches,
            Scenario::LostFrame,
            "belongs to",
        ),
        (
            Mutant::ShutdownTrustsAnyLogs,
            Scenario::PartialRestore,
            "restored logs",
        ),
        (Mutant::AnyDirectoryIsReinstated, Scenario::Unmounted, ""),
        (
            Mutant::StopEndsOutsideIsr,
            Scenario::UndetectedRestore,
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
fn a_fork_within_an_epoch_is_caught() {
    for (mutant, variants, symptom) in [
        (
            Mutant::SkipsForkCheck,
            &["leader crashes", "reads work"][..],
            "differ",
        ),
        (Mutant::ForkCheckSkipsErrors, &["short read outage"], "differ"),
        (Mutant::ForkCheckPassesUnread, &["long read outage"], "differ"),
        (
            Mutant::EarlierForkFollowsLeader,
            &["leader stays", "short read outage"],
            "belongs to",
        ),
    ] {
        assert_mode_catches(
            Canary::Mutant(mutant),
            scripted(Scenario::ResumedSnapshot, variants),
            symptom,
        );
    }
    let mode = RECORDS.with_compaction(Some(Compaction::CompactedFork));
    assert_mode_catches(Canary::Mutant(Mutant::ForkCheckTrustsCompacted), mode, "on node");
}

#[test]
fn a_move_that_loses_records_during_a_recovery_is_caught() {
    for (mutant, scenario) in [
        (Mutant::LateCopyUndoesMove, Scenario::FinishedMove),
        (Mutant::CancelPrecedesComparison, Scenario::CancelledMove),
    ] {
        assert_mode_catches(
            Canary::Mutant(mutant),
            RECORDS.with_scenario(Some(scenario)),
            "committed",
        );
    }
}

#[test]
fn a_late_copy_that_undoes_a_change_is_caught() {
    for (mutant, scenario, symptom) in [
        (Mutant::MergeForgetsOrigin, Scenario::RedirectedMove, "its origin"),
        (Mutant::LateCopyUndoesDrain, Scenario::LateDrain, "undoes a drain"),
        (Mutant::LateCopyUndoesRemoval, Scenario::LateDrain, "is awaited"),
        (
            Mutant::LateCopyUndoesPassword,
            Scenario::LatePassword,
            "password returns",
        ),
        (
            Mutant::LateCopyDropsKeptDefaults,
            Scenario::LateDefaults,
            "nobody deleted beyond",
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
fn restored_metadata_that_is_believed_is_caught() {
    let retention = RECORDS.with_scenario(Some(Scenario::StaleRetention));
    for mutant in [
        Mutant::RestoreIgnoresCopies,
        Mutant::RetentionBeforeReconciliation,
    ] {
        assert_mode_catches(Canary::Mutant(mutant), retention, "nobody deleted beyond");
    }
    for mode in [RECORDS, GROUPS, COMPACTION] {
        assert_mode_catches(
            Canary::Replica(Replica::BackupUnnoticed),
            mode.with_variants(&["store restores"]),
            "the restore is noticed",
        );
    }
}

#[test]
fn a_recovery_that_deletes_for_a_clone_is_caught() {
    for (mutant, variants, symptom) in [
        (
            Mutant::RecoveryAdoptsDeletions,
            &["alone", "shorter retention"][..],
            "nobody deleted beyond",
        ),
        (
            Mutant::RecoveryAdoptsDeletions,
            &["alone", "deleted topic"],
            "nobody deleted on this cluster",
        ),
        (
            Mutant::RefusedCloneIsMerged,
            &["beside its original"],
            "changes the metadata: true",
        ),
    ] {
        assert_mode_catches(
            Canary::Mutant(mutant),
            scripted(Scenario::Cloned, variants),
            symptom,
        );
    }
}

#[test]
fn a_rollback_that_a_new_controller_overlooks_is_caught() {
    let mode = scripted(Scenario::ResumedAlone, &["controller is lost"]);
    assert_mode_catches(Canary::Mutant(Mutant::CountsEndWithController), mode, "");
}

#[test]
fn a_forked_leader_that_wins_every_comparison_is_caught() {
    for (mutant, mode, symptom) in [
        (
            Mutant::DisputedLeaderIsTrusted,
            scripted(Scenario::ResumedAlone, &["quorum commit", "leader forks"]),
            "in sync",
        ),
        (
            Mutant::ForkOutvotesLastVoter,
            scripted(
                Scenario::ResumedSnapshot,
                &["quorum commit", "two voters are left"],
            ),
            "elections do not end",
        ),
    ] {
        assert_mode_catches(Canary::Mutant(mutant), mode, symptom);
    }
}

#[test]
fn a_fork_that_outvotes_the_committed_records_is_caught() {
    for (mutant, variants, symptom) in [
        (
            Mutant::UnconfirmedTailIsSent,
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
            Mutant::QuorumEndsUnconfirmed,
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
            Mutant::JoinPrecedesConfirmation,
            &[
                "quorum commit",
                "all return",
                "reads work",
                "skipped follower leaves",
            ],
            "",
        ),
        (
            Mutant::CommittedForkPasses,
            &["quorum commit", "both sides commit"],
            "",
        ),
        (
            Mutant::ForkAwaitsIdleLeader,
            &["quorum commit", "others go on idle"],
            "",
        ),
    ] {
        assert_mode_catches(
            Canary::Mutant(mutant),
            scripted(Scenario::ResumedSnapshot, variants),
            symptom,
        );
    }
}
