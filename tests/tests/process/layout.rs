//! Data directories that are not as the broker made them: links, foreign files, a moved journal, missing segments.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use ringfence_engine::types::PartitionId;
use ringfence_tests::process::{CliOutput, Setup, cli, program, scratch, wait_until};
use ringfence_tests::writer::TOPIC;

use super::{Fixture, partition, plain, values};

const RECORDS: u8 = 200;
const FIRST_SEGMENT: &str = "00000000000000000000.log";

fn record(number: u8) -> Vec<u8> {
    vec![number; 60_000]
}

fn text(path: &Path) -> &str {
    path.to_str().expect("scratch folders have plain names")
}

/// A stopped broker with a dozen segments, the older of which are no longer in the journal.
struct Node {
    f: Fixture,
    partition: PartitionId,
}

impl Node {
    fn new() -> Node {
        let f = Fixture::with(|setup| setup.small().config("log.scrub.bytes.per.second", "0"));
        let mut native = f.connect();
        let partition = partition(native.create_topic("kept", 1, &TOPIC).expect("a good topic"), 0);
        for number in 0..RECORDS {
            native
                .produce(partition, &plain(&[&record(number)]))
                .expect("a good batch");
        }
        wait_until("two checkpoints", || {
            f.broker.metric("ringfence_checkpoints_total") >= 2.0
        });
        let mut node = Node { f, partition };
        node.stop();
        node
    }

    fn setup(&self) -> Setup {
        self.f.broker.setup.clone()
    }

    fn path(&self, path: &str) -> PathBuf {
        self.f.dir.path().join(path)
    }

    fn partition_dir(&self) -> PathBuf {
        self.path(&format!("data/logs/{}", self.partition))
    }

    fn segments(&self) -> Vec<PathBuf> {
        let mut files = entries(&self.partition_dir());
        files.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
        files
    }

    /// Moves `path` out of the data directory and leaves a link.
    fn link_out(&self, path: &Path, name: &str) -> PathBuf {
        let target = self.path(name);
        fs::rename(path, &target).expect("the folder is ours");
        symlink(&target, path).expect("the folder is ours");
        target
    }

    fn stop(&mut self) {
        assert!(self.f.broker.stop().success());
    }

    #[track_caller]
    fn serves_all(&mut self, setup: &Setup) {
        self.f.broker = setup.start();
        let served = values(&mut self.f.connect(), self.partition);
        assert!(served.into_iter().eq((0..RECORDS).map(record)));
    }

    fn tool(&self, command: &str, flag: &str) -> CliOutput {
        cli(program(), &[command, flag, text(&self.path("data"))], b"")
    }

    #[track_caller]
    fn assert_verifies(&self) {
        let output = self.tool("dump", "--verify");
        let report = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.code, 0, "{report}{}", output.stderr);
        assert!(
            report.contains("/0/000:") && report.contains(FIRST_SEGMENT),
            "{report}"
        );
    }
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(dir)
        .expect("it is readable")
        .flatten()
        .map(|entry| entry.path())
        .collect();
    paths.sort();
    paths
}

#[track_caller]
fn assert_refused(setup: &Setup, words: &str) {
    let (status, output) = setup.refused();
    assert!(
        status.code() == Some(1) && output.contains(words),
        "{status}: {output}"
    );
}

const LITTER: [&[u8]; 8] = [
    b"lost+found/#12",
    b".snapshot/0/000",
    b"20241225/notes",
    b"important-delete/notes",
    b"do-not-delete",
    b"checkpoint-a~",
    b"00000000000000000000.log~",
    b"caf\xe9",
];

fn litter(dir: &Path) {
    for name in LITTER {
        let path = dir.join(OsStr::from_bytes(name));
        fs::create_dir_all(path.parent().expect("it is in dir")).expect("the folder is ours");
        fs::write(path, b"mine").expect("the folder is ours");
    }
    symlink("nowhere", dir.join("dangling")).expect("the folder is ours");
    symlink(".", dir.join("cycle")).expect("the folder is ours");
}

#[track_caller]
fn assert_litter_is_kept(dir: &Path) {
    for name in LITTER {
        let path = dir.join(OsStr::from_bytes(name));
        assert!(fs::read(&path).is_ok_and(|bytes| bytes == b"mine"), "{path:?}");
    }
    assert!(dir.join("dangling").is_symlink() && dir.join("cycle").is_symlink());
}

#[test]
fn foreign_files_do_not_stop_a_first_start() {
    let dir = scratch();
    let setup = Setup::new(dir.path()).small();
    let places = ["", "journal", "journal/1/0", "logs"].map(|place| setup.data.join(place));
    places.iter().for_each(|place| litter(place));
    setup.start().kill_and_restart();
    places.iter().for_each(|place| assert_litter_is_kept(place));
}

#[test]
fn links_and_foreign_files_at_every_level_survive_a_new_generation_and_a_deletion() {
    let mut node = Node::new();
    let segment = node.link_out(&node.segments()[0], "segment");
    node.link_out(&node.path("data/journal/1/0/000"), "journal-file");
    let partition = node.link_out(&node.partition_dir(), "partition");
    let mut places = vec![node.path("data"), partition.clone()];
    for part in ["journal/1/0", "journal/1", "journal", "logs"] {
        places.push(node.link_out(&node.path("data").join(part), &part.replace('/', "-")));
    }
    places.iter().for_each(|place| litter(place));
    node.assert_verifies();
    node.serves_all(&node.setup().config("log.journal.bytes", "20971520"));
    assert!(node.path("journal/2").exists() && !node.path("journal-1-0/001").exists());
    node.f.connect().delete_topic("kept").expect("it exists");
    let id = node.partition.to_string();
    wait_until("the deletion", || {
        !entries(&node.path("logs"))
            .iter()
            .any(|path| path.to_string_lossy().contains(&id))
    });
    assert!(!partition.join("partition.meta").exists() && segment.exists());
    node.f.broker.kill_and_restart();
    places.iter().for_each(|place| assert_litter_is_kept(place));
}

/// Large files are shrunk in steps before they are unlinked.
#[test]
fn a_deletion_does_not_shrink_a_file_with_another_name() {
    const LARGE: u64 = 100 << 20;
    let mut node = Node::new();
    let (hard, soft) = (node.path("hard"), node.link_out(&node.segments()[0], "soft"));
    fs::hard_link(&node.segments()[1], &hard).unwrap();
    node.serves_all(&node.setup());
    for path in [&hard, &soft] {
        fs::File::options()
            .write(true)
            .open(path)
            .unwrap()
            .set_len(LARGE)
            .unwrap();
    }
    node.f.connect().delete_topic("kept").unwrap();
    wait_until("the deletion", || entries(&node.path("data/logs")).is_empty());
    assert_eq!(
        [hard, soft].map(|path| path.metadata().unwrap().len()),
        [LARGE; 2]
    );
}

#[test]
fn a_disk_that_is_not_mounted_stops_the_start_and_costs_nothing() {
    let mut node = Node::new();
    let targets = [
        node.link_out(&node.partition_dir(), "partition"),
        node.link_out(&node.path("data/logs"), "logs"),
        node.link_out(&node.path("data/journal/1/0"), "shard"),
        node.link_out(&node.path("data/journal"), "journal"),
    ];
    node.serves_all(&node.setup());
    node.f.broker.kill();
    for target in targets {
        fs::rename(&target, node.path("unmounted")).unwrap();
        assert_refused(&node.setup(), "which does not exist; mount its disk");
        fs::create_dir(&target).unwrap();
        assert_refused(&node.setup(), "is missing now; mount its disk");
        assert_eq!(node.tool("doctor", "--data-dir").code, 1);
        assert_eq!(node.tool("dump", "--verify").code, 1);
        fs::remove_dir(&target).expect("nothing was written to the mount point");
        fs::rename(node.path("unmounted"), &target).unwrap();
    }
    node.serves_all(&node.setup());
}

#[test]
fn no_file_is_created_behind_a_dangling_link() {
    let mut node = Node::new();
    let target = node.link_out(&node.segments().pop().unwrap(), "segment");
    fs::rename(&target, node.path("unmounted")).unwrap();
    node.f.broker = node.setup().start();
    assert!(
        node.f
            .connect()
            .produce(node.partition, &plain(&[b"new"]))
            .is_err()
    );
    node.stop();
    assert!(!target.exists());
    fs::rename(node.path("unmounted"), &target).unwrap();
    node.serves_all(&node.setup());
}

#[test]
fn the_journal_of_an_existing_directory_moves_and_stays_its_own() {
    let mut node = Node::new();
    let (unset, fast, faster) = (node.setup(), node.path("fast"), node.path("faster"));
    litter(&fast);
    for target in [&fast, &faster] {
        node.serves_all(&unset.clone().args(&["--journal-dir", text(target)]));
        assert!(target.join("1/0/000").exists());
        node.f.broker.kill();
    }
    assert!(!fast.join("1").exists());
    assert_litter_is_kept(&fast);
    let other = Setup::new(&node.path("other"))
        .small()
        .args(&["--journal-dir", text(&faster)]);
    assert_refused(&other, "belongs to another data directory");
    node.serves_all(&unset);
    node.stop();
    node.assert_verifies();
    assert_eq!(node.tool("doctor", "--data-dir").code, 0);
}

#[test]
fn a_missing_segment_is_reported_without_a_reader() {
    let mut node = Node::new();
    let segment = node.segments().remove(1);
    fs::rename(&segment, node.path("aside")).unwrap();
    node.f.broker = node.setup().start();
    wait_until("the report", || {
        node.f.broker.metric("ringfence_damaged_ranges") == 1.0
    });
    assert!(node.f.broker.output().contains("no segment file holds it"));
    node.stop();
    fs::rename(node.path("aside"), &segment).unwrap();
    node.serves_all(&node.setup());
}
