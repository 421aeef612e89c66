//! Keeps a broker with one data directory from taking an empty mount point for a first start.
//!
//! Such a broker keeps its metadata in that directory. A small file below `metadata.log.dir` records that it has one. Unlike
//! the [default](super::mount_memory), it refuses an empty directory on any file system.

use std::path::{Path, PathBuf};

use ringfence_core::host::drives::identity::Outage;
use ringfence_core::metadata::records::{decode, encode};
use ringfence_protocol::native::NodeId;
use serde::{Deserialize, Serialize};

use super::drives::{DrivesError, HOME, absolute};
use super::{DataDirError, NODE_META, make_dirs, may_exist, read_if_present, replace};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// The last start had `--replace-dir`. A flag that stays in a unit file must not act again.
    was_requested: bool,
}

#[derive(Debug)]
pub struct MountGuard {
    home: PathBuf,
    /// It has the node id, because brokers on one host may share the setting.
    file: String,
    record: Record,
}

impl MountGuard {
    fn new(
        node: NodeId,
        dir: &Path,
        metadata: Option<&Path>,
        replacements: &[PathBuf],
    ) -> Option<MountGuard> {
        let metadata = metadata.filter(|it| !absolute(it).starts_with(absolute(dir)))?;
        Some(MountGuard {
            home: metadata.join(HOME),
            file: format!("node-{node}.json"),
            record: Record {
                was_requested: !replacements.is_empty(),
            },
        })
    }

    /// Lets `--replace-dir` act again after a start without it, even one that is refused.
    pub(crate) fn forget_request(node: NodeId, dir: &Path, metadata: Option<&Path>) {
        let guard = MountGuard::new(node, dir, metadata, &[]);
        let has_run = |it: &MountGuard| it.stored().is_ok_and(|stored| stored.is_some());
        guard.filter(has_run).iter().for_each(MountGuard::arm);
    }

    /// Refuses a directory that is empty although the broker has run before. Changes nothing.
    pub fn check(
        node: NodeId,
        dir: &Path,
        metadata: Option<&Path>,
        replacements: &[PathBuf],
    ) -> Result<Option<MountGuard>, DrivesError> {
        let dir = absolute(dir);
        if let Some(path) = replacements.iter().find(|path| absolute(path) != dir) {
            return Err(DrivesError::NotListed(path.clone()));
        }
        let Some(guard) = MountGuard::new(node, &dir, metadata, replacements) else {
            return Ok(None);
        };
        if may_exist(&dir.join(NODE_META)) {
            return Ok(Some(guard));
        }
        let outage = match guard.stored()? {
            Some(_) if replacements.is_empty() => Outage::Empty,
            Some(last) if last.was_requested => Outage::RequestSpent,
            _ => return Ok(Some(guard)),
        };
        Err(DrivesError::OnlyDriveMissing { dir, outage })
    }

    /// A damaged file still shows that the broker has run.
    fn stored(&self) -> Result<Option<Record>, DataDirError> {
        let bytes = read_if_present(&self.home.join(&self.file))?;
        Ok(bytes.map(|bytes| decode(&self.file, &bytes).unwrap_or_default()))
    }

    /// To be called once the directory has its identity, and before the broker serves.
    pub(crate) fn arm(&self) {
        if self.stored().is_ok_and(|stored| stored == Some(self.record)) {
            return;
        }
        // Not fatal: a broker that keeps nothing else there runs without it.
        if let Err(error) =
            make_dirs(&self.home).and_then(|()| replace(&self.home, &self.file, &encode(self.record)))
        {
            tracing::warn!(%error, "metadata.log.dir is not writable, so a start without the data mount will not be noticed");
        }
    }
}
