//! Merging, waves, and the order of a log's records.

use std::assert_matches;
use std::iter::from_fn;

use super::{K, MS};
use crate::extents::policy::Route;
use crate::extents::queue::{Accepted, Held, Pace, RunQueue, RunWrite, Step};
use crate::io::scheduler::IoClass;
use crate::journal::commit::Effect;
use crate::journal::{PlacedBatch, RedoRecord, RunBatch};
use crate::types::{LogNo, Offset, PartitionId, Pos};

const PACE: Pace = Pace {
    ripe_bytes: 16 * K,
    linger_ns: 10 * MS,
    wave_bytes: u64::MAX,
};

fn batch(log: u32, from: u64, to: u64) -> Accepted {
    let batch = PlacedBatch {
        partition: PartitionId::default(),
        base: Offset(from),
        next: Offset(to),
        segment: Offset(0),
        pos: Pos(from * K),
        len: ((to - from) * K) as u32,
        body_at: 0,
        crc: 0,
    };
    Accepted {
        log: LogNo(log),
        batch: RunBatch {
            batch,
            has_header: true,
        },
        route: Route::Gathered,
        class: IoClass::Journal,
        is_oversized: false,
    }
}

fn push(queue: &mut RunQueue, log: u32, from: u64, to: u64) {
    queue.push_batch(0, &batch(log, from, to), PACE, usize::MAX);
}

fn issue_at(queue: &mut RunQueue, now: u64, pace: Pace) -> Vec<RunWrite> {
    let write = |step| match step {
        Step::Write(write) => write,
        Step::Release(log) => panic!("{log:?} takes the journal"),
    };
    from_fn(|| queue.next_step(now, pace)).map(write).collect()
}

fn issue(queue: &mut RunQueue, now: u64) -> Vec<RunWrite> {
    issue_at(queue, now, PACE)
}

fn complete(queue: &mut RunQueue, writes: &[RunWrite]) {
    writes.iter().for_each(|write| _ = queue.complete(0, write, true));
}

/// Completes the writes, and passes on all that is ready.
fn finish(queue: &mut RunQueue, writes: &[RunWrite]) {
    complete(queue, writes);
    for write in queue.releasable(0) {
        queue.end(&write, true);
        from_fn(|| queue.pop_ready(write.log)).for_each(drop);
    }
}

fn places(writes: &[RunWrite]) -> Vec<(u32, u64, u64)> {
    writes
        .iter()
        .map(|it| (it.log.0, it.from.0 / K, it.to.0 / K))
        .collect()
}

#[test]
fn only_adjacent_batches_merge_and_their_order_stays() {
    let mut queue = RunQueue::default();
    for (log, from, to) in [(0, 0, 16), (1, 0, 16), (0, 16, 32), (0, 36, 68), (1, 16, 33)] {
        push(&mut queue, log, from, to);
    }
    let writes = issue(&mut queue, 0);
    assert_eq!(places(&writes), [(0, 0, 32), (1, 0, 32), (0, 36, 68)]);
    finish(&mut queue, &writes);
    assert!(queue.is_idle() && queue.backlog() == 0);
}

#[test]
fn a_wave_is_released_together_while_the_next_gathers() {
    let mut queue = RunQueue::default();
    (0..2).for_each(|log| push(&mut queue, log, 0, 16));
    let wave = issue(&mut queue, 0);
    push(&mut queue, 0, 16, 32);
    complete(&mut queue, &wave[..1]);
    assert!(queue.releasable(MS).is_empty());
    assert!(issue(&mut queue, MS).is_empty());
    complete(&mut queue, &wave[1..]);
    assert_eq!(places(&queue.releasable(MS)), places(&wave));
    assert_eq!(places(&issue(&mut queue, MS)), [(0, 16, 32)]);
}

#[test]
fn a_large_batch_waits_for_no_wave() {
    let mut queue = RunQueue::default();
    push(&mut queue, 0, 0, 16);
    issue(&mut queue, 0);
    let large = Accepted {
        route: Route::Direct,
        ..batch(1, 0, 256)
    };
    queue.push_batch(0, &large, PACE, usize::MAX);
    let large = issue(&mut queue, 0);
    complete(&mut queue, &large);
    assert_eq!(places(&queue.releasable(0)), [(1, 0, 256)]);
}

#[test]
fn a_full_run_waits_for_no_wave() {
    let mut queue = RunQueue::default();
    push(&mut queue, 0, 0, 16);
    issue(&mut queue, 0);
    (0..13).for_each(|at| push(&mut queue, 1, 128 * at, 128 * (at + 1)));
    assert_eq!(places(&issue(&mut queue, 0)), [(1, 0, 1536)]);
}

#[test]
fn a_file_that_hangs_holds_up_its_wave_only_for_a_while() {
    let mut queue = RunQueue::default();
    (0..2).for_each(|log| push(&mut queue, log, 0, 16));
    let wave = issue(&mut queue, 0);
    complete(&mut queue, &wave[..1]);
    let limit = queue.next_wake().unwrap();
    assert!(queue.releasable(limit - 1).is_empty());
    assert_eq!(places(&queue.releasable(limit)), [(0, 0, 16)]);
    push(&mut queue, 0, 16, 32);
    assert_eq!(places(&issue(&mut queue, limit)), [(0, 16, 32)]);
}

#[test]
fn a_wave_takes_the_older_half_and_may_have_more_runs_than_are_written_at_once() {
    let mut queue = RunQueue::default();
    (0..40).for_each(|log| push(&mut queue, log, 0, 16));
    for expected in [16, 4, 0] {
        let writes = issue(&mut queue, 0);
        assert_eq!(writes.len(), expected);
        complete(&mut queue, &writes);
    }
    assert!(queue.releasable(0).iter().map(|it| it.log.0).eq(0..20));
}

#[test]
fn on_a_slow_device_waves_are_short_and_the_other_runs_grow() {
    let (mut queue, pace) = (
        RunQueue::default(),
        Pace {
            wave_bytes: K,
            ..PACE
        },
    );
    (0..40).for_each(|log| push(&mut queue, log, 0, 16));
    let wave = issue_at(&mut queue, 0, pace);
    assert_eq!(places(&wave), [0, 1, 2, 3].map(|log| (log, 0, 16)));
    (0..40).for_each(|log| push(&mut queue, log, 16, 32));
    finish(&mut queue, &wave);
    assert_eq!(
        places(&issue_at(&mut queue, 0, pace)),
        [4, 5, 6, 7].map(|log| (log, 0, 32))
    );
}

#[test]
fn a_short_run_lingers_and_one_that_stays_small_takes_the_journal() {
    let mut queue = RunQueue::default();
    push(&mut queue, 0, 0, 4);
    push(&mut queue, 1, 0, 12);
    assert_eq!(
        (queue.next_step(9 * MS, PACE), queue.next_wake()),
        (None, Some(10 * MS))
    );
    assert_eq!(queue.next_step(10 * MS, PACE), Some(Step::Release(LogNo(0))));
    assert_matches!(queue.pop_ready(LogNo(0)), Some(Held::Run(run)) if !run.is_written());
    assert_eq!(places(&issue(&mut queue, 10 * MS)), [(1, 0, 12)]);
}

#[test]
fn a_record_ends_a_run_and_waits_for_it() {
    let mut queue = RunQueue::default();
    push(&mut queue, 0, 0, 12);
    queue.push_record(LogNo(0), RedoRecord::Mark, Effect::None);
    push(&mut queue, 0, 12, 32);
    let writes = issue(&mut queue, 0);
    assert_eq!(places(&writes), [(0, 0, 12), (0, 12, 32)]);
    queue.end(&writes[1], true);
    assert!(queue.pop_ready(LogNo(0)).is_none());
    queue.end(&writes[0], true);
    let are_runs = from_fn(|| queue.pop_ready(LogNo(0))).map(|it| matches!(it, Held::Run(_)));
    assert_eq!(Vec::from_iter(are_runs), [true, false, true]);
}

#[test]
fn the_record_of_a_run_fits_into_a_frame() {
    let (mut queue, max) = (RunQueue::default(), 24 << 10);
    (0..1000).for_each(|at| queue.push_batch(0, &batch(0, at, at + 1), PACE, max));
    queue.cancel(LogNo(0));
    let sizes = Vec::from_iter(from_fn(|| queue.pop_ready(LogNo(0))).map(|held| match held {
        Held::Run(run) => run.placed.encoded_bytes() + run.placed.body_bytes(),
        Held::Record(..) => unreachable!(),
    }));
    assert!(sizes.len() == 4 && sizes.iter().all(|it| *it <= max), "{sizes:?}");
}
