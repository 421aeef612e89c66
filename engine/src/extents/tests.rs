//! Tests of merging, waves, the choice of path and the cost estimate.

use super::costs::{DeviceCosts, Progress};
use super::policy::{Arrival, Route, WritePolicy};
use super::queue::{Run, RunQueue};
use crate::config::StoreConfig;
use crate::io::scheduler::IoClass;
use crate::types::{LogNo, Offset, Pos, ShardId};

const K: u64 = 1 << 10;
const MS: u64 = 1_000_000;

fn extent(log: u32, from: u64, to: u64) -> Run {
    Run {
        log: LogNo(log),
        segment: Offset(0),
        from: Pos(from * K),
        to: Pos(to * K),
        batches: 1,
        class: IoClass::Journal,
        is_oversized: false,
    }
}

fn issue(queue: &mut RunQueue, now: u64) -> Vec<Run> {
    assert!(queue.close_due(now, 0).is_empty());
    std::iter::from_fn(|| queue.issue(now)).collect()
}

fn places(runs: &[Run]) -> Vec<(u32, u64, u64)> {
    runs.iter()
        .map(|run| (run.log.0, run.from.0 / K, run.to.0 / K))
        .collect()
}

#[test]
fn only_adjacent_extents_merge_and_their_order_stays() {
    let mut queue = RunQueue::default();
    for (log, from, to) in [(0, 0, 16), (1, 0, 16), (0, 16, 32), (0, 36, 68), (1, 16, 32)] {
        queue.push(extent(log, from, to));
    }
    let runs = issue(&mut queue, 0);
    assert_eq!(places(&runs), [(0, 0, 32), (0, 36, 68), (1, 0, 32)]);
    runs.iter().for_each(|run| queue.end(run));
    assert!(queue.is_idle());
}

#[test]
fn a_wave_is_released_together_while_the_next_gathers() {
    let mut queue = RunQueue::default();
    (0..2).for_each(|log| queue.push(extent(log, 0, 16)));
    let wave = issue(&mut queue, 0);
    queue.push(extent(0, 16, 32));
    queue.complete(&wave[0]);
    assert!(queue.releasable(MS).is_empty());
    assert!(issue(&mut queue, MS).is_empty());
    queue.complete(&wave[1]);
    assert_eq!(places(&queue.releasable(MS)), places(&wave));
    assert_eq!(places(&issue(&mut queue, MS)), [(0, 16, 32)]);
}

#[test]
fn a_large_batch_waits_for_no_wave() {
    let mut queue = RunQueue::default();
    queue.push(extent(0, 0, 16));
    issue(&mut queue, 0);
    queue.push(extent(1, 0, 256));
    queue.hurry(LogNo(1));
    let large = issue(&mut queue, 0);
    queue.complete(&large[0]);
    assert_eq!(places(&queue.releasable(0)), [(1, 0, 256)]);
}

#[test]
fn a_file_that_hangs_holds_up_its_wave_only_for_a_while() {
    let mut queue = RunQueue::default();
    (0..2).for_each(|log| queue.push(extent(log, 0, 16)));
    let wave = issue(&mut queue, 0);
    queue.complete(&wave[0]);
    let limit = queue.next_wake().unwrap();
    assert!(queue.releasable(limit - 1).is_empty());
    assert_eq!(places(&queue.releasable(limit)), [(0, 0, 16)]);
    queue.push(extent(0, 16, 32));
    assert_eq!(places(&issue(&mut queue, limit)), [(0, 16, 32)]);
}

#[test]
fn a_wave_may_have_more_runs_than_are_written_at_once() {
    let mut queue = RunQueue::default();
    (0..40).for_each(|log| queue.push(extent(log, 0, 16)));
    for expected in [16, 16, 8] {
        let runs = issue(&mut queue, 0);
        assert_eq!(runs.len(), expected);
        runs.iter().for_each(|run| queue.complete(run));
    }
    assert_eq!(queue.releasable(0).len(), 40);
}

#[test]
fn a_short_run_skips_at_most_eight_waves() {
    let mut queue = RunQueue::default();
    queue.push(extent(0, 0, 16));
    let sizes = (0..9).map(|wave| {
        queue.push(extent(1, 128 * wave, 128 * (wave + 1)));
        let runs = issue(&mut queue, 0);
        runs.iter().for_each(|run| queue.complete(run));
        queue.releasable(0).iter().for_each(|run| queue.end(run));
        runs.len()
    });
    assert_eq!(Vec::from_iter(sizes), [1, 1, 1, 1, 1, 1, 1, 1, 2]);
    assert!(queue.is_idle());
}

#[test]
fn runs_that_stay_small_leave_the_queue() {
    let mut queue = RunQueue::default();
    queue.push(extent(0, 0, 8));
    queue.push(extent(1, 0, 64));
    assert_eq!(places(&queue.close_due(0, 64 * K)), [(0, 0, 8)]);
    assert_eq!(queue.backlog(), 64 * K);
}

fn policy(burst_bytes: u64) -> WritePolicy {
    WritePolicy::new(&StoreConfig {
        burst_bytes,
        ..StoreConfig::new(1, ShardId(0))
    })
}

fn arrival(kib: u64, log_backlog: u64, shard_backlog: u64) -> Arrival {
    Arrival {
        log: LogNo(0),
        bytes: kib * K,
        log_backlog: log_backlog * K,
        shard_backlog: shard_backlog * K,
        is_awaited: true,
        is_behind: false,
    }
}

#[test]
fn only_batches_that_queue_for_one_partition_are_gathered() {
    for (batch, route) in [
        (arrival(16, 128, 1024), Route::Gathered),
        (arrival(128, 0, 1024), Route::Gathered),
        (arrival(16, 0, 1024), Route::Journal),
        (arrival(128, 0, 0), Route::Journal),
        (arrival(1, 128, 1024), Route::Journal),
        (arrival(256, 0, 0), Route::Direct),
    ] {
        let mut policy = policy(0);
        let routes: Vec<Route> = (0..100).map(|_| policy.route(0, batch)).collect();
        assert_eq!(routes[99], route, "{batch:?}");
    }
}

#[test]
fn a_hiccup_earns_only_a_part_of_a_burst() {
    let mut policy = policy(512 * K * K);
    let mut journaled = |now| {
        (0..)
            .take_while(|_| policy.route(now, arrival(1024, 0, 0)) == Route::Journal)
            .count()
    };
    assert_eq!(
        [0, 900, 1_950, 6_000].map(|ms| journaled(ms * MS)),
        [512, 0, 11, 512]
    );
}

#[test]
fn the_break_even_size_follows_the_device() {
    for (write_ns, expected) in [(16_384, 16), (131_072, 128)] {
        let mut costs = DeviceCosts::new(256 * K);
        let busy = |bytes, writes| Progress {
            bytes,
            writes,
            is_busy: true,
        };
        // A byte takes a nanosecond.
        let start = 64 * K * K;
        costs.observe(0, busy(0, 0), Progress::default());
        costs.observe(
            start,
            Progress {
                is_busy: false,
                ..busy(start, 0)
            },
            busy(0, 0),
        );
        for writes in 1..50_000 {
            let bytes = writes * 64 * K;
            costs.observe(
                start + bytes + writes * write_ns,
                Progress::default(),
                busy(bytes, writes),
            );
        }
        assert_eq!((costs.break_even() + K / 2) / K, expected);
    }
}
