//! Bugs of groups and transactions.

use ringfence_core::testing::canary::Canary;
use ringfence_engine::canary::Canary as Engine;
use ringfence_tests::cluster::{Bug, Plan, Transactions};

use crate::{GROUPS, RECORDS, assert_mode_catches};

#[test]
fn bugs_of_the_group_coordinator_are_caught() {
    for (canary, symptom) in [
        (Canary::GroupRespondsBeforeCommit, "was acknowledged"),
        (Canary::GroupLoadStopsAtWatermark, "was acknowledged"),
        (Canary::GroupTrimsSnapshot, "was acknowledged"),
        (Canary::GroupForgetsGeneration, "two owners in generation"),
        (Canary::GroupAssignsUnreleased, "before it was revoked"),
    ] {
        assert_mode_catches(Bug::Broker(canary), GROUPS, symptom);
    }
}

#[test]
fn each_scenario_of_transactions_catches_its_bugs() {
    use Transactions::*;
    let (broker, engine) = (Bug::Broker, Bug::Engine);
    for (scenario, canary, symptom) in [
        (LateWrite, broker(Canary::TransactionSkipsAdmission), ""),
        (LostRegistration, broker(Canary::AckBeforeRegistration), ""),
        (
            LostRegistration,
            broker(Canary::LeadersNeverInquire),
            "in the healed cluster",
        ),
        (LateMarker, broker(Canary::LateMarkerEndsNext), ""),
        (LateEnd, broker(Canary::EndIgnoresEpoch), "an aborted read"),
        (InterruptedMarkers, broker(Canary::LoadSkipsMarkers), ""),
        (Failovers, broker(Canary::TransactionActsBeforeCommit), ""),
        (
            Failovers,
            broker(Canary::CommittedReadPassesStableOffset),
            "an aborted read",
        ),
        (TruncatedMarker, broker(Canary::MarkerAckedBeforeCommit), ""),
        (
            TruncatedMarker,
            broker(Canary::LookupPassesUncommittedMarker),
            "regresses",
        ),
        (
            TruncatedMarker,
            engine(Engine::TruncationKeepsMarker),
            "an aborted read",
        ),
        (PurgedMarker, broker(Canary::FollowerMissesTombstones), ""),
        (Cleaning, engine(Engine::CleanerKeepsAborted), "an aborted read"),
        (Cleaning, engine(Engine::CleanerMapsMarkers), "a lost write"),
        (
            PendingOffsets,
            broker(Canary::GroupLoadIgnoresTransactions),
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
    for (canary, mode) in [
        (Canary::AppendedBatchRefused, Plan::new(0, 12)),
        (Canary::AppendedCommitRefused, groups),
        (Canary::AppendedCommitRefused, transactions),
        (Canary::UnregisteredBatchRefused, transactions),
    ] {
        assert_mode_catches(Bug::Broker(canary), mode, "a refused write");
    }
}

#[test]
fn bugs_of_share_groups_are_caught() {
    for (canary, variants, symptom) in [
        (Canary::ShareConfirmsBeforeStore, &[][..], "delivered again"),
        (Canary::ShareStoresLocksAsFinished, &[], "has skipped"),
        (Canary::ShareStoreIgnoresToken, &["offset resets"], "has skipped"),
        (Canary::ShareCloseReleasesAll, &[], "locks overlap"),
        (Canary::ShareDeliversAborted, &[], "an aborted read"),
        (Canary::ShareLocksNeverExpire, &[], "reach the end"),
        (
            Canary::ShareResetsAddedPartition,
            &["growing topic"],
            "has skipped (2,",
        ),
        (
            Canary::ShareStartsOnlyFetched,
            &["growing topic"],
            "start offset in every partition",
        ),
    ] {
        assert_mode_catches(
            Bug::Broker(canary),
            RECORDS.with_share_group(true).with_variants(variants),
            symptom,
        );
    }
}
