//! A tiered partition's whole log, as its clients see it. The bucket is asked only for what the replica does not remember.

use std::ops::Range;

use ringfence_engine::formats::remote_span::RemoteSpan;
use ringfence_protocol::native::{TIMESTAMP_EARLIEST, TIMESTAMP_LATEST, TIMESTAMP_NEWEST};

use super::cache::Miss;
use super::reader::{Caches, Reader};
use super::remote_log::RemoteLog;
use crate::{Now, Offset};

/// Kafka's special timestamps in ListOffsets.
pub const EARLIEST_LOCAL: i64 = -4;
pub const LATEST_TIERED: i64 = -5;
pub const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// What is known of the bucket. Only a log from 0.4.0, or one that has just been tiered, needs its manifest for that.
pub(super) fn known_span(
    log: Option<&RemoteLog>,
    span: RemoteSpan,
    local_start: Offset,
) -> Result<RemoteSpan, Miss> {
    match log.ok_or(Miss::Failed).and_then(RemoteLog::accepted) {
        Ok(manifest) => Ok(manifest.span(span)),
        Err(miss) if span.end == Offset(0) && span.start < local_start => Err(miss),
        Err(_) => Ok(span),
    }
}

pub(crate) struct History<'a> {
    pub(super) now: Now,
    pub(super) log: Option<&'a RemoteLog>,
    pub(super) caches: &'a mut Caches,
    pub(super) span: Result<RemoteSpan, Miss>,
    pub(super) local_start: Offset,
}

impl History<'_> {
    fn reader(&mut self) -> Result<Reader<'_>, Miss> {
        self.log.ok_or(Miss::Failed)?.reader(self.now, self.caches)
    }

    /// The offsets that are only in the bucket, unless all of their records are older than `timestamp`.
    fn candidates(&self, timestamp: i64) -> Result<Option<Range<Offset>>, Miss> {
        let span = self.span?;
        let are_older = self.local_start <= span.end && span.newest_ms < timestamp;
        Ok(Some(span.start..self.local_start).filter(|it| !it.is_empty() && !are_older))
    }

    /// The offset and timestamp for ListOffsets, or `None` if the local log decides.
    pub(crate) fn look_up(&mut self, timestamp: i64) -> Result<Option<(Offset, i64)>, Miss> {
        let end = self.span.map(|it| (it.start < it.end).then_some(it.end));
        let offset = match timestamp {
            TIMESTAMP_LATEST | EARLIEST_LOCAL | TIMESTAMP_NEWEST => None,
            LATEST_TIERED => end?.map(|it| Offset(it.0 - 1)),
            EARLIEST_PENDING_UPLOAD => end?,
            TIMESTAMP_EARLIEST => Some(self.span?.start.min(self.local_start)),
            _ => {
                return self
                    .candidates(timestamp)?
                    .map_or(Ok(None), |it| self.reader()?.find_time(timestamp, it));
            }
        };
        Ok(offset.map(|offset| (offset, -1)))
    }

    /// The largest timestamp in the bucket, unless the local log has a larger one.
    pub(crate) fn max_timestamp(&mut self, local: Option<i64>) -> Result<Option<i64>, Miss> {
        let least = local.unwrap_or(0).max(0);
        let Some(offsets) = self.candidates(least)? else {
            return Ok(None);
        };
        Ok(Some(self.reader()?.max_timestamp(offsets)?).filter(|it| *it >= least))
    }
}
