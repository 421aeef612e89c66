//! Bugs that need so many things to meet that a timeline is told to one leader, follower or election.

use std::sync::Arc;

use ringfence_core::controller::elections::rules::begin_reassignment;
use ringfence_core::metadata::records::PartitionRecord;
use ringfence_core::metadata::topic::Topic;
use ringfence_core::replica::failed::FailedReplicas;
use ringfence_core::replica::follower::{Follower, Stage, Step};
use ringfence_core::replica::leader::{FollowerIdentity, Leader};
use ringfence_core::replica::unknown_producers::UnknownProducers;
use ringfence_core::settings::{TopicConfig, TopicSettings};
use ringfence_core::testing::canary::Canary;
use ringfence_engine::store::PartitionView;
use ringfence_engine::types::{LeaderEpoch, MonoTime, Offset, PartitionId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::replication::{Divergence, FetchOutcome};
use ringfence_protocol::native::{FetchedPartition, NodeId};
use ringfence_tests::cluster::Bug;

const LAG: u64 = 1_000_000_000;

/// Node 1 leads epoch 6; nodes 1 and 2 of three are in sync.
fn leader(log_end: u64, high_watermark: u64) -> Leader {
    let record = PartitionRecord {
        replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
        isr: vec![NodeId(1), NodeId(2)],
        ..PartitionRecord::single(NodeId(1), LeaderEpoch(6))
    };
    let settings = TopicSettings {
        min_insync_replicas: 2,
        ..TopicSettings::default()
    };
    let leader = Leader::new(LeaderEpoch(6), Offset(log_end), Offset(log_end), &settings);
    leader.with_replicas(MonoTime::ZERO, NodeId(1), &record, Offset(high_watermark))
}

/// A follower has everything below `end` on its disk.
fn has(leader: &mut Leader, now: u64, node: u32, end: u64) {
    let follower = FollowerIdentity {
        node: NodeId(node),
        generation: 1,
        session: u64::from(node),
    };
    leader.fetched(MonoTime(now), follower, Offset(end), Offset(end));
}

/// The leader before committed 100..110, of which the new one was not told. Node 3 lacks it: in the set, it could be elected.
fn joins_below_epoch_start() -> Result<(), String> {
    let mut leader = leader(110, 100);
    has(&mut leader, 1, 3, 100);
    match leader.propose_isr(MonoTime(2), LAG) {
        Some(isr) if isr.contains(&NodeId(3)) => Err("node 3 joins without 100..110".to_owned()),
        _ => Ok(()),
    }
}

/// The controller takes node 3 in, but its answer is lost; then 3 falls behind. Until the leader knows who is in sync, nothing
/// that 3 lacks may count as committed.
fn forgotten_proposal() -> Result<(), String> {
    let mut leader = leader(100, 100);
    has(&mut leader, 1, 2, 100);
    has(&mut leader, 1, 3, 100);
    let asked = leader.propose_isr(MonoTime(2), LAG);
    assert_eq!(
        asked,
        Some(vec![NodeId(1), NodeId(2), NodeId(3)]),
        "it asks for node 3"
    );
    leader.durable(Offset(120));
    has(&mut leader, 2 * LAG, 2, 120);
    let asked = leader.propose_isr(MonoTime(2 * LAG), LAG);
    assert_eq!(
        asked,
        Some(vec![NodeId(1), NodeId(2)]),
        "it asks to leave it out again"
    );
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
        node: NodeId(2),
        generation: 1,
        session: 2,
    };
    leader.acked(MonoTime(2), late, LeaderEpoch(5), Offset(110));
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
        replicas: vec![NodeId(4), NodeId(2), NodeId(3), NodeId(1)],
        isr: vec![NodeId(4)],
        adding: vec![NodeId(4)],
        removing: vec![NodeId(1)],
        ..PartitionRecord::single(NodeId(4), LeaderEpoch(6))
    };
    begin_reassignment(&mut record, &[]);
    if record.dropping.contains(&NodeId(4)) {
        Err("node 4 is told to delete the last copy that has everything".to_owned())
    } else {
        Ok(())
    }
}

/// Node 3 had everything; then its copy was dropped, and it starts again on the same connection.
fn dropped_copy_counts() -> Result<(), String> {
    let mut leader = leader(100, 100);
    has(&mut leader, 1, 3, 100);
    has(&mut leader, 2, 3, 0);
    match leader.propose_isr(MonoTime(3), LAG) {
        Some(isr) if isr.contains(&NodeId(3)) => Err("node 3 joins with an empty copy".to_owned()),
        _ => Ok(()),
    }
}

/// Node 2 knew everything below 300 to be committed; an unclean election left 200 of it, and others are written from there on.
fn watermark_outlives_cut() -> Result<(), String> {
    let record = PartitionRecord {
        replicas: vec![NodeId(1), NodeId(2)],
        unclean: true,
        ..PartitionRecord::single(NodeId(1), LeaderEpoch(7))
    };
    let mut follower = Follower::new(NodeId(2), &record, Offset(300), false);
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
    if strangers.may_start_at(MonoTime(1), at, second) {
        return Err("the second batch shuts out the first".to_owned());
    }
    strangers.on_rejected(MonoTime(1), at, second);
    // The first one begins anyway; were it refused here, too, the second would go on waiting.
    strangers.on_rejected(MonoTime(2), at, first);
    if strangers.may_start_at(MonoTime(3 * LAG), at, second) {
        Err("the second batch shuts out the first, later".to_owned())
    } else {
        Ok(())
    }
}

/// Node 2 asked the leader of epoch 5 for what follows 100. Its answer comes when node 2 has followed the leader of epoch 6 for a while, and
/// asked it for the same: what the old leader wrote from there on was never committed.
fn late_answer() -> Result<(), String> {
    let mut follower = Follower::new(
        NodeId(2),
        &PartitionRecord::single(NodeId(1), LeaderEpoch(6)),
        Offset(100),
        false,
    );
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
        ..PartitionRecord::single(NodeId(1), LeaderEpoch(6))
    };
    let mut follower = Follower::new(NodeId(2), &record, Offset(300), false);
    follower.enter(Stage::Asking(Offset(300)));
    let answer = FetchedPartition::<Vec<u8>> {
        error: None,
        epoch: Some(LeaderEpoch(6)),
        log_start: Some(Offset(0)),
        outcome: FetchOutcome::Diverged(Divergence {
            epoch: LeaderEpoch(5),
            end: Offset(150),
        }),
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
            isr: isr.into_iter().map(NodeId).collect(),
            eligible: eligible.into_iter().map(NodeId).collect(),
            ..PartitionRecord::single(NodeId(1), LeaderEpoch(6))
        };
        let follower = Follower::new(NodeId(2), &record, Offset(300), false);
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
        replicas: vec![NodeId(1), NodeId(2)],
        ..PartitionRecord::single(NodeId(1), LeaderEpoch(5))
    };
    let topic = Topic::new(at.topic, "t".to_owned(), TopicConfig::default(), vec![record]);
    let mut suspects = FailedReplicas::default();
    suspects.mark_failed(at, 5);
    if suspects.begin_resyncs(NodeId(2), &[Arc::new(topic)]).is_empty() {
        Ok(())
    } else {
        Err("node 2 is taken for in sync with an empty copy".to_owned())
    }
}

pub(crate) type Timeline = fn() -> Result<(), String>;

/// The timelines that are told.
pub(crate) fn timeline(canary: Bug) -> Option<(Canary, Timeline)> {
    let Bug::Broker(canary) = canary else {
        return None;
    };
    let timeline: Timeline = match canary {
        Canary::UnfencedFetch => late_answer,
        Canary::JoinsBelowEpochStart => joins_below_epoch_start,
        Canary::ForgottenProposal => forgotten_proposal,
        Canary::UnmatchedAck => unmatched_ack,
        Canary::DropsNeededCopy => drops_needed_copy,
        Canary::DroppedCopyCounts => dropped_copy_counts,
        Canary::WatermarkOutlivesCut => watermark_outlives_cut,
        Canary::StrangersAtOnce => strangers_at_once,
        Canary::AnewWhereItSpoke => anew_where_it_spoke,
        Canary::GapBelowStart => gap_below_start,
        Canary::DeepCutInSync => deep_cut_in_sync,
        _ => return None,
    };
    Some((canary, timeline))
}

/// The timeline must fail with the canary, and only with it.
pub(crate) fn assert_told(canary: Canary, timeline: Timeline) {
    Canary::set(None);
    timeline().expect("nothing is wrong without any bug");
    Canary::set(Some(canary));
    let found = timeline().err();
    Canary::set(None);
    println!(
        "{canary:?}: {}",
        found.unwrap_or_else(|| panic!("nothing noticed {canary:?}"))
    );
}
