//! The files that [identify](ringfence_core::host::drives::identity) a broker's drives.
//!
//! With several drives, identity and metadata are in a directory of their own, the *home*. A drive therefore holds records but
//! no `node.meta`.

use std::path::{Path, PathBuf};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use ringfence_core::host::drives::identity::{Content, Directory, DriveSet, Label, Mismatch, Outage};
use ringfence_core::metadata::records::{decode, encode};
use ringfence_core::settings::Config;
use ringfence_engine::recovery::JOURNAL_SET;
use ringfence_protocol::native::NodeId;
use thiserror::Error;

use super::layout::location;
use super::{DataDirError, NODE_META, exists, layout, may_exist, read_if_present, replace};

pub const LABEL: &str = "drive.json";
pub(super) const HOME: &str = "metadata";
/// Twice, because the broker cannot start without it.
const RECORDS: [&str; 2] = ["drives.json", "drives.copy.json"];
/// A drive that takes longer for a step of the start is left out. Linux's timeout of a disk command.
const DEADLINE: Duration = Duration::from_secs(30);

#[derive(Debug, Error)]
pub enum DrivesError {
    #[error(transparent)]
    Mismatch(#[from] Mismatch),
    #[error("--replace-dir {0} is not one of log.dirs; spell it as there")]
    NotListed(PathBuf),
    #[error(
        "{dir} was on the file system at {mount}, and is on another one now; mount that drive. If it has been replaced, and what it \
         held is lost or copied, start once with {flags}. For data that need not outlast a run, set log.dirs.disposable=true"
    )]
    OtherMount {
        dir: PathBuf,
        mount: String,
        /// For every directory that would be refused.
        flags: String,
    },
    #[error("{dir} was on the file system at {mount}, but {}", Outage::RequestSpent)]
    OtherMountAgain { dir: PathBuf, mount: String },
    #[error(
        "{copy} is a copy of the drive {original}, and would use the same metadata in {home}; give the copy a copy of that too, in \
         metadata.log.dir. If it replaces the drive, first unmount or rename that"
    )]
    SharedHome {
        copy: String,
        original: String,
        home: PathBuf,
    },
    #[error("metadata.log.dir shows that this broker has a drive at {dir}, but {outage}")]
    OnlyDriveMissing { dir: PathBuf, outage: Outage },
    #[error("the list of drives in {0} is damaged; restore that directory from a backup")]
    DamagedRecord(PathBuf),
    #[error("{0} has a broker's identity, but not its list of drives; put drives.json back")]
    MissingRecord(PathBuf),
    #[error(transparent)]
    Unreadable(#[from] DataDirError),
    #[error("no drive is usable: {0}")]
    AllOffline(String),
}

/// Runs each job on a thread of its own. One that hangs is left behind.
pub(crate) fn within_deadline<T: Send + 'static>(
    jobs: impl Iterator<Item = impl FnOnce() -> T + Send + 'static>,
) -> Vec<Result<T, String>> {
    let deadline = Instant::now() + DEADLINE;
    let running = Vec::from_iter(jobs.map(|job| {
        let (sender, result) = channel();
        thread::Builder::new()
            .name("drive".to_owned())
            .spawn(move || drop(sender.send(job())))
            .map(|_| result)
    }));
    let results = running.into_iter().map(|spawned| {
        let result = spawned.map_err(|error| format!("cannot start a thread: {error}"))?;
        let wait = deadline.saturating_duration_since(Instant::now());
        result
            .recv_timeout(wait)
            .map_err(|_| format!("it has not responded for {} s", DEADLINE.as_secs()))
    });
    results.collect()
}

/// Without a trailing slash, and without resolving links.
pub fn absolute(path: &Path) -> PathBuf {
    PathBuf::from_iter(&std::path::absolute(path).unwrap_or_else(|_| path.to_owned()))
}

fn content(dir: &Path) -> Result<Content, DataDirError> {
    let has_journals = || exists(&dir.join(JOURNAL_SET));
    Ok(
        match read_if_present(&dir.join(LABEL))?.map(|bytes| decode::<Label>(LABEL, &bytes)) {
            Some(Ok(label)) if !label.has_journals || has_journals()? => Content::Labelled(label),
            Some(_) => Content::Unlabelled,
            None if exists(&dir.join(NODE_META))? => Content::Whole,
            None if has_journals()? || layout::holds_records(dir)? => Content::Unlabelled,
            None => Content::Empty,
        },
    )
}

/// Whether a drive has the home; `None` if that cannot be seen.
fn has_home(dir: &Path) -> Option<bool> {
    let mut found = RECORDS.iter().map(|name| exists(&dir.join(HOME).join(name)));
    found
        .find(|it| !matches!(it, Ok(false)))
        .unwrap_or(Ok(false))
        .ok()
}

/// Whether a broker has been started on these directories before.
pub fn has_run(config: &Config) -> bool {
    find_home(config).is_some()
}

/// The directory that has the broker's identity and metadata, or else one that cannot be read and so may have them.
pub fn find_home(config: &Config) -> Option<PathBuf> {
    let dirs = config.metadata_dir.iter().chain(&config.data_dirs).cloned();
    let search = |dir: PathBuf| {
        move || {
            let homes = [dir.join(HOME), dir]
                .into_iter()
                .filter(|it| may_exist(&it.join(NODE_META)));
            Vec::from_iter(homes.map(|home| (exists(&home.join(NODE_META)).is_err(), home)))
        }
    };
    let found = within_deadline(dirs.map(search)).into_iter().flatten().flatten();
    found
        .min_by_key(|(is_unreadable, _)| *is_unreadable)
        .map(|(_, home)| home)
}

/// Refuses to serve one of several drives, its mount point or their home as a whole broker.
pub(crate) fn check_alone(dir: &Path, metadata: Option<&Path>) -> Result<(), DrivesError> {
    let content = content(dir)?;
    let parents = [dir]
        .into_iter()
        .chain(metadata)
        .filter(|_| content != Content::Whole);
    let mut homes = parents.map(|it| it.join(HOME)).chain([dir.to_owned()]);
    let stored = match (&content, homes.find_map(|home| read_record(&home).transpose())) {
        (Content::Labelled(label), _) => label.drives.into(),
        (_, Some(set)) => set?.count(),
        (_, None) => return Ok(()),
    };
    Err(Mismatch::Count { stored, given: 1 }.into())
}

/// The given directories as they are, before anything is changed.
#[derive(Debug)]
pub struct Survey {
    pub dirs: Vec<Directory>,
    pub(crate) home: PathBuf,
}

impl Survey {
    pub fn of(
        paths: &[PathBuf],
        metadata: Option<&Path>,
        replacements: &[PathBuf],
    ) -> Result<Survey, DrivesError> {
        let [paths, replacements] =
            [paths, replacements].map(|list| list.iter().map(|path| absolute(path)).collect::<Vec<_>>());
        if let Some(path) = replacements.iter().find(|path| !paths.contains(path)) {
            return Err(DrivesError::NotListed(path.clone()));
        }
        let found = within_deadline(paths.iter().cloned().map(|path| {
            move || {
                let content = content(&path).map_err(|error| error.to_string())?;
                Ok((content, has_home(&path), path.canonicalize().ok()))
            }
        }));
        let (mut dirs, mut home, mut targets) = (Vec::<Directory>::new(), metadata, Vec::new());
        let mut unreadable_home = None;
        for (path, found) in paths.iter().zip(found) {
            let (content, has_home, target) = found
                .and_then(|found| found)
                .unwrap_or_else(|reason| (Content::Unreadable(reason), Some(false), None));
            let (replaces, name) = (replacements.contains(path), path.display().to_string());
            if let Some(at) = targets
                .iter()
                .position(|other| target.is_some() && *other == target)
            {
                return Err(Mismatch::Repeated(dirs[at].path.clone(), name).into());
            }
            home = home.or((has_home == Some(true)).then_some(path));
            unreadable_home = unreadable_home.or(has_home.is_none().then_some(path.as_path()));
            targets.push(target);
            dirs.push(Directory {
                path: name,
                content,
                replaces,
            });
        }
        Ok(Survey {
            dirs,
            home: home.or(unreadable_home).unwrap_or(&paths[0]).join(HOME),
        })
    }

    /// The directories for which no label would reveal a missing mount: all at a first start, and later the one with the home.
    pub fn unvouched(&self) -> impl Iterator<Item = &Path> {
        let is_first_start = has_home(&self.home.with_file_name("")) == Some(false);
        let paths = self.dirs.iter().map(|dir| Path::new(&dir.path));
        paths.filter(move |path| is_first_start || self.home.starts_with(path))
    }

    /// A copy's start would change the original's metadata, and make its drives look outdated.
    fn refuse_copies(&self, set: &DriveSet) -> Result<(), DrivesError> {
        let noted = location::read(&self.home).ok().flatten();
        if noted.is_none() || noted != self.home.canonicalize().ok() {
            return Ok(());
        }
        for dir in &self.dirs {
            let Content::Labelled(label) = dir.content else {
                continue;
            };
            let Some(original) = set.last_path(label).filter(|it| *it != dir.path) else {
                continue;
            };
            let [old, new] = [original, &dir.path].map(PathBuf::from);
            let is_there = move || {
                matches!(content(&old), Ok(Content::Labelled(other)) if other.is_same_drive(label))
                    && layout::is_same(&old, &new).is_ok_and(|is_same| !is_same)
            };
            let is_given = self.dirs.iter().any(|it| it.path == original);
            if !is_given && within_deadline([is_there].into_iter()) == [Ok(true)] {
                return Err(DrivesError::SharedHome {
                    copy: dir.path.clone(),
                    original: original.to_owned(),
                    home: self.home.clone(),
                });
            }
        }
        Ok(())
    }

    /// The stored record, or that of a first start.
    pub fn record(&self, node: u32, random: u64) -> Result<DriveSet, DrivesError> {
        match read_record(&self.home)? {
            Some(set) => self.refuse_copies(&set).map(|()| set),
            None if exists(&self.home.join(NODE_META))? => Err(DrivesError::MissingRecord(self.home.clone())),
            None if exists(&self.home.with_file_name(NODE_META))? => {
                Err(Mismatch::Whole(self.home.with_file_name("").display().to_string()).into())
            }
            None => Ok(DriveSet::new(NodeId(node), &self.dirs, random)?),
        }
    }
}

/// One readable copy is enough. Only if both were read are they known to be damaged.
fn read_record(home: &Path) -> Result<Option<DriveSet>, DrivesError> {
    let (mut unreadable, mut is_damaged) = (None, false);
    for name in RECORDS {
        match read_if_present(&home.join(name)).map(|bytes| Some(decode(name, &bytes?))) {
            Ok(Some(Ok(set))) => return Ok(Some(set)),
            Ok(found) => is_damaged |= found.is_some(),
            Err(error) => unreadable = unreadable.or(Some(error)),
        }
    }
    match unreadable {
        Some(error) => Err(error.into()),
        None if is_damaged => Err(DrivesError::DamagedRecord(home.to_owned())),
        None => Ok(None),
    }
}

pub(crate) fn write_record(home: &Path, set: &DriveSet) -> Result<(), DataDirError> {
    RECORDS
        .iter()
        .try_for_each(|name| replace(home, name, &encode(set)))
}

pub(crate) fn write_label(dir: &Path, label: Label) -> Result<(), DataDirError> {
    replace(dir, LABEL, &encode(label))
}
