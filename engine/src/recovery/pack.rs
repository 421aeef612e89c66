//! Opens a library's pack, and gives the snapshot's small logs their bytes from it.

use std::collections::HashMap;

use super::{Files, RecoverError, journal_dir};
use crate::config::StoreConfig;
use crate::io::{DiskOp, FileClass, FileId, OpenHow};
use crate::names::PACK_FILES;
use crate::partition::damage::{Cause, Damage};
use crate::partition::packed::{self, PackSpan};
use crate::partition::snapshot::Entry;
use crate::store::pack::Found;

const READ_BYTES: u64 = 16 << 20;

pub(super) fn open(
    files: &mut Files<'_>,
    cfg: &StoreConfig,
    span: PackSpan,
    entries: &mut [Entry],
) -> Result<Found, RecoverError> {
    let how = OpenHow {
        class: FileClass::Checkpoint,
        create: true,
        write: true,
    };
    let paths = PACK_FILES.map(|name| format!("{}/{name}", journal_dir(cfg.generation, cfg.shard.0)));
    let mut opened = [(FileId(0), 0); PACK_FILES.len()];
    for (path, opened) in paths.iter().zip(&mut opened) {
        *opened = files.open(path, how)?.expect("it is created if it is missing");
    }
    let slot = span.generation as usize % PACK_FILES.len();
    let (path, (file, len)) = (&paths[slot], opened[slot]);
    if len < span.len {
        return Err(RecoverError::Damaged {
            shard: cfg.shard.0,
            what: format!("{path} has {len} of its {} bytes; put it back", span.len),
        });
    }
    if len > span.len {
        // The erasure does not know of the fragments that an unfinished checkpoint has left there.
        files.one(path, DiskOp::Resize { file, len: span.len })?;
    }
    let mut segments = HashMap::new();
    for pos in (0..span.len).step_by(READ_BYTES as usize) {
        let blocks = files.read(path, file, pos, READ_BYTES.min(span.len - pos))?;
        packed::decode(&blocks, &mut segments);
    }
    let keys = entries
        .iter()
        .filter_map(|it| Some(it.extras.as_ref()?.packed?.key));
    Ok(Found {
        files: opened.map(|(file, _)| file),
        span,
        next_key: keys.max().map_or(0, |last| last + 1),
        stored: segments.values().map(|it| it.len() as u64).sum(),
        live: entries.iter_mut().map(|it| fill(it, &mut segments)).sum(),
        is_other_empty: opened[1 - slot].1 == 0,
    })
}

/// Returns the bytes that the entry has got. If they are not those that were packed, its records in them are lost.
fn fill(entry: &mut Entry, segments: &mut HashMap<u32, Vec<u8>>) -> u64 {
    let (Some(extras), [segment]) = (&mut entry.extras, &mut entry.segments[..]) else {
        return 0;
    };
    let Some(packed) = extras.packed else { return 0 };
    let (found, len) = (
        segments.remove(&packed.key).unwrap_or_default(),
        packed.end.0 as usize,
    );
    if let Some(bytes) = found.get(..len).filter(|it| crc32fast::hash(it) == packed.crc) {
        segment.tail[..len].copy_from_slice(bytes);
        return packed.end.0;
    }
    tracing::error!(partition = %entry.id, "the records of this log in the pack are damaged");
    extras.packed = None;
    entry.damage.retain(|it| it.offsets.start >= packed.next.0);
    let lost = Damage {
        offsets: segment.base.0..packed.next.0,
        segment: segment.base,
        bytes: 0..packed.end.0,
        cause: Cause::Lost,
        since_ms: 0,
    };
    entry.damage.insert(0, lost);
    0
}
