//! Finds records in the bucket, by offset and by time. A lookup that misses the cache starts over when its download has ended.

use std::ops::Range;
use std::sync::Arc;

use ringfence_engine::formats::batch::{self, BatchHeader};
use ringfence_engine::formats::transactions::EndedTransaction;
use ringfence_engine::store::ReadBytes;

use super::bucket::Prefix;
use super::cache::{Cache, Location, Miss};
use super::manifest::{Chunk, Entry, Index, Manifest};
use crate::{BufSlice, Now, Offset};

/// Chunks ahead of a reader. Together they hide the bucket's latency.
const READ_AHEAD: usize = 24;
const SMALL_OBJECT_BYTES: u64 = 1 << 20;
/// A search by time decompresses no more of one batch.
const MAX_SEARCHED_BYTES: usize = 16 << 20;

#[derive(Debug)]
pub(super) struct Caches {
    pub(super) indexes: Cache<Arc<Index>>,
    pub(super) chunks: Cache<BufSlice>,
}

#[derive(Debug)]
pub(crate) struct RemoteRead {
    pub(crate) read: ReadBytes,
    pub(crate) aborted: Vec<EndedTransaction>,
}

pub(super) struct Reader<'a> {
    pub(super) now: Now,
    pub(super) prefix: Prefix,
    pub(super) manifest: &'a Manifest,
    pub(super) caches: &'a mut Caches,
}

impl Reader<'_> {
    pub(super) fn index(&mut self, entry: &Entry) -> Result<Arc<Index>, Miss> {
        let at = Location::new(self.prefix, entry, entry.index_range(), entry.index_crc);
        self.caches
            .indexes
            .get(self.now, at)
            .inspect(|_| self.caches.indexes.release(at))
    }

    /// Descends to the first object that ends after `offset`, or to a page that `is_enough`.
    pub(super) fn entry(
        &mut self,
        offset: u64,
        is_enough: impl Fn(&Entry) -> bool,
    ) -> Result<Option<Entry>, Miss> {
        let find = |entries: &[Entry]| entries.iter().find(|it| offset < it.next).copied();
        let mut found = find(&self.manifest.entries);
        while let Some(page) = found.filter(|it| it.level > 0 && !is_enough(it)) {
            let Index::Page(entries) = &*self.index(&page)? else {
                return Err(Miss::Failed);
            };
            found = find(entries);
        }
        Ok(found)
    }

    fn chunk(&mut self, offset: u64) -> Result<(Chunk, Location, Arc<Index>), Miss> {
        let entry = self
            .entry(offset, |_| false)?
            .filter(|it| it.first <= offset)
            .ok_or(Miss::Failed)?;
        let index = self.index(&entry)?;
        let Index::Trailer(trailer) = &*index else {
            return Err(Miss::Failed);
        };
        let chunk = *trailer
            .chunks
            .iter()
            .find(|it| offset < it.next)
            .ok_or(Miss::Failed)?;
        Ok((
            chunk,
            Location::new(
                self.prefix,
                &entry,
                chunk.position..chunk.position + chunk.bytes,
                chunk.crc,
            ),
            index,
        ))
    }

    /// At least one batch, and no more than the rest of its chunk.
    pub(super) fn read(
        &mut self,
        offset: Offset,
        max_bytes: usize,
        local_start: Offset,
    ) -> Result<RemoteRead, Miss> {
        let (chunk, at, index) = self.chunk(offset.0)?;
        let bytes = self.caches.chunks.get(self.now, at)?;
        let (mut range, mut next) = (0..0, offset);
        for (header, _) in batch::batches(&bytes).map_while(Result::ok) {
            if header.next_offset() <= offset {
                range.start += header.size;
            } else if next > offset && (range.len() + header.size > max_bytes || next >= local_start) {
                break;
            }
            (range.end, next) = (range.end + header.size, next.max(header.next_offset()));
        }
        if next.0 == chunk.next {
            self.caches.chunks.release(at);
            self.read_ahead(chunk.next, local_start);
        }
        let Index::Trailer(trailer) = &*index else {
            return Err(Miss::Failed);
        };
        let overlapping = trailer
            .aborted
            .iter()
            .filter(|(_, first, marker)| *first < next.0 && offset.0 <= *marker);
        let aborted = overlapping
            .map(|(producer, first, marker)| {
                EndedTransaction::new(*producer, Offset(*first), Offset(*marker))
            })
            .collect();
        // A small response to a slow client must not keep an evicted chunk in memory.
        let records = if range.len() < bytes.len() / 2 {
            BufSlice::copy_of(&bytes[range])
        } else {
            bytes.slice(range)
        };
        Ok(RemoteRead {
            read: ReadBytes {
                batches: vec![records],
                next,
            },
            aborted,
        })
    }

    fn read_ahead(&mut self, mut offset: u64, local_start: Offset) {
        // The next page is needed before any of its objects can be requested.
        if let Ok(Some(page)) = self.entry(offset, |it| it.level == 1)
            && page.next < local_start.0
        {
            let _ = self.entry(page.next, |_| false);
        }
        for _ in 0..READ_AHEAD {
            match (offset < local_start.0).then(|| self.chunk(offset)) {
                Some(Ok((chunk, at, _))) if self.caches.chunks.prefetch(self.now, at) => offset = chunk.next,
                // The trailers of small objects are downloaded side by side.
                Some(Err(Miss::Pending)) => match self.entry(offset, |_| false) {
                    Ok(Some(entry)) if entry.bytes <= SMALL_OBJECT_BYTES => offset = entry.next,
                    _ => return,
                },
                _ => return,
            }
        }
    }

    /// The largest timestamp of the objects with these offsets, without their records below the start.
    pub(super) fn max_timestamp(&mut self, offsets: Range<Offset>) -> Result<i64, Miss> {
        let (mut from, mut max) = (offsets.start.0, -1);
        while from < offsets.end.0 {
            let entry = self.entry(from, |it| it.first == from)?.ok_or(Miss::Failed)?;
            if entry.first == from {
                (from, max) = (entry.next, max.max(entry.max_timestamp));
                continue;
            }
            let (chunk, at, _) = self.chunk(from)?;
            if from == offsets.start.0 {
                let bytes = self.caches.chunks.get(self.now, at)?;
                self.caches.chunks.release(at);
                let batches = batch::batches(&bytes).map_while(Result::ok);
                max = batches
                    .filter_map(|(header, batch)| newest(&header, batch, offsets.start))
                    .fold(max, i64::max);
            } else {
                max = max.max(chunk.max_timestamp);
            }
            from = chunk.next;
        }
        Ok(max)
    }

    /// The first record at or after `timestamp`, unless the local log is enough to find it.
    pub(super) fn find_time(
        &mut self,
        timestamp: i64,
        offsets: Range<Offset>,
    ) -> Result<Option<(Offset, i64)>, Miss> {
        let mut from = offsets.start.0;
        while from < offsets.end.0 {
            let entry = self
                .entry(from, |it| it.max_timestamp < timestamp)?
                .filter(|it| it.first <= from)
                .ok_or(Miss::Failed)?;
            if entry.max_timestamp < timestamp {
                from = entry.next;
                continue;
            }
            let (chunk, at, _) = self.chunk(from)?;
            if chunk.max_timestamp >= timestamp {
                let bytes = self.caches.chunks.get(self.now, at)?;
                self.caches.chunks.release(at);
                let found = batch::batches(&bytes)
                    .map_while(Result::ok)
                    .find_map(|(header, batch)| search(&header, batch, Offset(from), timestamp));
                if found.is_some() {
                    return Ok(found);
                }
            }
            from = chunk.next;
        }
        Ok(None)
    }
}

fn newest(header: &BatchHeader, bytes: &[u8], from: Offset) -> Option<i64> {
    if header.count == 0 || header.next_offset() <= from {
        return None;
    }
    let plain = (header.base_offset < from)
        .then(|| batch::plain(bytes, MAX_SEARCHED_BYTES).ok())
        .flatten();
    match plain.as_deref().map(batch::records) {
        Some(Ok(records)) => records
            .map_while(Result::ok)
            .filter(|it| it.offset >= from)
            .map(|it| it.timestamp)
            .max(),
        _ => Some(header.max_timestamp),
    }
}

fn search(header: &BatchHeader, bytes: &[u8], from: Offset, timestamp: i64) -> Option<(Offset, i64)> {
    if header.count == 0 || header.max_timestamp < timestamp || header.next_offset() <= from {
        return None;
    }
    let plain = batch::plain(bytes, MAX_SEARCHED_BYTES);
    match plain.as_deref().map(batch::records) {
        Ok(Ok(records)) => records
            .map_while(Result::ok)
            .map(|it| (it.offset, it.timestamp))
            .find(|(offset, time)| *offset >= from && *time >= timestamp),
        // Starting at its first record skips nothing.
        _ => Some((header.base_offset.max(from), header.max_timestamp)),
    }
}
