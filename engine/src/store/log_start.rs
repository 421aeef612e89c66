//! Raising the log start, for retention or a command. Its record is durable before a file is set aside.

use crate::canary::Canary;
use crate::error::CommandError;
use crate::formats::remote_span::RemoteSpan;
use crate::journal::RedoRecord;
use crate::journal::commit::Effect;
use crate::partition::log::Log;
use crate::partition::segment::{FileState, SegmentState};
use crate::store::erasure::last_copied_ms;
use crate::store::writeback::Usage;
use crate::store::{Outbox, Store, StoreEvent};
use crate::types::{LogNo, Now, Offset, PartitionId};

impl Store {
    /// Says whether a partition is tiered, and in which generation. Like the settings, that is not persisted.
    pub fn set_tiered(&mut self, partition: PartitionId, generation: Option<u32>) {
        if let Some(log) = self.find_no(partition).and_then(|no| self.log_mut(no)) {
            log.tiering.generation = generation;
        }
    }

    /// `None` unless the partition is tiered.
    #[must_use]
    pub fn remote_span(&self, partition: PartitionId) -> Option<RemoteSpan> {
        self.log(self.find_no(partition)?)?.tiering.span()
    }

    /// Journals a span. It is durable once a later command on the partition is, such as [`Store::set_log_start`].
    ///
    /// # Errors
    /// If the partition accepts no commands now.
    pub fn set_remote_span(
        &mut self,
        now: Now,
        partition: PartitionId,
        span: RemoteSpan,
    ) -> Result<(), CommandError> {
        let no = self.command_target(partition)?;
        if self.remote_span(partition) != Some(span) {
            self.check_command_room()?;
            self.record_span(now, no, span);
        }
        Ok(())
    }

    fn record_span(&mut self, now: Now, no: LogNo, span: RemoteSpan) {
        let Some(log) = self.log_mut(no) else { return };
        log.tiering.recorded = Some(Box::new(span));
        let record = RedoRecord::RemoteSpan {
            partition: log.id,
            span,
        };
        self.journal(now, no, record, Effect::None);
    }

    /// Retention deletes the earlier records in the bucket too.
    pub(crate) fn expire_below(&mut self, now: Now, no: LogNo, start: Offset) {
        if let Some(mut span) = self
            .log(no)
            .and_then(|log| log.tiering.span())
            .filter(|_| !Canary::RetentionLeavesGap.is_on())
        {
            span.delete_below(start);
            self.record_span(now, no, span);
        }
        self.raise_log_start(now, no, start, None);
    }

    /// Raises the log start in memory and in the journal; files follow when the record is durable.
    pub(crate) fn raise_log_start(&mut self, now: Now, no: LogNo, start: Offset, token: Option<u64>) {
        let Some(log) = self.log_mut(no) else { return };
        log.raise_start(start);
        let record = RedoRecord::LogStart {
            partition: log.id,
            offset: start,
        };
        self.journal(
            now,
            no,
            record,
            Effect::LogStart {
                log: no,
                start,
                token,
            },
        );
    }

    pub(crate) fn log_start_durable(
        &mut self,
        now: Now,
        no: LogNo,
        start: Offset,
        token: Option<u64>,
        out: &mut Outbox,
    ) {
        let Some(log) = self.log_mut(no) else { return };
        // A later raise may be in flight, and a truncation may have happened in between.
        let before = log.durable_start;
        log.durable_start = before.max(start.min(log.log_start));
        let (partition, start) = (log.id, log.durable_start);
        if before < start {
            let copied_ms = last_copied_ms(log, start);
            self.note_deleted(now, copied_ms);
        }
        out.events.push(StoreEvent::LogStart { partition, start });
        if let Some(token) = token {
            out.events.push(StoreEvent::Done {
                token,
                partition,
                result: Ok(()),
            });
        }
        self.set_aside_below(now, no, out);
    }

    /// Sets aside the files that lie entirely below the durable log start.
    pub(crate) fn set_aside_below(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        while self.log(no).is_some_and(|log| !log.diverged.is_empty())
            && !self.small.is_writing_any(no)
            && let Some(path) = self.log_mut(no).and_then(Log::take_expired_diverged)
        {
            self.files().set_aside(no, path, false, None, out);
        }
        loop {
            let Some(log) = self.log_mut(no) else { return };
            let start = log.durable_start;
            let gone = log.segments.len() > 1
                && log.compaction.swapping.is_none()
                && log.segments.front().is_some_and(|s| {
                    s.next <= start
                        && s.state() == SegmentState::Sealed
                        && s.in_flight.is_empty()
                        && s.file != FileState::Opening
                        && s.readers == 0
                        && !s.is_loading()
                });
            if !gone {
                return;
            }
            let Some(segment) = log.segments.pop_front() else {
                return;
            };
            log.oldest = segment.next;
            // Snapshots have held its last block for as long as it was the active segment.
            if log.log_end() == segment.next {
                self.note_deleted(now, None);
            }
            self.write_back.remove(Usage::memory(segment.tail.memory()));
            self.replan_reads(now, no, out);
            if let FileState::Open(file) = segment.file {
                self.files().close_file(file, out);
            }
            self.files().rename_segment(no, segment.file_name(), true, out);
        }
    }
}
