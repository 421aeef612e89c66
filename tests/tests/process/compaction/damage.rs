//! Cleaned segments that are corrupt or missing: `dump`, `scrub`, repair from a replica, and `repair --confirm`.

use std::fs;
use std::path::PathBuf;

use ringfence_engine::types::PartitionId;
use ringfence_harness::keyed::{self, EAGER, Keyed};
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, wait_until};
use serde_json::Value;

use super::{SEGMENTS, append, create, dump, fixture, let_the_cleaner_work, run, wait_cleaned};
use crate::partition;

const BLOCKED: &str = "ringfence_cleaner_blocked_partitions";

/// The cleaned segments of a stopped broker, without those that a later pass has replaced.
fn segments(broker: &Broker, at: PartitionId) -> Vec<PathBuf> {
    let superseded = dump(broker, &["--verify"], 0);
    let is_live = |path: &PathBuf| superseded.contains(&format!("{}: file verdict=ok", path.display()));
    let mut segments = keyed::cleaned_segments(&keyed::directory(&broker.setup, at));
    segments.retain(is_live);
    segments
}

fn corrupt_first_segment(broker: &Broker, at: PartitionId) {
    let path = segments(broker, at).swap_remove(0);
    let mut bytes = fs::read(&path).expect("a cleaned segment");
    bytes[500] ^= 1;
    fs::write(&path, bytes).expect("the file is ours");
    assert!(dump(broker, &["--verify"], 1).contains(&format!("{}: damage", path.display())));
}

#[test]
fn damage_blocks_only_its_partition_until_it_is_given_up() {
    let mut f = fixture();
    let (at, mut written) = (create(&f.broker, "t", &[]), Vec::new());
    append(&f.broker, at, &mut written, 60);
    wait_cleaned(&f.broker, at, &written);
    assert!(f.broker.stop().success());
    corrupt_first_segment(&f.broker, at);
    f.broker = f.broker.setup.start();

    let report = f.broker.cli(&["scrub", "t", "--json"], b"");
    assert_eq!(report.code, 1, "{report:?}");
    let report: Value = serde_json::from_slice(&report.stdout).expect("JSON");
    let [from, to] = ["from", "to"].map(|name| report["damage"][0][name].as_u64().expect("an offset"));
    let clean_end = written.len() as u64;
    append(&f.broker, at, &mut written, 10);
    wait_until("a blocked cleaner", || f.broker.metric(BLOCKED) == 1.0);
    let_the_cleaner_work(&f.broker, "other");
    let dirty = keyed::stored(&mut f.connect(), at, clean_end);
    assert_eq!(keyed::records(&dirty), written[clean_end as usize..]);

    run(
        &f.broker,
        "repair t --partition 0 --skip-damaged --confirm",
        "",
        0,
    );
    let left: Vec<Keyed> = written
        .into_iter()
        .filter(|it| !(from..to).contains(&it.offset))
        .collect();
    wait_cleaned(&f.broker, at, &left);
    wait_until("an unblocked cleaner", || f.broker.metric(BLOCKED) == 0.0);
    f.broker.kill_and_restart();
    wait_cleaned(&f.broker, at, &left);
    run(&f.broker, "scrub", "", 0);
    dump(&f.broker, &["--verify"], 0);
}

#[test]
fn a_corrupt_cleaned_segment_is_repaired_from_another_replica() {
    let Some(mut members) = Members::start("compaction", 2, keyed::eager) else {
        return;
    };
    let at = partition(members.create("t", 1, &[&EAGER[..], &[SEGMENTS]].concat()), 0);
    members.wait_in_sync(at.topic, 1);
    let (leader, mut written) = (members.leader(at).expect("a leader"), Vec::new());
    append(members.node(leader), at, &mut written, 60);
    wait_cleaned(members.node(leader), at, &written);
    assert!(members.node(leader).stop().success());
    corrupt_first_segment(members.node(leader), at);
    members.restart(leader);
    members.wait_in_sync(at.topic, 1);

    // Only the leader's copy is read.
    let other = 3 - leader;
    wait_until("the preferred leader", || {
        let _ = members.brokers[0].cli(&["elect", "--type", "preferred", "--topic", "t"], b"");
        members.leader(at) == Some(leader)
    });
    members.wait_in_sync(at.topic, 1);
    let broker = &members.brokers[leader as usize - 1];
    wait_until("a repair", || broker.cli(&["scrub", "t"], b"").code == 0);
    wait_until("its metric", || {
        broker.metric("ringfence_restored_ranges_total") >= 1.0
    });
    assert!(members.node(other).stop().success());
    let broker = members.node(leader);
    wait_cleaned(broker, at, &written);
    append(broker, at, &mut written, 10);
    wait_cleaned(broker, at, &written);
    assert_eq!(broker.metric("ringfence_given_up_offsets"), 0.0);
    assert!(broker.stop().success());
    dump(broker, &["--verify"], 0);
}

#[test]
fn dump_tells_what_a_crash_leaves_from_a_missing_segment() {
    let mut f = fixture();
    let (at, mut written) = (create(&f.broker, "t", &[]), Vec::new());
    append(&f.broker, at, &mut written, 120);
    wait_cleaned(&f.broker, at, &written);
    assert!(f.broker.stop().success());
    assert!(dump(&f.broker, &[], 0).contains("  horizon partition="));

    let (dir, segments) = (keyed::directory(&f.broker.setup, at), segments(&f.broker, at));
    assert!(segments.len() >= 3, "{segments:?}");
    let unfinished = format!("{:020}.{:020}.999.cleaning", 0, 50);
    for name in [&format!("{:020}.log", 1), &unfinished] {
        fs::write(dir.join(name), "not a batch").expect("the directory is ours");
    }
    let verdicts = dump(&f.broker, &["--verify"], 0);
    assert!(verdicts.contains("01.log: file verdict=superseded"), "{verdicts}");
    assert!(
        verdicts.contains(".cleaning: file verdict=unfinished"),
        "{verdicts}"
    );

    // Any segment file fills a gap, also one that is set aside.
    for name in keyed::file_names(&dir) {
        if name.ends_with("-delete") || name == format!("{:020}.log", 1) {
            fs::remove_file(dir.join(name)).expect("the file is ours");
        }
    }
    for path in &segments[..2] {
        let aside = f.dir.path().join("aside");
        fs::rename(path, &aside).expect("the file is ours");
        assert!(dump(&f.broker, &["--verify"], 1).contains("no segment"));
        fs::rename(&aside, path).expect("the file is ours");
    }
}
