//! A temporary directory on each drive, and how much a run may write there.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::HostArgs;
use super::error::HostError;
use super::layout::Layout;
use crate::compare::files;

const JOURNAL_BYTES: u64 = 1 << 30;
const MIN_JOURNAL_BYTES: u64 = 64 << 20;
/// For the device's test file, the floor's journal, and the broker's metadata and reserve.
const FIXED_BYTES: u64 = 1 << 30;
/// Shorter runs measure nothing on a fast drive.
const MIN_RUN_BYTES: u64 = 1 << 30;
/// A run and its warm-up write 1.5 times its limit. The rest is for preallocation, and stays free for others.
const HEADROOM: u64 = 4;

pub(super) struct Workspace {
    /// The user's directory.
    pub(super) parent: PathBuf,
    pub(super) dir: TempDir,
    pub(super) device: u64,
    pub(super) free_bytes: u64,
}

impl Workspace {
    pub(super) fn create_all(dirs: &[PathBuf]) -> Result<Vec<Workspace>, HostError> {
        let mut all = Vec::<Workspace>::new();
        for dir in dirs {
            let next = Workspace::create(dir).map_err(|error| HostError::Directory(dir.clone(), error))?;
            if all.iter().any(|other| other.parent == next.parent) {
                return Err(HostError::RepeatedDirectory(next.parent));
            }
            if next.parent.to_string_lossy().contains(',') {
                return Err(HostError::Comma(next.parent));
            }
            all.push(next);
        }
        Ok(all)
    }

    fn create(dir: &Path) -> io::Result<Workspace> {
        let parent = dir.canonicalize()?;
        Ok(Workspace {
            dir: tempfile::Builder::new()
                .prefix("ringfence-bench-")
                .tempdir_in(&parent)?,
            device: parent.metadata()?.dev(),
            free_bytes: files::free_bytes(&parent)?,
            parent,
        })
    }

    /// How many of `all` are on its file system.
    pub(super) fn sharers(&self, all: &[Workspace]) -> u64 {
        all.iter().filter(|other| other.device == self.device).count() as u64
    }
}

/// The bytes that a run may write to each drive. Fails if a drive is too full.
pub(super) fn run_limit(
    args: &HostArgs,
    workspaces: &[Workspace],
    layouts: &[Layout],
) -> Result<u64, HostError> {
    let journal = args.memory_bytes.map_or(JOURNAL_BYTES, |bytes| {
        (bytes / 2).clamp(MIN_JOURNAL_BYTES, JOURNAL_BYTES)
    });
    let mut limit = args.max_bytes.unwrap_or(u64::MAX);
    for (index, workspace) in workspaces.iter().enumerate() {
        let shards = layouts
            .iter()
            .map(|layout| layout.shards_on(index))
            .fold(0, usize::max);
        let fixed = FIXED_BYTES + shards as u64 * journal;
        let (free, sharers) = (workspace.free_bytes, workspace.sharers(workspaces));
        let needed = sharers * (fixed + HEADROOM * args.max_bytes.unwrap_or(MIN_RUN_BYTES));
        if free < needed {
            let dir = workspace.parent.clone();
            return Err(HostError::Space { dir, free, needed });
        }
        limit = limit.min((free / sharers - fixed) / HEADROOM);
    }
    Ok(limit)
}
