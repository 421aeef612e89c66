//! The files that are derived from a log: segment indexes and the leader epoch checkpoint.
//!
//! An index is derived data and never evidence about the log: a missing or corrupt part only costs a scan. Full index
//! blocks are written once write-back has passed them. A sealed segment's last block and seal are written after its
//! last byte.

use super::LogFiles;
use crate::formats::epochs::{CHECKPOINT_NAME, encode_checkpoint};
use crate::formats::index;
use crate::io::FileClass;
use crate::limits::BLOCK;
use crate::partition::index_load::IndexLoader;
use crate::partition::log::DirState;
use crate::partition::segment::{IndexState, Segment, SegmentState};
use crate::store::small_files::SmallKind;
use crate::store::{Outbox, Pending};
use crate::types::{LogNo, Offset};

impl LogFiles<'_> {
    /// Starts loading the index of a segment, unless it is loaded or being loaded.
    pub(crate) fn load_index(&mut self, no: LogNo, base: Offset, out: &mut Outbox) {
        self.load_index_or_summary(no, base, false, out);
    }

    pub(crate) fn load_index_or_summary(
        &mut self,
        no: LogNo,
        base: Offset,
        wants_summary: bool,
        out: &mut Outbox,
    ) {
        if let Some(log) = self
            .logs
            .get_mut(no.0 as usize)
            .and_then(|log| log.as_deref_mut())
            && let Some(open) = IndexLoader::begin(log, base, wants_summary, || self.ops.files.take())
        {
            out.ops
                .push((self.ops.id(Pending::IndexLoad { log: no, base }), open));
        }
    }

    /// Discards an index that disagrees with valid batches. The next load scans the segment from its start.
    pub(crate) fn drop_index(&mut self, no: LogNo, base: Offset) {
        let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
            return;
        };
        segment.excerpt = None;
        if let IndexState::Ready(builder) = &segment.index {
            segment.index_hint = Some(builder.index().clone());
            segment.index = IndexState::Unloaded;
            segment.index_distrusted = true;
            segment.index_blocks = 0;
        }
    }

    /// Discards an index that is wrong or outdated, and has its file rewritten after the next scan.
    pub(crate) fn invalidate_index(&mut self, no: LogNo, base: Offset) {
        self.drop_index(no, base);
        if let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) {
            // The file of an evicted index is outdated too.
            segment.index_distrusted |= segment.summary.take().is_some();
            segment.index_sealed = false;
        }
    }

    /// Writes the full index blocks that write-back has passed.
    pub(crate) fn write_index_blocks(&mut self, no: LogNo, base: Offset, out: &mut Outbox) {
        let Some(segment) = self.log(no).and_then(|log| log.segment(base)) else {
            return;
        };
        let IndexState::Ready(builder) = &segment.index else {
            return;
        };
        let index = builder.index();
        let from = segment.index_blocks;
        let passed = |block: &usize| {
            index
                .get((block + 1) * index::BLOCK_ENTRIES - 1)
                .is_some_and(|last| last.end <= segment.written)
        };
        let to = (from..index.full_blocks())
            .take_while(passed)
            .last()
            .map_or(from, |block| block + 1);
        self.write_blocks(no, base, from, to, false, out);
    }

    /// Writes the seals that waited for renames to end.
    pub(crate) fn write_seals(&mut self, no: LogNo, out: &mut Outbox) {
        let sealed = |s: &&Segment| s.state() == SegmentState::Sealed && !s.index_sealed;
        let bases: Vec<Offset> = self.log(no).map_or_else(Vec::new, |log| {
            log.segments.iter().filter(sealed).map(|s| s.base).collect()
        });
        for base in bases {
            self.write_seal(no, base, out);
        }
    }

    /// Writes the rest of a sealed segment's index, and its seal.
    pub(crate) fn write_seal(&mut self, no: LogNo, base: Offset, out: &mut Outbox) {
        let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
            return;
        };
        let end = segment.end();
        let IndexState::Ready(builder) = &mut segment.index else {
            return;
        };
        if segment.index_sealed || builder.end() < end {
            return;
        }
        builder.close();
        let (from, to) = (segment.index_blocks, builder.index().blocks());
        self.write_blocks(no, base, from, to, true, out);
    }

    fn write_blocks(
        &mut self,
        no: LogNo,
        base: Offset,
        from: usize,
        to: usize,
        seal: bool,
        out: &mut Outbox,
    ) {
        let kind = SmallKind::Index { segment: base };
        if (from == to && !seal) || self.small.is_writing(no, kind) {
            return;
        }
        let Some(log) = self.log_mut(no) else { return };
        // A file of the same name may be about to be renamed for removal.
        if log.renaming > 0 || log.stale_indexes.contains(&base) {
            return;
        }
        let path = log.path(base, "index");
        let Some(segment) = log.segment_mut(base) else {
            return;
        };
        let IndexState::Ready(builder) = &segment.index else {
            return;
        };
        let index = builder.index();
        let mut bytes: Vec<u8> = (from..to)
            .filter_map(|block| index.encode_block(block))
            .flatten()
            .collect();
        if seal {
            bytes.extend(index.encode_seal());
        }
        segment.index_blocks = index.full_blocks().min(to);
        segment.index_sealed = seal;
        self.small.write(
            no,
            kind,
            FileClass::Index,
            path,
            (from * BLOCK) as u64,
            &bytes,
            seal,
            self.ops,
            out,
        );
    }

    /// Writes the leader epoch checkpoint file if the epochs have changed.
    pub(crate) fn write_epochs(&mut self, no: LogNo, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        if !log.epochs_dirty || log.dir != DirState::Made {
            return;
        }
        let bytes = encode_checkpoint(log.id, log.epochs.iter());
        let path = format!("{}/{CHECKPOINT_NAME}", log.dir());
        if self.small.is_writing(no, SmallKind::Epochs) {
            return;
        }
        if let Some(log) = self.log_mut(no) {
            log.epochs_dirty = false;
        }
        self.small.write(
            no,
            SmallKind::Epochs,
            FileClass::Epochs,
            path,
            0,
            &bytes,
            true,
            self.ops,
            out,
        );
    }
}
