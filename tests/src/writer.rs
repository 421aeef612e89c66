//! An idempotent writer of one partition that knows what it was promised, and checks it.
//!
//! The writer is alone in its partition and sends every batch again until it is answered, so record `n` belongs at
//! offset `n` and its bytes follow from the partition and `n`. An acknowledgement up to an offset promises everything
//! below it; what a reader was shown once is promised too.

use std::collections::VecDeque;

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::sim::Rng;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{Acks, ProducedPartition, Request, Response};

use crate::batch::{self, Producer, Record};
use crate::native::{self, From, Native};

/// Settings of a topic for writers: segments roll often, and nothing goes for its age, since no record is of today.
pub const TOPIC: [(&str, &str); 2] = [("segment.bytes", "1048576"), ("retention.ms", "-1")];

/// Batches of a producer and partition that may wait for their answers: what a broker remembers.
pub const WINDOW: usize = 5;

/// The end of a partition, as a question for a time.
const LATEST: i64 = -1;

/// A batch sent and not acknowledged.
#[derive(Debug)]
struct Batch {
    bytes: Vec<u8>,
    base: u64,
    end: u64,
}

/// What a reader gets of a partition that is damaged in places.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Survey {
    /// Offsets whose record is served, as it was written.
    pub served: u64,
    /// Offsets that answer with `DAMAGED_RANGE`.
    pub damaged: u64,
}

/// The writer of a partition.
#[derive(Debug)]
pub struct Writer {
    partition: PartitionId,
    /// The least and the most records in a batch.
    records: (u64, u64),
    /// With the sequence of the next record.
    producer: Producer,
    /// Oldest first; the first `unanswered` of them were sent on the present connection.
    pending: VecDeque<Batch>,
    unanswered: usize,
    /// Records sent at least once.
    written: u64,
    /// Every record below this offset has to be there.
    promised: u64,
    acknowledged: u64,
}

/// A fresh producer identity.
///
/// # Panics
/// When the broker gives none.
#[must_use]
pub fn new_producer(native: &mut Native) -> Producer {
    match native.call(&Request::InitProducer).expect("an answer") {
        Response::InitProducer(assigned) => Producer {
            id: assigned.producer_id,
            epoch: assigned.producer_epoch,
            sequence: 0,
        },
        other => panic!("InitProducer was answered with {other:?}"),
    }
}

/// The value of record `number`: mostly small, one in 32 of some KiB, no two alike.
#[must_use]
pub fn value(partition: PartitionId, number: u64) -> Vec<u8> {
    let topic = partition
        .topic
        .0
        .iter()
        .fold(0u64, |sum, byte| sum.rotate_left(5) ^ u64::from(*byte));
    let mut rng = Rng::new(topic ^ u64::from(partition.index) << 48 ^ number);
    let most = if rng.below(32) == 0 { 8_000 } else { 900 };
    let mut value = format!("{}:{number}:", partition.index).into_bytes();
    let length = value.len() + rng.index(most);
    while value.len() < length {
        value.extend_from_slice(&rng.bits().to_le_bytes());
    }
    value
}

impl Writer {
    /// A writer of an empty partition.
    #[must_use]
    pub fn new(partition: PartitionId, producer: Producer) -> Writer {
        Writer {
            partition,
            records: (1, 6),
            producer,
            pending: VecDeque::new(),
            unanswered: 0,
            written: 0,
            promised: 0,
            acknowledged: 0,
        }
    }

    /// With batches of about 12 KB, which can become extents.
    pub(crate) fn with_large_batches(self) -> Writer {
        Writer {
            records: (16, 26),
            ..self
        }
    }

    /// Its partition.
    #[must_use]
    pub fn partition(&self) -> PartitionId {
        self.partition
    }

    /// Records that were acknowledged to it.
    #[must_use]
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Whether another batch may be sent.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.pending.len() < WINDOW
    }

    /// A batch of new records.
    pub fn next_batch(&mut self, rng: &mut Rng) -> Request<BufSlice> {
        let count = rng.between(self.records.0, self.records.1);
        let (base, end) = (self.written, self.written + count);
        let values: Vec<Vec<u8>> = (base..end).map(|number| value(self.partition, number)).collect();
        let slices: Vec<&[u8]> = values.iter().map(Vec::as_slice).collect();
        let bytes = batch::build(&slices, 1_000, self.producer);
        let request = native::produce(self.partition, &bytes, Acks::All);
        self.producer.sequence += count as i32;
        self.written = end;
        self.pending.push_back(Batch { bytes, base, end });
        self.unanswered += 1;
        request
    }

    /// Everything without an acknowledgement, to be sent in this order on a new connection.
    pub fn again(&mut self) -> Vec<Request<BufSlice>> {
        self.unanswered = self.pending.len();
        let request = |batch: &Batch| native::produce(self.partition, &batch.bytes, Acks::All);
        self.pending.iter().map(request).collect()
    }

    /// Takes the answer to the oldest batch on this connection without one.
    ///
    /// # Errors
    /// The refusal. The batch stays and is sent again.
    ///
    /// # Panics
    /// When the acknowledgement names another place than the batch's.
    pub fn answered(&mut self, answer: &ProducedPartition) -> Result<(), WireError> {
        let place = self.pending.len().checked_sub(self.unanswered);
        let place = place.filter(|place| *place < self.pending.len());
        let place = place.expect("an answer is to a pending batch");
        self.unanswered -= 1;
        if let Some(error) = answer.error {
            return Err(error);
        }
        let batch = self.pending.remove(place).expect("its place was just looked up");
        assert_eq!(
            answer.base_offset.map(|offset| offset.0),
            Some(batch.base),
            "{}: a batch has its place, also when it is sent again",
            self.partition
        );
        self.acknowledged += batch.end - batch.base;
        self.promised = self.promised.max(batch.end);
        Ok(())
    }

    /// Reads the whole partition and compares it with what was written; the number of records.
    ///
    /// # Panics
    /// When a promised record is missing, or anything is not as it was written.
    pub fn check(&mut self, native: &mut Native) -> u64 {
        let partition = self.partition;
        let records = batch::records(&native.read_all(partition, 0));
        for (number, record) in (0..).zip(&records) {
            assert_eq!(record.offset, number as i64, "{partition}: offsets have no gap");
            self.compare(number, record);
        }
        let found = records.len() as u64;
        let (promised, written) = (self.promised, self.written);
        assert!(
            found >= promised,
            "{partition}: {promised} records were promised, {found} are there"
        );
        assert!(
            found <= written,
            "{partition}: {written} records were written, {found} are there"
        );
        self.promised = found;
        found
    }

    /// The same for a partition that may be damaged: every promised offset is served as it was written, or answers that
    /// it is damaged.
    ///
    /// # Panics
    /// When a promised offset does neither, or anything served is not as it was written.
    pub fn check_around_damage(&mut self, native: &mut Native) -> Survey {
        let mut survey = Survey::default();
        let end = native.offset_at(self.partition, LATEST).offset;
        let end = end.expect("a partition has an end").0;
        assert!(
            end >= self.promised && end <= self.written,
            "the end is {end}: {self:?}"
        );
        let mut next = 0;
        while next < end {
            let read = native
                .fetch(From::offset(self.partition, next))
                .expect("an answer to Fetch");
            match read.error {
                Some(WireError::DamagedRange) => {
                    survey.damaged += 1;
                    next += 1;
                }
                Some(WireError::Overloaded) => {}
                error => {
                    assert_eq!(error, None, "{} at {next}", self.partition);
                    let bytes: Vec<u8> = read.records.iter().flat_map(|slice| slice.to_vec()).collect();
                    assert!(
                        batch::are_whole(&bytes),
                        "{}: a batch at {next} is damaged",
                        self.partition
                    );
                    let records = batch::records(&bytes);
                    // The first batch may begin below what was asked for.
                    let first = next as i64;
                    for record in records.iter().skip_while(|record| record.offset < first) {
                        assert_eq!(
                            record.offset, next as i64,
                            "{}: offsets have no gap",
                            self.partition
                        );
                        self.compare(next, record);
                        next += 1;
                        survey.served += 1;
                    }
                }
            }
        }
        survey
    }

    fn compare(&self, number: u64, record: &Record) {
        assert!(
            record.value.as_ref() == Some(&value(self.partition, number)),
            "{}: the record at {number} is not what was written",
            self.partition
        );
    }
}
