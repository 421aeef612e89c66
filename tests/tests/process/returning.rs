//! Files that a start did not find or could not read, and that are intact.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};

use ringfence_engine::types::PartitionId;
use ringfence_harness::process::{Setup, cli, is_root, skip, wait_until};
use tempfile::TempDir;

use super::bad_days::{NOBODY, for_nobody};
use super::drives::{drives, with_two_drives};
use super::{Fixture, partition, plain, values};

/// They take more than the journal keeps, which would otherwise rebuild the file.
const RECORDS: usize = 210;

fn value(i: usize) -> Vec<u8> {
    vec![i as u8; if i < RECORDS - 10 { 50_000 } else { 6 }]
}

fn append(f: &Fixture, at: PartitionId, offsets: std::ops::Range<usize>) {
    let mut native = f.connect();
    for i in offsets {
        assert_eq!(native.produce(at, &plain(&[&value(i)])), Ok(i as u64));
    }
}

/// A stopped broker with its records in one segment, and the directory of that.
fn stopped() -> (Fixture, PartitionId, PathBuf) {
    let mut f = Fixture::with(|setup| setup.small().config("log.retention.check.interval.ms", "100"));
    let topic = f.connect().create_topic("t", 1, &[("retention.ms", "-1")]);
    let at = partition(topic.expect("a good topic"), 0);
    append(&f, at, 0..RECORDS);
    assert!(f.broker.stop().success());
    let dir = f.broker.setup.data.join("logs").join(at.dir_name());
    (f, at, dir)
}

#[track_caller]
fn assert_whole(mut f: Fixture, at: PartitionId, records: usize) {
    assert!(!f.broker.run("scrub t", "").contains("DAMAGE"));
    for _ in 0..2 {
        assert!(values(&mut f.connect(), at) == (0..records).map(value).collect::<Vec<_>>());
        f.broker.kill_and_restart();
    }
    assert!(f.broker.stop().success());
    let data = f.broker.setup.data.to_str().expect("a plain path");
    let verified = cli(&f.broker.setup.program, &["dump", "--verify", data], b"");
    assert_eq!(verified.code, 0, "{}", String::from_utf8_lossy(&verified.stdout));
}

#[test]
fn the_only_segment_is_served_again_once_it_is_put_back() {
    for (records, restarts) in [(RECORDS, true), (RECORDS + 5, true), (RECORDS + 5, false)] {
        let (mut f, at, dir) = stopped();
        let (segment, away) = (dir.join(format!("{:020}.log", 0)), f.dir.path().join("away"));
        fs::rename(&segment, &away).expect("a rename");
        f.broker = f.broker.setup.start();
        wait_until("the advice", || f.broker.output().contains("put it back"));
        append(&f, at, RECORDS..records);
        if restarts {
            assert!(f.broker.stop().success());
        }
        fs::copy(&away, &segment).expect("a copy");
        if restarts {
            f.broker = f.broker.setup.start();
        }
        assert_whole(f, at, records);
    }
}

#[test]
fn a_partition_is_served_again_once_its_directory_is_put_back() {
    let (mut f, at, dir) = stopped();
    let away = f.dir.path().join("away");
    fs::rename(&dir, &away).expect("a rename");
    for _ in 0..2 {
        f.broker = f.broker.setup.spawn().expect("a process");
        wait_until("the advice", || {
            f.broker.output().contains("put it back and restart")
        });
        f.broker.stop();
        assert!(!dir.exists(), "`mv` would put it inside an empty one");
    }
    fs::rename(&away, &dir).expect("a rename");
    f.broker = f.broker.setup.start();
    assert_whole(f, at, RECORDS);
}

/// Runs `check` while only root may use `paths`, as after a start with `sudo`.
fn while_owned_by_root(paths: &[PathBuf], check: impl FnOnce()) {
    let hand_over = |owner| {
        for path in paths {
            chown(path, Some(owner), None).expect("root may");
            fs::set_permissions(path, fs::Permissions::from_mode(0o700)).expect("root may");
        }
    };
    hand_over(0);
    check();
    hand_over(65_534);
}

#[track_caller]
fn assert_blames_permission(output: &str, path: &Path) {
    let last = output.lines().last().unwrap_or_default().to_lowercase();
    let name = path.file_name().and_then(|name| name.to_str()).expect("a name");
    assert!(
        last.contains("permission") && last.contains(name),
        "{path:?}: {output}"
    );
    assert!(
        !last.contains("backup") && !last.contains("damaged"),
        "{path:?}: {output}"
    );
}

fn started_once_by_nobody(dir: &TempDir, change: fn(Setup) -> Setup) -> Setup {
    let setup = change(for_nobody(dir, &NOBODY));
    let mut broker = setup.start();
    broker.run("topics create t", "");
    broker.run("produce t", "kept\n");
    assert!(broker.stop().success());
    setup
}

#[test]
fn an_unreadable_file_is_not_called_damaged() {
    if !is_root() {
        return skip("an_unreadable_file_is_not_called_damaged", "needs root");
    }
    let dirs = [(); 2].map(|()| TempDir::new().expect("a folder for temporary files"));
    let single = started_once_by_nobody(&dirs[0], |setup| setup);
    let several = started_once_by_nobody(&dirs[1], with_two_drives);
    let home = drives(&several)[0].join("metadata");
    let cases: [(&Setup, &Path, &[&str]); 8] = [
        (&single, &single.data, &["node.meta"]),
        (&single, &single.data, &["journal-set"]),
        (&single, &single.data, &["journal"]),
        (&single, &single.data, &["logs"]),
        (&single, &single.data, &["metadata.redb", "metadata.copy.redb"]),
        (&single, &single.data, &["metadata.copy.redb"]),
        (&several, &home, &["drives.json", "drives.copy.json"]),
        (&several, &drives(&several)[0], &["metadata"]),
    ];
    for (setup, dir, names) in cases {
        let paths: Vec<_> = names.iter().map(|name| dir.join(name)).collect();
        while_owned_by_root(&paths, || assert_blames_permission(&setup.refused().1, &paths[0]));
        assert_eq!(setup.start().run("consume t", ""), "kept\n", "{names:?}");
    }
    while_owned_by_root(&[single.data.join("node.meta")], || {
        let [program, data] =
            [&single.program, &single.data].map(|path| path.to_str().expect("a plain path"));
        let output = cli(
            Path::new(NOBODY[0]),
            &[&NOBODY[1..], &[program, "dump", "--verify", data]].concat(),
            b"",
        );
        assert!(
            output.code == 1 && output.stderr.contains("could not be checked"),
            "{output:?}"
        );
    });
}
