//! The budget of small journal writes.

use std::assert_matches;

use super::*;
use crate::io::scheduler::DeviceQueue;

/// The frames and the delayed ones, for an append after each pause during one second.
fn frames(pause_ms: u64, bytes: usize) -> (u64, u64) {
    let cfg = StoreConfig {
        journal_file_bytes: 8 << 20,
        frame_bytes: 1 << 20,
        mark_ns: 100_000_000,
        ..config()
    };
    let mut rig = Rig::with(
        SimDisk::new(1, SimConfig::default()),
        1,
        cfg,
        LogSettings::default(),
    )
    .unwrap();
    let device = DeviceQueue::default();
    device.set_small_writes_per_second(100);
    rig.store.share_device(device);
    rig.pass(1_000);
    let (before, end) = (rig.store.commit_stats().frames, rig.disk.now() + 990_000_000);
    while rig.disk.now() < end {
        rig.append(&vec![1; bytes]);
        let next = rig.disk.now() + pause_ms * 1_000_000;
        rig.call(Store::turn_end);
        while let Some(completion) = rig.disk.step(next) {
            rig.call(|store, now, out| store.handle(now, completion, out));
            rig.call(Store::turn_end);
        }
    }
    let counts = (
        rig.store.commit_stats().frames - before,
        rig.store.delayed_journal_writes(),
    );
    rig.pass(200);
    assert_eq!(rig.view(P).durable_end, rig.view(P).log_end);
    counts
}

#[test]
fn only_frequent_small_writes_wait() {
    assert_matches!(frames(1, 100), (90..=100, 1..), "{:?}", frames(1, 100));
    assert_eq!(frames(20, 100), (50, 0));
    assert_matches!(frames(5, 140_000), (101.., 0), "{:?}", frames(5, 140_000));
}
