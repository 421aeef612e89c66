//! Tests of the cluster's tests: each deliberate bug of replication must be noticed, and nothing without it.
//!
//! Most are found by the cluster simulator. Some need so many things to meet that their timelines are told to the leader, the follower or
//! the election alone.
//! `cargo test -p ringfence-tests --features canary --test cluster_canaries -- --nocapture` prints what caught what.

#[path = "cluster_canaries/seeds.rs"]
mod seeds;

use std::sync::{Arc, Mutex};

use ringfence_broker::canary::{self, Canary as Replica, Mutant};
use ringfence_broker::config::{TopicConfig, TopicSettings};
use ringfence_broker::controller::election::begin_reassignment;
use ringfence_broker::controller::suspects::Suspects;
use ringfence_broker::error::WireError;
use ringfence_broker::metadata::catalog::Topic;
use ringfence_broker::metadata::records::PartitionRecord;
use ringfence_broker::native::FetchedPartition;
use ringfence_broker::replica::follower::{Follower, Stage, Step};
use ringfence_broker::replica::leader::{Asker, Leader};
use ringfence_broker::replica::strangers::Strangers;
use ringfence_engine::canary::{Canary as Store, Mutant as Engine};
use ringfence_engine::store::PartitionView;
use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId};
use ringfence_tests::cluster::{Canary, Compaction, Plan, Scenario, Transactions, run};

/// Faults of a simulated run, and runs among which one has to find the bug.
const FAULTS: u64 = 25;
const SEEDS: u64 = 3_000;

const LAG: u64 = 1_000_000_000;

/// A seed that finds the canary, and what it saw. That one passes without it.
fn simulated(canary: Canary) -> Option<String> {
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
    seeds::search(canary, SEEDS, |seed| {
        let plan = Plan::new(seed, FAULTS).with_scenario(scenario);
        let broken = plan.with_canary(Some(canary));
        let found = match std::panic::catch_unwind(|| run(broken)) {
            Ok(Ok(_)) => return None,
            Ok(Err(violation)) => violation.to_string(),
            Err(_) => "an assertion of the broker".to_owned(),
        };
        if let Err(violation) = run(plan) {
            panic!("seed {seed} without any bug: {violation}");
        }
        Some(format!("seed {seed}: {found:.200}"))
    })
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
    leader.among(0, 1, &record, Offset(high_watermark))
}

/// A follower has everything below `end` on its disk.
fn has(leader: &mut Leader, now: u64, node: u32, end: u64) {
    let asker = Asker {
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
    match leader.review(2, LAG) {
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
    let asked = leader.review(2, LAG);
    assert_eq!(asked, Some(vec![1, 2, 3]), "it asks for node 3");
    leader.durable(Offset(120));
    has(&mut leader, 2 * LAG, 2, 120);
    let asked = leader.review(2 * LAG, LAG);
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
    let late = Asker {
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
    match leader.review(3, LAG) {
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
    follower.cut(Offset(200));
    follower.grew(Offset(250));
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
    let mut strangers = Strangers::default();
    if strangers.may_begin(1, at, second) {
        return Err("the second batch shuts out the first".to_owned());
    }
    strangers.refused(1, at, second);
    // The first one begins anyway; were it refused here, too, the second would go on waiting.
    strangers.refused(2, at, first);
    match strangers.may_begin(3 * LAG, at, second) {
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
    match follower.judge(&answer, &own, |_| None) {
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
    match follower.judge(&answer, &own, |epoch| Some((epoch, Offset(300)))) {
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
        if follower.may_cut_deeper() != may {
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
    let mut suspects = Suspects::default();
    suspects.found(at, 5);
    match suspects.begin_anew(2, &[Arc::new(topic)]).is_empty() {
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

/// Whether the timeline fails with the canary, and only with it.
fn told(canary: Replica, timeline: Timeline) -> Option<String> {
    canary::set(None);
    timeline().expect("nothing is wrong without any bug");
    canary::set(Some(canary));
    let found = timeline().err();
    canary::set(None);
    found
}

fn caught(canary: Canary) -> Option<String> {
    if let Some((canary, timeline)) = timeline(canary) {
        return told(canary, timeline);
    }
    simulated(canary)
}

#[test]
fn every_canary_is_caught() {
    let store = [Canary::Store(Store::AckBeforeSync)];
    let replicas = Replica::ALL.map(Canary::Replica);
    let canaries = Mutex::new(store.into_iter().chain(replicas));
    let next = || canaries.lock().expect("nobody panics with it").next();
    let missed = Mutex::new(Vec::new());
    let search = || {
        while let Some(canary) = next() {
            match caught(canary) {
                Some(how) => println!("{canary:?}: {how}"),
                None => missed.lock().expect("nobody panics with it").push(canary),
            }
        }
    };
    // A canary is that of its thread.
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(search))));
    let missed = missed.into_inner().expect("the searches are over");
    assert!(missed.is_empty(), "nothing noticed {missed:?}");
}

fn assert_caught(mutant: Mutant) {
    let how = simulated(Canary::Mutant(mutant));
    println!("{mutant:?}: {}", how.expect("no seed noticed it"));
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
fn outdated_settings_and_rights_are_caught_by_the_first_seed() {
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
        let found = run(mode.with_seed(1).with_canary(Some(canary)))
            .err()
            .map(|it| it.to_string());
        assert!(
            found.as_ref().is_some_and(|it| it.contains(symptom)),
            "{canary:?}: {found:?}"
        );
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
    let mut missed = Vec::new();
    for (scenario, canary, symptom) in [
        (LateWrite, broker(Mutant::TransactionSkipsAdmission), ""),
        (LostRegistration, broker(Mutant::AckBeforeRegistration), ""),
        (
            LostRegistration,
            broker(Mutant::LeadersNeverInquire),
            "in the healed cluster",
        ),
        (LostRegistration, broker(Mutant::DeposedCoordinatorResponds), ""),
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
        let found = seeds::search(canary, 99, |seed| {
            let plan = GROUPS.with_seed(seed).with_transactions(Some(scenario));
            let violation = run(plan.with_canary(Some(canary))).err()?.to_string();
            violation.contains(symptom).then_some((plan, violation))
        });
        let Some((plan, violation)) = found else {
            missed.push(canary);
            continue;
        };
        println!("{canary:?}: seed {}: {violation}", plan.seed);
        run(plan).expect("the seed passes without the bug");
    }
    assert!(missed.is_empty(), "no seed catches {missed:?}");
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

/// Some seed of the script must fail with one of the symptoms, and pass without the bug.
fn assert_compaction_catches(canary: Canary, script: Compaction, symptoms: &[&str]) {
    let mut others = Vec::new();
    for seed in 1..=20 {
        let plan = Plan::new(seed, 12).with_compaction(Some(script));
        let canary = Some(canary);
        match run(plan.with_canary(canary)).map_err(|violation| violation.to_string()) {
            Err(found) if symptoms.iter().any(|symptom| found.contains(symptom)) => {
                println!("{canary:?}: seed {seed}: {found}");
                run(plan).expect("the seed passes without the bug");
                return;
            }
            other => others.extend(other.err()),
        }
    }
    panic!("no seed of {script:?} shows {symptoms:?} with {canary:?}; other violations: {others:?}");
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
    let scripted = TIERED.with_scenario(Some(Scenario::Tiered));
    assert_tiering_catches(&[
        (Mutant::LeaderAwaitsBucket, scripted, "beside a stalled bucket"),
        (Mutant::TailLacksProducers, scripted, "knows the producers"),
        (Mutant::UncleanLeaderSkipsBucket, scripted, ""),
        (
            Mutant::DeposedLeaderUploads,
            scripted,
            "does not continue the history",
        ),
    ]);
}

#[test]
fn bugs_in_deletions_of_tiered_storage_are_caught() {
    let retaining = TIERED.with_scenario(Some(Scenario::PausedUploads));
    assert_tiering_catches(&[
        (Mutant::BucketKeepsTooLittle, retaining, "bytes left of"),
        (Mutant::DeletionSkipsBucket, TIERED, "were deleted"),
        (Mutant::OrphansStay, TIERED, "orphan"),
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
        let canary = Canary::Mutant(mutant);
        let seed = seeds::search(canary, 100, |seed| {
            // The simulated clients panic at a batch that fails its checksum.
            let result = std::panic::catch_unwind(|| run(plan.with_seed(seed).with_canary(Some(canary))));
            let found = result.map_or(Some(String::new()), |it| {
                it.err().map(|violation| violation.to_string())
            })?;
            println!("{mutant:?}: seed {seed}: {found:.200}");
            found.contains(symptom).then_some(seed)
        });
        run(plan.with_seed(seed.unwrap_or_else(|| panic!("no seed catches {mutant:?}"))))
            .expect("the seed passes without the bug");
    }
}

#[test]
fn misplaced_trust_in_a_bucket_is_caught() {
    for (mutant, scenario, symptom) in [
        (
            Mutant::AnyBucketIsTrusted,
            Scenario::WrongBucket,
            "neither on its disk",
        ),
        (
            Mutant::FollowerTrustsLeadersBucket,
            Scenario::WrongBucket,
            "its own bucket lacks",
        ),
        (
            Mutant::AbsenceIsEmptyHistory,
            Scenario::StaleBucket,
            "nobody deleted beyond",
        ),
        (
            Mutant::ConfirmedEndIsForgotten,
            Scenario::StaleBucket,
            "neither on its disk",
        ),
        (
            Mutant::RestoredLeaderSkipsBucket,
            Scenario::RestoredBesideBucket,
            "offsets that the bucket holds",
        ),
        (
            Mutant::EqualEpochsProveEqualLogs,
            Scenario::RestoredBesideBucket,
            "the bucket has others",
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

/// Some random seed of the mode must fail with the symptom, and pass without the bug.
fn assert_mode_catches(canary: Canary, mode: Plan, symptom: &str) {
    assert_plans_catch(canary, |seed| mode.with_seed(seed), symptom);
}

fn assert_plans_catch(canary: Canary, plan_of: impl Fn(u64) -> Plan, symptom: &str) {
    let found = seeds::search(canary, 200, |seed| {
        let plan = plan_of(seed);
        let violation = run(plan.with_canary(Some(canary))).err()?;
        println!("{canary:?}: seed {seed}: {violation}");
        violation.to_string().contains(symptom).then_some(plan)
    });
    let plan = found.unwrap_or_else(|| panic!("no seed shows '{symptom}' with {canary:?}"));
    println!("{canary:?}: seed {}", plan.seed);
    run(plan).expect("the seed passes without the bug");
}

const RECORDS: Plan = Plan::new(0, 12);
const GROUPS: Plan = RECORDS.with_groups(true);
const COMPACTION: Plan = RECORDS.with_compaction(Some(Compaction::Random));

#[test]
fn the_simulator_reports_broken_invariants() {
    let scripted = |scenario| RECORDS.with_scenario(Some(scenario));
    for (canary, mode, rule) in [
        (
            Canary::Replica(Replica::EligibleBelowMinimum),
            scripted(Scenario::LoweredMinimum),
            "eligible only while",
        ),
        (
            Canary::Mutant(Mutant::NewLeaderKeepsFetching),
            scripted(Scenario::ElectedInBackoff),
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
        let plan = mode.with_canary(Some(canary)).with_invariants(true);
        let is_reported =
            |seed| run(plan.with_seed(seed)).is_err_and(|violation| violation.to_string().contains(rule));
        assert!((1..20).any(is_reported), "no seed shows '{rule}' with {canary:?}");
    }
}

#[test]
fn a_full_leader_that_stays_is_caught_in_every_mode() {
    for mode in [RECORDS, GROUPS, COMPACTION] {
        assert_mode_catches(
            Canary::Mutant(Mutant::ExhaustedLeaderStays),
            mode,
            "a full leader hands over",
        );
    }
}

#[test]
fn limits_that_apply_to_stored_data_are_caught_in_every_mode() {
    for mode in [RECORDS, COMPACTION] {
        assert_mode_catches(
            Canary::Engine(Engine::JournalLimitsCopies),
            mode,
            "has copied the stored batches",
        );
    }
    assert_mode_catches(
        Canary::Mutant(Mutant::LimitAppliesToStoredGroups),
        GROUPS,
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
    let mode = RECORDS.with_scenario(Some(Scenario::TwoRestored));
    for canary in [
        Canary::Mutant(Mutant::TruncatesWithoutSaving),
        Canary::Mutant(Mutant::SaveSkipsErrors),
        Canary::Engine(Engine::DivergedNotSynced),
    ] {
        assert_mode_catches(canary, mode, "the last copy");
    }
}

#[test]
fn a_fork_within_an_epoch_is_caught() {
    let mode = RECORDS.with_scenario(Some(Scenario::ResumedSnapshot));
    for mutant in [
        Mutant::SkipsForkCheck,
        Mutant::ForkCheckSkipsErrors,
        Mutant::ForkCheckPassesUnread,
    ] {
        assert_mode_catches(Canary::Mutant(mutant), mode, "differ");
    }
    assert_mode_catches(
        Canary::Mutant(Mutant::EarlierForkFollowsLeader),
        mode,
        "belongs to",
    );
    let mode = RECORDS.with_compaction(Some(Compaction::CompactedFork));
    assert_mode_catches(Canary::Mutant(Mutant::ForkCheckTrustsCompacted), mode, "on node");
}

#[test]
fn a_restart_that_forgets_the_high_watermark_is_caught() {
    let mode = RECORDS.with_scenario(Some(Scenario::UndetectedRestore));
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
        (Mutant::ResponsePrecedesEffect, RECORDS, "precedes its effect"),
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
            mode,
            "the restore is noticed",
        );
    }
}

#[test]
fn bugs_of_quorum_commit_are_caught() {
    let mode = RECORDS.with_scenario(Some(Scenario::QuorumFailover));
    for mutant in [
        Mutant::VoterLeadsUncompared,
        Mutant::LoneVoterLeads,
        Mutant::QuorumEndsBelowEpochStart,
        Mutant::QuorumSkipsWhileEnding,
    ] {
        assert_mode_catches(Canary::Mutant(mutant), mode, "");
    }
}

#[test]
fn a_rollback_that_a_new_controller_overlooks_is_caught() {
    let mode = RECORDS.with_scenario(Some(Scenario::ResumedAlone));
    assert_mode_catches(Canary::Mutant(Mutant::CountsEndWithController), mode, "");
}

#[test]
fn a_forked_leader_that_wins_every_comparison_is_caught() {
    for (mutant, scenario, symptom) in [
        (Mutant::DisputedLeaderIsTrusted, Scenario::ResumedAlone, "in sync"),
        (
            Mutant::ForkOutvotesLastVoter,
            Scenario::ResumedSnapshot,
            "elections do not end",
        ),
    ] {
        assert_mode_catches(Canary::Mutant(mutant), with_quorum(scenario), symptom);
    }
}

fn with_quorum(scenario: Scenario) -> Plan {
    // This seed switches quorum commit on.
    RECORDS
        .with_scenario(Some(scenario))
        .with_seed(5)
        .with_sick_brokers()
}

#[test]
fn a_repair_that_gives_up_a_followers_records_is_caught() {
    let mode = RECORDS.with_scenario(Some(Scenario::DamagedWinner));
    assert_mode_catches(Canary::Mutant(Mutant::GivesUpPartialCopy), mode, "differ");
}

#[test]
fn a_give_up_of_more_than_every_replica_has_lost_is_caught() {
    let mode = RECORDS.with_scenario(Some(Scenario::SharedDamage));
    for mutant in [Mutant::GivesUpBeyondSharedDamage, Mutant::GivesUpDuringOutage] {
        assert_mode_catches(Canary::Mutant(mutant), mode, "although a replica had it");
    }
}

#[test]
fn a_give_up_beside_a_partial_copy_and_a_retrying_producer_is_checked() {
    let mode = RECORDS.with_scenario(Some(Scenario::PartialCopy));
    for (canary, symptom) in [
        (Canary::Mutant(Mutant::GivesUpUnasked), "differ"),
        (Canary::Mutant(Mutant::DamagedLeaderBlocksIsr), "each ISR has 3"),
        (
            Canary::Engine(Engine::GivenUpBatchIsDuplicate),
            "is not acknowledged",
        ),
    ] {
        assert_mode_catches(canary, mode, symptom);
    }
}

#[test]
fn a_restored_follower_that_replaces_an_unreadable_leader_is_caught() {
    let mode = RECORDS.with_scenario(Some(Scenario::UnreadableWinner));
    assert_mode_catches(
        Canary::Mutant(Mutant::UnverifiedFollowerTakesOver),
        mode,
        "committed",
    );
}

#[test]
fn a_follower_that_waits_for_a_bad_sector_is_caught() {
    let mode = RECORDS.with_scenario(Some(Scenario::UnreadableTail));
    for mutant in [
        Mutant::FollowerAwaitsBadSector,
        Mutant::ForkCheckForgetsErrors,
        Mutant::UnreadTailStaysEligible,
        Mutant::UnreadTailBlocksCommit,
    ] {
        assert_mode_catches(Canary::Mutant(mutant), mode, "the follower rejoins");
    }
}

#[test]
fn a_fork_that_outvotes_the_committed_records_is_caught() {
    let mode = with_quorum(Scenario::ResumedSnapshot);
    for mutant in [
        Mutant::UnconfirmedTailIsSent,
        Mutant::QuorumEndsUnconfirmed,
        Mutant::JoinPrecedesConfirmation,
        Mutant::CommittedForkPasses,
        Mutant::ForkAwaitsIdleLeader,
    ] {
        assert_mode_catches(Canary::Mutant(mutant), mode, "");
    }
}

#[test]
fn bugs_with_several_drives_are_caught() {
    let mode = Plan::new(0, 0).with_scenario(Some(Scenario::Drives));
    for (mutant, symptom) in [
        (Mutant::IgnoresDriveId, ""),
        (Mutant::TrustsReturnedDrive, ""),
        (Mutant::EmptyDirectoryIsDrive, "unmounted"),
        (Mutant::SlowDriveEvictsBroker, "affects the others"),
    ] {
        assert_mode_catches(Canary::Mutant(mutant), mode, symptom);
    }
}

#[test]
fn blaming_one_of_equally_slow_brokers_is_caught() {
    let mode = RECORDS.with_scenario(Some(Scenario::SlowBroker));
    assert_mode_catches(Canary::Mutant(Mutant::SlowestBrokerIsSlow), mode, "all are alike");
}

#[test]
fn bugs_of_share_groups_are_caught() {
    for (mutant, symptom) in [
        (Mutant::ShareConfirmsBeforeStore, "delivered again"),
        (Mutant::ShareStoresLocksAsFinished, "has skipped"),
        (Mutant::ShareStoreIgnoresToken, "has skipped"),
        (Mutant::ShareCloseReleasesAll, "locks overlap"),
        (Mutant::ShareDeliversAborted, "an aborted read"),
        (Mutant::ShareLocksNeverExpire, "reach the end"),
        (Mutant::ShareResetsAddedPartition, "has skipped (2,"),
        (Mutant::ShareStartsOnlyFetched, "start offset in every partition"),
    ] {
        assert_mode_catches(Canary::Mutant(mutant), RECORDS.with_share_group(true), symptom);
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
fn a_second_round_trip_is_noticed() {
    // The seed is the case: one partition, 16 of them, large batches, and a catch-up under load.
    for (mutant, seed, symptom) in [
        (Mutant::FetchNeverStaysOpen, 1, "above the limit"),
        (Mutant::FetchNeverStaysOpen, 4, "above the limit"),
        (Mutant::CreditIsKept, 2, "gets error 7"),
        (Mutant::CatchUpIgnoresDistance, 15, "does not catch up"),
        (Mutant::JoinerIsNeverAwaited, 15, "does not catch up"),
    ] {
        let plan = Plan::new(seed, 0).with_scenario(Some(Scenario::RoundTrips));
        let violation = run(plan.with_canary(Some(Canary::Mutant(mutant)))).expect_err("it is too slow");
        println!("{mutant:?}: {violation}");
        assert!(violation.to_string().contains(symptom));
    }
}

#[test]
fn a_commit_of_pushed_records_before_their_sync_is_noticed() {
    let found = simulated(Canary::Mutant(Mutant::AppendedCountsAsSynced));
    println!("AppendedCountsAsSynced: {}", found.expect("no seed finds it"));
}

#[test]
fn harm_to_a_healthy_cluster_is_noticed() {
    for (mutant, symptom) in [
        (Mutant::DistanceIsSlowness, "one distant broker"),
        (Mutant::EvictionIgnoresRacks, "a zone has dropped out"),
        (Mutant::EvictionChasesLoad, "a hot partition"),
        (Mutant::CatchingUpIsSlowness, "a catch-up"),
        (Mutant::DialingOutProvesReach, "late names"),
    ] {
        assert_mode_catches(
            Canary::Mutant(mutant),
            RECORDS.with_scenario(Some(Scenario::OrdinaryDay)),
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
        (Mutant::EarlyPageReportsLogs, "can still grow"),
        (Mutant::DeferredFetchIsForgotten, "does not come together"),
    ] {
        assert_plans_catch(
            Canary::Mutant(mutant),
            |seed| RECORDS.with_seed(seed).with_scale(),
            symptom,
        );
    }
}
