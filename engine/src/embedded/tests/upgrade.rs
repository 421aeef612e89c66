//! Directories as release 0.6.0 has left them, which are a broker's store. `tests/compat` has real ones of every release.

use std::assert_matches;

use super::node::{Node, at};
use super::{batch, small};
use crate::config::StoreConfig;
use crate::embedded::upgrade::{LOGS, REWRITES, VALUES};
use crate::embedded::{Batch, EngineError};
use crate::error::{FenceReason, ReadError};
use crate::formats::batch::NewRecord;
use crate::io::sim::{Crash, SimConfig, SimDisk};
use crate::recovery::open_set;
use crate::store::{AppendRequest, LogSettings, Outbox, Store};
use crate::types::{LeaderEpoch, Offset, Owner, PartitionId, TopicId};

struct Old {
    disk: SimDisk,
    store: Store,
    out: Outbox,
}

impl Old {
    fn new() -> Old {
        let mut disk = SimDisk::new(1, SimConfig::default());
        let config = StoreConfig {
            checkpoint_bytes: 1 << 20,
            ..small().old_store_config(Owner::Broker)
        };
        open_set(&mut disk, &config, 1, at(0)).unwrap();
        let (store, _) = Store::recover(&mut disk, config, at(0)).unwrap();
        let out = Outbox::default();
        Old { disk, store, out }
    }

    fn run(&mut self) {
        let end = at(self.disk.now()).after_ms(100);
        while self.disk.now() < end {
            let now = at(self.disk.now());
            self.store.turn_end(now, &mut self.out);
            self.out
                .ops
                .drain(..)
                .for_each(|(id, op)| self.disk.submit(id, op));
            if let Some(completion) = self.disk.step(now.after_ms(1)) {
                self.store.handle(at(self.disk.now()), completion, &mut self.out);
            }
        }
    }

    fn append(&mut self, (topic, index): (TopicId, u32), epoch: u32, batch: Batch) -> PartitionId {
        let (partition, now, epoch) = (
            PartitionId { topic, index },
            at(self.disk.now()),
            LeaderEpoch(epoch),
        );
        self.store.create(partition, "log", LogSettings::default());
        self.store.begin_epoch(now, 0, partition, epoch, &mut self.out);
        let request = AppendRequest {
            token: 0,
            partition,
            epoch,
            batch: batch.0.bytes,
            begins_anywhere: false,
            is_awaited: true,
        };
        self.store.append(now, request, &mut self.out);
        self.run();
        partition
    }

    /// Only the segments then have the records.
    fn checkpoint(&mut self) {
        for _ in 0..3 {
            self.store.request_checkpoint();
            self.run();
        }
    }

    fn kill(self) -> SimDisk {
        self.disk.crash(Crash::Kill, 1)
    }
}

fn contents(node: &mut Node, number: u32) -> Vec<(u32, u8)> {
    let log = node.log(number);
    let start = node.wait(log.status()).start;
    let read = node.wait(log.read(start, usize::MAX));
    let records = read.records_with_epochs().map(Result::unwrap);
    records
        .map(|(epoch, it)| (epoch.0, it.value.unwrap()[0]))
        .collect()
}

#[test]
fn the_values_and_an_interrupted_truncation_are_converted() {
    // Before the truncation's second step, and after it.
    for is_cut in [false, true] {
        let mut old = Old::new();
        let record = |key, value| NewRecord {
            key,
            value: Some(value),
            ..NewRecord::default()
        };
        let saved = [
            record(Some(&[0; 8]), &[0, 0, 0, 4]),
            record(None, b"a"),
            record(None, b"b"),
        ];
        old.append((REWRITES, 7), 0, Batch::new(saved).unwrap());
        for (index, value) in [(7, "first"), (7, "last"), (8, "of a deleted log")] {
            old.append((VALUES, index), 0, batch(&[value]));
        }
        let log = old.append((LOGS, 7), 4, batch(&["a", "b", "c"]));
        if is_cut {
            old.store
                .truncate(at(old.disk.now()), 0, log, Offset(0), &mut old.out);
            old.run();
        }
        let mut node = Node::open(old.kill(), small());
        for last in ["last", "newer"] {
            assert_eq!(node.wait(node.logs()), [7]);
            assert_eq!(contents(&mut node, 7), [(4, b'a'), (4, b'b')]);
            let log = node.log(7);
            assert_eq!(node.wait(log.value()), Some(last.into()));
            node.wait(log.set_value("newer"));
            node = node.crash(Crash::Power, 1);
        }
        assert_eq!(node.disk.files_with("", b"first"), [""; 0]);
    }
}

fn large_log() -> SimDisk {
    let mut old = Old::new();
    for index in 0..60 {
        let values = [[index; 15_000]; 2];
        let log = old.append(
            (LOGS, 0),
            u32::from(index / 10),
            Batch::of_values(values.iter().map(|it| &it[..])).unwrap(),
        );
        old.store.set_high_watermark(log, Offset(120));
        if index == 20 {
            old.store
                .set_log_start(at(old.disk.now()), 0, log, Offset(3), &mut old.out);
        }
    }
    old.kill()
}

fn is_whole(node: &mut Node) -> bool {
    let expected = (3..120).map(|offset| (offset / 20, offset as u8 / 2));
    contents(node, 0).into_iter().eq(expected)
}

#[test]
fn a_crash_at_any_point_of_the_conversion_loses_nothing() {
    let old = large_log();
    let all = Node::open(old.clone(), small()).disk.boundaries();
    for stop in (old.boundaries()..all).step_by(5) {
        let mut disk = old.clone();
        disk.stop_at(Some(stop));
        let disk = Node::try_open(disk, small()).map_or_else(|it| it.1, |it| it.disk);
        let kind = if stop % 3 == 0 { Crash::Kill } else { Crash::Power };
        assert!(
            is_whole(&mut Node::open(disk.crash(kind, stop), small())),
            "{stop}"
        );
    }
}

#[test]
fn without_room_for_a_copy_the_directory_stays_as_it_was() {
    let mut disk = large_log();
    let used = disk.used();
    disk.set_capacity(Some(used + (3 << 20)));
    let (error, mut disk) = *Node::try_open(disk, small()).err().unwrap();
    assert!(
        error.is_disk_full() && error.to_string().contains("second copy"),
        "{error}"
    );
    assert!(disk.used() < used + (1 << 20));
    disk.set_capacity(None);
    assert!(is_whole(&mut Node::open(disk.crash(Crash::Power, 1), small())));
}

#[test]
fn damage_affects_only_its_log_and_the_old_files_stay() {
    let mut old = Old::new();
    let large = || Batch::of_values([&[7; 100_000][..]]).unwrap();
    old.append((LOGS, 0), 0, batch(&["record"]));
    let spoiled = [
        old.append((VALUES, 0), 0, large()),
        old.append((LOGS, 1), 0, large()),
    ];
    old.append((LOGS, 1), 0, large());
    let fenced = old.append((LOGS, 2), 0, batch(&["kept"]));
    let no = old.store.find_no(fenced).unwrap();
    old.store.fence_partition(no, FenceReason::Damaged, &mut old.out);
    old.checkpoint();
    let mut disk = old.kill();
    for id in spoiled {
        assert!(disk.flip_bit(&format!("logs/{}/{:020}.log", id.dir_name(), 0), 5_000, 0));
    }
    let mut node = Node::open(disk, small()).crash(Crash::Power, 1);
    let [first, second, third] = [0, 1, 2].map(|it| node.log(it));
    assert_eq!(contents(&mut node, 0), [(0, b'r')]);
    assert_matches!(node.result(first.value()), Err(EngineError::ValueLost(0)));
    node.wait(first.set_value("new"));
    assert_matches!(
        node.result(second.read_one(Offset(0))),
        Err(EngineError::Read(ReadError::Damaged { .. }))
    );
    assert!(
        !node.wait(second.read_one(Offset(1))).is_empty() && !node.wait(third.read_one(Offset(0))).is_empty()
    );
    assert_matches!(
        node.result(third.value()),
        Err(EngineError::Fenced(FenceReason::Damaged))
    );
    assert!(node.disk.names("logs-before-upgrade").is_some());
}
