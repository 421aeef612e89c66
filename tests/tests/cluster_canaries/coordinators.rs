//! Bugs of groups and transactions.

use ringfence_core::canary::Mutant;
use ringfence_engine::canary::Mutant as Engine;
use ringfence_tests::cluster::{Canary, Plan, Transactions};

use crate::{GROUPS, RECORDS, assert_mode_catches};

#[test]
fn bugs_of_the_group_coordinator_are_caught() {
    for (mutant, symptom) in [
        (Mutant::GroupRespondsBeforeCommit, "was acknowledged"),
        (Mutant::GroupLoadStopsAtWatermark, "was acknowledged"),
        (Mutant::GroupTrimsSnapshot, "was acknowledged"),
        (Mutant::GroupForgetsGeneration, "two owners in generation"),
        (Mutant::GroupAssignsUnreleased, "before it was revoked"),
    ] {
        assert_mode_catches(Canary::Mutant(mutant), GROUPS, symptom);
    }
}

#[test]
fn each_scenario_of_transactions_catches_its_bugs() {
    use Transactions::*;
    let (broker, engine) = (Canary::Mutant, Canary::Engine);
    for (scenario, canary, symptom) in [
        (LateWrite, broker(Mutant::TransactionSkipsAdmission), ""),
        (LostRegistration, broker(Mutant::AckBeforeRegistration), ""),
        (
            LostRegistration,
            broker(Mutant::LeadersNeverInquire),
            "in the healed cluster",
        ),
        (LateMarker, broker(Mutant::LateMarkerEndsNext), ""),
        (LateEnd, broker(Mutant::EndIgnoresEpoch), "an aborted read"),
        (InterruptedMarkers, broker(Mutant::LoadSkipsMarkers), ""),
        (Failovers, broker(Mutant::TransactionActsBeforeCommit), ""),
        (
            Failovers,
            broker(Mutant::CommittedReadPassesStableOffset),
            "an aborted read",
        ),
        (TruncatedMarker, broker(Mutant::MarkerAckedBeforeCommit), ""),
        (
            TruncatedMarker,
            broker(Mutant::LookupPassesUncommittedMarker),
            "regresses",
        ),
        (
            TruncatedMarker,
            engine(Engine::TruncationKeepsMarker),
            "an aborted read",
        ),
        (PurgedMarker, broker(Mutant::FollowerMissesTombstones), ""),
        (Cleaning, engine(Engine::CleanerKeepsAborted), "an aborted read"),
        (Cleaning, engine(Engine::CleanerMapsMarkers), "a lost write"),
        (
            PendingOffsets,
            broker(Mutant::GroupLoadIgnoresTransactions),
            "its group has offset",
        ),
    ] {
        assert_mode_catches(canary, GROUPS.with_transactions(Some(scenario)), symptom);
    }
}

#[test]
fn refusals_after_an_append_are_caught() {
    let groups = Plan::new(0, 12).with_groups(true);
    let transactions = groups.with_transactions(Some(Transactions::LostRegistration));
    for (mutant, mode) in [
        (Mutant::AppendedBatchRefused, Plan::new(0, 12)),
        (Mutant::AppendedCommitRefused, groups),
        (Mutant::AppendedCommitRefused, transactions),
        (Mutant::UnregisteredBatchRefused, transactions),
    ] {
        assert_mode_catches(Canary::Mutant(mutant), mode, "a refused write");
    }
}

#[test]
fn bugs_of_share_groups_are_caught() {
    for (mutant, variants, symptom) in [
        (Mutant::ShareConfirmsBeforeStore, &[][..], "delivered again"),
        (Mutant::ShareStoresLocksAsFinished, &[], "has skipped"),
        (Mutant::ShareStoreIgnoresToken, &["offset resets"], "has skipped"),
        (Mutant::ShareCloseReleasesAll, &[], "locks overlap"),
        (Mutant::ShareDeliversAborted, &[], "an aborted read"),
        (Mutant::ShareLocksNeverExpire, &[], "reach the end"),
        (
            Mutant::ShareResetsAddedPartition,
            &["growing topic"],
            "has skipped (2,",
        ),
        (
            Mutant::ShareStartsOnlyFetched,
            &["growing topic"],
            "start offset in every partition",
        ),
    ] {
        assert_mode_catches(
            Canary::Mutant(mutant),
            RECORDS.with_share_group(true).with_variants(variants),
            symptom,
        );
    }
}
