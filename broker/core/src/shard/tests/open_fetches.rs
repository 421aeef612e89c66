//! Fetches that stay open, between node 1 as the leader and node 2.

use std::assert_matches;

use ringfence_protocol::native::RecordDeletion;

use super::replicas::{Nodes, partition};
use super::rig::MS;
use crate::Offset;
use crate::work::{WorkKind, WorkResult};

const BATCH: usize = 50_000;

/// Both have five committed records.
fn in_sync(settings: &[(&'static str, &'static str)]) -> Nodes {
    let mut nodes = Nodes::new(2);
    nodes.settings = [&[("min.insync.replicas", "1"), ("retention.ms", "-1")], settings].concat();
    nodes.lead(1, 1, &[1, 2], &[1, 2]);
    nodes.write(1, 5, 100);
    nodes.run(300 * MS);
    assert_eq!(committed(&mut nodes), [5, 5]);
    nodes
}

fn committed(nodes: &mut Nodes) -> [u64; 2] {
    [1, 2].map(|node| nodes.store(node).view(partition()).unwrap().high_watermark.0)
}

fn stall_followers_journal(nodes: &mut Nodes, ms: u64) {
    nodes.disk(2).add_fault(super::stall_journal(ms * MS).at_most(1));
}

fn begin_trim(nodes: &mut Nodes) {
    let deletion = RecordDeletion {
        partition: partition(),
        before: Some(Offset(3)),
    };
    nodes.begin(1, WorkKind::DeleteRecords(vec![(0, deletion)]));
    nodes.run(10 * MS);
}

fn assert_trimmed(nodes: &mut Nodes) {
    let result = nodes.response();
    assert_matches!(&result, Some(WorkResult::DeleteRecords(parts)) if parts[0].1.log_start == Some(Offset(3)));
}

/// Writes five batches, and returns how many of them leave without a word from the follower.
fn sent_unasked(nodes: &mut Nodes) -> usize {
    nodes.stalled = Some(2);
    nodes.write(1, 5, BATCH);
    let batches = nodes.undelivered() / BATCH;
    nodes.stalled = None;
    nodes.run(50 * MS);
    batches
}

#[test]
fn a_stalled_follower_is_sent_one_burst_and_later_the_rest() {
    let (mut nodes, window) = (in_sync(&[]), 3 << 20);
    let batches = window / BATCH + 20;
    nodes.stalled = Some(2);
    nodes.write(1, batches, BATCH);
    assert!(
        (window..window + 2 * BATCH).contains(&nodes.undelivered()),
        "{}",
        nodes.undelivered()
    );
    nodes.stalled = None;
    nodes.run(2_000 * MS);
    assert_eq!(
        committed(&mut nodes),
        [5 + batches as u64; 2],
        "the rest is missing"
    );
    nodes.compare();
}

#[test]
fn a_follower_is_sent_records_unasked_in_and_outside_the_isr() {
    let mut nodes = in_sync(&[]);
    assert_eq!(sent_unasked(&mut nodes), 5);
    nodes.lead(1, 1, &[1], &[1, 2]);
    assert_eq!(sent_unasked(&mut nodes), 5);
    for epoch in [1, 2] {
        nodes.lead(1, epoch, &[1, 2], &[1, 2]);
        nodes.run(50 * MS);
        assert_eq!(sent_unasked(&mut nodes), 5);
    }
    nodes.compare();
}

#[test]
fn a_backlog_waits_at_the_leader_while_the_followers_disk_stalls() {
    let mut nodes = in_sync(&[("segment.bytes", "1073741824")]);
    nodes.lead(1, 1, &[1], &[1, 2]);
    nodes.stalled = Some(2);
    nodes.write(1, 800, BATCH);
    stall_followers_journal(&mut nodes, 3_000);
    nodes.stalled = None;
    nodes.run(2_500 * MS);
    let taken = (nodes.log_end(2).0 - 5) * BATCH as u64;
    let waiting = nodes.stats(1).fetched_bytes.get() - taken;
    assert!(taken < 30_000_000 && waiting < 8_000_000, "{taken}, {waiting}");
    nodes.run(2_000 * MS);
    assert_eq!(nodes.log_end(2), Offset(805));
    assert_eq!(
        nodes.stats(1).fetched_bytes.get() as usize / (BATCH + 60),
        800,
        "each batch is sent once"
    );
}

#[test]
fn parts_wait_for_a_new_log_start_without_being_sent_again() {
    let mut nodes = in_sync(&[]);
    stall_followers_journal(&mut nodes, 60);
    begin_trim(&mut nodes);
    nodes.write(1, 3, BATCH);
    assert_eq!(nodes.log_end(2), Offset(5));
    nodes.run(100 * MS);
    assert_trimmed(&mut nodes);
    assert_eq!(committed(&mut nodes), [8, 8]);
    assert_eq!(nodes.stats(1).fetched_bytes.get() as usize / BATCH, 3);
}

#[test]
fn a_busy_follower_whose_disk_keeps_up_is_sent_each_batch_once() {
    let mut nodes = in_sync(&[("segment.bytes", "1048576")]);
    nodes.disk(2).add_fault(super::stall_journal(2 * MS));
    for _ in 0..20 {
        nodes.write(1, 10, BATCH);
        nodes.run(10 * MS);
    }
    nodes.run(500 * MS);
    assert_eq!(committed(&mut nodes), [205, 205]);
    assert_eq!(nodes.stats(1).fetched_bytes.get() as usize / BATCH, 200);
}

#[test]
fn a_blocked_log_gives_up_its_parts_and_fetches_again() {
    let mut nodes = in_sync(&[]);
    stall_followers_journal(&mut nodes, 1_600);
    begin_trim(&mut nodes);
    nodes.write(1, 3, BATCH);
    nodes.run(1_050 * MS);
    assert!(nodes.response().is_some(), "the trim times out");
    assert_eq!(sent_unasked(&mut nodes), 0);
    assert_eq!(nodes.stats(2).dropped_push_bytes.get() as usize / BATCH, 3);
    nodes.run(700 * MS);
    assert_eq!(nodes.store(2).view(partition()).unwrap().log_start, Offset(3));
    assert_eq!(committed(&mut nodes), [13, 13]);
    assert_eq!(sent_unasked(&mut nodes), 5);
    nodes.compare();
}

#[test]
fn only_memory_durability_commits_before_the_followers_sync() {
    for (durability, end) in [("memory", 8), ("sync", 5)] {
        let mut nodes = in_sync(&[("durability", durability)]);
        stall_followers_journal(&mut nodes, 500);
        nodes.write(1, 3, 100);
        nodes.run(20 * MS);
        assert_eq!(
            (nodes.log_end(2), committed(&mut nodes)[0]),
            (Offset(8), end),
            "{durability}"
        );
    }
}

#[test]
fn a_gap_is_fetched_at_once() {
    let mut nodes = in_sync(&[]);
    nodes.stalled = Some(2);
    nodes.write(1, 1, BATCH);
    nodes.lose_packets(BATCH);
    nodes.write(1, 2, 100);
    nodes.stalled = None;
    nodes.run(30 * MS);
    assert_eq!(committed(&mut nodes), [8, 8], "the gap remains");
    nodes.compare();
}

#[cfg(feature = "canary")]
mod canaries {
    use crate::testing::canary::Canary;

    #[test]
    #[should_panic(expected = "the gap remains")]
    fn an_accepted_gap_is_caught() {
        Canary::set(Some(Canary::GapIsAccepted));
        super::a_gap_is_fetched_at_once();
    }

    #[test]
    #[should_panic(expected = "the rest is missing")]
    fn kept_credit_is_caught() {
        Canary::set(Some(Canary::CreditIsKept));
        super::a_stalled_follower_is_sent_one_burst_and_later_the_rest();
    }
}
