//! The segment files of a replica, as their names describe them.

use std::ops::Range;

use ringfence_engine::formats::batch::{self, BatchHeader};
use ringfence_engine::io::sim::SimDisk;
use ringfence_engine::types::PartitionId;

/// A segment file other than the last.
#[derive(Debug, Clone)]
pub(super) struct Sealed {
    pub(super) path: String,
    pub(super) offsets: Range<u64>,
    pub(super) is_cleaned: bool,
}

/// `<base>.log`, or the cleaner's `<base>.<next>.<generation>.log`.
struct Name {
    path: String,
    base: u64,
    next: u64,
    generation: u64,
}

fn paths(disk: &SimDisk, id: PartitionId) -> impl Iterator<Item = String> {
    let dir = format!("logs/{}", id.dir_name());
    let entries = disk.names(&dir).unwrap_or_default().into_iter();
    entries.map(move |entry| format!("{dir}/{}", entry.name))
}

/// The live segment files by offset, and those that a later generation covers.
fn segments(disk: &SimDisk, id: PartitionId) -> (Vec<Name>, Vec<Name>) {
    let parse = |path: String| {
        let stem = path.rsplit('/').next()?.strip_suffix(".log")?;
        let numbers: Vec<u64> = stem.split('.').map_while(|part| part.parse().ok()).collect();
        let (base, next, generation) = match numbers[..] {
            [base] => (base, base, 0),
            [base, next, generation] => (base, next, generation),
            _ => return None,
        };
        Some(Name {
            path,
            base,
            next,
            generation,
        })
    };
    let mut names: Vec<Name> = paths(disk, id).filter_map(parse).collect();
    names.sort_by_key(|name| name.base);
    let covers: Vec<_> = names
        .iter()
        .map(|name| (name.base..name.next, name.generation))
        .collect();
    names.into_iter().partition(|name| {
        !covers
            .iter()
            .any(|(offsets, generation)| offsets.contains(&name.base) && *generation > name.generation)
    })
}

pub(super) fn sealed(disk: &SimDisk, id: PartitionId) -> Vec<Sealed> {
    let (live, _) = segments(disk, id);
    let sealed = |pair: &[Name]| Sealed {
        path: pair[0].path.clone(),
        offsets: pair[0].base..pair[1].base,
        is_cleaned: pair[0].generation > 0,
    };
    live.windows(2).map(sealed).collect()
}

/// The end of the last file that the cleaner wrote.
pub(super) fn cleaned_end(disk: &SimDisk, id: PartitionId) -> u64 {
    let (live, _) = segments(disk, id);
    let cleaned = live.iter().filter(|name| name.generation > 0);
    cleaned.map(|name| name.next).max().unwrap_or(0)
}

/// A file that exists only during a swap: its unfinished output, or an input that it has replaced.
pub(super) fn mid_swap(disk: &SimDisk, id: PartitionId) -> Option<String> {
    let output = paths(disk, id).find(|path| path.ends_with(".cleaning"));
    output.or_else(|| segments(disk, id).1.pop().map(|name| name.path))
}

/// The batches of a file, up to the first that cannot be parsed.
pub(super) fn headers(disk: &SimDisk, path: &str) -> Vec<BatchHeader> {
    let bytes = disk.peek(path).unwrap_or_default();
    let batches = batch::batches(&bytes).map_while(Result::ok);
    batches.map(|(header, _)| header).collect()
}
