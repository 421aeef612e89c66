//! `ringfence dump`: prints the files of a data directory and checks them for damage.
//!
//! Each file is checked with the broker's own decoders, alone and against its neighbours in the directory. Only the
//! journal knows where an active segment ends, so bytes that may not be written yet are reported as an open end, not as
//! damage.

mod discarded;
mod journal;
mod missing;
mod segment;
mod small;
#[cfg(test)]
mod tests;
mod unwritten;
mod walk;

use std::fs;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use ringfence_engine::formats::meta::PartitionMeta;
use ringfence_engine::names::{STAND_IN, SegmentName};
use ringfence_engine::partition::snapshot::SNAPSHOT_FILES;
use ringfence_engine::types::{Offset, PartitionId};
use serde_json::{Map, Value, json};

use super::output::CliError;
use discarded::{Discarded, Ranges};
use ringfence_server::datadir::is_inaccessible;
use unwritten::SegmentEnds;
use walk::{collect, mark_deleted};

/// How often, and after what pause, a running broker's file is checked again when it looks damaged.
const RECHECKS: usize = 5;
const RECHECK_PAUSE: Duration = Duration::from_millis(300);
const ONLY_IN_JOURNAL: &str =
    "these records are only in the journal; consume them, or dump again after a clean stop of the broker";

/// Decode and verify the files of a data directory
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence dump data/logs/<topic id>-0/00000000000000000000.log
  ringfence dump --records data/logs/<topic id>-0
  ringfence dump --verify data

Knows segments, indexes, epoch checkpoints, producer snapshots, identity files, journal files and checkpoints;
a directory means all of those below it. The broker may be running: --verify then reports only damage that
it finds twice. Ranges given up with `ringfence repair` are not damage. Files that compaction has not finished
or has superseded are listed but not read. A .diverged file is read, and the directory of a deleted partition
verified, only if you name it.")]
pub(super) struct Dump {
    /// Files or directories
    #[arg(required = true)]
    paths: Vec<PathBuf>,
    /// Check everything, print one line per file, exit with 1 when something is damaged
    #[arg(long)]
    verify: bool,
    /// Print the records of segments too, and name those that are only in the journal
    #[arg(long, conflicts_with = "verify")]
    records: bool,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

/// A file's type, derived from its name and location.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    NodeMeta,
    JournalSet,
    PartitionMeta,
    Segment(Offset),
    Index(Offset),
    /// An output of the cleaner that is not committed.
    Unfinished,
    /// A segment or index that a cleaned segment has replaced.
    Superseded,
    /// In the directory of a partition that awaits its removal.
    Deleted,
    /// Batches that a follower saved before it truncated them. Among other files they would pass for part of the log.
    Diverged {
        is_named: bool,
    },
    Producers,
    Epochs,
    Journal,
    Snapshot,
}

impl Kind {
    fn of(path: &Path) -> Option<Kind> {
        let name = path.file_name()?.to_str()?;
        match name {
            "node.meta" => return Some(Kind::NodeMeta),
            "journal-set" => return Some(Kind::JournalSet),
            "partition.meta" => return Some(Kind::PartitionMeta),
            "leader-epoch-checkpoint" => return Some(Kind::Epochs),
            name if SNAPSHOT_FILES.contains(&name) => return Some(Kind::Snapshot),
            _ => {}
        }
        let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        if name.len() == 3 && digits(name) {
            return Some(Kind::Journal);
        }
        let (_, extension) = name.rsplit_once('.')?;
        let base = SegmentName::parse(name, extension)?.base();
        match extension {
            "log" | STAND_IN => Some(Kind::Segment(base)),
            "index" => Some(Kind::Index(base)),
            "producers" => Some(Kind::Producers),
            "diverged" => Some(Kind::Diverged { is_named: true }),
            "cleaning" => Some(Kind::Unfinished),
            _ => None,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Kind::NodeMeta => "identity of the node",
            Kind::JournalSet => "journal set",
            Kind::PartitionMeta => "identity of a partition",
            Kind::Segment(_) => "segment",
            Kind::Index(_) => "index",
            Kind::Unfinished => "unfinished",
            Kind::Superseded => "superseded",
            Kind::Deleted => "deleted",
            Kind::Diverged { .. } => "diverged",
            Kind::Producers => "producer snapshot",
            Kind::Epochs => "leader-epoch checkpoint",
            Kind::Journal => "journal file",
            Kind::Snapshot => "checkpoint snapshot",
        }
    }
}

/// Why a file could not be examined.
#[derive(Debug)]
enum DumpError {
    /// The file cannot be read.
    Unreadable(std::io::Error),
    /// Printing failed.
    Output(CliError),
}

impl From<std::io::Error> for DumpError {
    fn from(error: std::io::Error) -> DumpError {
        DumpError::Unreadable(error)
    }
}

impl From<CliError> for DumpError {
    fn from(error: CliError) -> DumpError {
        DumpError::Output(error)
    }
}

impl Dump {
    pub(super) fn run(&self) -> Result<(), CliError> {
        let mut report = Report {
            out: BufWriter::new(super::output::stdout()),
            json: self.json,
            verify: self.verify,
            records: self.records,
            path: PathBuf::new(),
            problems: 0,
            inaccessible: 0,
            files: 0,
            findings: Vec::new(),
            discarded: Discarded::default(),
            ends: SegmentEnds::default(),
        };
        for path in &self.paths {
            let found = collect(path)
                .map_err(|error| CliError::failed(format!("cannot read {}: {error}", path.display())))?;
            if found.is_empty() {
                return Err(CliError::failed(nothing_to_dump(path)));
            }
            report.files_of(path, found)?;
        }
        report.out.flush()?;
        match (self.verify, report.problems) {
            (true, _) if report.inaccessible > 0 => Err(CliError::failed(format!(
                "{} of {} files could not be checked; repeat the command as the user that runs the broker, or as root",
                report.inaccessible, report.files
            ))),
            (false, _) | (_, 0) => Ok(()),
            (true, problems) => Err(CliError::failed(format!(
                "{problems} problems in {} files; damaged ranges of a partition are fetched again from another replica, \
                 or restored from a copy",
                report.files
            ))),
        }
    }
}

fn nothing_to_dump(path: &Path) -> String {
    let cause = if path.is_dir() {
        "is a directory without any of a broker's files; name one of log.dirs, or a directory below it"
    } else {
        "is not a file type that dump knows; `ringfence dump --help` lists them"
    };
    format!("{} {cause}", path.display())
}

/// The partition that a file belongs to: by its directory's name, or by `partition.meta` where that was renamed.
fn partition_of(path: &Path) -> Option<PartitionId> {
    let dir = path.parent()?;
    let absolute = fs::canonicalize(dir).ok()?;
    let by_name = absolute
        .file_name()?
        .to_str()
        .and_then(PartitionId::parse_dir_name);
    by_name.or_else(|| {
        let meta = fs::read(dir.join("partition.meta")).ok()?;
        Some(PartitionMeta::decode(&meta).ok()?.partition)
    })
}

/// Whether a broker may hold the lock of the data directory above `path`.
fn is_served(path: &Path) -> bool {
    let path = std::path::absolute(path).unwrap_or_default();
    path.ancestors()
        .any(|dir| match fs::File::open(dir.join("lock")) {
            Ok(lock) => matches!(lock.try_lock_shared(), Err(fs::TryLockError::WouldBlock)),
            Err(error) => is_inaccessible(&error),
        })
}

/// Prints what is found.
struct Report {
    out: BufWriter<Box<dyn Write>>,
    json: bool,
    verify: bool,
    records: bool,
    /// The current file.
    path: PathBuf,
    problems: u64,
    /// Files that this process may not read.
    inaccessible: u64,
    files: u64,
    /// With --verify: the problems of this file, until its check is over.
    findings: Vec<String>,
    discarded: Discarded,
    ends: SegmentEnds,
}

impl Report {
    fn files_of(&mut self, named: &Path, mut found: Vec<(PathBuf, Kind)>) -> Result<(), CliError> {
        if self.verify {
            mark_deleted(named, &mut found);
        }
        for (path, _) in found.iter().filter(|(_, kind)| matches!(kind, Kind::Segment(_))) {
            self.ends.insert(path, None);
        }
        found.iter().try_for_each(|(path, kind)| self.file(path, *kind))?;
        let ends = std::mem::take(&mut self.ends);
        if !self.records {
            return Ok(());
        }
        for (dir, offsets) in ends.left_out(named, &mut self.discarded) {
            let name = dir.file_name().unwrap_or_default().to_string_lossy();
            let fields = vec![
                ("partition", json!(name)),
                ("base_offset", json!(offsets.start)),
                ("next_offset", json!(offsets.end)),
                ("cause", json!(ONLY_IN_JOURNAL)),
            ];
            self.path = dir;
            self.write("left out", fields)?;
        }
        Ok(())
    }

    fn file(&mut self, path: &Path, kind: Kind) -> Result<(), CliError> {
        self.path = path.to_owned();
        self.files += 1;
        if matches!(
            kind,
            Kind::Unfinished | Kind::Superseded | Kind::Deleted | Kind::Diverged { is_named: false }
        ) && (self.verify || self.json)
        {
            return self.write("file", vec![("verdict", json!(kind.name()))]);
        }
        if self.verify {
            return self.verify_file(path, kind);
        }
        if !self.json {
            writeln!(self.out, "{}: {}", path.display(), kind.name())?;
        }
        self.check(path, kind).map(drop)
    }

    fn verify_file(&mut self, path: &Path, kind: Kind) -> Result<(), CliError> {
        let inaccessible = self.inaccessible;
        let verdict = match self.lasting_problems(path, kind)? {
            _ if self.inaccessible > inaccessible => return Ok(()),
            None => "changing",
            Some(causes) if causes.is_empty() => "ok",
            Some(causes) => return causes.iter().try_for_each(|cause| self.damage(cause)),
        };
        self.write("file", vec![("verdict", json!(verdict))])
    }

    /// Returns the problems that persist on a recheck, unlike a write in progress. `None` if a running broker keeps
    /// changing the file, or removed it.
    fn lasting_problems(&mut self, path: &Path, kind: Kind) -> Result<Option<Vec<String>>, CliError> {
        let mut found = self.check(path, kind)?;
        if found.is_empty() || !is_served(path) {
            return Ok(Some(found));
        }
        for _ in 0..RECHECKS {
            if path.exists() {
                std::thread::sleep(RECHECK_PAUSE);
                self.discarded = Discarded::default();
            }
            let before = std::mem::replace(&mut found, self.check(path, kind)?);
            if !path.exists() {
                break;
            }
            if found.is_empty() || found.iter().any(|cause| before.contains(cause)) {
                found.retain(|cause| before.contains(cause));
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn discarded_here(&mut self) -> Ranges {
        self.discarded.of_segment(&self.path)
    }

    fn check(&mut self, path: &Path, kind: Kind) -> Result<Vec<String>, CliError> {
        let looked = match kind {
            Kind::Segment(base) => segment::dump(self, path, base),
            Kind::Index(base) => small::index(self, path, base),
            Kind::Diverged { is_named: true } => segment::dump_diverged(self, path),
            Kind::Unfinished | Kind::Superseded | Kind::Deleted | Kind::Diverged { .. } => Ok(()),
            Kind::Journal => journal::dump(self, path),
            Kind::Snapshot => small::snapshot(self, path),
            Kind::NodeMeta => small::node_meta(self, path),
            Kind::JournalSet => small::journal_set(self, path),
            Kind::PartitionMeta => small::partition_meta(self, path),
            Kind::Epochs => small::epochs(self, path),
            Kind::Producers => small::producers(self, path),
        };
        match looked {
            Ok(()) => {}
            Err(DumpError::Output(error)) => return Err(error),
            Err(DumpError::Unreadable(error)) if is_inaccessible(&error) => {
                self.inaccessible += 1;
                self.write("unreadable", vec![("cause", json!(error.to_string()))])?;
            }
            Err(DumpError::Unreadable(error)) => self.problem(format!("cannot be read: {error}"))?,
        }
        Ok(std::mem::take(&mut self.findings))
    }

    /// Prints one item of the file, except with --verify.
    fn item(&mut self, what: &str, fields: Vec<(&'static str, Value)>) -> Result<(), CliError> {
        if self.verify {
            return Ok(());
        }
        self.write(what, fields)
    }

    /// Like `item`, for one of many similar rows: text output has only the values.
    fn row(&mut self, what: &str, fields: Vec<(&'static str, Value)>) -> Result<(), CliError> {
        if self.verify || self.json {
            return self.item(what, fields);
        }
        let values: Vec<String> = fields.iter().map(|(_, value)| value.to_string()).collect();
        writeln!(self.out, "  {}", values.join(" "))?;
        Ok(())
    }

    /// Reports damage.
    fn problem(&mut self, cause: impl ToString) -> Result<(), CliError> {
        if !self.verify {
            return self.damage(&cause.to_string());
        }
        self.findings.push(cause.to_string());
        Ok(())
    }

    fn damage(&mut self, cause: &str) -> Result<(), CliError> {
        self.problems += 1;
        self.write("damage", vec![("cause", json!(cause))])
    }

    fn write(&mut self, what: &str, fields: Vec<(&'static str, Value)>) -> Result<(), CliError> {
        if self.json {
            let mut object = Map::new();
            object.insert("file".to_owned(), json!(self.path.display().to_string()));
            object.insert("what".to_owned(), json!(what));
            object.extend(fields.into_iter().map(|(name, value)| (name.to_owned(), value)));
            writeln!(self.out, "{}", Value::Object(object))?;
            return Ok(());
        }
        let lead = if self.verify { format!("{}: {what}", self.path.display()) } else { format!("  {what}") };
        write!(self.out, "{lead}")?;
        for (name, value) in fields {
            match value {
                Value::String(text) => write!(self.out, " {name}={text}")?,
                other => write!(self.out, " {name}={other}")?,
            }
        }
        writeln!(self.out)?;
        Ok(())
    }
}

/// Bytes as text where they are UTF-8, else as hexadecimal digits.
fn bytes_value(bytes: Option<&[u8]>) -> Value {
    match bytes {
        None => Value::Null,
        Some(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => json!(text),
            Err(_) => json!(format!("0x{}", hex::encode(bytes))),
        },
    }
}
