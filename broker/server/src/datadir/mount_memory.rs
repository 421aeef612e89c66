//! Remembers which file system held a data directory, so that a start without its drive is refused.
//!
//! Such a broker would acknowledge records that the returning mount hides. The memory must not vanish with the drive, so it is
//! in the state directory of the service or the user, one file per path. A start that finds its data where it was is never refused.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{env, thread};

use ringfence_core::metadata::records::{decode, encode};
use ringfence_core::settings::Config;
use ringfence_engine::io::probe::file_system_name;
use rustix::fs::{Access, access, statvfs};
use serde::{Deserialize, Serialize};

use super::drives::{DrivesError, LABEL, absolute};
use super::{NODE_META, make_dirs, may_exist, replace};

const FOLDER: &str = "ringfence-mounts";
/// The cause, and what to do about it.
pub const UNGUARDED: [&str; 2] = [
    "no state directory outside the data is writable, so a start without the data's mount would not be noticed",
    "set XDG_STATE_HOME or metadata.log.dir to a writable directory on another disk",
];
/// An entry whose mount point no longer exists is removed at this age.
const ORPHAN_AGE: Duration = Duration::from_secs(90 * 86_400);

/// Identifies a directory across reboots, which can change device numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Inode {
    number: u64,
    born: Option<SystemTime>,
}

impl Inode {
    fn of(dir: &Metadata) -> Inode {
        Inode {
            number: dir.ino(),
            born: dir.created().ok().filter(|it| *it >= SystemTime::UNIX_EPOCH),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct FileSystem {
    /// The topmost directory of it on the way to the data. A bind mount within one file system does not count.
    mount: String,
    root: Inode,
    /// Only ext4 derives it from its UUID; XFS gives the device number.
    fsid: Option<u64>,
}

/// Where a path leads now.
#[derive(Debug, Clone)]
struct Place {
    /// Without links.
    resolved: PathBuf,
    file_system: FileSystem,
    /// Of the directory, or of the one in which it would be created.
    directory: Inode,
    has_data: bool,
}

impl Place {
    fn of(path: &Path) -> Option<Place> {
        let (above, nearest) = path
            .ancestors()
            .find_map(|it| Some((it, it.canonicalize().ok()?)))?;
        let found = nearest.metadata().ok()?;
        let same = nearest.ancestors().map_while(|dir| {
            let above = dir.metadata().ok().filter(|it| it.dev() == found.dev())?;
            Some((dir, above))
        });
        let (mount, root) = same.last()?;
        let is_ext4 = file_system_name(&nearest).is_ok_and(|name| name == "ext4");
        Some(Place {
            resolved: nearest.join(path.strip_prefix(above).ok()?),
            file_system: FileSystem {
                mount: mount.display().to_string(),
                root: Inode::of(&root),
                fsid: statvfs(&nearest).ok().filter(|_| is_ext4).map(|it| it.f_fsid),
            },
            directory: Inode::of(&found),
            has_data: [NODE_META, LABEL].iter().any(|name| may_exist(&path.join(name))),
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    path: String,
    file_system: FileSystem,
    directory: Inode,
    /// The last start had `--replace-dir`. A flag that stays in a unit file must not act again.
    was_requested: bool,
}

impl Entry {
    fn read(file: &Path) -> Option<Entry> {
        decode(FOLDER, &fs::read(file).ok()?).ok()
    }

    /// Whether the path now leads to what the mount used to cover.
    fn is_unmounted(&self, now: &Place) -> bool {
        let (then, mount) = (
            Path::new(&self.file_system.mount),
            Path::new(&now.file_system.mount),
        );
        now.resolved.starts_with(then) && then.starts_with(mount) && then != mount
    }

    /// A member of a cluster copies its replicas to a new disk, and its controller knows that the disk is new.
    fn refuses(&self, now: &Place, is_member: bool) -> bool {
        match now.has_data {
            // The original may have stayed below the mount when the data moved to its drive.
            true => self.is_unmounted(now) && self.directory != now.directory,
            false if is_member => self.is_unmounted(now),
            false => self.file_system != now.file_system,
        }
    }

    /// Whether its data was deleted, or its drive has been gone for long.
    fn is_obsolete(&self, age: Duration) -> bool {
        let is_deleted = |now: Place| now.file_system == self.file_system && !now.has_data;
        Place::of(Path::new(&self.path)).is_some_and(is_deleted)
            || (age > ORPHAN_AGE && !may_exist(Path::new(&self.file_system.mount)))
    }
}

#[derive(Debug, Clone)]
pub struct MountMemory {
    folders: Vec<PathBuf>,
    replacements: Vec<PathBuf>,
    is_member: bool,
    /// `metadata.log.dir` reveals a missing mount too.
    has_other_guard: bool,
}

impl MountMemory {
    pub fn new(config: &Config, replacements: &[PathBuf]) -> MountMemory {
        let is_outside = |it: &Path| {
            !config
                .data_dirs
                .iter()
                .any(|dir| absolute(it).starts_with(absolute(dir)))
        };
        MountMemory {
            has_other_guard: config.metadata_dir.as_deref().is_some_and(is_outside),
            folders: folders(&config.data_dirs),
            replacements: replacements.iter().map(|it| absolute(it)).collect(),
            is_member: config.is_clustered(),
        }
    }

    fn entries(&self, path: &Path) -> impl Iterator<Item = (&Path, Option<Entry>)> {
        let (name, path) = (file_name(path), path.display().to_string());
        self.folders.iter().map(move |folder| {
            let entry = Entry::read(&folder.join(&name)).filter(|it| it.path == path);
            (folder.as_path(), entry)
        })
    }

    /// The entry of a directory that is not on the file system that held it.
    fn objection(&self, dir: &Path) -> Option<Entry> {
        let entry = self.entries(dir).find_map(|(_, entry)| entry)?;
        entry.refuses(&Place::of(dir)?, self.is_member).then_some(entry)
    }

    /// Refuses directories that are not on the file systems that held them. Changes nothing.
    pub fn check<'a>(&self, dirs: impl IntoIterator<Item = &'a Path>) -> Result<(), DrivesError> {
        let dirs = dirs.into_iter().map(absolute);
        let moved: Vec<_> = dirs
            .filter_map(|dir| Some((self.objection(&dir)?, dir)))
            .collect();
        let is_named = |dir: &PathBuf| self.replacements.contains(dir);
        let Some((entry, dir)) = moved
            .iter()
            .find(|(entry, dir)| entry.was_requested || !is_named(dir))
        else {
            return Ok(());
        };
        let (dir, mount) = (dir.clone(), entry.file_system.mount.clone());
        if is_named(&dir) {
            return Err(DrivesError::OtherMountAgain { dir, mount });
        }
        let flags = moved
            .iter()
            .map(|(_, dir)| format!("--replace-dir {}", dir.display()));
        let flags = flags.collect::<Vec<_>>().join(" ");
        Err(DrivesError::OtherMount { dir, mount, flags })
    }

    /// Lets `--replace-dir` act again after a start without it, even one that is refused.
    pub(crate) fn forget_request(&self, dir: &Path) {
        let dir = absolute(dir);
        for (folder, entry) in self.entries(&dir).filter(|_| !self.replacements.contains(&dir)) {
            if let Some(entry) = entry.filter(|it| it.was_requested) {
                let entry = Entry {
                    was_requested: false,
                    ..entry
                };
                if let Err(error) = replace(folder, &file_name(&dir), &encode(entry)) {
                    tracing::warn!(%error, "--replace-dir cannot act again until this file is writable or deleted");
                }
            }
        }
    }

    /// To be called once the directory has its identity, and before the broker serves. Writes only what has changed.
    pub(crate) fn note(&self, dir: &Path) {
        let dir = absolute(dir);
        let Some(now) = Place::of(&dir) else { return };
        let is_needed = self.is_needed(&now);
        let entry = Entry {
            path: dir.display().to_string(),
            file_system: now.file_system,
            directory: now.directory,
            was_requested: self.replacements.contains(&dir),
        };
        let store = |(folder, stored): (&Path, Option<Entry>)| {
            stored.as_ref() == Some(&entry) || write(folder, &file_name(&dir), &entry)
        };
        let copies = self.entries(&dir).map(store).filter(|is_stored| *is_stored);
        if copies.count() == 0 && is_needed {
            tracing::warn!(path = %dir.display(), "{}", UNGUARDED.join("; "));
        }
    }

    /// Whether a start would warn that it cannot [note](Self::note) the directory. Changes nothing.
    pub fn is_unguarded(&self, dir: &Path) -> bool {
        let dir = absolute(dir);
        let is_writable = |folder: &Path| {
            let nearest = folder.ancestors().find(|it| it.exists());
            nearest.is_some_and(|it| it.is_dir() && access(it, Access::WRITE_OK).is_ok())
        };
        Place::of(&dir).is_some_and(|now| self.is_needed(&now))
            && !self
                .entries(&dir)
                .any(|(folder, entry)| entry.is_some() || is_writable(folder))
    }

    /// The root file system is never missing.
    fn is_needed(&self, now: &Place) -> bool {
        !self.has_other_guard && now.file_system.mount != "/"
    }
}

/// systemd's state directories, or else the user's. One within the data would vanish with it.
fn folders(data_dirs: &[PathBuf]) -> Vec<PathBuf> {
    let variable = |name| env::var_os(name).unwrap_or_default();
    let choices = [
        env::split_paths(&variable("STATE_DIRECTORY")).collect(),
        vec![PathBuf::from(variable("XDG_STATE_HOME"))],
        vec![Path::new(&variable("HOME")).join(".local/state")],
    ];
    let is_outside =
        |it: &&PathBuf| it.is_absolute() && !data_dirs.iter().any(|dir| it.starts_with(absolute(dir)));
    let usable = choices.iter().map(|dirs| {
        dirs.iter()
            .filter(is_outside)
            .map(|it| it.join(FOLDER))
            .collect::<Vec<_>>()
    });
    usable.into_iter().find(|it| !it.is_empty()).unwrap_or_default()
}

fn file_name(path: &Path) -> String {
    format!(
        "{:08x}.json",
        crc32fast::hash(path.as_os_str().as_encoded_bytes())
    )
}

/// Returns whether the entry is stored.
fn write(folder: &Path, name: &str, entry: &Entry) -> bool {
    let written = make_dirs(folder).and_then(|()| replace(folder, name, &encode(entry)));
    if written.is_ok() {
        let folder = folder.to_owned();
        // The paths of other brokers may hang. Without a thread, the next new entry tries again.
        let _ = thread::Builder::new()
            .name("drive".to_owned())
            .spawn(move || prune(&folder));
    }
    written.is_ok()
}

fn prune(folder: &Path) {
    for file in fs::read_dir(folder).into_iter().flatten().flatten() {
        let age = file
            .metadata()
            .ok()
            .and_then(|it| it.modified().ok()?.elapsed().ok());
        if Entry::read(&file.path()).is_some_and(|it| it.is_obsolete(age.unwrap_or_default())) {
            // Another broker may have been faster.
            let _ = fs::remove_file(file.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(mount: &str, disk: u64, directory: u64, has_data: bool) -> Place {
        let inode = |number| Inode { number, born: None };
        Place {
            resolved: "/mnt/a/data".into(),
            file_system: FileSystem {
                mount: mount.to_owned(),
                root: inode(2),
                fsid: Some(disk),
            },
            directory: inode(directory),
            has_data,
        }
    }

    fn entry(path: &Path, then: Place) -> Entry {
        Entry {
            path: path.display().to_string(),
            file_system: then.file_system,
            directory: then.directory,
            was_requested: false,
        }
    }

    #[test]
    fn only_another_file_system_is_refused() {
        let then = entry(Path::new("/mnt/a/data"), place("/mnt/a", 1, 10, true));
        for (case, now, by_single_node, by_member) in [
            ("a restart", place("/mnt/a", 1, 10, true), false, false),
            ("deleted data", place("/mnt/a", 1, 2, false), false, false),
            ("a copy on a new disk", place("/mnt/a", 7, 11, true), false, false),
            (
                "other mounts above the same data",
                place("/mnt", 1, 10, true),
                false,
                false,
            ),
            ("no mount", place("/", 9, 50, false), true, true),
            ("old data below the mount", place("/", 9, 50, true), true, true),
            ("an empty disk", place("/mnt/a", 7, 2, false), true, false),
            (
                "an empty disk over the data",
                place("/mnt/a/data", 7, 2, false),
                true,
                false,
            ),
        ] {
            let refuses = [false, true].map(|is_member| then.refuses(&now, is_member));
            assert_eq!(refuses, [by_single_node, by_member], "{case}");
        }
    }

    #[test]
    fn only_entries_that_protect_nothing_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join(FOLDER);
        make_dirs(&folder).unwrap();
        for (name, mount, days) in [
            ("in use", None, 200),
            ("deleted", None, 0),
            ("unmounted", Some(dir.path().to_owned()), 200),
            ("unplugged", Some(dir.path().join("gone")), 1),
            ("unplugged for long", Some(dir.path().join("gone")), 200),
        ] {
            let path = dir.path().join(name);
            let mut entry = entry(&path, Place::of(&path).unwrap());
            if let Some(mount) = mount {
                entry.file_system.mount = mount.display().to_string();
            }
            replace(&folder, name, &encode(entry)).unwrap();
            let written = SystemTime::now() - Duration::from_secs(days * 86_400);
            fs::File::open(folder.join(name))
                .unwrap()
                .set_modified(written)
                .unwrap();
        }
        make_dirs(&dir.path().join("in use")).unwrap();
        replace(&dir.path().join("in use"), NODE_META, b"").unwrap();
        prune(&folder);
        let left = ["in use", "unmounted", "unplugged"];
        assert!(left.iter().all(|name| folder.join(name).exists()));
        assert_eq!(fs::read_dir(&folder).unwrap().count(), left.len());
    }
}
