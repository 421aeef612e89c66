//! Which directories count as which drives.

use std::assert_matches;

use ringfence_protocol::drives::Drives;

use super::identity::{Assignment, Content, Directory, DriveSet, Mismatch, Outage};
use super::*;
use crate::{NodeId, PartitionId};

#[derive(Clone)]
struct Host {
    set: DriveSet,
    dirs: Vec<Directory>,
    starts: u64,
}

impl Host {
    fn new(random: u64) -> Host {
        let dirs = ["a", "b", "c"].map(|path| Directory {
            path: path.into(),
            content: Content::Empty,
            replaces: false,
        });
        let mut host = Host {
            set: DriveSet::new(NodeId(1), &dirs, random).unwrap(),
            dirs: dirs.into(),
            starts: 0,
        };
        host.start().unwrap();
        host
    }

    fn start(&mut self) -> Result<Vec<Assignment>, Mismatch> {
        self.starts += 100;
        let assignments = self.set.assign(NodeId(1), &self.dirs, self.starts)?;
        for (at, label) in assignments
            .iter()
            .filter_map(|it| Some((it.directory, it.label.clone().ok()?)))
        {
            self.dirs[at].content = Content::Labelled(label);
            self.set.confirm(&self.dirs[at], label);
        }
        Ok(assignments)
    }

    /// The id of drive 1, or why it is offline.
    fn second(&mut self, content: Content, replaces: bool) -> Result<DriveId, Outage> {
        (self.dirs[1].content, self.dirs[1].replaces) = (content, replaces);
        let assignment = self.start().unwrap().remove(1);
        assignment.label.map(|_| self.set.id_of(1))
    }
}

#[test]
fn the_order_of_directories_is_irrelevant() {
    let mut host = Host::new(1);
    host.dirs.rotate_left(1);
    host.dirs[0].content = Content::Empty;
    let found = host
        .start()
        .unwrap()
        .into_iter()
        .map(|it| (it.directory, it.label.is_ok()));
    assert_eq!(Vec::from_iter(found), [(2, true), (0, false), (1, true)]);
}

#[test]
fn only_a_new_request_replaces_a_drive() {
    let mut host = Host::new(1);
    let first = host.dirs[1].content.clone();
    assert_eq!(host.second(Content::Empty, false), Err(Outage::Empty));
    let id = host.second(first.clone(), false).unwrap();
    assert_eq!(host.second(first, false), Err(Outage::Stale));
    let new = host.second(Content::Empty, true).unwrap();
    assert_ne!(new, id);
    assert_eq!(host.second(host.dirs[1].content.clone(), true), Ok(new));
    for _ in 0..2 {
        assert_eq!(host.second(Content::Empty, true), Err(Outage::RequestSpent));
    }
    assert_eq!(host.second(Content::Empty, false), Err(Outage::Empty));
    assert_ne!(host.second(Content::Empty, true).unwrap(), new);
}

#[test]
fn a_replaced_drive_gets_its_id_back_only_if_it_is_the_latest_state() {
    let mut host = Host::new(1);
    let older = host.dirs[1].content.clone();
    let id = host.second(older.clone(), false).unwrap();
    let latest = host.dirs[1].content.clone();
    assert_ne!(host.second(Content::Empty, true), Ok(id));
    assert!(host.clone().second(latest.clone(), false).is_err());
    for (content, expected) in [(older, None), (latest, Some(id))] {
        host.dirs[1].content = content.clone();
        host.set.readmit_replaced(&host.dirs);
        assert_eq!(host.second(content, false).ok(), expected);
    }
}

#[test]
fn a_failed_replacement_changes_nothing() {
    let mut host = Host::new(1);
    let (old, id) = (host.dirs[1].content.clone(), host.set.id_of(1));
    (host.dirs[1].content, host.dirs[1].replaces) = (Content::Empty, true);
    assert!(host.set.assign(NodeId(1), &host.dirs, 7).unwrap()[1].is_new);
    assert!(host.clone().second(Content::Empty, true).is_ok());
    assert_eq!(host.second(Content::Empty, false), Err(Outage::Empty));
    assert_eq!(host.second(old, false), Ok(id));
}

#[test]
fn wrong_directories_refuse_the_start() {
    let refusal = |change: &dyn Fn(&mut Vec<Directory>)| {
        let mut host = Host::new(1);
        change(&mut host.dirs);
        let before = host.set.clone();
        let error = host.start().unwrap_err();
        assert_eq!(host.set, before);
        error
    };
    assert_matches!(refusal(&|dirs| dirs.truncate(2)), Mismatch::Count { .. });
    assert_matches!(refusal(&|dirs| dirs[1] = dirs[0].clone()), Mismatch::Repeated(..));
    assert_matches!(
        refusal(&|dirs| dirs[1].content = Content::Whole),
        Mismatch::Whole(_)
    );
    assert_matches!(
        refusal(&|dirs| dirs[1] = Host::new(2).dirs.remove(1)),
        Mismatch::Foreign { .. }
    );
    let elsewhere = Directory {
        path: "x".into(),
        content: Content::Empty,
        replaces: true,
    };
    assert_matches!(
        refusal(&|dirs| dirs[1..].fill(elsewhere.clone())),
        Mismatch::Ambiguous(_)
    );
    assert_matches!(
        DriveSet::new(NodeId(1), &Host::new(1).dirs, 3),
        Err(Mismatch::NoRecord(_))
    );
}

#[test]
fn a_partition_keeps_its_drive_with_any_number_of_shards() {
    for (index, shards) in (0..12).flat_map(|index| [3, 6, 12].map(|shards| (index, shards))) {
        let at = PartitionId {
            index,
            ..PartitionId::default()
        };
        let drive = Drives::of_shards(3, [at.shard(shards)]);
        assert!(
            drive.holds(at)
                && !drive.holds(PartitionId {
                    index: index + 1,
                    ..at
                })
        );
    }
}
