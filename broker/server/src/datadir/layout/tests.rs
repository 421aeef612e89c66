//! Moves of the journal that a crash interrupts, and parts that do not belong to their data directory.

use std::assert_matches;
use std::os::unix::fs::symlink;

use ringfence_engine::formats::meta::{JournalSet, PartitionMeta};
use ringfence_engine::types::Term;
use tempfile::TempDir;

use super::relocate::MOVING;
use super::*;

/// A data directory `data` with a journal of one file.
struct Node(TempDir);

impl Node {
    fn new() -> Node {
        let node = Node(TempDir::new().unwrap());
        let set = JournalSet {
            owner: ringfence_engine::types::Owner::Broker,
            node_id: 1,
            generation: 1,
            shards: 1,
            term: Term(1),
        };
        node.write("data/journal-set", &set.encode());
        node.write("data/journal/1/0/000", b"frames");
        node
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn write(&self, path: &str, bytes: &[u8]) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }

    fn open(&self, journal_dir: Option<&str>) -> Result<Ownership, LayoutError> {
        let data = DataDir::open(&self.path("data")).unwrap();
        open(&data, journal_dir.map(|dir| self.path(dir)).as_deref())
    }

    #[track_caller]
    fn assert_journal_in(&self, dir: &str) {
        let journal = self.path("data/journal").canonicalize().unwrap();
        assert_eq!(journal, self.path(dir).canonicalize().unwrap());
        assert_eq!(fs::read(journal.join("1/0/000")).unwrap(), b"frames");
        assert!(self.path("data").join(MOVING).symlink_metadata().is_err());
    }
}

#[test]
fn an_interrupted_copy_is_repeated_or_discarded() {
    for (setting, place) in [(Some("fast"), "fast"), (None, "data/journal")] {
        let node = Node::new();
        node.write("fast/1/0/000", b"fra");
        symlink(node.path("fast"), node.path("data").join(MOVING)).unwrap();
        node.open(setting).unwrap();
        node.assert_journal_in(place);
        assert_eq!(node.path("fast/1").exists(), setting.is_some());
    }
}

#[test]
fn the_original_is_deleted_after_a_crash_but_not_other_files() {
    let node = Node::new();
    node.open(Some("fast")).unwrap();
    node.write("data/journal.moving/1/0/000", b"old");
    node.write("data/journal.moving/1/0/notes", b"mine");
    node.open(Some("fast")).unwrap();
    node.assert_journal_in("fast");
    let kept = names_in(&node.path("data"), |name| name.starts_with("journal.kept")).unwrap();
    let shard = node.path("data").join(&kept[0]).join("1/0");
    assert_eq!(names_in(&shard, |_| true).unwrap(), ["notes"]);
}

#[test]
fn a_journal_that_the_operator_moved_is_adopted() {
    let node = Node::new();
    for (from, to) in [("data/journal", "fast"), ("fast", "faster")] {
        fs::rename(node.path(from), node.path(to)).unwrap();
        node.open(Some(to)).unwrap();
        node.assert_journal_in(to);
    }
}

#[test]
fn unusable_targets_are_refused() {
    let node = Node::new();
    node.write("taken/1/0/000", b"theirs");
    for target in ["taken", "data", "data/journal/inside"] {
        assert_matches!(
            node.open(Some(target)),
            Err(LayoutError::CannotMove { .. }),
            "{target}"
        );
        node.assert_journal_in("data/journal");
    }
    assert_eq!(fs::read(node.path("taken/1/0/000")).unwrap(), b"theirs");
}

#[test]
fn a_journal_that_outlives_its_data_is_refused_until_it_is_emptied() {
    let node = Node::new();
    node.open(Some("fast")).unwrap();
    for _ in 0..2 {
        fs::remove_dir_all(node.path("data")).unwrap();
        let error = node.open(Some("fast")).unwrap_err().to_string();
        assert!(error.contains("empty the journal directory"), "{error}");
        fs::remove_dir_all(node.path("fast")).unwrap();
        node.open(Some("fast")).unwrap();
    }
}

#[test]
fn one_restored_half_is_refused_until_the_operator_consents() {
    for half in ["data/layout.json", "fast/ringfence.owner"] {
        let node = Node::new();
        node.open(Some("fast")).unwrap();
        let backup = fs::read(node.path(half)).unwrap();
        node.open(None).unwrap();
        node.write(half, &backup);
        assert_matches!(node.open(None), Err(LayoutError::OtherOwner { .. }));
        node.write("fast/ringfence.owner", b"");
        node.open(None).unwrap();
    }
}

#[test]
fn a_crash_while_markers_are_renewed_does_not_block_the_next_start() {
    let node = Node::new();
    fs::create_dir(node.path("large")).unwrap();
    symlink(node.path("large"), node.path("data/logs")).unwrap();
    node.open(Some("fast")).unwrap();
    Ownership::read(&node.path("data"))
        .unwrap()
        .mark(&node.path("fast"))
        .unwrap();
    assert_eq!(node.open(None).unwrap().external().count(), 2);
}

impl Node {
    fn cp(&self, flags: &str, from: &str, to: &str) {
        // File times are as coarse as the kernel's tick.
        std::thread::sleep(std::time::Duration::from_millis(20));
        let mut cp = std::process::Command::new("cp");
        assert!(
            cp.arg(flags)
                .args([self.path(from), self.path(to)])
                .status()
                .unwrap()
                .success()
        );
    }

    fn open_at(&self, data: &str, journal_dir: Option<&str>) -> Result<(), LayoutError> {
        let data = DataDir::open(&self.path(data)).unwrap();
        open(&data, journal_dir.map(|dir| self.path(dir)).as_deref()).map(drop)
    }

    /// With `part` behind a link, and a segment.
    fn linking(part: &str) -> Node {
        let node = Node::new();
        node.write(&format!("data/{SEGMENT}"), b"records");
        node.write("data/metadata.redb", b"topics");
        fs::rename(node.path("data").join(part), node.path("linked")).unwrap();
        symlink(node.path("linked"), node.path("data").join(part)).unwrap();
        node.open(None).unwrap();
        node
    }
}

const PARTITION: &str = "logs/00000000000000000000000000000000-0";
const SEGMENT: &str = "logs/00000000000000000000000000000000-0/00000000000000000000.log";

#[test]
fn a_copy_refuses_whatever_it_shares_with_its_original() {
    let parts = [
        "journal",
        "journal/1",
        "journal/1/0",
        "journal/1/0/000",
        "logs",
        PARTITION,
        SEGMENT,
        "metadata.redb",
    ];
    for (part, flags) in parts.map(|it| (it, "-a")).into_iter().chain([("logs", "-alL")]) {
        let node = Node::linking(part);
        node.cp(flags, "data", "copy");
        for has_restarted in [false, true] {
            let result = node.open_at("copy", None);
            assert_matches!(
                result,
                Err(LayoutError::Shared { .. }),
                "{part} {flags}, {has_restarted}: {result:?}"
            );
            node.open(None).unwrap();
        }
        node.cp("-aL", "data", "whole");
        node.open_at("whole", None).unwrap();
        node.open(None).unwrap();
    }
}

#[test]
fn a_copy_does_not_get_its_originals_journal_by_the_setting_or_by_an_empty_marker() {
    let node = Node::new();
    node.open(Some("fast")).unwrap();
    node.cp("-a", "data", "copy");
    fs::remove_file(node.path("copy/journal")).unwrap();
    node.write("fast/ringfence.owner", b"");
    for data in ["copy", "new"] {
        let result = node.open_at(data, Some("fast"));
        assert!(result.is_err(), "{data}");
        assert!(node.path(data).join("journal").symlink_metadata().is_err());
    }
    node.open(Some("fast")).unwrap();
    node.assert_journal_in("fast");
}

#[test]
fn a_directory_that_was_moved_or_restored_in_place_keeps_its_links() {
    let node = Node::linking("journal");
    node.cp("-a", "data", "backup");
    fs::rename(node.path("data"), node.path("aside")).unwrap();
    node.cp("-a", "backup", "data");
    node.open(None).unwrap();
    assert_matches!(node.open_at("aside", None), Err(LayoutError::Shared { .. }));
    // As `mv` does between file systems.
    node.cp("-a", "data", "moved");
    fs::remove_dir_all(node.path("data")).unwrap();
    node.open_at("moved", None).unwrap();
    assert_matches!(node.open_at("backup", None), Err(LayoutError::Shared { .. }));
}

#[test]
fn a_copy_is_also_refused_if_no_start_has_noted_the_originals_location() {
    let node = Node::linking("journal");
    for dir in ["data", "linked"] {
        fs::remove_file(node.path(dir).join(location::LOCATION)).unwrap();
    }
    node.cp("-a", "data", "copy");
    assert_matches!(node.open_at("copy", None), Err(LayoutError::NotCopied { .. }));
    node.open(None).unwrap();
}

#[test]
fn the_directory_of_another_partition_is_refused() {
    let node = Node::new();
    let [own, other] = [0, 1].map(|index| PartitionId {
        index,
        ..PartitionId::default()
    });
    let write = |dir: &str, partition| {
        let meta = PartitionMeta {
            topic_name: "t".to_owned(),
            partition,
            node_id: 1,
        };
        node.write(&format!("{dir}/partition.meta"), &meta.encode());
    };
    write(&format!("data/{PARTITION}"), own);
    write("neighbour", other);
    let restart = || {
        std::thread::sleep(std::time::Duration::from_millis(20));
        let result = node.open(None).map(drop);
        node.write(
            "data/journal-set",
            &fs::read(node.path("data/journal-set")).unwrap(),
        );
        result
    };
    restart().unwrap();
    let place = format!("data/{PARTITION}");
    fs::rename(node.path(&place), node.path("own")).unwrap();
    for flags in ["-a", "-r"] {
        node.cp(flags, "neighbour", &place);
        assert_matches!(node.open(None), Err(LayoutError::Misplaced { found, .. }) if found == other,
            "{flags}");
        fs::remove_dir_all(node.path(&place)).unwrap();
    }
    fs::rename(node.path("neighbour"), node.path(&place)).unwrap();
    assert_matches!(node.open(None), Err(LayoutError::Misplaced { .. }));
    fs::remove_dir_all(node.path(&place)).unwrap();
    fs::rename(node.path("own"), node.path(&place)).unwrap();
    restart().unwrap();
}

#[test]
fn a_linked_journal_is_locked() {
    let node = Node::new();
    let _running = node.open(Some("fast")).unwrap();
    assert_matches!(node.open(None), Err(LayoutError::InUse { .. }));
}
