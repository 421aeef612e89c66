//! The well-formed acknowledgements of one request for one partition.

use std::ops::Range;

use ringfence_protocol::kafka::share::AcknowledgementBatch;

use crate::GroupError;

const DISORDERED: GroupError =
    GroupError::INVALID_REQUEST.because("acknowledge offsets from 0, in ascending order and each once");
const TYPE_COUNT: GroupError =
    GroupError::INVALID_REQUEST.because("give one acknowledgement type for a range, or one for each offset");
const UNKNOWN_TYPE: GroupError = GroupError::INVALID_REQUEST
    .because("acknowledgement types are 0 to 3, and 4 in a request with IsRenewAck");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Accepted, rejected, or no record.
    Finish,
    Release,
    Renew,
}

/// Ascending, and without overlaps.
#[derive(Debug)]
pub struct Acknowledgements(pub(super) Vec<(Range<u64>, Verdict)>);

impl Acknowledgements {
    pub(crate) fn parse(
        batches: &[AcknowledgementBatch],
        may_renew: bool,
    ) -> Result<Acknowledgements, GroupError> {
        let (mut all, mut previous) = (Acknowledgements(Vec::new()), -1);
        for batch in batches {
            DISORDERED.unless(previous < batch.first && batch.first <= batch.last)?;
            previous = batch.last;
            let (first, count) = (batch.first.cast_unsigned(), batch.last.abs_diff(batch.first) + 1);
            TYPE_COUNT.unless([1, count].contains(&(batch.types.len() as u64)))?;
            let each = count / batch.types.len() as u64;
            for (code, from) in batch.types.iter().zip(first..) {
                let verdict = match code {
                    0 | 1 | 3 => Verdict::Finish,
                    2 => Verdict::Release,
                    4 if may_renew => Verdict::Renew,
                    _ => return Err(UNKNOWN_TYPE),
                };
                all.push(from..from + each, verdict);
            }
        }
        Ok(all)
    }

    fn push(&mut self, offsets: Range<u64>, verdict: Verdict) {
        match self.0.last_mut() {
            Some((last, same)) if last.end == offsets.start && *same == verdict => last.end = offsets.end,
            _ => self.0.push((offsets, verdict)),
        }
    }

    pub(super) fn renews(&self) -> bool {
        self.0.iter().any(|(_, verdict)| *verdict == Verdict::Renew)
    }
}
