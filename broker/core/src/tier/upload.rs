//! Builds an object, and the manifest that adds it.

use std::ops::Range;

use crc32fast::Hasher;
use ringfence_engine::formats::transactions::EndedTransaction;
use ringfence_engine::store::ReadBytes;

use super::manifest::{Chunk, Entry, Index, Manifest, Origin, Trailer};
use super::policy::Policy;
use crate::BufSlice;
use crate::util::pieces::{headers, length};

/// An object that is ready to be stored.
#[derive(Debug)]
pub(super) struct Staged {
    pub(super) entry: Entry,
    pub(super) pieces: Vec<BufSlice>,
    pub(super) crc: u32,
    pub(super) manifest: Manifest,
}

impl Staged {
    /// Completes the records in `upload` with their index, and puts the entry in the place of those `replaced`.
    fn new(mut upload: Upload, mut entry: Entry, index: &Index, replaced: Range<usize>) -> Staged {
        let index = serde_json::to_vec(index).expect("it has no maps");
        (entry.index_bytes, entry.index_crc) = (index.len() as u64, crc32fast::hash(&index));
        upload.crc.update(&index);
        upload.pieces.push(BufSlice::copy_of(&index));
        upload.manifest.entries.splice(replaced, [entry]);
        debug_assert!(upload.manifest.entries.is_sorted_by(|a, b| a.next == b.first));
        Staged {
            entry,
            pieces: upload.pieces,
            crc: upload.crc.finalize(),
            manifest: upload.manifest,
        }
    }

    pub(super) fn page(manifest: &Manifest, moved: Range<usize>, number: u64) -> Staged {
        let entries = &manifest.entries[moved.clone()];
        let page = entries[1..].iter().fold(
            Entry {
                level: entries[0].level + 1,
                number,
                ..entries[0]
            },
            |page, it| Entry {
                next: it.next,
                bytes: page.bytes + it.bytes,
                max_timestamp: page.max_timestamp.max(it.max_timestamp),
                time: page.time.max(it.time),
                ..page
            },
        );
        Staged::new(
            Upload::after(manifest),
            page,
            &Index::Page(entries.to_vec()),
            moved,
        )
    }
}

/// The records of the next object, as far as they are read.
#[derive(Debug)]
pub(super) struct Upload {
    manifest: Manifest,
    pieces: Vec<BufSlice>,
    chunks: Vec<Chunk>,
    crc: Hasher,
}

impl Upload {
    pub(super) fn after(manifest: &Manifest) -> Upload {
        Upload {
            manifest: manifest.clone(),
            pieces: Vec::new(),
            chunks: Vec::new(),
            crc: Hasher::new(),
        }
    }

    pub(super) fn offsets(&self) -> Range<u64> {
        self.manifest.end()..self.chunks.last().map_or(self.manifest.end(), |last| last.next)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.chunks.last().map_or(0, |last| last.position + last.bytes)
    }

    pub(super) fn push(&mut self, read: &ReadBytes, chunk_bytes: u64) {
        let bytes = length(&read.batches) as u64;
        if self
            .chunks
            .last()
            .is_none_or(|last| last.bytes + bytes > chunk_bytes)
        {
            self.chunks.push(Chunk {
                position: self.bytes(),
                max_timestamp: -1,
                ..Chunk::default()
            });
        }
        let chunk = self.chunks.last_mut().expect("it has one now");
        for header in headers(&read.batches) {
            chunk.max_timestamp = chunk.max_timestamp.max(header.max_timestamp);
            let last = self.manifest.epochs.last().map(|(epoch, _)| *epoch);
            let epoch = header.leader_epoch.filter(|it| Some(it.0) > last);
            self.manifest
                .epochs
                .extend(epoch.map(|it| (it.0, header.base_offset.0)));
        }
        // A copy, because a slice could keep a much larger buffer of the store from being freed while the bucket stalls.
        let mut copy = ringfence_engine::io::buf::AppendBuf::with_capacity(bytes as usize);
        read.batches.iter().for_each(|piece| copy.append(piece));
        let (copy, mut own, mut crc) = (copy.freeze(), Hasher::new(), Hasher::new_with_initial(chunk.crc));
        own.update(&copy);
        crc.combine(&own);
        self.crc.combine(&own);
        (chunk.next, chunk.bytes, chunk.crc) = (read.next.0, chunk.bytes + bytes, crc.finalize());
        self.pieces.push(copy);
    }

    pub(super) fn finish(
        mut self,
        number: u64,
        now_ms: i64,
        policy: &Policy,
        aborted: impl Iterator<Item = EndedTransaction>,
    ) -> Staged {
        let mut trailer = Trailer {
            chunks: std::mem::take(&mut self.chunks),
            aborted: aborted
                .map(|it| (it.producer_id, it.first.0, it.marker.0))
                .collect(),
            origin: None,
        };
        let origin = Origin {
            start: self.manifest.start,
            is_start_inherited: policy.span.is_start_inherited,
            uploaded_ms: now_ms,
            crc: 0,
        };
        trailer.origin = Some(Origin {
            crc: trailer.checksum(origin),
            ..origin
        });
        let mut entry = trailer.entry((self.manifest.end(), number), now_ms);
        entry.position = self.manifest.end_position();
        if policy.ages_from_upload {
            entry.time = now_ms;
        }
        (self.manifest.uploaded_ms, self.manifest.deleted_below) = (Some(now_ms), None);
        let count = self.manifest.entries.len();
        Staged::new(self, entry, &Index::Trailer(trailer), count..count)
    }
}
