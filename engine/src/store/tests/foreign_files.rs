//! Files of another partition, or of another time, in the place of a segment's own.

use std::assert_matches;

use super::following::batches;
use super::returning::{SEARCH_MS, copy, dir, record, segment, take};
use super::*;
use crate::formats::meta::PartitionMeta;
use crate::names::SegmentName;

/// How the neighbour's file compares with the right one.
#[derive(Debug, Clone, Copy)]
enum Layout {
    Same,
    Shorter,
    Longer,
}

/// The first segment file of a log with as many other records.
fn neighbours_file(records: usize, layout: Layout) -> Vec<u8> {
    let mut rig = Rig::new();
    for i in 0..records {
        let len = match layout {
            Layout::Same => record(i).len(),
            Layout::Shorter => 300,
            Layout::Longer => 29_000,
        };
        rig.append_durably(&vec![200; len]);
    }
    rig.call(|store, _, out| _ = store.begin_segment(P, out));
    rig.checkpoint();
    rig.disk.peek(&segment(0)).expect("a file")
}

impl Rig {
    /// Returns the damaged offsets.
    #[track_caller]
    fn assert_serves_only_own(&mut self, case: &str) -> Vec<u64> {
        self.pass(SEARCH_MS);
        let (served, damaged) = self.survey(P);
        let foreign = served.iter().find(|(at, value)| *value != record(*at as usize));
        assert_eq!(foreign.map(|(at, _)| at), None, "{case}");
        damaged
    }
}

#[test]
fn a_neighbours_file_is_not_served_and_the_right_one_still_is() {
    // With 10 records the first segment is the active one.
    for (records, cfg) in [(10, config()), (10, direct_config()), (40, config())] {
        for layout in [Layout::Same, Layout::Shorter, Layout::Longer] {
            let foreign = neighbours_file(records, layout);
            for bits in 0..12 {
                let [keeps_index, right_while_running] = [1, 2].map(|bit| bits & bit != 0);
                let case = format!("{records} records, {}, {layout:?}, {bits:04b}", cfg.extent_bytes);
                let mut rig = Rig::watching(cfg.clone(), records);
                rig.checkpoint();
                let (path, mut own) = (segment(0), Vec::new());
                let mut rig = rig.reopen(|disk| {
                    own = take(disk, &path);
                    if !keeps_index {
                        disk.lose_file(&path.replace(".log", ".index"));
                    }
                    if bits / 4 == 0 {
                        copy(disk, &path, &foreign);
                    }
                });
                rig.assert_serves_only_own(&case);
                if bits / 4 > 0 {
                    rig = rig.put_back(&path, &foreign, bits / 4 == 1);
                }
                assert_eq!(rig.assert_serves_only_own(&case).first(), Some(&0), "{case}");
                rig.append_records(3);
                rig.checkpoint();
                assert!(
                    rig.disk.peek(&path) == Some(foreign.clone()),
                    "{case}: it is left alone"
                );
                rig.put_back(&path, &own, right_while_running)
                    .assert_whole(records + 3, &case);
            }
        }
    }
}

#[test]
fn a_file_that_is_copied_over_an_open_one_is_damage_until_the_right_one_is_back() {
    for layout in [Layout::Same, Layout::Shorter, Layout::Longer] {
        let case = format!("{layout:?}");
        let mut rig = Rig::watching(config(), 40).reopen(|_| ());
        assert_eq!(rig.assert_serves_only_own(&case), [0u64; 0]);
        let own = rig.disk.peek(&segment(0)).expect("a file");
        copy(&mut rig.disk, &segment(0), &neighbours_file(40, layout));
        rig.scrub_now();
        assert_eq!(rig.assert_serves_only_own(&case).first(), Some(&0), "{case}");
        rig.scrub_now();
        assert_eq!(rig.assert_serves_only_own(&case).first(), Some(&0), "{case}");
        copy(&mut rig.disk, &segment(0), &own);
        rig.scrub_now();
        rig.assert_whole(40, &case);
    }
}

impl Rig {
    fn scrub_now(&mut self) {
        self.pass(100);
        let since_ms = self.now().wall_ms;
        self.store.scrub(P, since_ms);
        self.pass(SEARCH_MS);
        assert!(self.store.scrub_view(P, since_ms).is_some_and(|it| it.done));
    }
}

#[test]
fn another_replica_repairs_a_segment_whose_file_is_foreign() {
    for records in [10, 40] {
        let mut rig = Rig::watching(config(), records);
        let (log, foreign) = (batches(&mut rig, 0), neighbours_file(records, Layout::Longer));
        let mut rig = rig.reopen(|disk| copy(disk, &segment(0), &foreign));
        assert_eq!(rig.assert_serves_only_own("before").first(), Some(&0));
        rig.restore_all(&log, 4);
        rig.assert_whole(records, "repaired");
    }
}

#[test]
fn nothing_is_taken_from_the_directory_of_another_partition() {
    let mut rig = Rig::watching(config(), 40);
    rig.checkpoint();
    let (mut rig, _) = rig.restart_without(&segment(0));
    let damaged = rig.assert_serves_only_own("missing");
    let meta = PartitionMeta {
        topic_name: "other".to_owned(),
        partition: Q,
        node_id: 1,
    };
    let path = format!("{}/partition.meta", dir());
    take(&mut rig.disk, &path);
    copy(&mut rig.disk, &path, &meta.encode());
    // Its segments begin elsewhere, so no first batch is known of them.
    let mut other = Rig::new();
    for i in 0..6 {
        other.append_durably(&vec![200; 5000 + i]);
        if i % 3 == 2 {
            other.call(|store, _, out| _ = store.begin_segment(P, out));
        }
    }
    other.checkpoint();
    copy(
        &mut rig.disk,
        &segment(3),
        &other.disk.peek(&segment(3)).expect("a file"),
    );
    assert_eq!(rig.assert_serves_only_own("foreign"), damaged);
}

#[test]
fn corruption_of_the_first_batch_costs_no_other_record() {
    // Its base offset, length, checksum and value.
    for at in [7, 10, 18, 500] {
        let mut rig = Rig::watching(config(), 40).reopen(|disk| {
            let mut bytes = take(disk, &segment(0));
            bytes[at] ^= 1;
            copy(disk, &segment(0), &bytes);
        });
        assert_eq!(rig.assert_serves_only_own("flipped"), [0], "byte {at}");
    }
}

#[test]
fn the_scrub_learns_the_first_batches_that_a_snapshot_lacks() {
    let mut rig = Rig::watching(config(), 40);
    let no = rig.store.find_no(P).expect("known");
    rig.store.log_mut(no).expect("known").first_batches = Default::default();
    rig.scrub_now();
    let foreign = neighbours_file(40, Layout::Same);
    let mut rig = rig.reopen(|disk| copy(disk, &segment(0), &foreign));
    assert_eq!(rig.assert_serves_only_own("learnt").first(), Some(&0));
}

#[test]
fn a_cleaned_segment_is_replaced_neither_by_a_neighbours_nor_by_its_input() {
    let cleaned = |value: u8| {
        let mut rig = Rig::watching(config(), 2);
        rig.put("deleted", Some(&[value; 9000]));
        rig.put("deleted", None);
        rig.put("kept", Some(&[value; 9000]));
        rig.commit_all(P);
        rig.checkpoint();
        let input = rig.disk.peek(&segment(0)).expect("a file");
        rig.clean();
        rig.run_cleaner(60_000);
        rig.checkpoint();
        let name = rig.store.find(P).expect("known").segments[0].file_name();
        assert_ne!(name, SegmentName::plain(Offset(0)));
        (rig, format!("{}/{name}.log", dir()), input)
    };
    let (other, others_path, _) = cleaned(2);
    for (is_input, while_running) in [(false, false), (false, true), (true, false), (true, true)] {
        let (rig, path, input) = cleaned(1);
        let (rig, own) = rig.restart_without(&path);
        let mut rig = if is_input {
            rig.put_back(&segment(0), &input, while_running)
        } else {
            rig.put_back(
                &path,
                &other.disk.peek(&others_path).expect("a file"),
                while_running,
            )
        };
        rig.pass(SEARCH_MS);
        let read = rig.read(P, Offset(4));
        assert_matches!(
            read,
            Err(ReadError::Damaged { .. }),
            "{is_input}, {while_running}: {read:?}"
        );
        let mut rig = rig.put_back(&path, &own, false);
        assert_eq!(rig.survey(P), (vec![(4, vec![1; 9000])], vec![]));
    }
}
