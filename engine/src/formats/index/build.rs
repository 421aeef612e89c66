//! Builds a segment's index as batches are appended, or rebuilds it from the segment's bytes.

use thiserror::Error;

use super::{Entry, INTERVAL_BYTES, Seal, SegmentIndex, SegmentKey};
use crate::formats::batch::{self, BatchError, BatchHeader, HEADER_BYTES};
use crate::formats::crc::LabelCrc;
use crate::formats::epochs::EpochTable;
use crate::types::{LeaderEpoch, Offset, Pos};

/// The interval that is not closed yet.
#[derive(Debug, Clone)]
struct Open {
    pos: Pos,
    first: Offset,
    epoch: LeaderEpoch,
    max_timestamp: i64,
    max_timestamp_base: Offset,
    crc: u32,
}

impl Open {
    fn new(key: SegmentKey, first: &BatchHeader, pos: Pos, epoch: LeaderEpoch) -> Open {
        Open {
            pos,
            first: first.base_offset,
            epoch,
            max_timestamp: first.max_timestamp,
            max_timestamp_base: first.base_offset,
            crc: key.hasher(pos).finalize(),
        }
    }
}

/// Where recent reads began and ended: offsets, each with the position of the batch that holds it or will.
#[derive(Debug, Clone, Default)]
struct Bookmarks {
    marks: [(Offset, Pos); 8],
    newest: usize,
}

/// A [`SegmentIndex`] that grows, and the interval at its end that is still open.
///
/// Invariant: `end` and `next` continue the closed intervals and the open one; there is an open interval exactly when
/// they lie beyond the closed ones.
#[derive(Debug, Clone)]
pub struct IndexBuilder {
    index: SegmentIndex,
    open: Option<Open>,
    end: Pos,
    next: Offset,
    max_timestamp: i64,
    /// Some interval lacks a timestamp, because it is a hole or its producer set none.
    untimed: bool,
    /// A walk goes no further than this offset.
    limit: Option<Offset>,
    /// They save readers the walk through an interval. Whatever moves a batch replaces the builder, and so drops them.
    bookmarks: Option<Box<Bookmarks>>,
}

impl IndexBuilder {
    /// For a new segment.
    #[must_use]
    pub fn new(key: SegmentKey) -> IndexBuilder {
        IndexBuilder::resume(SegmentIndex::new(key))
    }

    /// Continues where the intervals of `index` end; [`walk`] the bytes from there to the segment's end.
    #[must_use]
    pub(crate) fn resume(index: SegmentIndex) -> IndexBuilder {
        IndexBuilder {
            end: index.end(),
            next: index.next_offset(),
            max_timestamp: index.seal().max_timestamp,
            untimed: index.entries.iter().any(|entry| entry.max_timestamp < 0),
            index,
            open: None,
            limit: None,
            bookmarks: None,
        }
    }

    /// Sets the segment's known end offset. A batch beyond it stops a [`walk`] even if it is valid, because it may be
    /// left over from before a truncation.
    pub(crate) fn set_limit(&mut self, next: Offset) {
        self.limit = Some(next);
    }

    /// Adds the batch at `pos`, which begins with `head` as stored and has a good CRC-32C. Returns how many intervals closed (the last
    /// ones of [`IndexBuilder::index`]): none, one, or two when the epoch changed and the batch is large.
    ///
    /// # Panics
    /// When the batch does not continue the segment (position, offset, epoch) or does not fit it
    /// ([`SegmentKey::fits`]): the caller's log is then wrong already.
    pub(crate) fn add_batch(&mut self, header: &BatchHeader, pos: Pos, head: &[u8]) -> usize {
        let closed_before = self.index.len();
        self.add_labeled(header, pos, LabelCrc::of(head));
        self.index.len() - closed_before
    }

    /// [`IndexBuilder::add_batch`] for a caller that has the label's CRC.
    #[inline(always)]
    pub(crate) fn add_labeled(&mut self, header: &BatchHeader, pos: Pos, label: LabelCrc) {
        let epoch = header
            .leader_epoch
            .expect("a batch is stamped before it is appended");
        assert_eq!(
            (pos, header.base_offset),
            (self.end, self.next),
            "the batch does not continue the segment"
        );
        assert!(
            self.last_epoch().is_none_or(|last| epoch >= last),
            "the epoch falls"
        );
        let end = pos.plus(header.size as u64);
        assert!(
            self.index.key().fits(end, header.next_offset()),
            "the segment had to roll"
        );

        if self.open.as_ref().is_some_and(|open| open.epoch != epoch) {
            self.close();
        }
        let open = match &mut self.open {
            Some(open) => open,
            none => none.insert(Open::new(self.index.key(), header, pos, epoch)),
        };
        open.crc = label.after(open.crc);
        if header.max_timestamp > open.max_timestamp {
            open.max_timestamp = header.max_timestamp;
            open.max_timestamp_base = header.base_offset;
        }
        let full = end.0 - open.pos.0 >= INTERVAL_BYTES;
        self.max_timestamp = self.max_timestamp.max(header.max_timestamp);
        self.untimed |= header.max_timestamp < 0;
        (self.end, self.next) = (end, header.next_offset());
        if full {
            self.close();
        }
    }

    /// Adds lost bytes up to `end` and `next` as a hole: an interval without batches, which always fails verification.
    /// Later batches can still be found, and a read of the hole reports damage. `max_timestamp` is its largest
    /// timestamp, or -1 if unknown. Returns `false` and adds nothing if the range is not a valid interval.
    pub fn add_hole(&mut self, end: Pos, next: Offset, max_timestamp: i64) -> bool {
        self.close();
        let (pos, first) = (self.end, self.next);
        let base = self.index.key().base.0;
        let (Some(len), Some(count)) = (end.0.checked_sub(pos.0), next.0.checked_sub(first.0)) else {
            return false;
        };
        let narrow = |n: u64| u32::try_from(n).ok();
        let (Some(len), Some(count), Some(at), Some(relative)) =
            (narrow(len), narrow(count), narrow(pos.0), narrow(first.0 - base))
        else {
            return false;
        };
        let entry = Entry {
            first: relative,
            count,
            pos: at,
            len,
            crc: self.index.key().hasher(pos).finalize(),
            epoch: self.last_epoch().unwrap_or_default().0,
            max_timestamp,
            max_timestamp_base: relative,
        };
        let added = self.index.push(entry);
        if added {
            self.max_timestamp = self.max_timestamp.max(max_timestamp);
            self.untimed |= max_timestamp < 0;
            (self.end, self.next) = (end, next);
        }
        added
    }

    /// Closes the open interval, if there is one: before a seal, when its last bytes are final.
    pub(crate) fn close(&mut self) {
        let Some(open) = self.open.take() else { return };
        let base = self.index.key().base.0;
        // add_batch demanded SegmentKey::fits, so every difference is below 2^32.
        let entry = Entry {
            first: (open.first.0 - base) as u32,
            count: (self.next.0 - open.first.0) as u32,
            pos: open.pos.0 as u32,
            len: (self.end.0 - open.pos.0) as u32,
            crc: open.crc,
            epoch: open.epoch.0,
            max_timestamp: open.max_timestamp,
            max_timestamp_base: (open.max_timestamp_base.0 - base) as u32,
        };
        let continues = self.index.push(entry);
        assert!(continues, "an interval does not continue the index");
    }

    /// Closes the open interval and returns index and summary of the whole segment.
    #[must_use]
    pub fn seal(mut self) -> (SegmentIndex, Seal) {
        self.close();
        let seal = self.index.seal();
        (self.index, seal)
    }

    /// The closed intervals.
    #[must_use]
    pub(crate) fn index(&self) -> &SegmentIndex {
        &self.index
    }

    /// The closed intervals, without the open one; for use with [`SegmentIndex::truncate`].
    #[must_use]
    pub(crate) fn into_index(self) -> SegmentIndex {
        self.index
    }

    /// The segment.
    #[must_use]
    pub fn key(&self) -> SegmentKey {
        self.index.key()
    }

    /// Where the segment ends.
    #[must_use]
    pub fn end(&self) -> Pos {
        self.end
    }

    /// Offset after the segment's last record.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.next
    }

    /// Position and offset where the open interval starts; the segment's end when none is open.
    #[must_use]
    pub(crate) fn open_start(&self) -> (Pos, Offset) {
        self.open
            .as_ref()
            .map_or((self.end, self.next), |open| (open.pos, open.first))
    }

    /// Remembers that the batch with `offset` begins at `pos`, in place of the oldest bookmark.
    #[inline]
    pub(crate) fn bookmark(&mut self, offset: Offset, pos: Pos) {
        let Bookmarks { marks, newest } = &mut **self.bookmarks.get_or_insert_default();
        if marks[*newest].0 != offset {
            *newest = (*newest + 1) % marks.len();
            marks[*newest] = (offset, pos);
        }
    }

    /// The last known position of a batch that begins at or before `offset`.
    pub(crate) fn bookmark_for(&self, offset: Offset) -> Pos {
        self.bookmarks.as_ref().map_or(Pos(0), |it| {
            let before = it.marks.iter().filter(|(at, _)| *at <= offset);
            before.fold(Pos(0), |last, (_, pos)| last.max(*pos))
        })
    }

    /// Largest timestamp in the segment, -1 for none.
    #[must_use]
    pub(crate) fn max_timestamp(&self) -> i64 {
        self.max_timestamp
    }

    /// The largest timestamp of the intervals that reach beyond `offset`, -1 for none.
    pub(crate) fn max_timestamp_from(&self, offset: Offset) -> i64 {
        let closed = self.index.iter().filter(|interval| interval.next > offset);
        let open = self.open.as_ref().map_or(-1, |open| open.max_timestamp);
        closed.fold(open, |max, interval| max.max(interval.max_timestamp))
    }

    /// Whether some interval lacks a timestamp, so that the largest timestamp is unreliable.
    #[must_use]
    pub(crate) fn is_untimed(&self) -> bool {
        self.untimed
    }

    /// Leader epoch of the last batch.
    #[must_use]
    pub(crate) fn last_epoch(&self) -> Option<LeaderEpoch> {
        let open = self.open.as_ref().map(|open| open.epoch);
        open.or_else(|| self.index.entries.last().map(|entry| LeaderEpoch(entry.epoch)))
    }
}

/// Why bytes do not continue a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum WalkFault {
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("base offset {found} does not continue at {expected}")]
    Offset { expected: Offset, found: Offset },
    #[error("the batch carries no leader epoch")]
    NoEpoch,
    #[error("leader epoch {found} falls below {last}")]
    EpochFalls { last: LeaderEpoch, found: LeaderEpoch },
    #[error("leader epoch {found} is not the epoch table's at this offset")]
    EpochTable { found: LeaderEpoch },
    #[error("the batch goes beyond what a segment can hold")]
    BeyondSegment,
}

/// Why a [`walk`] stopped. The builder holds all batches before that point, which is its `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WalkStop {
    /// All bytes were complete, valid batches.
    End,
    /// The last batch is incomplete: at least `needed` bytes from the builder's `end` on are required.
    Incomplete { needed: usize },
    /// The next bytes do not continue the segment.
    Fault(WalkFault),
}

/// Scans `bytes`, which start at the builder's `end`, and indexes batches up to the first incomplete or invalid one. A
/// valid batch has a matching CRC-32C, the next offset, and an epoch that does not decrease and that `table`, if given,
/// allows. The bytes never override the table. After [`WalkStop::Incomplete`], call this again with more bytes.
pub fn walk(builder: &mut IndexBuilder, bytes: &[u8], table: Option<&EpochTable>) -> WalkStop {
    let mut rest = bytes;
    while !rest.is_empty() {
        if rest.len() < HEADER_BYTES {
            return WalkStop::Incomplete { needed: HEADER_BYTES };
        }
        let checked = batch::parse_head(rest)
            .map_err(WalkFault::from)
            .and_then(|header| check_head(builder, &header, table).map(|()| header));
        let header = match checked {
            Ok(header) => header,
            Err(fault) => return WalkStop::Fault(fault),
        };
        let Some((batch, after)) = rest.split_at_checked(header.size) else {
            return WalkStop::Incomplete { needed: header.size };
        };
        if let Err(error) = batch::check_crc(batch, header.crc) {
            return WalkStop::Fault(error.into());
        }
        builder.add_batch(&header, builder.end(), batch);
        rest = after;
    }
    WalkStop::End
}

fn check_head(
    builder: &IndexBuilder,
    header: &BatchHeader,
    table: Option<&EpochTable>,
) -> Result<(), WalkFault> {
    let (expected, found) = (builder.next_offset(), header.base_offset);
    if expected != found {
        return Err(WalkFault::Offset { expected, found });
    }
    let epoch = header.leader_epoch.ok_or(WalkFault::NoEpoch)?;
    if let Some(last) = builder.last_epoch().filter(|last| epoch < *last) {
        return Err(WalkFault::EpochFalls { last, found: epoch });
    }
    if table.is_some_and(|table| !table.allows(header.base_offset, header.last_offset(), epoch)) {
        return Err(WalkFault::EpochTable { found: epoch });
    }
    let end = builder.end().plus(header.size as u64);
    let beyond = builder.limit.is_some_and(|limit| header.next_offset() > limit);
    if beyond || !builder.key().fits(end, header.next_offset()) {
        return Err(WalkFault::BeyondSegment);
    }
    Ok(())
}
