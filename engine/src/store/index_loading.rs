//! Issues the I/O of [index loads](crate::partition::index_load), and what their [cache](super::index_cache) asks for.

use crate::io::scheduler::IoClass;
use crate::io::{DiskError, Done};
use crate::partition::index_load::{IndexLoader, Next, gap_after};
use crate::partition::segment::{IndexState, SegmentState};
use crate::store::index_cache::Need;
use crate::store::small_files::SmallKind;
use crate::store::{Outbox, Pending, Store};
use crate::types::{LogNo, Now, Offset};

/// The entries of the cache that are examined at once.
const SWEEP: usize = 64;

impl Store {
    /// Handles the completion of a load's operation. The reader that waits for the index often wants the very bytes of its scan.
    pub(crate) fn index_load_step(
        &mut self,
        now: Now,
        no: LogNo,
        base: Offset,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let index = self.log(no).and_then(|log| log.segment(base)).map(|it| &it.index);
        if let (Some(IndexState::Loading(load)), Ok(Done::Read(bytes))) = (index, &result)
            && let Some(from) = load.scans_from()
        {
            self.reads.offer(Some(((no, base, from), bytes.clone())));
        }
        self.drive_index_load(now, no, base, out, |loader| loader.on_completion(now, result));
        self.reads.offer(None);
    }

    /// Passes an event to the segment's index load, if it has one, and serves the load until it waits or ends.
    pub(crate) fn drive_index_load(
        &mut self,
        now: Now,
        no: LogNo,
        base: Offset,
        out: &mut Outbox,
        event: impl FnOnce(&mut IndexLoader<'_>) -> Next,
    ) {
        let mut next = self.with_loader(no, base, event);
        loop {
            next = match next {
                Next::Wait | Next::Abandoned => return,
                Next::Read(op) => {
                    return self.schedule(IoClass::Read, Pending::IndexLoad { log: no, base }, op, out);
                }
                Next::OpenSegment => return self.files().open_segment(no, base, false, out),
                Next::Release { file, is_open } => {
                    if is_open {
                        self.files().close_file(file, out);
                    } else {
                        self.ops.files.release(file);
                    }
                    self.with_loader(no, base, |loader| loader.scan())
                }
                Next::Damaged(damage) => {
                    let end = damage.bytes.end;
                    self.note_damage(now, no, damage);
                    self.with_loader(no, base, |loader| loader.on_damage_noted(end))
                }
                Next::Failed(unread, error) => {
                    if let DiskError::Io(_) = error {
                        self.note_unreadable(now, no, unread, out);
                    }
                    return self.resume_reads(now, no, base, Some(error), out);
                }
                Next::Summarized(file) => {
                    self.files().close_file(file, out);
                    return self.resume_reads(now, no, base, None, out);
                }
                Next::Loaded => break,
            };
        }
        let segment = self.log(no).and_then(|log| log.segment(base));
        if segment.is_some_and(|segment| segment.state() == SegmentState::Sealed) {
            self.files().write_seal(no, base, out);
        }
        self.indexes.measure(&self.logs, (no, base));
        if let Some(gap) = self.log(no).and_then(|log| gap_after(log, base)) {
            self.note_damage(now, no, gap);
        }
        self.resume_reads(now, no, base, None, out);
    }

    #[cold]
    pub(super) fn pump_indexes(&mut self, now: Now, out: &mut Outbox) {
        while let Some((no, base)) = self.indexes.next_load(&self.logs) {
            self.resume_reads(now, no, base, None, out);
        }
        for _ in 0..SWEEP {
            if self.indexes.is_over_budget() {
                self.sweep_index(out);
            }
        }
    }

    /// Lets the cache notice deleted segments.
    pub(super) fn sweep_indexes(&mut self, out: &mut Outbox) {
        (0..SWEEP).for_each(|_| self.sweep_index(out));
    }

    fn sweep_index(&mut self, out: &mut Outbox) {
        let is_pinned = |(no, segment)| {
            self.reads.is_searching_epochs(no) || self.small.is_writing(no, SmallKind::Index { segment })
        };
        match self.indexes.sweep(&mut self.logs, is_pinned) {
            Some(Need::Seal((no, base))) => self.files().write_seal(no, base, out),
            Some(Need::Roll(no)) => {
                _ = self
                    .log(no)
                    .map(|log| log.id)
                    .and_then(|id| self.begin_segment(id, out));
            }
            None => {}
        }
    }

    /// The memory of the indexes that count against their budget.
    #[doc(hidden)]
    #[must_use]
    pub fn index_bytes(&self) -> u64 {
        self.indexes.bytes()
    }

    fn with_loader(
        &mut self,
        no: LogNo,
        base: Offset,
        step: impl FnOnce(&mut IndexLoader<'_>) -> Next,
    ) -> Next {
        let log = self
            .logs
            .get_mut(no.0 as usize)
            .and_then(|log| log.as_deref_mut());
        log.and_then(|log| IndexLoader::run(log, base, &mut self.stats.read_bytes, step))
            .unwrap_or(Next::Wait)
    }
}
