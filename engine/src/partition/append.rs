//! Checks whether a batch continues a log, and adds it in memory.

use crate::canary::Canary;
use crate::clock::WallTime;
use crate::error::AppendError;
use crate::formats::batch::{BatchHeader, HEADER_BYTES, TimestampType};
use crate::formats::crc::LabelCrc;
use crate::formats::producers::{Producer, Verdict, next_sequence};
use crate::io::buf::BufSlice;
use crate::journal::PlacedBatch;
use crate::partition::log::Log;
use crate::partition::requests::Appended;
use crate::types::Offset;

/// A batch that was added to a tail.
pub(crate) struct Pushed {
    pub(crate) batch: PlacedBatch,
    /// Its bytes, unless it needed a new chunk.
    pub(crate) view: Option<BufSlice>,
    /// By how many bytes the tail's memory has grown.
    pub(crate) memory: u64,
    /// The allocated bytes of the segment after it.
    pub(crate) unused: u64,
}

impl Log {
    /// Checks that a replicated batch starts at the log end. The leader has already checked its producer sequence.
    #[inline]
    pub(crate) fn check_continued_by(&self, header: &BatchHeader) -> Result<(), AppendError> {
        let (base, log_end) = (header.base_offset, self.log_end());
        if base == log_end { Ok(()) } else { Err(AppendError::NotNext { base, log_end }) }
    }

    /// Checks a producer's sequence. Returns the original's offsets for a duplicate.
    #[inline]
    pub(crate) fn check_sequence(
        &self,
        header: &BatchHeader,
        begins_anywhere: bool,
    ) -> Result<Option<Appended>, AppendError> {
        let (producer_id, found) = (header.producer_id, header.base_sequence);
        let unknown = |full: bool| {
            if begins_anywhere && !full {
                Ok(None)
            } else {
                Err(AppendError::UnknownProducer {
                    producer_id,
                    found,
                    full,
                })
            }
        };
        match self.producers.check(header) {
            Verdict::Append => Ok(None),
            Verdict::Duplicate { base, .. }
                if self.given_up_at(base).is_some() && !Canary::GivenUpBatchIsDuplicate.is_on() =>
            {
                self.check_given_up_retry(header, base).map(|()| None)
            }
            Verdict::Duplicate { base, end } => Ok(Some(Appended {
                base,
                end,
                duplicate: true,
                log_append_time: -1,
            })),
            Verdict::Unknown => unknown(self.producers.is_full()),
            // The producer's last batches were truncated and the earlier ones deleted. It resumes like an unknown
            // producer, except that it cannot repeat its first batch.
            Verdict::OutOfOrder { expected: -1 }
                if found > 0 && self.log_start > Offset(0) && self.losses().is_empty() =>
            {
                unknown(false)
            }
            Verdict::OutOfOrder { expected } => Err(AppendError::OutOfOrderSequence {
                producer_id,
                found,
                expected,
            }),
            Verdict::Fenced { current } => Err(AppendError::InvalidProducerEpoch {
                producer_id,
                found: header.producer_epoch,
                current,
            }),
        }
    }

    /// The retry of the batch at `base`, which was given up, is stored again. It must not follow a later batch of its producer.
    #[cold]
    fn check_given_up_retry(&self, header: &BatchHeader, base: Offset) -> Result<(), AppendError> {
        let cached = self
            .producers
            .get(header.producer_id)
            .map_or(&[][..], Producer::batches);
        match cached
            .iter()
            .rfind(|batch| batch.base > base && self.given_up_at(batch.base).is_none())
        {
            None => Ok(()),
            Some(later) => Err(AppendError::OutOfOrderSequence {
                producer_id: header.producer_id,
                found: header.base_sequence,
                expected: next_sequence(later.last_sequence),
            }),
        }
    }

    /// The time that the leader stamps on a batch, if the topic uses `LogAppendTime`.
    #[inline]
    pub(crate) fn append_time(&self, header: &BatchHeader, time: WallTime) -> Option<i64> {
        let is_stamped = self.settings.timestamp_type == TimestampType::LogAppendTime;
        is_stamped.then(|| time.append_time(header.max_timestamp))
    }

    /// Adds a batch to the active segment, with `head` in place of the header in `bytes`.
    #[inline(always)]
    pub(crate) fn push_batch(
        &mut self,
        header: &BatchHeader,
        head: &[u8; HEADER_BYTES],
        bytes: &[u8],
        room_ahead: bool,
    ) -> Pushed {
        let partition = self.id;
        let segment = self.active_mut();
        let (pos, memory) = (segment.end(), segment.tail.memory());
        let view = segment
            .tail
            .append_batch(head, &bytes[HEADER_BYTES..], room_ahead);
        segment.next = header.next_offset();
        let label = LabelCrc::of(head);
        if let Some(index) = segment.index_up_to(header.base_offset, pos) {
            index.add_labeled(header, pos, label);
        }
        let batch = PlacedBatch {
            partition,
            base: header.base_offset,
            next: segment.next,
            segment: segment.base,
            pos,
            len: bytes.len() as u32,
            body_at: 0,
            crc: label.0,
        };
        Pushed {
            batch,
            view,
            memory: segment.tail.memory() - memory,
            unused: segment.allocated.0.saturating_sub(segment.end().0),
        }
    }
}
