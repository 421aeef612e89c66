//! Turns the records of a `read_committed` fetch into batches that continue a copy without a gap.
//!
//! Aborted batches and the source's gaps become fillers. Markers stay, and one follows the last filler, because some clients
//! spin on a log that ends in a filler.

use std::collections::BTreeSet;

use ringfence_engine::formats::batch::import::{Origin, push_batch, push_closed_fillers, push_fillers};
use ringfence_engine::formats::batch::marker::Marker;
use ringfence_engine::formats::batch::{self, BatchError, BatchHeader};
use ringfence_protocol::kafka::records::{Aborted, PartitionFetched};

use crate::{Canary, LeaderEpoch, Offset};

/// A run is imported in one turn of its shard. These limits keep that short.
const RUN_BYTES: usize = 1 << 20;
const RUN_BATCHES: usize = 256;
/// A batch that the source's log starts in is cut into such pieces, unless it expands beyond the second.
const PIECE_BYTES: usize = 256 << 10;
const MAX_EXPANDED_BYTES: usize = 1 << 30;

/// Where a copy continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub offset: Offset,
    /// The source's epoch of the batch before it, by which the source tells whether it still has that batch.
    pub epoch: Option<LeaderEpoch>,
}

#[derive(Debug)]
pub struct Converted {
    /// Each has whole batches.
    pub runs: Vec<Vec<u8>>,
    pub end: Position,
    /// Compaction has removed some of these offsets.
    pub has_gaps: bool,
    /// The first batch began below the position.
    pub was_split: bool,
    /// Why the batch at the end cannot be taken.
    pub error: Option<BatchError>,
    batches: usize,
}

/// The transactions that are aborted at a point of the response.
struct Aborts {
    /// The next one to begin is last.
    later: Vec<Aborted>,
    producers: BTreeSet<i64>,
}

impl Aborts {
    fn new(listed: &[Aborted]) -> Aborts {
        let (mut later, producers) = (listed.to_vec(), BTreeSet::new());
        later.sort_by_key(|it| std::cmp::Reverse(it.first_offset));
        Aborts { later, producers }
    }

    /// Takes the next batch, and returns whether its records are aborted.
    fn hide(&mut self, header: &BatchHeader, batch: &[u8]) -> bool {
        let last = header.last_offset().0.cast_signed();
        while let Some(begun) = self.later.pop_if(|it| it.first_offset <= last) {
            self.producers.insert(begun.producer_id);
        }
        if header.is_marker() && Marker::parse(batch).is_some_and(|it| !it.is_commit) {
            self.producers.remove(&header.producer_id);
        }
        header.is_transactional()
            && !header.is_marker()
            && self.producers.contains(&header.producer_id)
            && !Canary::MirrorCopiesAborted.is_on()
    }
}

/// `fetched` is the response to a fetch at `from`.
pub fn convert(from: Position, fetched: &PartitionFetched) -> Converted {
    let mut converted = Converted {
        runs: Vec::new(),
        end: from,
        has_gaps: false,
        was_split: false,
        error: None,
        batches: 0,
    };
    let mut aborts = Aborts::new(fetched.aborted.as_deref().unwrap_or_default());
    // The offsets from the end of the runs to here get fillers.
    let (mut passed, mut passed_ms) = (from, 0);
    for found in fetched.records.0.iter().flat_map(|it| batch::batches(it)) {
        let taken = found.and_then(|(header, batch)| {
            let is_skipped = aborts.hide(&header, batch) || header.count == 0;
            if header.next_offset() <= passed.offset {
                return Ok(());
            }
            converted.has_gaps |=
                header.base_offset > passed.offset || header.count <= header.last_offset_delta;
            if !is_skipped {
                converted.push(&header, batch)?;
            }
            (passed.offset, passed.epoch) = (header.next_offset(), header.leader_epoch);
            passed_ms = header.max_timestamp.max(0);
            Ok(())
        });
        match taken {
            Ok(()) => continue,
            // Kafka cuts a response at its size limit.
            Err(BatchError::TooShort { .. }) => {}
            Err(error) => converted.error = Some(error),
        }
        break;
    }
    if converted.end.offset < passed.offset {
        let offsets = converted.end.offset..passed.offset;
        push_closed_fillers(
            offsets,
            passed.epoch,
            passed_ms,
            converted.run(2 * batch::HEADER_BYTES),
        );
        converted.end = passed;
    }
    converted
}

/// Why a batch of the source cannot be copied, with the remedy if there is one.
pub fn unreadable(error: &BatchError) -> String {
    match error {
        BatchError::Magic(0 | 1) => "it has a message format from before Kafka 0.11, which is never copied; \
             wait until such records have expired at the source, delete them there with kafka-delete-records, or use MirrorMaker 2"
            .to_owned(),
        other => other.to_string(),
    }
}

impl Converted {
    /// The run that takes a batch of `len` bytes.
    fn run(&mut self, len: usize) -> &mut Vec<u8> {
        let is_full = |run: &Vec<u8>| run.len() + len > RUN_BYTES || self.batches == RUN_BATCHES;
        if self.runs.last().is_none_or(is_full) {
            self.runs.push(Vec::new());
            self.batches = 0;
        }
        self.batches += 1;
        self.runs.last_mut().expect("there is one")
    }

    /// Fillers have the epoch of what follows them. The epoch before them may end below their last offset.
    fn fill_to(&mut self, end: Position) {
        if self.end.offset < end.offset {
            let offsets = self.end.offset..end.offset;
            push_fillers(offsets, Origin::Epoch(end.epoch), self.run(batch::HEADER_BYTES));
            self.end = end;
        }
    }

    fn push(&mut self, header: &BatchHeader, batch: &[u8]) -> Result<(), BatchError> {
        if header.base_offset < self.end.offset {
            return self.push_rest(header.codec(), batch);
        }
        let (offset, epoch) = (header.base_offset, header.leader_epoch);
        self.fill_to(Position { offset, epoch });
        let pushed = push_batch(header, batch, self.run(batch.len()));
        self.runs.pop_if(|it| it.is_empty());
        pushed.map(|()| {
            self.end = Position {
                offset: header.next_offset(),
                epoch,
            }
        })
    }

    /// The source's log can start inside a batch, whose earlier records are deleted.
    fn push_rest(&mut self, codec: u16, batch: &[u8]) -> Result<(), BatchError> {
        self.was_split = true;
        let pieces = batch::split(batch, self.end.offset, PIECE_BYTES, MAX_EXPANDED_BYTES)?;
        for piece in batch::batches(&pieces) {
            let (header, piece) = piece?;
            // Uncompressed, a record could exceed the topic's limit.
            let piece = batch::compress(piece, if header.count == 0 { 0 } else { codec })?;
            self.push(&BatchHeader::parse(&piece)?, &piece)?;
        }
        Ok(())
    }
}
