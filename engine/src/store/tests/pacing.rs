//! Under an even load on many partitions, background work reaches the device at an even pace.

use super::*;
use crate::canary::Canary;
use crate::io::sim::Latency;

const PARTITIONS: u32 = 64;
const REQUEST_NS: u64 = 500_000;
const BATCHES_PER_REQUEST: usize = 4;
const BATCH_BYTES: usize = 6_000;
const REQUESTS_PER_WINDOW: usize = 40;
const WINDOW_BYTES: u64 = (REQUESTS_PER_WINDOW * BATCHES_PER_REQUEST * BATCH_BYTES) as u64;

/// What was issued within 20 ms.
#[derive(Debug, Default)]
struct Window {
    written_back: u64,
    allocations: u32,
}

impl Window {
    /// Runs the store until `end`, and counts the operations in `out` and those that follow.
    fn run(&mut self, rig: &mut Rig, end: u64, out: &mut Outbox) {
        while rig.disk.now() < end {
            rig.store.turn_end(rig.now(), out);
            for (op, disk_op) in out.ops.drain(..) {
                match rig.store.ops.pending.get(&op) {
                    Some(Pending::WriteBack { piece, .. }) => self.written_back += piece.bytes,
                    Some(Pending::Allocate { .. }) => self.allocations += 1,
                    _ => {}
                }
                rig.disk.submit(op, disk_op);
            }
            let wake = rig.store.next_wake().unwrap_or(end);
            match rig.disk.step(wake.min(end).max(rig.disk.now() + 1_000)) {
                Some(completion) => rig.store.handle(rig.now(), completion, out),
                None => rig.store.tick(rig.now(), out),
            }
        }
    }
}

/// Produces 48 MB/s for a second, to a device that is many times faster.
fn produce_evenly() -> (Rig, Vec<Window>) {
    let cfg = StoreConfig {
        journal_file_bytes: 8 << 20,
        checkpoint_bytes: 16 << 20,
        write_back_bytes: 128 << 10,
        calm_bytes: 64 << 10,
        ..StoreConfig::new(1, ShardId(0))
    };
    let latency = Latency {
        write: 20_000,
        sync: 30_000,
        ..Latency::default()
    };
    let disk = SimDisk::new(
        1,
        SimConfig {
            latency,
            ..SimConfig::default()
        },
    );
    let mut rig = Rig::with(disk, 1, cfg, LogSettings::default()).expect("recovery");
    let ids = progress::more_partitions(&mut rig, PARTITIONS);
    let mut ids = ids.into_iter().cycle();
    let batch = BufSlice::copy_of(&batch_of(&[7; BATCH_BYTES], START_MS, None));
    let mut out = Outbox::default();
    let mut windows: Vec<Window> = (0..50).map(|_| Window::default()).collect();
    for window in &mut windows {
        for _ in 0..REQUESTS_PER_WINDOW {
            for partition in ids.by_ref().take(BATCHES_PER_REQUEST) {
                let request = AppendRequest {
                    token: 9,
                    partition,
                    epoch: rig.view(partition).epoch,
                    batch: batch.clone(),
                    begins_anywhere: false,
                    is_awaited: true,
                };
                rig.store.append(rig.now(), request, &mut out);
            }
            let end = rig.disk.now() + REQUEST_NS;
            window.run(&mut rig, end, &mut out);
        }
    }
    (rig, windows)
}

#[test]
fn write_back_and_allocation_keep_an_even_pace_through_checkpoints() {
    let (rig, windows) = produce_evenly();
    assert!(
        rig.store.stats().checkpoints >= 2,
        "checkpoints complete under load"
    );
    let written: Vec<u64> = windows
        .iter()
        .map(|window| 100 * window.written_back / WINDOW_BYTES)
        .collect();
    assert!(
        written.iter().all(|percent| *percent <= 200),
        "a burst: {written:?}"
    );
    assert!(
        written.iter().sum::<u64>() >= 80 * 50,
        "write-back falls behind: {written:?}"
    );
    // A log's first steps are so small that they span few windows.
    let allocations: Vec<u32> = windows[10..].iter().map(|window| window.allocations).collect();
    assert!(allocations.iter().sum::<u32>() >= PARTITIONS, "{allocations:?}");
    assert!(
        allocations.iter().all(|count| *count <= PARTITIONS / 4),
        "a burst: {allocations:?}"
    );
}

/// Paced pieces are late and mostly unsynced, so only the checkpoints make them durable.
#[test]
fn a_power_cut_during_paced_write_back_loses_nothing() {
    let is_intact = |canary| {
        Canary::set(canary);
        let (rig, _) = produce_evenly();
        assert!(rig.store.stats().checkpoints > 0);
        let before: Vec<_> = rig.store.views().collect();
        Canary::set(None);
        let mut rig = rig.restart(Crash::Power);
        before.into_iter().all(|(id, view)| {
            rig.store.create(id, "topic", LogSettings::default());
            let (values, damaged) = rig.survey(id);
            damaged.is_empty() && values.len() as u64 >= view.durable_end.0
        })
    };
    assert!(is_intact(None));
    assert!(
        !is_intact(Some(Canary::CheckpointOvertakesWriteBack)),
        "the canary is caught"
    );
}
