//! Finds the first record at or after a timestamp in a run of batches.

use std::task::{Poll, ready};

use crate::formats::batch::scheduler::{Scan, WorkBytes};
use crate::formats::batch::stream::RecordStream;
use crate::formats::batch::{self, BatchError, BatchHeader, TimestampType};
use crate::io::buf::BufSlice;
use crate::types::Offset;

/// The offset and timestamp of a record.
pub(super) type Hit = Option<(Offset, i64)>;

/// A search that pauses inside compressed batches.
#[derive(Debug)]
pub(super) struct Search {
    job: u64,
    batches: BufSlice,
    /// Where the current batch starts.
    pos: usize,
    /// Records below this offset are skipped. It rises with each batch that holds no hit.
    from: Offset,
    timestamp: i64,
    stream: Option<Box<RecordStream>>,
}

impl Search {
    pub(super) fn new(job: u64, batches: BufSlice, from: Offset, timestamp: i64) -> Search {
        Search {
            job,
            batches,
            pos: 0,
            from,
            timestamp,
            stream: None,
        }
    }

    /// The id of the read job that waits for this search.
    pub(super) fn job(&self) -> u64 {
        self.job
    }

    /// No hit lies below this offset.
    pub(super) fn searched(&self) -> Offset {
        self.from
    }

    fn in_batch(&mut self, header: BatchHeader, budget: &mut WorkBytes) -> Poll<Hit> {
        if header.count == 0 || header.max_timestamp < self.timestamp || header.next_offset() <= self.from {
            return Poll::Ready(None);
        }
        let first = Some((header.base_offset.max(self.from), header.max_timestamp));
        match header.timestamp_type() {
            TimestampType::LogAppendTime if header.removed_records() == 0 => Poll::Ready(first),
            // A batch that was stored without validation may be unreadable. Starting at its first record skips nothing.
            _ => self.in_records(header, budget).map(|hit| hit.unwrap_or(first)),
        }
    }

    fn in_records(&mut self, header: BatchHeader, budget: &mut WorkBytes) -> Poll<Result<Hit, BatchError>> {
        let is_hit =
            |&(offset, timestamp): &(Offset, i64)| offset >= self.from && timestamp >= self.timestamp;
        let bytes = self.batches.slice(self.pos..self.pos + header.size);
        if header.codec() == 0 {
            let records = batch::records(&bytes)?.map_while(Result::ok);
            return Poll::Ready(Ok(records
                .map(|record| (record.offset, record.timestamp))
                .find(is_hit)));
        }
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None if budget.is_spent() => return Poll::Pending,
            none => none.insert(Box::new(RecordStream::new(header, bytes)?)),
        };
        loop {
            let mut record = ready!(stream.next(budget))?;
            if header.timestamp_type() == TimestampType::LogAppendTime {
                record = record.map(|(offset, _)| (offset, header.max_timestamp));
            }
            if record.as_ref().is_none_or(is_hit) {
                return Poll::Ready(Ok(record));
            }
        }
    }
}

impl Scan for Search {
    type Output = Hit;

    fn compressed_bytes(&self) -> usize {
        self.batches.len()
    }

    fn advance(&mut self, budget: &mut WorkBytes) -> Poll<Hit> {
        while let Ok(header) = BatchHeader::parse(&self.batches[self.pos..]) {
            if let Some(hit) = ready!(self.in_batch(header, budget)) {
                return Poll::Ready(Some(hit));
            }
            self.stream = None;
            self.pos += header.size;
            self.from = self.from.max(header.next_offset());
        }
        Poll::Ready(None)
    }

    fn rewind(&mut self) {
        self.stream = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LeaderEpoch;

    fn find_time(bytes: &[u8], from: Offset, timestamp: i64) -> Hit {
        match Search::new(0, BufSlice::copy_of(bytes), from, timestamp).advance(&mut WorkBytes(usize::MAX)) {
            Poll::Ready(hit) => hit,
            Poll::Pending => panic!("the budget is not spent"),
        }
    }

    /// A Snappy batch as librdkafka builds it, with three records at 1000, 1001 and 1002.
    fn compressed() -> Vec<u8> {
        let mut builder = batch::BatchBuilder::new();
        for timestamp in 1_000..1_003 {
            let record = batch::NewRecord {
                timestamp,
                key: None,
                value: Some(b"value"),
                headers: &[],
            };
            builder.push(record).expect("it is short");
        }
        let whole = builder.finish().expect("records");
        let (head, body) = whole.split_at(batch::HEADER_BYTES);
        let body = snap::raw::Encoder::new().compress_vec(body).expect("it is short");
        let mut packed = [head, &body].concat();
        let len = (packed.len() - batch::field::LEADER_EPOCH) as u32;
        packed[batch::field::BATCH_LENGTH..][..4].copy_from_slice(&len.to_be_bytes());
        packed[batch::field::ATTRIBUTES + 1] |= 2;
        let mut header = batch::BatchHeader::parse(&packed).expect("a header");
        batch::stamp(&mut packed, &mut header, Offset(40), LeaderEpoch(0), None);
        packed
    }

    #[test]
    fn a_time_finds_the_record_in_a_compressed_batch() {
        let packed = compressed();
        let find = |start: u64, time| find_time(&packed, Offset(start), time).map(|(at, time)| (at.0, time));
        assert_eq!(find(0, 5), Some((40, 1_000)));
        assert_eq!(find(0, 1_001), Some((41, 1_001)));
        assert_eq!(find(42, 1_001), Some((42, 1_002)));
        assert_eq!(find(0, 1_003), None);
        // A batch that cannot be decompressed matches at its first offset.
        let mut damaged = packed.clone();
        *damaged.last_mut().expect("bytes") ^= 0xff;
        damaged[batch::HEADER_BYTES] = 0xff;
        assert_eq!(find_time(&damaged, Offset(0), 1_001), Some((Offset(40), 1_002)));
    }
}
