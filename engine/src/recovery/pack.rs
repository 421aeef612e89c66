//! Gives the small logs in a snapshot of release 0.7.0's library their bytes from its pack.

use std::collections::HashMap;

use super::{Files, RecoverError, journal_dir};
use crate::config::StoreConfig;
use crate::io::{FileClass, FileId, OpenHow};
use crate::names::PACK_FILES;
use crate::partition::damage::{Cause, Damage};
use crate::partition::packed::{self, PackSpan};
use crate::partition::snapshot::Entry;

const READ_BYTES: u64 = 16 << 20;

pub(super) fn read(
    files: &mut Files<'_>,
    cfg: &StoreConfig,
    span: PackSpan,
    entries: &mut [Entry],
) -> Result<(), RecoverError> {
    let how = OpenHow {
        class: FileClass::Checkpoint,
        create: false,
        write: false,
    };
    let name = PACK_FILES[span.generation as usize % PACK_FILES.len()];
    let path = format!("{}/{name}", journal_dir(cfg.generation, cfg.shard.0));
    let (file, len) = files.open(&path, how)?.unwrap_or((FileId(0), 0));
    if len < span.len {
        return Err(RecoverError::Damaged {
            shard: cfg.shard.0,
            what: format!("{path} has {len} of its {} bytes; put it back", span.len),
        });
    }
    let mut segments = HashMap::new();
    for pos in (0..span.len).step_by(READ_BYTES as usize) {
        let blocks = files.read(&path, file, pos, READ_BYTES.min(span.len - pos))?;
        packed::decode(&blocks, &mut segments);
    }
    entries.iter_mut().for_each(|it| fill(it, &mut segments));
    Ok(())
}

/// If the bytes are not those that were packed, the records in them are lost.
fn fill(entry: &mut Entry, segments: &mut HashMap<u32, Vec<u8>>) {
    let (Some(extras), [segment]) = (&entry.extras, &mut entry.segments[..]) else {
        return;
    };
    let Some(packed) = extras.packed else { return };
    let (found, len) = (
        segments.remove(&packed.key).unwrap_or_default(),
        packed.end.0 as usize,
    );
    if let Some(bytes) = found.get(..len).filter(|it| crc32fast::hash(it) == packed.crc) {
        segment.tail[..len].copy_from_slice(bytes);
        return;
    }
    tracing::error!(partition = %entry.id, "the records of this log in the pack are damaged");
    entry.damage.retain(|it| it.offsets.start >= packed.next.0);
    let lost = Damage {
        offsets: segment.base.0..packed.next.0,
        segment: segment.base,
        bytes: 0..packed.end.0,
        cause: Cause::Lost,
        since_ms: 0,
    };
    entry.damage.insert(0, lost);
}
