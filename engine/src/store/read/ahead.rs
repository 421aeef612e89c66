//! Read-ahead: direct I/O has none, so a sequential reader would leave the device idle between its fetches.

use std::collections::VecDeque;
use std::ops::Range;

use crate::io::buf::BufSlice;
use crate::types::LogNo;
use crate::types::Offset;

/// With more readers than this, the device is busy without read-ahead.
const MAX_STREAMS: usize = 64;
/// Reads that a lone stream stays ahead of its reader. With several streams, each gets one.
const DEPTH: usize = 3;

/// Verified batches that no reader has requested yet.
#[derive(Debug)]
struct Window {
    log: LogNo,
    offsets: Range<Offset>,
    bytes: BufSlice,
}

#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    /// Where recent reads from disk ended.
    streams: VecDeque<(LogNo, Offset)>,
    windows: VecDeque<Window>,
}

impl ReadAhead {
    fn window(&self, log: LogNo, offset: Offset) -> Option<&Window> {
        self.windows
            .iter()
            .find(|window| window.log == log && window.offsets.contains(&offset))
    }

    pub(super) fn get(&self, log: LogNo, offset: Offset) -> Option<&BufSlice> {
        self.window(log, offset).map(|window| &window.bytes)
    }

    /// Records the offsets that a reader got. Returns whether they continue one of the last `streams` reads.
    pub(super) fn served(&mut self, log: LogNo, offsets: Range<Offset>, streams: usize) -> bool {
        self.windows
            .retain(|window| (window.log, window.offsets.end) != (log, offsets.end));
        let known = self
            .streams
            .iter()
            .position(|stream| *stream == (log, offsets.start));
        known.and_then(|at| self.streams.remove(at));
        self.streams.truncate(streams.clamp(1, MAX_STREAMS) - 1);
        self.streams.push_front((log, offsets.end));
        known.is_some()
    }

    /// Returns the next offset to read ahead in a log, or `None` if enough is buffered.
    pub(super) fn wanted(&self, log: LogNo) -> Option<Offset> {
        let (_, position) = self.streams.iter().find(|stream| stream.0 == log)?;
        let chain = std::iter::successors(Some(*position), |at| Some(self.window(log, *at)?.offsets.end));
        chain
            .enumerate()
            .last()
            .filter(|(ready, _)| *ready == 0 || self.windows.len() < DEPTH)
            .map(|(_, end)| end)
    }

    /// Buffers a window. Returns whether it fit into `budget` without an eviction.
    pub(super) fn keep(
        &mut self,
        log: LogNo,
        offsets: Range<Offset>,
        bytes: BufSlice,
        budget: usize,
    ) -> bool {
        self.windows.push_back(Window { log, offsets, bytes });
        let count = self.windows.len();
        while self.windows.len() > MAX_STREAMS + DEPTH
            || self
                .windows
                .iter()
                .map(|window| window.bytes.len())
                .sum::<usize>()
                > budget
        {
            self.windows.pop_front();
        }
        self.windows.len() == count
    }

    /// Discards a log's read-ahead because its records changed.
    pub(super) fn forget(&mut self, log: LogNo) {
        self.windows.retain(|window| window.log != log);
        self.streams.retain(|stream| stream.0 != log);
    }
}
