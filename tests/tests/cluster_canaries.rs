//! Tests of the cluster's tests: each deliberate bug of replication must be noticed, and nothing without it.
//!
//! Most are found by the cluster simulator. Some need so many things to meet that their timelines are told to the leader, the follower or
//! the election alone.
//! `cargo test -p ringfence-tests --features canary --test cluster_canaries -- --nocapture` prints what caught what.

#[path = "cluster_canaries/seeds.rs"]
mod seeds;

use std::sync::Arc;

use ringfence_core::canary::{self, Canary as Replica, Mutant};
use ringfence_core::controller::elections::rules::begin_reassignment;
use ringfence_core::metadata::records::PartitionRecord;
use ringfence_core::metadata::topic::Topic;
use ringfence_core::replica::failed::FailedReplicas;
use ringfence_core::replica::follower::{Follower, Stage, Step};
use ringfence_core::replica::leader::{FollowerIdentity, Leader};
use ringfence_core::replica::unknown_producers::UnknownProducers;
use ringfence_core::settings::{TopicConfig, TopicSettings};
use ringfence_engine::canary::{Canary as Store, Mutant as Engine};
use ringfence_engine::store::PartitionView;
use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::FetchedPartition;
use ringfence_tests::cluster::{Canary, Compaction, Plan, Scenario, Transactions};

use seeds::{PANIC, assert_catches};

/// Faults of a simulated run.
const FAULTS: u64 = 25;

const LAG: u64 = 1_000_000_000;

/// Any violation or assertion counts.
fn assert_noticed(canary: Canary) {
    let scenario = match canary {
        Canary::Replica(Replica::LastBackLeads) => Some(Scenario::LostTail),
        Canary::Replica(Replica::CutReplicaLeads) => Some(Scenario::LyingDisk),
        Canary::Replica(Replica::BackupUnnoticed) => Some(Scenario::Restored),
        Canary::Replica(Replica::AckPastSession) => Some(Scenario::PastSession),
        Canary::Replica(Replica::EligibleBelowMinimum) => Some(Scenario::LoweredMinimum),
        Canary::Replica(Replica::DecidesAlone) => Some(Scenario::CutController),
        Canary::Mutant(Mutant::DamagedStaysEligible) | Canary::Replica(Replica::RangeBeforeDivergence) => {
            Some(Scenario::DamagedEligible)
        }
        Canary::Mutant(Mutant::ResyncTrustsLoneLeader) => Some(Scenario::FailedSource),
        Canary::Mutant(Mutant::ResyncTrustsLeaderCache) => Some(Scenario::CachedSource),
        Canary::Mutant(Mutant::NewLeaderKeepsFetching) => Some(Scenario::ElectedInBackoff),
        _ => None,
    };
    let plan_of = |seed| Plan::new(seed, FAULTS).with_scenario(scenario);
    assert_catches(canary, plan_of, &["", PANIC]);
}

/// Node 1 leads epoch 6; nodes 1 and 2 of three are in sync.
fn leader(log_end: u64, high_watermark: u64) -> Leader {
    let record = PartitionRecord {
        replicas: vec![1, 2, 3],
        isr: vec![1, 2],
        ..PartitionRecord::single(1, LeaderEpoch(6))
    };
    let settings = TopicSettings {
        min_insync_replicas: 2,
        ..TopicSettings::default()
    };
    let leader = Leader::new(LeaderEpoch(6), Offset(log_end), Offset(log_end), &settings);
    leader.with_replicas(0, 1, &record, Offset(high_watermark))
}

/// A follower has everything below `end` on its disk.
fn has(leader: &mut Leader, now: u64, node: u32, end: u64) {
    let asker = FollowerIdentity {
        node,
        generation: 1,
        session: u64::from(node),
    };
    leader.fetched(now, asker, Offset(end), Offset(end));
}

/// The leader before committed 100..110, of which the new one was not told. Node 3 lacks it: in the set, it could be elected.
fn joins_below_epoch_start() -> Result<(), String> {
    let mut leader = leader(110, 100);
    has(&mut leader, 1, 3, 100);
    match leader.propose_isr(2, LAG) {
        Some(isr) if isr.contains(&3) => Err("node 3 joins without 100..110".to_owned()),
        _ => Ok(()),
    }
}

/// The controller takes node 3 in, but its answer is lost; then 3 falls behind. Until the leader knows who is in sync, nothing
/// that 3 lacks may count as committed.
fn forgotten_proposal() -> Result<(), String> {
    let mut leader = leader(100, 100);
    has(&mut leader, 1, 2, 100);
    has(&mut leader, 1, 3, 100);
    let asked = leader.propose_isr(2, LAG);
    assert_eq!(asked, Some(vec![1, 2, 3]), "it asks for node 3");
    leader.durable(Offset(120));
    has(&mut leader, 2 * LAG, 2, 120);
    let asked = leader.propose_isr(2 * LAG, LAG);
    assert_eq!(asked, Some(vec![1, 2]), "it asks to leave it out again");
    has(&mut leader, 2 * LAG + 1, 2, 120);
    match leader.high_watermark() {
        Offset(100) => Ok(()),
        moved => Err(format!(
            "the watermark is {moved}, node 3 ends at 100 and may be elected"
        )),
    }
}

/// Node 2 synced 100..110 of epoch 5, of which the leader of epoch 6 has other records: its late word must not commit those.
fn unmatched_ack() -> Result<(), String> {
    let mut leader = leader(120, 100);
    has(&mut leader, 1, 2, 100);
    let late = FollowerIdentity {
        node: 2,
        generation: 1,
        session: 2,
    };
    leader.acked(2, late, LeaderEpoch(5), Offset(110));
    match leader.high_watermark() {
        Offset(100) => Ok(()),
        moved => Err(format!(
            "the watermark is {moved}, node 2 has other records from 100 on"
        )),
    }
}

/// Node 4 was being added and is the only one in sync when the move is taken back.
fn drops_needed_copy() -> Result<(), String> {
    let mut record = PartitionRecord {
        replicas: vec![4, 2, 3, 1],
        isr: vec![4],
        adding: vec![4],
        removing: vec![1],
        ..PartitionRecord::single(4, LeaderEpoch(6))
    };
    begin_reassignment(&mut record, &[]);
    match record.dropping.contains(&4) {
        true => Err("node 4 is told to delete the last copy that has everything".to_owned()),
        false => Ok(()),
    }
}

/// Node 3 had everything; then its copy was dropped, and it begins anew on the same connection.
fn dropped_copy_counts() -> Result<(), String> {
    let mut leader = leader(100, 100);
    has(&mut leader, 1, 3, 100);
    has(&mut leader, 2, 3, 0);
    match leader.propose_isr(3, LAG) {
        Some(isr) if isr.contains(&3) => Err("node 3 joins with an empty copy".to_owned()),
        _ => Ok(()),
    }
}

/// Node 2 knew everything below 300 to be committed; an unclean election left 200 of it, and others are written from there on.
fn watermark_outlives_cut() -> Result<(), String> {
    let record = PartitionRecord {
        replicas: vec![1, 2],
        unclean: true,
        ..PartitionRecord::single(1, LeaderEpoch(7))
    };
    let mut follower = Follower::new(2, &record, Offset(300), false);
    follower.enter(Stage::Asking(Offset(300)));
    follower.begin_truncation(Offset(200));
    follower.on_appended(Offset(250));
    match follower.high_watermark() {
        Offset(200) => Ok(()),
        moved => Err(format!(
            "the watermark is {moved}, nobody said that of the records from 200 on"
        )),
    }
}

/// A new producer's first batch is refused by a broker that leads no longer; the second one comes to its successor before it.
fn strangers_at_once() -> Result<(), String> {
    let (at, first, second) = (PartitionId::default(), (7, 0), (7, 10));
    let mut strangers = UnknownProducers::default();
    if strangers.may_start_at(1, at, second) {
        return Err("the second batch shuts out the first".to_owned());
    }
    strangers.on_rejected(1, at, second);
    // The first one begins anyway; were it refused here, too, the second would go on waiting.
    strangers.on_rejected(2, at, first);
    match strangers.may_start_at(3 * LAG, at, second) {
        true => Err("the second batch shuts out the first, later".to_owned()),
        false => Ok(()),
    }
}

/// Node 2 asked the leader of epoch 5 for what follows 100. Its answer comes when node 2 has followed the leader of epoch 6 for a while, and
/// asked it for the same: what the old leader wrote from there on was never committed.
fn late_answer() -> Result<(), String> {
    let mut follower = Follower::new(2, &PartitionRecord::single(1, LeaderEpoch(6)), Offset(100), false);
    follower.enter(Stage::Asking(Offset(100)));
    let answer = FetchedPartition::<Vec<u8>> {
        error: None,
        epoch: Some(LeaderEpoch(5)),
        ..FetchedPartition::failed(PartitionId::default(), WireError::NotLeaderOrFollower)
    };
    let own = PartitionView {
        log_start: Offset(0),
        log_end: Offset(100),
        durable_end: Offset(100),
        high_watermark: Offset(100),
        epoch: LeaderEpoch(4),
        fenced: None,
    };
    match follower.next_step(&answer, &own, |_| None) {
        Step::Again => Ok(()),
        step => Err(format!("{step:?}: records of the old leader get into the log")),
    }
}

/// Node 2 deleted what was below 200. An unclean election has node 1 lead, whose log ended at 150, and which wrote on.
fn gap_below_start() -> Result<(), String> {
    let record = PartitionRecord {
        unclean: true,
        ..PartitionRecord::single(1, LeaderEpoch(6))
    };
    let mut follower = Follower::new(2, &record, Offset(300), false);
    follower.enter(Stage::Asking(Offset(300)));
    let answer = FetchedPartition::<Vec<u8>> {
        error: None,
        epoch: Some(LeaderEpoch(6)),
        log_start: Some(Offset(0)),
        diverging_epoch: Some(LeaderEpoch(5)),
        diverging_end: Some(Offset(150)),
        ..FetchedPartition::failed(PartitionId::default(), WireError::NotLeaderOrFollower)
    };
    let own = PartitionView {
        log_start: Offset(200),
        log_end: Offset(300),
        durable_end: Offset(300),
        high_watermark: Offset(300),
        epoch: LeaderEpoch(5),
        fenced: None,
    };
    match follower.next_step(&answer, &own, |epoch| Some((epoch, Offset(300)))) {
        Step::StartAt(Offset(0)) => Ok(()),
        step => Err(format!("{step:?}: 150..200 will be missing")),
    }
}

/// Node 2 cannot read its log where it has to cut. With 1 gone it would be chosen to lead, from the in-sync set or as the one that left it last.
fn deep_cut_in_sync() -> Result<(), String> {
    for (isr, eligible, may) in [
        (vec![1, 2], vec![], false),
        (vec![1], vec![2], false),
        (vec![1], vec![], true),
    ] {
        let record = PartitionRecord {
            isr,
            eligible,
            ..PartitionRecord::single(1, LeaderEpoch(6))
        };
        let follower = Follower::new(2, &record, Offset(300), false);
        if follower.may_truncate_further() != may {
            return Err(format!("{record:?}: committed records will be missing"));
        }
    }
    Ok(())
}

/// Node 2 told the leader of epoch 5 that it has everything; then its files fail. That leader may still ask for it to be in sync.
fn anew_where_it_spoke() -> Result<(), String> {
    let at = PartitionId::default();
    let record = PartitionRecord {
        replicas: vec![1, 2],
        ..PartitionRecord::single(1, LeaderEpoch(5))
    };
    let topic = Topic {
        id: at.topic,
        name: "t".to_owned(),
        config: TopicConfig::default(),
        settings: TopicSettings::default(),
        partitions: vec![record],
    };
    let mut suspects = FailedReplicas::default();
    suspects.mark_failed(at, 5);
    match suspects.begin_resyncs(2, &[Arc::new(topic)]).is_empty() {
        true => Ok(()),
        false => Err("node 2 is taken for in sync with an empty copy".to_owned()),
    }
}

type Timeline = fn() -> Result<(), String>;

/// The timelines that are told.
fn timeline(canary: Canary) -> Option<(Replica, Timeline)> {
    let Canary::Replica(canary) = canary else {
        return None;
    };
    let timeline: Timeline = match canary {
        Replica::UnfencedFetch => late_answer,
        Replica::JoinsBelowEpochStart => joins_below_epoch_start,
        Replica::ForgottenProposal => forgotten_proposal,
        Replica::UnmatchedAck => unmatched_ack,
        Replica::DropsNeededCopy => drops_needed_copy,
        Replica::DroppedCopyCounts => dropped_copy_counts,
        Replica::WatermarkOutlivesCut => watermark_outlives_cut,
        Replica::StrangersAtOnce => strangers_at_once,
        Replica::AnewWhereItSpoke => anew_where_it_spoke,
        Replica::GapBelowStart => gap_below_start,
        Replica::DeepCutInSync => deep_cut_in_sync,
        _ => return None,
    };
    Some((canary, timeline))
}

/// The timeline must fail with the canary, and only with it.
fn assert_told(canary: Replica, timeline: Timeline) {
    canary::set(None);
    timeline().expect("nothing is wrong without any bug");
    canary::set(Some(canary));
    let found = timeline().err();
    canary::set(None);
    println!(
        "{canary:?}: {}",
        found.unwrap_or_else(|| panic!("nothing noticed {canary:?}"))
    );
}

#[test]
fn every_canary_is_caught() {
    let store = [Canary::Store(Store::AckBeforeSync)];
    for canary in store.into_iter().chain(Replica::ALL.map(Canary::Replica)) {
        match timeline(canary) {
            Some((canary, timeline)) => assert_told(canary, timeline),
            None => assert_noticed(canary),
        }
    }
}

fn assert_caught(mutant: Mutant) {
    assert_noticed(Canary::Mutant(mutant));
}

#[test]
fn retention_without_a_session_is_caught() {
    let mode = RECORDS.with_scenario(Some(Scenario::MissedRetention));
    assert_mode_catches(
        Canary::Mutant(Mutant::RetentionOutlivesSession),
        mode,
        "nobody deleted beyond",
    );
}

#[test]
fn outdated_settings_and_rights_are_caught() {
    let (broker, engine) = (Canary::Mutant, Canary::Engine);
    let [retention, grants] =
        [Scenario::AwaitedRetention, Scenario::LateGrants].map(|it| RECORDS.with_scenario(Some(it)));
    let cleaner = RECORDS.with_compaction(Some(Compaction::OutdatedSettings));
    for (canary, mode, symptom) in [
        (
            broker(Mutant::RetentionAckedAtCommit),
            retention,
            "the old TopicRetention",
        ),
        (broker(Mutant::LateAclOutlivesRevocation), grants, "for Acl"),
        (
            broker(Mutant::LateUserOutlivesRevocation),
            grants,
            "for Credential",
        ),
        (engine(Engine::PassOutlivesLease), cleaner, "without a session"),
        (
            engine(Engine::PassKeepsOldPolicy),
            cleaner,
            "within the raised lag",
        ),
    ] {
        assert_mode_catches(canary, mode, symptom);
    }
}

#[test]
fn defaults_that_stop_applying_are_caught() {
    let rebuilt = RECORDS.with_scenario(Some(Scenario::RebuiltHost));
    for (mutant, symptom) in [
        (Mutant::DefaultsLeaveWithBroker, "nobody deleted beyond"),
        (Mutant::DefaultsLeaveWithStore, "nobody deleted beyond"),
        (Mutant::MinIsrIgnoresDefault, "min.insync.replicas"),
    ] {
        assert_mode_catches(Canary::Mutant(mutant), rebuilt, symptom);
    }
}

#[test]
fn a_deletion_that_nobody_chose_is_caught() {
    for (canary, variant) in [
        (Canary::Mutant(Mutant::OwnClockOutvotesMajority), &["one clock"]),
        (Canary::Engine(Engine::TrustsClockAtStart), &["all clocks"]),
        (
            Canary::Mutant(Mutant::AbsenceShortensRetention),
            &["absent setting"],
        ),
        (
            Canary::Engine(Engine::DefaultRetentionTrustsTimestamps),
            &["backfill"],
        ),
    ] {
        assert_mode_catches(
            canary,
            scripted(Scenario::Unchosen, variant),
            "nobody deleted beyond",
        );
    }
}

#[test]
fn a_wrong_minimum_for_a_partition_with_few_replicas_is_caught() {
    for (mutant, symptom) in [
        (Mutant::MinIsrExceedsReplicas, "with all its replicas commits"),
        (Mutant::ThinPartitionCommitsAlone, "with one of its two replicas"),
    ] {
        assert_mode_catches(
            Canary::Mutant(mutant),
            scripted(Scenario::ThinTopic, &[]),
            symptom,
        );
    }
}

#[test]
fn random_seeds_find_brokers_that_apply_their_own_defaults() {
    assert_caught(Mutant::BrokersKeepOwnDefaults);
}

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
fn a_new_leader_that_keeps_fetching_is_noticed() {
    assert_caught(Mutant::NewLeaderKeepsFetching);
}

#[test]
fn random_seeds_find_deleted_records_that_can_return() {
    assert_caught(Mutant::TrimAckedByLeaderAlone);
}

#[test]
fn random_seeds_find_a_replica_stuck_inside_a_batch() {
    assert_caught(Mutant::StartInsideBatchIgnored);
}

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

fn assert_compaction_catches(canary: Canary, script: Compaction, symptoms: &[&str]) {
    assert_catches(
        canary,
        |seed| RECORDS.with_seed(seed).with_compaction(Some(script)),
        symptoms,
    );
}

#[test]
fn compaction_that_loses_the_latest_value_is_caught() {
    for (mutant, script) in [
        (Engine::CleansUncommitted, Compaction::Uncommitted),
        (Engine::TruncatesBelowHorizon, Compaction::UncleanElection),
    ] {
        assert_compaction_catches(Canary::Engine(mutant), script, &["is lost"]);
    }
}

#[test]
fn compaction_that_lets_a_deleted_key_return_is_caught() {
    for (canary, script) in [
        (
            Canary::Mutant(Mutant::FollowerMissesTombstones),
            Compaction::AbsentReplica,
        ),
        (Canary::Engine(Engine::SpliceIgnoresHorizon), Compaction::Splice),
        (
            Canary::Engine(Engine::FailedSpliceCountsAsClean),
            Compaction::FailedSplice,
        ),
    ] {
        assert_compaction_catches(canary, script, &["returns"]);
    }
}

#[test]
fn a_copy_that_outlasts_its_tombstones_is_caught() {
    let canary = Canary::Mutant(Mutant::UncleanCopyContinues);
    assert_compaction_catches(canary, Compaction::UncleanCopy, &["returns"]);
}

#[test]
fn compaction_that_only_one_broker_asks_for_is_caught() {
    let canary = Canary::Mutant(Mutant::CompactOutranksDelete);
    assert_compaction_catches(
        canary,
        Compaction::DefaultPolicy,
        &["not all brokers have that policy"],
    );
}

#[test]
fn a_cleanup_policy_that_only_one_broker_applies_is_caught() {
    let canary = Canary::Mutant(Mutant::CleanupDefaultIsLocal);
    assert_compaction_catches(canary, Compaction::DefaultPolicy, &["nobody deleted"]);
}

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

#[test]
fn compaction_that_changes_offsets_is_caught() {
    let canary = Canary::Engine(Engine::CleanerRenumbers);
    assert_compaction_catches(canary, Compaction::Random, &["offsets changed"]);
}

#[test]
fn compaction_that_does_not_survive_a_power_cut_is_caught() {
    let canary = Canary::Engine(Engine::SwapBeforeSync);
    assert_compaction_catches(canary, Compaction::SwapSteps, &["cannot read"]);
}

#[test]
fn compaction_that_passes_over_damage_is_caught() {
    let canary = Canary::Engine(Engine::CleanerSkipsDamage);
    assert_compaction_catches(canary, Compaction::Damage, &["is lost", "blocked"]);
}

fn assert_mode_catches(canary: Canary, mode: Plan, symptom: &str) {
    assert_catches(canary, |seed| mode.with_seed(seed), &[symptom]);
}

const fn scripted(scenario: Scenario, variants: &'static [&'static str]) -> Plan {
    RECORDS.with_scenario(Some(scenario)).with_variants(variants)
}

const RECORDS: Plan = Plan::new(0, 12);
const GROUPS: Plan = RECORDS.with_groups(true);
const COMPACTION: Plan = RECORDS.with_compaction(Some(Compaction::Random));

#[test]
fn the_simulator_reports_broken_invariants() {
    for (canary, mode, rule) in [
        (
            Canary::Replica(Replica::EligibleBelowMinimum),
            scripted(Scenario::LoweredMinimum, &[]),
            "eligible only while",
        ),
        (
            Canary::Mutant(Mutant::NewLeaderKeepsFetching),
            scripted(Scenario::ElectedInBackoff, &[]),
            "fetches only while it follows",
        ),
        (
            Canary::Mutant(Mutant::GroupAssignsUnreleased),
            GROUPS,
            "a partition has one holder",
        ),
        (
            Canary::Mutant(Mutant::TransactionActsBeforeCommit),
            GROUPS.with_transactions(Some(Transactions::Failovers)),
            "only for a committed decision",
        ),
    ] {
        assert_mode_catches(canary, mode.with_invariants(true), rule);
    }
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
fn limits_that_apply_to_stored_data_are_caught_in_every_mode() {
    for mode in [RECORDS, COMPACTION] {
        assert_mode_catches(
            Canary::Engine(Engine::JournalLimitsCopies),
            mode.with_variants(&["lowered limits"]),
            "has copied the stored batches",
        );
    }
    assert_mode_catches(
        Canary::Mutant(Mutant::LimitAppliesToStoredGroups),
        GROUPS.with_variants(&["lowered limits"]),
        "above the lowered limit",
    );
}

#[test]
fn a_trusted_wall_clock_is_caught_in_every_mode() {
    for (mode, symptom) in [
        (RECORDS, "nobody deleted beyond"),
        (GROUPS, "was acknowledged"),
        (COMPACTION, "tombstone"),
    ] {
        assert_mode_catches(
            Canary::Engine(Engine::TrustsWallClock),
            mode.with_clock_drill(),
            symptom,
        );
    }
}

#[test]
fn elections_that_pick_a_stale_log_are_caught() {
    let told = |scenario| RECORDS.with_scenario(Some(scenario));
    for (mutant, mode, symptom) in [
        (
            Mutant::FollowersSkipEmptyEpochs,
            RECORDS,
            "without having accepted",
        ),
        (
            Mutant::CandidateBeatsLaterEpoch,
            told(Scenario::StaleFork),
            "record",
        ),
        (Mutant::LoneCandidateLeads, told(Scenario::StaleFork), "record"),
        (Mutant::WinnerKeepsLogStart, told(Scenario::StaleStart), "deleted"),
    ] {
        assert_mode_catches(Canary::Mutant(mutant), mode, symptom);
    }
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
fn a_truncation_of_the_last_copy_is_caught() {
    for (canary, variants) in [
        (Canary::Mutant(Mutant::TruncatesWithoutSaving), &["reads work"]),
        (Canary::Mutant(Mutant::SaveSkipsErrors), &["read outage"]),
        (Canary::Engine(Engine::DivergedNotSynced), &["reads work"]),
    ] {
        assert_mode_catches(canary, scripted(Scenario::TwoRestored, variants), "the last copy");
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
fn a_restart_that_forgets_the_high_watermark_is_caught() {
    let mode = scripted(Scenario::UndetectedRestore, &["followers crash"]);
    assert_mode_catches(
        Canary::Engine(Engine::ReplayForgetsWatermarks),
        mode,
        "are committed",
    );
}

#[test]
fn changes_that_are_overtaken_or_discarded_are_caught() {
    let [overtaken, late] =
        [Scenario::DefaultOvertaken, Scenario::LateSettings].map(|it| RECORDS.with_scenario(Some(it)));
    for (mutant, mode, symptom) in [
        (
            Mutant::TopicChangeOvertakesDefault,
            overtaken,
            "nobody deleted beyond",
        ),
        (
            Mutant::ResponsePrecedesEffect,
            RECORDS.with_variants(&["changing settings"]),
            "precedes its effect",
        ),
        (Mutant::HigherSerialReplacesCopy, late, "nobody deleted beyond"),
        (Mutant::AlteredTopicIgnoresCopy, late, "nobody deleted beyond"),
    ] {
        assert_mode_catches(Canary::Mutant(mutant), mode, symptom);
    }
}

#[test]
fn an_isr_that_shrinks_to_a_dead_broker_is_caught() {
    assert_mode_catches(
        Canary::Mutant(Mutant::ShrinksToSilentBroker),
        RECORDS.with_scenario(Some(Scenario::UnnoticedDeath)),
        "the intact replica is elected",
    );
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
fn durability_that_is_acknowledged_before_it_applies_is_caught() {
    let mode = RECORDS.with_scenario(Some(Scenario::AwaitedDurability));
    for (mutant, symptom) in [
        (Mutant::DurabilityAckedAtCommit, "the old Durability"),
        (Mutant::MinIsrAckedAtCommit, "the old MinIsr"),
    ] {
        assert_mode_catches(Canary::Mutant(mutant), mode, symptom);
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
fn a_hole_that_reaches_into_live_records_is_caught() {
    let mode = RECORDS.with_variants(&["deleted records", "scarce space"]);
    assert_mode_catches(Canary::Engine(Engine::FreesFirstLiveBlock), mode, "");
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
fn bugs_of_quorum_commit_are_caught() {
    for (mutant, variants, symptom) in [
        (Mutant::VoterLeadsUncompared, &["one crash"][..], ""),
        (Mutant::LoneVoterLeads, &["two crashes"], ""),
        (Mutant::QuorumEndsBelowEpochStart, &["unannounced commit"], ""),
        (Mutant::QuorumSkipsWhileEnding, &["unnoticed end"], ""),
    ] {
        assert_mode_catches(
            Canary::Mutant(mutant),
            scripted(Scenario::QuorumFailover, variants),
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
fn blaming_one_of_equally_slow_brokers_is_caught() {
    let mode = RECORDS.with_scenario(Some(Scenario::SlowBroker));
    assert_mode_catches(Canary::Mutant(Mutant::SlowestBrokerIsSlow), mode, "all are alike");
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

#[test]
fn a_failed_write_that_costs_the_last_candidate_is_caught() {
    let plan = RECORDS.with_scenario(Some(Scenario::EarlyWriteFailure));
    let canary = Canary::Mutant(Mutant::EarlyWriteFailureIsLoss);
    assert_mode_catches(canary, plan, "the last candidate");
}

#[test]
fn breaking_a_rule_of_the_session_is_caught() {
    for (mutant, scenario, symptom) in [
        (
            Mutant::ControllersBrokerHasFullSession,
            Scenario::DeposedController,
            "may still lead",
        ),
        (
            Mutant::SessionResumesWithOldRoles,
            Scenario::DeposedController,
            "with its old roles",
        ),
        (
            Mutant::TopicsPrecedeProfile,
            Scenario::OverruledDefault,
            "overrule",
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
fn a_commit_of_pushed_records_before_their_sync_is_noticed() {
    assert_caught(Mutant::AppendedCountsAsSynced);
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

#[test]
fn a_report_of_logs_before_the_end_of_an_update_is_caught() {
    let mode = scripted(Scenario::PagedRecovery, &[]);
    assert_mode_catches(
        Canary::Mutant(Mutant::EarlyPageReportsLogs),
        mode,
        "can still grow",
    );
}
