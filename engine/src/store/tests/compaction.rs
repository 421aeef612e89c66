//! Compaction: what it keeps, when it runs, and what readers see.

mod faults;
mod replicas;

use std::collections::BTreeMap;

use super::*;
use crate::canary::Canary;
use crate::formats::batch::BatchHeader;
use crate::names::SegmentName;
use crate::partition::compaction::CompactionPolicy;

const RETENTION_MS: u64 = 20_000;

/// Offset, key, and the value unless it is a tombstone.
type Entry = (u64, Option<String>, Option<Vec<u8>>);

fn eager() -> CompactionPolicy {
    CompactionPolicy {
        min_dirty_ratio: 0.0,
        delete_retention_ms: RETENTION_MS,
        ..CompactionPolicy::default()
    }
}

fn new_rig(seed: u64) -> Rig {
    let settings = LogSettings {
        segment_bytes: 24 << 10,
        retention_ms: None,
        ..settings()
    };
    Rig::with(SimDisk::new(seed, SimConfig::default()), 1, config(), settings).expect("recovery")
}

/// The latest record of each key.
fn latest(entries: &[Entry]) -> Vec<Entry> {
    let by_key: BTreeMap<_, _> = entries.iter().map(|entry| (&entry.1, entry)).collect();
    let mut latest: Vec<Entry> = by_key.into_values().cloned().collect();
    latest.sort();
    latest
}

fn builder_of(records: &[(Option<&str>, Option<&[u8]>)], timestamp: i64) -> BatchBuilder {
    let mut builder = BatchBuilder::new();
    for (i, (key, value)) in (0..).zip(records) {
        let record = NewRecord {
            timestamp: timestamp + i,
            key: key.map(str::as_bytes),
            value: *value,
            headers: &[(b"h", Some(b"v"))],
        };
        builder.push(record).expect("it fits");
    }
    builder
}

impl Rig {
    fn write(&mut self, partition: PartitionId, builder: BatchBuilder, codec: u16) {
        let batch = batch::compress(&builder.finish().expect("records"), codec).expect("a codec");
        self.append_batch(partition, &batch);
        self.appended().expect("appended");
        self.settle();
    }

    pub(super) fn put(&mut self, key: &str, value: Option<&[u8]>) {
        self.write(P, builder_of(&[(Some(key), value)], self.now().wall_ms), 0);
    }

    /// Batches of five records over `keys` keys, in all codecs in turn.
    fn churn(&mut self, partition: PartitionId, batches: u64, keys: u64) {
        let mut rng = crate::io::rng::Rng::new(self.view(partition).log_end.0);
        for i in 0..batches {
            let records: Vec<(String, Vec<u8>)> = (0..5)
                .map(|_| {
                    (
                        format!("k{}", rng.bits() % keys),
                        (0..40).flat_map(|_| rng.bits().to_le_bytes()).collect(),
                    )
                })
                .collect();
            let records: Vec<_> = records
                .iter()
                .map(|(key, value)| (Some(&**key), Some(&**value)))
                .collect();
            self.write(
                partition,
                builder_of(&records, self.now().wall_ms),
                (i % 5) as u16,
            );
        }
    }

    /// Seals and commits everything.
    pub(super) fn commit_all(&mut self, partition: PartitionId) {
        let no = self.store.find_no(partition).expect("known");
        self.call(|store, _, out| store.roll(no, out));
        self.store
            .set_high_watermark(partition, self.view(partition).log_end);
        self.settle();
    }

    /// Lets the cleaner do what is due within `ms`.
    pub(super) fn run_cleaner(&mut self, ms: u64) {
        let end = self.disk.now() + ms * 1_000_000;
        for _ in 0..1_000_000 {
            if self.disk.stopped()
                || (self.disk.now() >= end && self.store.cleaner.is_idle() && self.disk.in_flight() == 0)
            {
                return;
            }
            self.call(|store, now, out| store.tick(now, out));
            self.turn();
        }
        panic!("the cleaner does not end");
    }

    pub(super) fn clean(&mut self) {
        self.store.set_compaction(P, Some(eager()));
        self.commit_all(P);
        self.run_cleaner(500);
    }

    fn batches_from(
        &mut self,
        partition: PartitionId,
        mut offset: Offset,
    ) -> Result<Vec<(BatchHeader, Vec<u8>)>, ReadError> {
        let mut all = Vec::new();
        while offset < self.view(partition).log_end {
            let read = self.read(partition, offset)?;
            let run = joined(&read.batches);
            for (header, bytes) in batch::batches(&run).map(|batch| batch.expect("whole batches")) {
                assert!(
                    header.base_offset == offset || all.is_empty(),
                    "offsets are dense"
                );
                assert!(batch::verify_crc(bytes) && header.next_offset() > offset);
                offset = header.next_offset();
                all.push((header, bytes.to_vec()));
            }
        }
        Ok(all)
    }

    fn try_entries(&mut self, partition: PartitionId) -> Result<Vec<Entry>, ReadError> {
        let start = self.view(partition).log_start;
        let mut entries = Vec::new();
        for (_, bytes) in self.batches_from(partition, start)? {
            let plain = batch::plain(&bytes, 1 << 30).expect("a good codec");
            for record in batch::records(&plain)
                .expect("records")
                .map(|record| record.expect("good"))
            {
                assert_eq!(record.headers.clone().count(), 1);
                let key = record.key.map(|key| String::from_utf8_lossy(key).into_owned());
                entries.push((record.offset.0, key, record.value.map(<[u8]>::to_vec)));
            }
        }
        entries.retain(|entry| entry.0 >= start.0);
        Ok(entries)
    }

    fn entries(&mut self) -> Vec<Entry> {
        self.try_entries(P).expect("readable")
    }

    fn keys(&mut self) -> Vec<String> {
        self.entries().into_iter().filter_map(|entry| entry.1).collect()
    }

    /// Without the file of an empty active segment, which is made at one time or another.
    fn file_names(&self, partition: PartitionId) -> Vec<String> {
        let names = self.disk.names(&format!("logs/{}", partition.dir_name()));
        let empty = format!("{:020}.log", self.view(partition).log_end.0);
        names
            .into_iter()
            .flatten()
            .map(|entry| entry.name)
            .filter(|name| *name != empty)
            .collect()
    }

    fn segment_names(&self) -> Vec<SegmentName> {
        self.file_names(P)
            .iter()
            .filter_map(|name| SegmentName::parse(name, "log"))
            .collect()
    }
}

#[test]
fn the_latest_record_of_each_key_stays_where_it_was_in_every_codec() {
    let mut rig = new_rig(1);
    let mut written = Vec::new();
    for _ in 0..3 {
        let end = rig.view(P).log_end.0;
        rig.churn(P, 60, 150);
        written.extend(rig.entries().into_iter().filter(|entry| entry.0 >= end));
        rig.clean();
        assert!(rig.entries() == latest(&written));
        rig = rig.restart(Crash::Power);
        assert!(rig.entries() == latest(&written));
    }
    let batches = rig.batches_from(P, Offset(0)).unwrap();
    for codec in 0..5 {
        assert!(
            batches
                .iter()
                .any(|(h, _)| h.codec() == codec && h.count > 0 && h.removed_records() > 0)
        );
    }
}

#[test]
fn the_canary_that_renumbers_is_caught() {
    let mut rig = new_rig(1);
    rig.churn(P, 60, 150);
    let written = rig.entries();
    Canary::set(Some(Canary::CleanerRenumbers));
    rig.clean();
    assert!(rig.entries() != latest(&written));
}

#[test]
fn uncommitted_records_supersede_nothing() {
    let survives = || {
        let mut rig = new_rig(1);
        rig.put("a", Some(b"committed"));
        rig.commit_all(P);
        rig.put("a", Some(b"uncommitted"));
        let no = rig.store.find_no(P).unwrap();
        rig.call(|store, _, out| store.roll(no, out));
        rig.store.set_compaction(P, Some(eager()));
        rig.run_cleaner(500);
        rig.entries().len() == 2
    };
    assert!(survives());
    Canary::set(Some(Canary::CleansUncommitted));
    assert!(!survives(), "the canary is caught");
}

#[test]
fn a_small_key_map_takes_several_passes_to_the_same_result() {
    let mut rig = new_rig(1);
    rig.churn(P, 100, 200);
    let written = rig.entries();
    rig.store.set_cleaner_memory(1 << 10);
    rig.clean();
    assert!(rig.entries() == latest(&written));
    let stats = rig.store.cleaner_stats();
    assert!(stats.passes > 10 && stats.map_bytes <= 1 << 10, "{stats:?}");
    assert_eq!(
        (stats.removed_records as usize, stats.backlog_bytes),
        (500 - latest(&written).len(), 0)
    );
}

#[test]
fn segments_are_merged_and_old_files_go() {
    let mut rig = new_rig(1);
    rig.churn(P, 150, 3);
    assert!(rig.segment_names().len() > 8);
    rig.clean();
    rig.churn(P, 1, 3);
    rig.clean();
    rig.run_cleaner(3_000);
    let names = rig.file_names(P);
    assert_eq!(rig.segment_names().len(), 1, "{names:?}");
    assert_eq!(
        names.len(),
        4,
        "log, index, and the partition's two files: {names:?}"
    );
    assert_eq!(rig.entries().len(), 3);
}

#[test]
fn a_tombstone_stays_for_its_retention_also_across_a_restart() {
    let mut rig = new_rig(1);
    [("a", Some(&b"1"[..])), ("a", None), ("b", Some(b"2"))]
        .into_iter()
        .for_each(|(key, value)| rig.put(key, value));
    rig.run_cleaner(2 * RETENTION_MS);
    rig.clean();
    rig.checkpoint();
    rig.run_cleaner(RETENTION_MS / 2);
    rig = rig.restart(Crash::Power);
    rig.clean();
    assert_eq!(rig.entries()[0], (1, Some("a".into()), None));
    rig.run_cleaner(RETENTION_MS / 2);
    assert_eq!(rig.keys(), ["b"]);
    assert_eq!(rig.store.cleaner_stats().purged_tombstones, 1);
    assert_eq!(rig.restart(Crash::Power).store.horizon(P).purged, Offset(2));
}

#[test]
fn the_last_record_stays_and_is_purged_when_another_follows() {
    let mut rig = new_rig(1);
    rig.put("a", None);
    rig.clean();
    rig.run_cleaner(2 * RETENTION_MS);
    assert_eq!(
        (rig.keys(), rig.store.cleaner_stats().passes),
        (vec!["a".to_owned()], 1)
    );
    rig.put("b", Some(b"1"));
    rig.clean();
    assert_eq!(rig.keys(), ["b"]);
}

#[test]
fn records_without_key_go_as_in_kafka() {
    let mut rig = new_rig(1);
    rig.write(
        P,
        builder_of(
            &[(None, Some(b"x")), (Some(""), Some(b"y")), (None, Some(b"last"))],
            1,
        ),
        0,
    );
    rig.clean();
    assert_eq!(
        rig.entries().iter().map(|entry| entry.0).collect::<Vec<_>>(),
        [1, 2]
    );
}

#[test]
fn the_ratio_and_the_lags_decide_when_a_pass_begins() {
    let mut rig = new_rig(1);
    rig.churn(P, 40, 10_000);
    rig.clean();
    let passes_with = |rig: &mut Rig, policy: CompactionPolicy, ms| {
        let before = rig.store.cleaner_stats().passes;
        rig.store.set_compaction(P, Some(policy));
        rig.run_cleaner(ms);
        rig.store.cleaner_stats().passes - before
    };
    let (lazy, young) = (
        CompactionPolicy::default(),
        CompactionPolicy {
            min_lag_ms: 5_000,
            ..eager()
        },
    );
    rig.store.set_compaction(P, Some(lazy));
    rig.churn(P, 10, 10_000);
    rig.commit_all(P);
    assert_eq!(passes_with(&mut rig, lazy, 1_000), 0);
    assert!(rig.store.cleaner_stats().backlog_bytes > 10_000);
    assert_eq!(passes_with(&mut rig, young, 1_000), 0);
    assert_eq!(passes_with(&mut rig, young, 5_000), 1);
    // Also in the active segment of an idle log.
    ["x", "x"].into_iter().for_each(|key| rig.put(key, Some(b"1")));
    rig.store.set_high_watermark(P, rig.view(P).log_end);
    let bounded = CompactionPolicy {
        max_lag_ms: 3_000,
        ..lazy
    };
    assert_eq!(passes_with(&mut rig, bounded, 2_000), 0);
    assert_eq!(passes_with(&mut rig, bounded, 2_000), 1);
    assert_eq!(rig.keys().iter().filter(|key| *key == "x").count(), 1);
}

#[test]
fn a_request_cleans_committed_records_whatever_the_ratio() {
    let mut rig = new_rig(1);
    rig.churn(P, 20, 60);
    rig.clean();
    let lazy = CompactionPolicy {
        min_dirty_ratio: 1.0,
        ..CompactionPolicy::default()
    };
    rig.store.set_compaction(P, Some(lazy));
    rig.put("key", Some(b"1"));
    rig.put("key", None);
    rig.commit_all(P);
    let end = rig.view(P).log_end;
    for (requested, is_cleaned) in [(end.plus(1), false), (end, true)] {
        rig.store.request_cleaning(P, requested);
        rig.run_cleaner(5_000);
        assert_eq!(rig.store.horizon(P).clean == end, is_cleaned);
    }
}

#[test]
fn a_retry_is_recognised_after_its_records_are_removed() {
    let mut rig = new_rig(1);
    let numbered = |sequence| {
        let mut builder = builder_of(&[(Some("a"), Some(b"1"))], 1);
        builder.producer(7, 0, sequence);
        builder
    };
    for (sequence, key) in (0..7).zip(["a", "b"].into_iter().cycle()) {
        let mut expired = builder_of(&[(Some(key), Some(b"1"))], 1);
        expired.producer(6, 0, sequence);
        rig.write(P, expired, 0);
    }
    let no = rig.store.find_no(P).unwrap();
    rig.store.log_mut(no).unwrap().producers.clear();
    (0..8).for_each(|sequence| rig.write(P, numbered(sequence), 0));
    rig.put("a", Some(b"2"));
    rig.clean();
    let mut copy = new_rig(2);
    copy.copy_from(&mut rig, usize::MAX).unwrap();
    assert_eq!(copy.keys(), ["b", "a"]);
    assert!(
        !copy.store.find(P).unwrap().producers.is_stale(),
        "a new leader would have to read its whole log"
    );
    copy.append_batch(P, &numbered(4).finish().unwrap());
    assert_eq!(
        copy.appended()
            .map(|appended| (appended.base, appended.duplicate)),
        Ok((Offset(11), true))
    );
}

#[test]
fn lookups_by_time_find_surviving_records_only() {
    for codec in [0, 4] {
        let mut rig = new_rig(1);
        let value = Some(&b"v"[..]);
        rig.write(P, builder_of(&[(Some("a"), value)], 50), codec);
        rig.write(
            P,
            builder_of(&[(Some("a"), value), (Some("b"), value), (Some("c"), value)], 100),
            codec,
        );
        rig.write(
            P,
            builder_of(&[(Some("a"), value), (Some("c"), value)], 10),
            codec,
        );
        rig.clean();
        let mut found = |timestamp: Option<i64>| {
            rig.call(|store, now, out| match timestamp {
                Some(timestamp) => store.offset_for_time(now, 3, P, timestamp, Offset(6), out),
                None => store.offset_of_max_timestamp(now, 3, P, Offset(6), out),
            });
            rig.wait(|event| match event {
                StoreEvent::TimeFound { result, .. } => Some(result.clone().unwrap()),
                _ => None,
            })
        };
        let only = Some((Offset(2), 101));
        assert_eq!(
            [Some(0), Some(100), Some(102), None].map(&mut found),
            [only, only, None, only]
        );
    }
}

#[test]
fn a_log_that_starts_inside_a_batch_is_cleaned() {
    let mut rig = new_rig(1);
    rig.churn(P, 40, 50);
    rig.commit_all(P);
    rig.call(|store, now, out| store.set_log_start(now, 4, P, Offset(32), out));
    rig.done(4).unwrap();
    let written = rig.entries();
    rig.clean();
    assert!(rig.entries() == latest(&written));
    assert!(rig.restart(Crash::Power).entries() == latest(&written));
}

#[test]
fn retention_removes_cleaned_segments_by_their_own_age() {
    let mut rig = new_rig(1);
    rig.settings.retention_ms = Some(40_000);
    rig.store.alter(P, rig.settings.clone());
    for key in ["old", "middle", "new"] {
        rig.put(key, Some(b"1"));
        rig.clean();
        rig.run_cleaner(15_000);
    }
    assert_eq!(rig.keys(), ["middle", "new"], "merging must not keep old records");
}

#[test]
fn retention_goes_by_the_age_of_what_an_emptied_segment_held() {
    let mut rig = new_rig(1);
    rig.settings.retention_ms = Some(40_000);
    rig.store.alter(P, rig.settings.clone());
    rig.churn(P, 100, 3);
    rig.clean();
    rig.run_cleaner(30_000);
    assert_eq!(
        rig.restart(Crash::Power).store.view(P).unwrap().log_start,
        Offset(0)
    );
}

#[test]
fn a_pass_goes_on_when_the_log_start_overtakes_it() {
    for (turns, start) in (0..120).step_by(3).flat_map(|turns| [(turns, 32), (turns, 333)]) {
        let mut rig = new_rig(1);
        rig.churn(P, 100, 300);
        rig.commit_all(P);
        (0..2).for_each(|_| rig.checkpoint());
        let mut rig = rig.restart(Crash::Kill);
        let mut written = rig.entries();
        rig.store.set_compaction(P, Some(eager()));
        rig.disk.pass_time(rig.disk.now() + 200_000_000);
        rig.call(|store, now, out| store.tick(now, out));
        (0..turns).for_each(|_| _ = rig.turn());
        rig.call(|store, now, out| store.set_log_start(now, 4, P, Offset(start), out));
        // Without ticks no other pass begins.
        while !rig.store.cleaner.is_idle() {
            rig.turn();
        }
        written.retain(|entry| entry.0 >= start);
        assert!(
            rig.entries() == latest(&written),
            "start {start} after {turns} turns"
        );
    }
}

#[test]
fn the_least_lag_holds_for_the_segment_with_the_log_start() {
    let mut rig = new_rig(1);
    (0..3).for_each(|_| rig.put("a", Some(b"1")));
    rig.commit_all(P);
    rig.call(|store, now, out| store.set_log_start(now, 4, P, Offset(1), out));
    rig.store.set_compaction(
        P,
        Some(CompactionPolicy {
            min_lag_ms: 5_000,
            ..eager()
        }),
    );
    rig.run_cleaner(1_000);
    assert_eq!(rig.entries().len(), 2);
}

#[test]
fn a_pass_ends_beside_producers_whatever_the_device_takes_at_once() {
    let mut rig = new_rig(1);
    rig.settings.segment_bytes = 4 << 20;
    rig.store.alter(P, rig.settings.clone());
    rig.store
        .share_device(crate::io::scheduler::DeviceQueue::new(8 << 20));
    (0..30).for_each(|key| rig.put(&key.to_string(), Some(&[1; 50_000])));
    rig.commit_all(P);
    rig.store.set_compaction(P, Some(eager()));
    for _ in 0..300 {
        rig.append_to(Q, b"busy");
        rig.settle();
    }
    assert_eq!(rig.store.cleaner_stats().passes, 1);
}

fn with_a_pass_under_way() -> (Rig, Vec<Entry>) {
    let mut rig = new_rig(1);
    rig.churn(P, 60, 150);
    rig.commit_all(P);
    let written = rig.entries();
    rig.store.set_compaction(P, Some(eager()));
    let has_begun = (0..1_000).any(|_| {
        rig.turn();
        rig.disk.pass_time(rig.disk.now() + 200_000_000);
        rig.call(|store, now, out| store.tick(now, out));
        !rig.store.cleaner.is_idle()
    });
    assert!(has_begun);
    (rig, written)
}

#[test]
fn a_pass_pauses_while_the_settings_may_be_outdated() {
    let (mut rig, written) = with_a_pass_under_way();
    rig.call(|store, now, _| store.lease_settings(now, now.mono));
    for _ in 0..2_000 {
        rig.call(|store, now, out| store.tick(now, out));
        rig.turn();
    }
    assert!(rig.entries() == written);
    rig.call(|store, now, _| {
        store.lease_settings(now, now.mono + 1);
        store.lease_settings(now, u64::MAX);
    });
    rig.run_cleaner(500);
    assert!(rig.entries() == latest(&written));
}

#[test]
fn a_pass_ends_when_the_minimum_lag_is_raised() {
    let (mut rig, written) = with_a_pass_under_way();
    let policy = CompactionPolicy {
        min_lag_ms: 86_400_000,
        ..eager()
    };
    rig.store.set_compaction(P, Some(policy));
    rig.run_cleaner(500);
    assert!(rig.entries() == written);
}
