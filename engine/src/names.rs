//! The names that the engine creates in a data directory. Entries with any other name are never read, followed or
//! deleted.

use std::fmt;
use std::ops::Range;

use crate::types::{Offset, PartitionId};

/// Directory of the journals: `journal/<generation>/<shard>/`.
pub const JOURNAL: &str = "journal";
/// Directory of the partitions: `logs/<topic id>-<partition>/`.
pub const LOGS: &str = "logs";
/// An empty directory that tells that the library of release 0.7.0 has had a journal, since its small logs leave no trace in [`LOGS`].
pub(crate) const HAS_JOURNAL: &str = "has-journal";
/// The suffix of files and directories that await deletion.
pub const DELETE_SUFFIX: &str = "-delete";
/// The snapshot files of a shard, written in rotation. A crash while one is written leaves the two previous ones
/// intact, so recovery tolerates corruption of either.
pub const SNAPSHOT_FILES: [&str; 3] = ["checkpoint-a", "checkpoint-b", "checkpoint-c"];
/// The files that the small logs of release 0.7.0's library shared. Generations used them in turn.
pub(crate) const PACK_FILES: [&str; 2] = ["pack-a", "pack-b"];
/// Extension of a segment file that a repair is still writing.
pub(crate) const REFILL: &str = "refill";

/// Extension of the file that holds the known bytes of a segment whose own file is missing or incomplete.
pub const STAND_IN: &str = "standin";
/// Extension of a segment file that the cleaner is still writing.
pub(crate) const CLEANING: &str = "cleaning";
/// Extension of a file with batches that were [saved before a truncation](crate::store::Store::save_diverged). Its name
/// has the form of a cleaned segment's, with a leader epoch as the generation.
pub(crate) const DIVERGED: &str = "diverged";

/// The name of a segment's log and index without the extension: `<base>`, or `<base>.<next>.<generation>` once it is cleaned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentName {
    base: Offset,
    /// The offset after its last batch, and its generation.
    cleaned: Option<(Offset, u64)>,
}

impl SegmentName {
    pub(crate) fn plain(base: Offset) -> SegmentName {
        SegmentName { base, cleaned: None }
    }

    pub(crate) fn cleaned(offsets: &Range<Offset>, generation: u64) -> SegmentName {
        SegmentName {
            base: offsets.start,
            cleaned: Some((offsets.end, generation)),
        }
    }

    /// Parses the name of a file with this extension.
    #[must_use]
    pub fn parse(name: &str, extension: &str) -> Option<SegmentName> {
        let mut parts = name.strip_suffix(extension)?.strip_suffix('.')?.split('.');
        let base = offset(parts.next()?)?;
        match (parts.next(), parts.next(), parts.next()) {
            (None, ..) => Some(SegmentName::plain(base)),
            (Some(next), Some(generation), None) => {
                let (next, generation) = (offset(next)?, number(generation)?);
                (base < next && generation > 0).then(|| SegmentName::cleaned(&(base..next), generation))
            }
            _ => None,
        }
    }

    /// The segment's first offset.
    #[must_use]
    pub fn base(self) -> Offset {
        self.base
    }

    /// The offset after a cleaned segment's last batch.
    #[must_use]
    pub fn next(self) -> Option<Offset> {
        self.cleaned.map(|(next, _)| next)
    }

    /// The generation, which is higher than that of every segment that this one was cleaned from; 0 if it was never
    /// cleaned.
    #[must_use]
    pub fn generation(self) -> u64 {
        self.cleaned.map_or(0, |(_, generation)| generation)
    }

    /// Whether this segment replaced `other`, whose file a crash has left behind.
    #[must_use]
    pub fn supersedes(self, other: SegmentName) -> bool {
        self.cleaned.is_some_and(|(next, generation)| {
            (self.base..next).contains(&other.base) && generation > other.generation()
        })
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}", self.base.0)?;
        self.cleaned.map_or(Ok(()), |(next, generation)| {
            write!(f, ".{:020}.{generation}", next.0)
        })
    }
}

/// The number of a generation or shard directory.
#[must_use]
pub fn number(name: &str) -> Option<u64> {
    name.parse()
        .ok()
        .filter(|number: &u64| number.to_string() == name)
}

/// Whether `name` is a journal file, finished or not, a snapshot or a pack.
#[must_use]
pub fn is_shard_file(name: &str) -> bool {
    is_journal_file(name.strip_suffix(".tmp").unwrap_or(name))
        || SNAPSHOT_FILES.contains(&name)
        || PACK_FILES.contains(&name)
}

/// Whether `name` is a finished journal file.
#[must_use]
pub fn is_journal_file(name: &str) -> bool {
    is_digits(name, 3)
}

/// Whether `name` is the directory of a partition, live or awaiting deletion.
#[must_use]
pub fn is_partition_dir(name: &str) -> bool {
    PartitionId::parse_dir_name(deleted_from(name).unwrap_or(name)).is_some()
}

/// Whether `name` is a file of a partition, live or awaiting deletion.
#[must_use]
pub fn is_partition_file(name: &str) -> bool {
    let name = deleted_from(name).unwrap_or(name);
    ["partition.meta", "leader-epoch-checkpoint"].contains(&name)
        || ["log", "index", CLEANING, DIVERGED]
            .iter()
            .any(|extension| SegmentName::parse(name, extension).is_some())
        || ["producers", REFILL, STAND_IN]
            .iter()
            .any(|extension| segment_base(name, extension).is_some())
}

/// Whether the engine uses `name` for a directory.
#[must_use]
pub fn is_directory(name: &str) -> bool {
    [JOURNAL, LOGS].contains(&name) || number(name).is_some() || is_partition_dir(name)
}

/// The original of a name that awaits deletion: `<original>.<term>.<number>-delete`.
pub(crate) fn deleted_from(name: &str) -> Option<&str> {
    let (rest, unique) = name.strip_suffix(DELETE_SUFFIX)?.rsplit_once('.')?;
    let (original, term) = rest.rsplit_once('.')?;
    number(unique).and(number(term)).map(|_| original)
}

/// Base offset of a file named `<20 digits>.<extension>`.
pub(crate) fn segment_base(name: &str, extension: &str) -> Option<Offset> {
    offset(name.strip_suffix(extension)?.strip_suffix('.')?)
}

fn offset(digits: &str) -> Option<Offset> {
    digits.parse().ok().filter(|_| is_digits(digits, 20)).map(Offset)
}

fn is_digits(text: &str, count: usize) -> bool {
    text.len() == count && text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similar_names_are_not_ours() {
        let dir = PartitionId::default().dir_name();
        type Check = fn(&str) -> bool;
        let ours: [(&str, Check); 7] = [
            ("00000000000000000007.log", is_partition_file),
            ("00000000000000000007.index.3.12-delete", is_partition_file),
            (&dir, is_partition_dir),
            (&format!("{dir}.3.0-delete"), is_partition_dir),
            ("007.tmp", is_shard_file),
            ("checkpoint-a", is_shard_file),
            ("12", is_directory),
        ];
        for (name, is_ours) in ours {
            assert!(is_ours(name), "{name}");
            for suffix in ["~", ".bak", "-delete", ".do.not-delete", "\u{fffd}"] {
                assert!(!is_ours(&format!("{name}{suffix}")), "{name}{suffix}");
            }
            for prefix in [".", "+", "0"] {
                assert!(!is_ours(&format!("{prefix}{name}")), "{prefix}{name}");
            }
        }
    }
}
