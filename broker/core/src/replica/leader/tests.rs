//! Tests of the leader's state machine on scripted event sequences.

use super::isr::FLAP_SHRINKS;
use super::*;
use crate::{MonoTime, NodeId};

fn settings(durability: Durability, min_insync_replicas: u32) -> TopicSettings {
    TopicSettings {
        durability,
        min_insync_replicas,
        ..TopicSettings::default()
    }
}

#[test]
fn the_watermark_follows_what_is_synced() {
    let mut leader = Leader::new(
        LeaderEpoch(3),
        Offset(10),
        Offset(8),
        &settings(Durability::Sync, 1),
    );
    assert_eq!(leader.high_watermark(), Offset(8));
    assert!(!leader.accepted(Offset(20)));
    assert!(leader.durable(Offset(15)));
    assert!(!leader.durable(Offset(12)));
    let ends = [Acks::None, Acks::Leader, Acks::All].map(|acks| leader.acknowledged(acks));
    assert_eq!(ends, [Offset(20), Offset(15), Offset(15)]);
}

#[test]
fn memory_topics_count_what_is_accepted_and_never_move_back() {
    let mut leader = Leader::new(
        LeaderEpoch(3),
        Offset(0),
        Offset(0),
        &settings(Durability::Memory, 1),
    );
    assert!(leader.accepted(Offset(5)));
    assert!(!leader.alter(&settings(Durability::Sync, 1)));
    assert_eq!(leader.high_watermark(), Offset(5));
    assert_eq!(leader.acknowledged(Acks::Leader), Offset(0));
    assert!(!leader.durable(Offset(4)));
    assert!(leader.durable(Offset(6)));
}

#[test]
fn a_follower_that_never_fetches_counts_as_stuck_after_the_lag_time() {
    let record = PartitionRecord {
        replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
        ..PartitionRecord::single(NodeId(1), LeaderEpoch(3))
    };
    let leader = Leader::new(
        LeaderEpoch(3),
        Offset(5),
        Offset(5),
        &settings(Durability::Sync, 1),
    );
    let mut leader = leader.with_replicas(MonoTime(100), NodeId(1), &record, Offset(5));
    let fetcher = FollowerIdentity {
        node: NodeId(2),
        generation: 1,
        session: 1,
    };
    leader.log_starts.fetched(fetcher, Offset(0), true);
    for (now, stuck) in [(110, [false, false]), (111, [false, true])] {
        assert_eq!(
            [2, 3].map(|node| leader.is_start_stuck(MonoTime(now), NodeId(node), 10)),
            stuck
        );
    }
}

#[test]
fn too_few_replicas_freeze_the_watermark_and_refuse_acks_all() {
    let mut leader = Leader::new(
        LeaderEpoch(3),
        Offset(5),
        Offset(5),
        &settings(Durability::Sync, 2),
    );
    assert_eq!(leader.admit(Acks::All), Ok(()), "it has no other replica");
    let record = PartitionRecord {
        replicas: vec![NodeId(1), NodeId(2)],
        ..PartitionRecord::single(NodeId(1), LeaderEpoch(3))
    };
    leader = leader.with_replicas(MonoTime::ZERO, NodeId(1), &record, Offset(5));
    assert_eq!(leader.admit(Acks::All), Err(WireError::NotEnoughReplicas));
    assert_eq!(leader.admit(Acks::Leader), Ok(()));
    assert!(!leader.durable(Offset(9)));
    assert_eq!(leader.acknowledged(Acks::Leader), Offset(9));
    assert!(leader.alter(&settings(Durability::Sync, 1)));
    assert_eq!(leader.high_watermark(), Offset(9));
}

/// The new disk's first boot had an earlier clock than the old disk's, so its generations are lower.
#[test]
fn a_new_disk_counts_though_its_incarnations_have_lower_numbers() {
    let record = PartitionRecord {
        replicas: vec![NodeId(1), NodeId(2)],
        ..PartitionRecord::single(NodeId(1), LeaderEpoch(3))
    };
    let settings = settings(Durability::Sync, 1);
    let leader = Leader::new(LeaderEpoch(3), Offset(10), Offset(10), &settings);
    let mut leader = leader.with_replicas(MonoTime::ZERO, NodeId(1), &record, Offset(10));
    let identity = |generation, session| FollowerIdentity {
        node: NodeId(2),
        generation,
        session,
    };
    leader.fetched(MonoTime(1), identity(9, 1), Offset(10), Offset(10));
    leader.fetched(MonoTime(2), identity(5, 2), Offset(10), Offset(10));
    assert_eq!(leader.generation(NodeId(2)), 9, "it may be a late word");
    assert!(leader.forget_replaced_disk(NodeId(2), 5) && !leader.forget_replaced_disk(NodeId(2), 5));
    leader.fetched(MonoTime(3), identity(5, 2), Offset(10), Offset(10));
    assert_eq!(leader.generation(NodeId(2)), 5);
}

#[test]
fn epochs_are_fenced_both_ways() {
    let leader = Leader::new(
        LeaderEpoch(3),
        Offset(0),
        Offset(0),
        &settings(Durability::Sync, 1),
    );
    assert_eq!(leader.check_epoch(None), Ok(()));
    assert_eq!(leader.check_epoch(Some(LeaderEpoch(3))), Ok(()));
    assert_eq!(
        leader.check_epoch(Some(LeaderEpoch(2))),
        Err(WireError::FencedLeaderEpoch)
    );
    assert_eq!(
        leader.check_epoch(Some(LeaderEpoch(4))),
        Err(WireError::UnknownLeaderEpoch)
    );
}

#[test]
fn logs_part_where_the_epoch_or_its_end_differs() {
    let own = (LeaderEpoch(3), Offset(10));
    assert_eq!(divergence(LeaderEpoch(3), Offset(10), own), None);
    assert_eq!(divergence(LeaderEpoch(3), Offset(11), own), Some(own));
    assert_eq!(divergence(LeaderEpoch(4), Offset(5), own), Some(own));
}

const SECOND: u64 = 1_000_000_000;
const LAG: u64 = 10 * SECOND;

fn record(partition_epoch: u32, isr: &[u32]) -> PartitionRecord {
    PartitionRecord {
        partition_epoch,
        replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
        isr: isr.iter().copied().map(NodeId).collect(),
        ..PartitionRecord::single(NodeId(1), LeaderEpoch(5))
    }
}

fn identity(node: u32) -> FollowerIdentity {
    FollowerIdentity {
        node: NodeId(node),
        generation: 1,
        session: u64::from(node),
    }
}

/// Node 1 leads epoch 5 with 100 records, of which 90 are committed.
fn among_three(isr: &[u32]) -> Leader {
    let settings = settings(Durability::Sync, 2);
    Leader::new(LeaderEpoch(5), Offset(100), Offset(100), &settings).with_replicas(
        MonoTime::ZERO,
        NodeId(1),
        &record(1, isr),
        Offset(90),
    )
}

#[test]
fn the_watermark_waits_for_all_in_sync_replicas() {
    let mut leader = among_three(&[1, 2, 3]);
    assert_eq!(leader.high_watermark(), Offset(90));
    assert!(!leader.fetched(MonoTime(1), identity(2), Offset(100), Offset(100)));
    assert!(leader.fetched(MonoTime(1), identity(3), Offset(95), Offset(95)));
    assert_eq!(leader.high_watermark(), Offset(95));
    // Sent records are not yet synced, and synced records count only as far as they were sent or matched.
    leader.shipped(identity(3), Offset(98));
    assert_eq!(leader.high_watermark(), Offset(95));
    assert!(leader.acked(MonoTime(2), identity(3), LeaderEpoch(5), Offset(100)));
    assert_eq!(leader.high_watermark(), Offset(98));
}

#[test]
fn late_words_of_other_epochs_and_sessions_move_nothing() {
    let mut leader = among_three(&[1, 2]);
    let old = FollowerIdentity {
        session: 77,
        ..identity(2)
    };
    assert!(!leader.acked(MonoTime(1), old, LeaderEpoch(5), Offset(100)));
    leader.fetched(MonoTime(1), old, Offset(92), Offset(92));
    assert!(!leader.acked(MonoTime(1), old, LeaderEpoch(4), Offset(100)));
    // On a new connection the log must be matched again.
    assert!(!leader.fetched(MonoTime(2), identity(2), Offset(91), Offset(91)));
    leader.shipped(old, Offset(100));
    assert!(!leader.acked(MonoTime(3), old, LeaderEpoch(5), Offset(100)));
    assert_eq!(leader.high_watermark(), Offset(92));
    let earlier = FollowerIdentity {
        generation: 0,
        ..identity(2)
    };
    assert!(!leader.fetched(MonoTime(4), earlier, Offset(100), Offset(100)));
}

#[test]
fn a_lagging_follower_leaves_the_isr_and_rejoins_only_when_caught_up() {
    let mut leader = among_three(&[1, 2, 3]);
    leader.fetched(MonoTime::ZERO, identity(2), Offset(100), Offset(100));
    leader.fetched(MonoTime::ZERO, identity(3), Offset(95), Offset(95));
    assert_eq!(leader.propose_isr(MonoTime(LAG), LAG), None);
    leader.fetched(MonoTime(LAG), identity(2), Offset(100), Offset(100));
    assert_eq!(
        leader.propose_isr(MonoTime(LAG + 1), LAG),
        Some(vec![NodeId(1), NodeId(2)])
    );
    assert_eq!(
        leader.propose_isr(MonoTime(LAG + 2), LAG),
        None,
        "it was just asked for"
    );
    // The old ISR counts until the controller decides.
    leader.durable(Offset(110));
    leader.fetched(MonoTime(LAG + 3), identity(2), Offset(110), Offset(110));
    assert_eq!(leader.high_watermark(), Offset(95));
    assert!(leader.update(MonoTime(LAG + 4), &record(2, &[1, 2])));
    assert_eq!(leader.high_watermark(), Offset(110));
    // The follower joins once it reaches the high watermark, and the proposed ISR counts at once.
    leader.fetched(MonoTime(LAG + 5), identity(3), Offset(109), Offset(109));
    assert_eq!(leader.propose_isr(MonoTime(LAG + 6), LAG), None);
    leader.fetched(MonoTime(LAG + 7), identity(3), Offset(110), Offset(110));
    assert_eq!(
        leader.propose_isr(MonoTime(LAG + 8), LAG),
        Some(vec![NodeId(1), NodeId(2), NodeId(3)])
    );
    leader.durable(Offset(120));
    leader.fetched(MonoTime(LAG + 9), identity(2), Offset(120), Offset(120));
    assert_eq!(leader.high_watermark(), Offset(110));
}

/// Otherwise every acknowledgement would wait for a follower that stopped just as it was proposed for the ISR.
#[test]
fn a_follower_whose_admission_is_refused_is_no_longer_awaited() {
    let mut leader = among_three(&[1, 2]);
    for node in [2, 3] {
        leader.fetched(MonoTime(1), identity(node), Offset(100), Offset(100));
    }
    assert_eq!(
        leader.propose_isr(MonoTime(2), LAG),
        Some(vec![NodeId(1), NodeId(2), NodeId(3)])
    );
    leader.durable(Offset(110));
    assert!(!leader.fetched(MonoTime(3), identity(2), Offset(110), Offset(110)));
    assert!(
        leader.update(MonoTime(4), &record(2, &[1, 2])),
        "node 3 is refused"
    );
    assert_eq!(leader.high_watermark(), Offset(110));
    leader.fetched(MonoTime(5), identity(3), Offset(110), Offset(110));
    assert_eq!(leader.propose_isr(MonoTime(6), LAG), None);
    let next_incarnation = FollowerIdentity {
        generation: 2,
        ..identity(3)
    };
    leader.fetched(MonoTime(7), next_incarnation, Offset(110), Offset(110));
    assert_eq!(
        leader.propose_isr(MonoTime(8), LAG),
        Some(vec![NodeId(1), NodeId(2), NodeId(3)])
    );
}

/// The follower may have another disk by now, so the progress of an earlier incarnation must not bring it into the ISR.
#[test]
fn a_removed_follower_rejoins_only_by_later_fetches() {
    let mut leader = among_three(&[1, 2, 3]);
    for node in [2, 3] {
        leader.fetched(MonoTime(1), identity(node), Offset(100), Offset(100));
    }
    assert_eq!(leader.generation(NodeId(2)), 1);
    leader.update(MonoTime(2), &record(2, &[1, 3]));
    assert_eq!(
        (leader.propose_isr(MonoTime(3), LAG), leader.generation(NodeId(2))),
        (None, 0)
    );
    let wiped = FollowerIdentity {
        generation: 2,
        session: 9,
        ..identity(2)
    };
    leader.fetched(MonoTime(4), wiped, Offset(0), Offset(0));
    assert_eq!(leader.propose_isr(MonoTime(5), LAG), None);
    leader.fetched(MonoTime(6), wiped, Offset(100), Offset(100));
    assert_eq!(
        leader.propose_isr(MonoTime(7), LAG),
        Some(vec![NodeId(1), NodeId(2), NodeId(3)])
    );
    assert_eq!(leader.generation(NodeId(2)), 2);
}

/// A damaged replica is deleted and resynced on the same connection.
#[test]
fn a_resyncing_replica_does_not_inherit_its_earlier_progress() {
    let mut leader = among_three(&[1, 2]);
    for node in [2, 3] {
        leader.fetched(MonoTime(1), identity(node), Offset(100), Offset(100));
    }
    leader.fetched(MonoTime(2), identity(3), Offset(0), Offset(0));
    assert_eq!(leader.propose_isr(MonoTime(3), LAG), None);
    leader.shipped(identity(3), Offset(60));
    leader.acked(MonoTime(4), identity(3), LeaderEpoch(5), Offset(60));
    assert_eq!(leader.propose_isr(MonoTime(5), LAG), None);
    leader.shipped(identity(3), Offset(100));
    leader.acked(MonoTime(6), identity(3), LeaderEpoch(5), Offset(100));
    assert_eq!(
        leader.propose_isr(MonoTime(7), LAG),
        Some(vec![NodeId(1), NodeId(2), NodeId(3)])
    );
}

/// KAFKA-7152: an idle partition lost followers that were caught up.
#[test]
fn a_caught_up_follower_stays_in_the_isr_while_nothing_is_written() {
    let mut leader = among_three(&[1, 2, 3]);
    for turn in 1..20 {
        let now = turn * LAG / 2;
        leader.fetched(MonoTime(now), identity(2), Offset(100), Offset(100));
        leader.fetched(MonoTime(now), identity(3), Offset(100), Offset(100));
        assert_eq!(leader.propose_isr(MonoTime(now + LAG / 4), LAG), None);
    }
    // The first record after the idle period does not shrink the ISR either.
    leader.durable(Offset(101));
    assert_eq!(leader.propose_isr(MonoTime(10 * LAG), LAG), None);
}

#[test]
fn a_lagging_follower_is_reported_with_the_start_of_its_lag() {
    let mut leader = among_three(&[1, 2, 3]);
    leader.fetched(MonoTime(SECOND), identity(2), Offset(100), Offset(100));
    leader.fetched(MonoTime(SECOND), identity(3), Offset(95), Offset(95));
    let behind = |leader: &Leader, second| {
        let all = leader.replica_lags(MonoTime(second * SECOND));
        all.map(|b| (b.node.0, b.end.0, b.lasts / SECOND))
            .collect::<Vec<_>>()
    };
    assert_eq!(behind(&leader, 3), [(3, 95, 3)]);
    leader.durable(Offset(110));
    assert_eq!(behind(&leader, 4), [(2, 100, 3), (3, 95, 4)]);
    // A removed follower keeps its lag metrics, and its later fetches do not make the lag older.
    leader.update(MonoTime(5 * SECOND), &record(2, &[1, 3]));
    assert_eq!(behind(&leader, 6)[0], (2, 100, 5));
    leader.fetched(MonoTime(7 * SECOND), identity(2), Offset(50), Offset(50));
    assert_eq!(behind(&leader, 8)[0], (2, 50, 7));
    leader.fetched(MonoTime(9 * SECOND), identity(2), Offset(110), Offset(110));
    assert_eq!(behind(&leader, 9), [(3, 95, 9)]);
}

/// An idle follower sends nothing about the partition. An active session keeps it in the ISR, also at the first record
/// after the idle period.
#[test]
fn a_follower_with_a_parked_fetch_stays_in_the_isr() {
    let mut leader = among_three(&[1, 2, 3]);
    for node in [2, 3] {
        leader.fetched(MonoTime(1), identity(node), Offset(100), Offset(100));
    }
    let later = 5 * LAG;
    leader.record_idle_sessions(|identity| (identity.node == NodeId(2)).then_some(MonoTime(later)));
    assert_eq!(
        leader.clone().propose_isr(MonoTime(later + 1), LAG),
        Some(vec![NodeId(1), NodeId(2)])
    );
    leader.record_idle_sessions(|_| Some(MonoTime(later)));
    leader.durable(Offset(101));
    assert_eq!(leader.propose_isr(MonoTime(later + LAG), LAG), None);
    assert_eq!(
        leader.propose_isr(MonoTime(later + LAG + 1), LAG),
        Some(vec![NodeId(1)])
    );
}

#[test]
fn nobody_joins_below_the_start_of_the_epoch() {
    let mut leader = among_three(&[1, 2]);
    leader.fetched(MonoTime(1), identity(2), Offset(95), Offset(95));
    leader.fetched(MonoTime(1), identity(3), Offset(99), Offset(99));
    assert_eq!(leader.high_watermark(), Offset(95));
    assert_eq!(
        leader.propose_isr(MonoTime(2), LAG),
        None,
        "the epoch began at 100"
    );
    leader.fetched(MonoTime(3), identity(3), Offset(100), Offset(100));
    assert_eq!(
        leader.propose_isr(MonoTime(4), LAG),
        Some(vec![NodeId(1), NodeId(2), NodeId(3)])
    );
}

#[test]
fn a_follower_that_flaps_has_to_keep_up_for_a_while() {
    let mut leader = among_three(&[1, 2, 3]);
    let mut version = 1;
    for round in 0..FLAP_SHRINKS as u64 {
        version += 2;
        leader.update(MonoTime(round), &record(version - 1, &[1, 2]));
        leader.update(MonoTime(round), &record(version, &[1, 2, 3]));
    }
    leader.update(MonoTime(10), &record(version + 1, &[1, 2]));
    leader.fetched(MonoTime(SECOND), identity(2), Offset(100), Offset(100));
    leader.fetched(MonoTime(SECOND), identity(3), Offset(100), Offset(100));
    assert_eq!(leader.propose_isr(MonoTime(SECOND), LAG), None);
    for second in 2..=31 {
        leader.fetched(MonoTime(second * SECOND), identity(2), Offset(100), Offset(100));
        leader.fetched(MonoTime(second * SECOND), identity(3), Offset(100), Offset(100));
        let requested = leader.propose_isr(MonoTime(second * SECOND), LAG);
        assert_eq!(requested.is_some(), second == 31, "{second}");
    }
}

#[test]
fn a_flapping_follower_is_admitted_below_the_minimum_isr() {
    let mut leader = among_three(&[1, 2]);
    for round in 0..=FLAP_SHRINKS as u32 {
        leader.update(MonoTime(round.into()), &record(2 * round + 2, &[1, 2]));
        leader.update(MonoTime(round.into()), &record(2 * round + 3, &[1]));
    }
    assert!(!leader.has_min_isr());
    leader.fetched(MonoTime(SECOND), identity(2), Offset(100), Offset(100));
    leader.propose_isr(MonoTime(SECOND), LAG);
    leader.fetched(MonoTime(2 * SECOND), identity(2), Offset(100), Offset(100));
    let requested = leader.proposals.last().cloned();
    assert_eq!(requested, Some(vec![NodeId(1), NodeId(2)]));
}

#[test]
fn below_the_minimum_the_watermark_is_frozen() {
    let mut leader = among_three(&[1]);
    leader.durable(Offset(200));
    assert_eq!(leader.high_watermark(), Offset(90));
    assert_eq!(leader.admit(Acks::All), Err(WireError::NotEnoughReplicas));
    assert_eq!(leader.admit(Acks::Leader), Ok(()));
    assert!(!leader.update(MonoTime(1), &record(2, &[1, 3])));
    assert!(leader.fetched(MonoTime(2), identity(3), Offset(150), Offset(150)));
    assert_eq!(leader.high_watermark(), Offset(150));
}

#[test]
fn a_silent_member_of_a_proposed_isr_may_have_been_elected() {
    let record = PartitionRecord {
        replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
        isr: vec![NodeId(1), NodeId(2)],
        ..PartitionRecord::single(NodeId(1), LeaderEpoch(3))
    };
    let leader = Leader::new(
        LeaderEpoch(3),
        Offset(10),
        Offset(10),
        &settings(Durability::Sync, 1),
    );
    let mut leader = leader.with_replicas(MonoTime::ZERO, NodeId(1), &record, Offset(10));
    for (now, node) in [(1, 3), (9, 2)] {
        let (generation, session) = (1, node.into());
        leader.fetched(
            MonoTime(now),
            FollowerIdentity {
                node: NodeId(node),
                generation,
                session,
            },
            Offset(10),
            Offset(10),
        );
    }
    assert!(leader.has_heard_from_isr(MonoTime(5), |_| None));
    assert_eq!(
        leader.propose_isr_without(MonoTime(9), &[]),
        Some(vec![NodeId(1), NodeId(2), NodeId(3)])
    );
    assert!(!leader.has_heard_from_isr(MonoTime(5), |_| None));
    assert!(leader.has_heard_from_isr(MonoTime(1), |_| None));
}

#[test]
fn a_copy_may_lack_a_tail_until_every_candidate_has_accepted_the_epoch() {
    use crate::replica::acceptance::Acceptance;

    let leader_with = |isr: &[u32], is_read_only| {
        let record = PartitionRecord {
            replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
            isr: isr.iter().copied().map(NodeId).collect(),
            ..PartitionRecord::single(NodeId(1), LeaderEpoch(3))
        };
        let settings = TopicSettings {
            is_read_only,
            ..settings(Durability::Sync, 2)
        };
        let leader = Leader::new(LeaderEpoch(3), Offset(5), Offset(5), &settings);
        leader.with_replicas(MonoTime::ZERO, NodeId(1), &record, Offset(5))
    };
    assert!(!leader_with(&[1, 2], false).may_lack_tail());
    assert!(leader_with(&[1], true).may_lack_tail(), "others are eligible");

    let mut leader = leader_with(&[1, 2], true);
    assert!(leader.may_lack_tail());
    let follower = FollowerIdentity {
        node: NodeId(2),
        generation: 1,
        session: 1,
    };
    for (acceptance, may_lack) in [(Acceptance::Missing, true), (Acceptance::Durable, false)] {
        leader.fetched_with(MonoTime(1), follower, Offset(5), Offset(5), acceptance);
        assert_eq!(leader.may_lack_tail(), may_lack);
    }
}
