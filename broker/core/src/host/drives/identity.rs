//! Decides at a start which directory is which drive, from the broker's record and a label in each directory.
//!
//! An empty directory may be an unmounted drive, so it gets a label only at the first start or on request. Each start gives
//! the labels a new token, so that a copy from another run is noticed. The order survives a crash: the record accepts the
//! token beside the old one, the labels get it, and the record drops the old one. Only then does the broker serve.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::DriveId;
use crate::{Canary, NodeId};

/// Kept with the broker's metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriveSet {
    /// Random; ties the labels to this record.
    id: u64,
    node: NodeId,
    drives: Vec<Member>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Member {
    id: DriveId,
    /// Where it was last seen.
    path: String,
    tokens: Vec<u64>,
    /// The first start has not finished, so it may have no label yet.
    is_new: bool,
    /// The last start was asked to replace it. A request that stays in a unit file must not act again.
    was_requested: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replaced: Option<Replaced>,
}

/// The drive that a member last replaced. It may only have been unmounted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Replaced {
    id: DriveId,
    tokens: Vec<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Label {
    set: u64,
    node: NodeId,
    pub(crate) drive: u16,
    pub drives: u16,
    id: DriveId,
    token: u64,
    /// From then on, a directory with only the label has lost its records.
    pub has_journals: bool,
}

impl Label {
    /// Whether both are on one drive, or on copies of it.
    pub fn is_same_drive(self, other: Label) -> bool {
        (self.set, self.id) == (other.set, other.id)
    }
}

/// What a directory holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    Empty,
    Labelled(Label),
    /// Records without a valid label, or a label that has lost its journals.
    Unlabelled,
    /// The data of a broker with one directory.
    Whole,
    Unreadable(String),
}

#[derive(Debug, Clone)]
pub struct Directory {
    pub path: String,
    pub content: Content,
    /// The operator has named it as a replacement.
    pub replaces: bool,
}

/// Why the broker must not start. Nothing has been changed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Mismatch {
    #[error(
        "this broker has {stored} drives, but log.dirs names {given}; name them all, also one that has failed. To change their number, see 'Add a drive' in docs/reference/drives.md"
    )]
    Count { stored: usize, given: usize },
    #[error(
        "{0} holds the data of a broker with one directory; name it alone. To add drives, see 'Add a drive' in docs/reference/drives.md"
    )]
    Whole(String),
    #[error(
        "{0} holds a broker's data, but that broker's metadata was not found; mount the disk that has it, or name it in metadata.log.dir. If it is lost, and only if other brokers have all its partitions, empty all directories; otherwise save their records with `ringfence dump`"
    )]
    NoRecord(String),
    #[error("the drives belong to node {found}, this is node {node}; check --node-id and --data-dir")]
    OtherNode { node: NodeId, found: NodeId },
    #[error("{path} is a drive of another broker, with node id {node}; check log.dirs and the mounts")]
    Foreign { path: String, node: NodeId },
    #[error("{0} and {1} are the same drive, or copies of it; check log.dirs and the mounts")]
    Repeated(String, String),
    #[error("several drives are missing, so {0} could replace any of them; mount it where the old drive was")]
    Ambiguous(String),
    #[error("{path} cannot become a drive: {reason}")]
    Unusable { path: String, reason: String },
}

/// Why a drive stays offline.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Outage {
    #[error("its directory is empty; mount the drive and restart, or name a new drive with --replace-dir")]
    Empty,
    #[error(
        "it is an older or newer copy, or has lost its label or journals; restart with the right drive, or accept this one with --replace-dir"
    )]
    Stale,
    #[error(
        "its directory does not hold it, and --replace-dir acts only once; mount the drive. If it has been replaced again, try one start without that flag, and then one with it"
    )]
    RequestSpent,
    #[error("{0}; fix that and restart, or put an empty drive there and name it with --replace-dir")]
    Failed(String),
}

/// What a start does with one drive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    /// Its position among the given directories.
    pub directory: usize,
    /// It is to be initialized, so a failure refuses the start.
    pub is_new: bool,
    /// The label to write.
    pub label: Result<Label, Outage>,
}

impl DriveSet {
    /// The record of a first start.
    pub fn new(node: NodeId, dirs: &[Directory], random: u64) -> Result<DriveSet, Mismatch> {
        let member = |dir: &Directory| {
            let path = dir.path.clone();
            match &dir.content {
                Content::Empty => Ok(Member {
                    path,
                    is_new: true,
                    ..Member::default()
                }),
                Content::Labelled(_) | Content::Unlabelled => Err(Mismatch::NoRecord(path)),
                Content::Whole => Err(Mismatch::Whole(path)),
                Content::Unreadable(reason) => Err(Mismatch::Unusable {
                    path,
                    reason: reason.clone(),
                }),
            }
        };
        // It may hide the record, and the other drives would then seem to have lost theirs.
        if let Some(unreadable) = dirs
            .iter()
            .find(|dir| matches!(dir.content, Content::Unreadable(_)))
        {
            member(unreadable)?;
        }
        let drives = dirs.iter().map(member).collect::<Result<_, _>>()?;
        Ok(DriveSet {
            id: random,
            node,
            drives,
        })
    }

    pub fn count(&self) -> usize {
        self.drives.len()
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Accepts replaced drives that have returned unchanged, under their former ids. Only a member of a cluster may: its
    /// controller sees the change of id, while a single node would silently hide the records on the replacement.
    pub fn readmit_replaced(&mut self, dirs: &[Directory]) {
        for dir in dirs {
            if let Content::Labelled(label) = dir.content
                && let Some(member) = self.drives.get_mut(usize::from(label.drive))
                && member
                    .replaced
                    .as_ref()
                    .is_some_and(|it| it.id == label.id && it.tokens.contains(&label.token))
            {
                member.tokens.push(label.token);
            }
        }
    }

    /// Assigns the directories, in the order of the drives. The record must be durable before any label is written.
    pub fn assign(
        &mut self,
        node: NodeId,
        dirs: &[Directory],
        token: u64,
    ) -> Result<Vec<Assignment>, Mismatch> {
        let (stored, given) = (self.drives.len(), dirs.len());
        if self.node != node {
            return Err(Mismatch::OtherNode {
                node,
                found: self.node,
            });
        }
        if stored != given {
            return Err(Mismatch::Count { stored, given });
        }
        let (set, positions) = (self.id, self.locate(dirs)?);
        let members = (0..).zip(&mut self.drives).zip(positions);
        let assignments = members.map(|((drive, member), directory)| {
            let (dir, drives) = (&dirs[directory], given as u16);
            let accepted = member.accept(dir, token, drive);
            let is_new =
                member.is_new || (dir.replaces && accepted.as_ref().is_ok_and(|id| *id != member.id));
            let has_journals = matches!(dir.content, Content::Labelled(label) if label.has_journals);
            let label = accepted.map(|id| Label {
                set,
                node,
                drive,
                drives,
                id,
                token,
                has_journals,
            });
            Assignment {
                directory,
                is_new,
                label,
            }
        });
        Ok(assignments.collect())
    }

    /// Notes that the label of `dir` is durable. Until then, a drive that it replaces is still accepted.
    pub fn confirm(&mut self, dir: &Directory, label: Label) {
        let member = &mut self.drives[usize::from(label.drive)];
        let replaced = if member.is_new || member.id == label.id {
            member.replaced.take()
        } else {
            Some(Replaced {
                id: member.id,
                tokens: std::mem::take(&mut member.tokens),
            })
        };
        *member = Member {
            replaced,
            id: label.id,
            path: dir.path.clone(),
            tokens: vec![label.token],
            is_new: false,
            was_requested: dir.replaces,
        };
    }

    /// Where the drive with this label was last seen, if it is one of these.
    pub fn last_path(&self, label: Label) -> Option<&str> {
        let member = self.drives.get(usize::from(label.drive))?;
        (label.set == self.id).then_some(&member.path)
    }

    /// The id that was last confirmed.
    pub fn id_of(&self, drive: usize) -> DriveId {
        self.drives[drive].id
    }

    /// The position of each drive among `dirs`: by its label, else by its last path, else any that is left.
    fn locate(&self, dirs: &[Directory]) -> Result<Vec<usize>, Mismatch> {
        let mut positions = self.locate_labelled(dirs)?;
        let mut left: Vec<_> = (0..dirs.len())
            .filter(|at| !positions.contains(&Some(*at)))
            .collect();
        for (position, member) in positions.iter_mut().zip(&self.drives).filter(|it| it.0.is_none()) {
            *position = left
                .iter()
                .position(|at| dirs[*at].path == member.path)
                .map(|at| left.remove(at));
        }
        if let Some(at) = left.iter().find(|at| dirs[**at].replaces && left.len() > 1) {
            return Err(Mismatch::Ambiguous(dirs[*at].path.clone()));
        }
        Ok(positions
            .into_iter()
            .map(|it| it.unwrap_or_else(|| left.remove(0)))
            .collect())
    }

    fn locate_labelled(&self, dirs: &[Directory]) -> Result<Vec<Option<usize>>, Mismatch> {
        let mut positions = vec![None; self.drives.len()];
        for (at, Directory { path, content, .. }) in dirs.iter().enumerate() {
            let label = match content {
                Content::Labelled(label) => label,
                Content::Whole => return Err(Mismatch::Whole(path.clone())),
                _ => continue,
            };
            let position = positions
                .get_mut(usize::from(label.drive))
                .filter(|_| label.set == self.id);
            let position = position.ok_or_else(|| Mismatch::Foreign {
                path: path.clone(),
                node: label.node,
            })?;
            if let Some(other) = position.replace(at) {
                return Err(Mismatch::Repeated(dirs[other].path.clone(), path.clone()));
            }
        }
        Ok(positions)
    }
}

impl Member {
    /// Returns the id for the directory's next label.
    fn accept(&mut self, dir: &Directory, token: u64, drive: u16) -> Result<DriveId, Outage> {
        self.was_requested &= dir.replaces;
        let fresh = DriveId(token ^ u64::from(drive));
        let id = match &dir.content {
            Content::Labelled(label) if self.tokens.contains(&label.token) => label.id,
            Content::Unreadable(reason) => return Err(Outage::Failed(reason.clone())),
            Content::Empty if self.is_new || Canary::EmptyDirectoryIsDrive.is_on() => fresh,
            _ if self.was_requested => return Err(Outage::RequestSpent),
            _ if dir.replaces => fresh,
            Content::Empty => return Err(Outage::Empty),
            _ => return Err(Outage::Stale),
        };
        self.tokens.push(token);
        Ok(id)
    }
}
