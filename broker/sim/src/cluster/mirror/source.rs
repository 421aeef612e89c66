//! A partition of a Kafka cluster, as a `read_committed` fetch sees it. It aborts, compacts, trims and truncates.
//!
//! Every record has a number of its own, from which its timestamp, key and value follow.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_core::mirror::Position;
use ringfence_engine::formats::batch::marker::Marker;
use ringfence_engine::formats::batch::{self, BatchBuilder, BatchHeader, NewRecord, Record, field};
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::{LeaderEpoch, Offset};
use ringfence_protocol::error::WireError;
use ringfence_protocol::kafka::records::{Aborted, DivergingEpoch, PartitionFetched};
use ringfence_protocol::kafka::wire::Records;

/// Years before the run, as in a backfill.
const FIRST_TIMESTAMP: i64 = 1_500_000_000_000;
const KEYS: u64 = 23;
const PRODUCERS: u64 = 3;
const LAST_OFFSET_DELTA: usize = field::ATTRIBUTES + 2;
/// `delete.retention.ms`.
pub(super) const TOMBSTONE_MS: i64 = 2_500;

pub(super) fn number_of(record: &Record<'_>) -> u64 {
    (record.timestamp - FIRST_TIMESTAMP).cast_unsigned()
}

/// Keys go out of use, so that a missed tombstone is not made up for.
pub(super) fn key_of(number: u64) -> u64 {
    number * 7 % KEYS + number / (3 * KEYS) * KEYS
}

/// `None` for a tombstone.
pub(super) fn value_of(number: u64) -> Option<Vec<u8>> {
    (!number.is_multiple_of(5)).then(|| number.to_string().repeat(number as usize % 40).into_bytes())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Open,
    Committed,
    Aborted,
}

/// What has become of a record.
#[derive(Debug, Clone, Copy)]
pub(super) struct Written {
    pub(super) offset: u64,
    pub(super) fate: Fate,
    /// The number of the first record after the truncation that removed it.
    pub(super) truncated_before: Option<u64>,
}

#[derive(Debug)]
struct Batch {
    base: u64,
    next: u64,
    epoch: u32,
    producer: Option<i64>,
    /// Of a marker: whether it commits.
    commits: Option<bool>,
    /// Compaction removes them from the end.
    numbers: Vec<u64>,
    /// No transaction was open before it.
    is_after_pause: bool,
    /// When compaction first passed it.
    cleaned_ms: Option<i64>,
}

#[derive(Debug)]
pub(super) struct Source {
    batches: Vec<Batch>,
    pub(super) start: u64,
    pub(super) end: u64,
    /// Where each began.
    epochs: Vec<(u32, u64)>,
    /// The first offset of each producer's open transaction.
    open: BTreeMap<i64, u64>,
    /// Producer, first offset and marker.
    aborted: Vec<(i64, u64, u64)>,
    /// By number.
    pub(super) written: Vec<Written>,
    pub(super) has_truncated: bool,
    pub(super) has_compacted: bool,
}

impl Source {
    pub(super) fn new(start: u64) -> Source {
        Source {
            batches: Vec::new(),
            start,
            end: start,
            epochs: vec![(50, start)],
            open: BTreeMap::new(),
            aborted: Vec::new(),
            written: Vec::new(),
            has_truncated: false,
            has_compacted: false,
        }
    }

    pub(super) fn epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.epochs.last().expect("there is one").0)
    }

    fn stable(&self) -> u64 {
        self.open.values().copied().min().unwrap_or(self.end)
    }

    pub(super) fn elect(&mut self) {
        self.epochs.push((self.epoch().0 + 1, self.end));
    }

    fn push(&mut self, producer: Option<i64>, commits: Option<bool>, numbers: Vec<u64>) {
        let (base, next) = (self.end, self.end + numbers.len().max(1) as u64);
        self.batches.push(Batch {
            base,
            next,
            epoch: self.epoch().0,
            producer,
            commits,
            numbers,
            is_after_pause: self.open.is_empty(),
            cleaned_ms: None,
        });
        self.end = next;
    }

    pub(super) fn write(&mut self, rng: &mut Rng) {
        let producer = rng.odds(1, 3).then(|| rng.below(PRODUCERS) as i64);
        if let Some(producer) = producer.filter(|it| self.open.contains_key(it) && rng.odds(2, 3)) {
            return self.end_transaction(producer, rng.odds(1, 2));
        }
        self.write_records(producer, rng.between(1, 5));
    }

    fn write_records(&mut self, producer: Option<i64>, count: u64) {
        let (first, base) = (self.written.len() as u64, self.end);
        self.written.extend((base..base + count).map(|offset| Written {
            offset,
            fate: producer.map_or(Fate::Committed, |_| Fate::Open),
            truncated_before: None,
        }));
        self.push(producer, None, Vec::from_iter(first..first + count));
        if let Some(producer) = producer {
            self.open.entry(producer).or_insert(base);
        }
    }

    fn end_transaction(&mut self, producer: i64, commits: bool) {
        let first = self.open[&producer];
        for batch in self
            .batches
            .iter()
            .filter(|it| it.base >= first && it.producer == Some(producer))
        {
            for number in &batch.numbers {
                self.written[*number as usize].fate = if commits { Fate::Committed } else { Fate::Aborted };
            }
        }
        self.aborted
            .extend((!commits).then_some((producer, first, self.end)));
        self.push(Some(producer), Some(commits), Vec::new());
        self.open.remove(&producer);
    }

    pub(super) fn end_transactions(&mut self) {
        while let Some(producer) = self.open.keys().next().copied() {
            self.end_transaction(producer, producer % 2 == 0);
        }
    }

    /// The numbers of the committed records that it has, in order.
    pub(super) fn live(&self) -> impl Iterator<Item = u64> {
        let is_live = |it: &Written| it.fate == Fate::Committed && it.offset >= self.start;
        let numbers = self.batches.iter().flat_map(|it| &it.numbers).copied();
        numbers.filter(move |it| is_live(&self.written[*it as usize]))
    }

    /// As in Kafka, the last batch stays, and a tombstone goes only a while after all older records of its key.
    pub(super) fn compact(&mut self, now_ms: i64) {
        let stable = self.stable();
        let below = Vec::from_iter(
            self.live()
                .filter(|it| self.written[*it as usize].offset < stable),
        );
        let latest = BTreeMap::from_iter(below.iter().map(|it| (key_of(*it), *it)));
        let (count, mut kept_keys) = (self.batches.len().saturating_sub(1), BTreeSet::new());
        for batch in self.batches[..count].iter_mut().filter(|it| it.next <= stable) {
            let is_old = now_ms - *batch.cleaned_ms.get_or_insert(now_ms) > TOMBSTONE_MS;
            let goes = |number: &mut u64, batch: &[u64]| {
                let key = key_of(*number);
                let is_alone =
                    !kept_keys.contains(&key) && batch.iter().all(|it| key_of(*it) != key || it == number);
                self.written[*number as usize].fate == Fate::Aborted
                    || latest.get(&key) != Some(number)
                    || (value_of(*number).is_none() && is_old && is_alone)
            };
            let all = batch.numbers.clone();
            while batch.numbers.pop_if(|it| goes(it, &all)).is_some() {
                self.has_compacted = true;
            }
            kept_keys.extend(batch.numbers.iter().map(|it| key_of(*it)));
        }
        // Some stay without records, for their producer's sequence.
        self.batches
            .retain(|it| !it.numbers.is_empty() || it.commits.is_some() || it.base % 4 == 0);
    }

    pub(super) fn trim(&mut self, rng: &mut Rng) {
        self.delete_below(rng.between(self.start, self.stable().max(self.start)));
    }

    pub(super) fn expire(&mut self, rng: &mut Rng) {
        let kept = rng.between(200, 500);
        self.delete_below(self.stable().saturating_sub(kept).max(self.start));
    }

    fn delete_below(&mut self, start: u64) {
        self.start = start;
        self.batches.retain(|it| it.next > self.start);
    }

    /// An unclean election.
    pub(super) fn truncate(&mut self, rng: &mut Rng) {
        let recent = self.batches.iter().rev().take(rng.between(1, 60) as usize);
        let Some(cut) = recent
            .rev()
            .find(|it| it.is_after_pause && it.base >= self.start)
            .map(|it| it.base)
        else {
            return;
        };
        let (next, epoch) = (self.written.len() as u64, self.epoch().0 + 1);
        for record in self.written.iter_mut().filter(|it| it.offset >= cut) {
            record.truncated_before.get_or_insert(next);
        }
        self.batches.retain(|it| it.base < cut);
        self.aborted.retain(|(_, first, _)| *first < cut);
        self.epochs.retain(|(_, first)| *first < cut);
        self.epochs.push((epoch, cut));
        self.open.clear();
        let lost_end = std::mem::replace(&mut self.end, cut);
        self.has_truncated = true;
        // If it grows back before the next fetch, and a batch begins at the copy's end, only the epoch tells.
        let growth = rng.below(3);
        while growth > 0 && self.end <= lost_end {
            if growth == 1 {
                self.write(rng);
            } else {
                self.write_records(None, 1);
            }
        }
    }

    /// The latest epoch that is not after `asked`, and its end.
    fn epoch_end(&self, asked: u32) -> (u32, u64) {
        let later = self.epochs.partition_point(|(epoch, _)| *epoch <= asked);
        let known = later.checked_sub(1).map_or(asked, |at| self.epochs[at].0);
        (
            known,
            self.epochs.get(later).map_or(self.end, |(_, first)| *first),
        )
    }

    pub(super) fn fetch(&self, at: Position, max_bytes: usize) -> PartitionFetched {
        let (offset, mut response) = (at.offset.0, PartitionFetched::default());
        let divergence = at.epoch.map(|it| (it.0, self.epoch_end(it.0)));
        match divergence.filter(|(asked, (known, end))| known < asked || *end < offset) {
            Some((_, (epoch, end))) if offset >= self.start => {
                let (epoch, end) = (epoch.cast_signed(), end.cast_signed());
                response.diverging = Some(DivergingEpoch { epoch, end });
            }
            _ if !(self.start..=self.end).contains(&offset) => {
                response.error = WireError::OffsetOutOfRange.code();
            }
            _ => self.read(offset, max_bytes, &mut response),
        }
        response
    }

    fn read(&self, offset: u64, max_bytes: usize, response: &mut PartitionFetched) {
        let (stable, mut bytes, mut limit) = (self.stable(), Vec::new(), None);
        for batch in self
            .batches
            .iter()
            .filter(|it| it.next > offset && it.next <= stable)
        {
            bytes.extend(batch.encode());
            if bytes.len() >= *limit.get_or_insert(max_bytes.max(bytes.len())) {
                break;
            }
        }
        bytes.truncate(limit.unwrap_or(0));
        let aborted = self.aborted.iter().filter(|(_, _, marker)| *marker >= offset);
        response.aborted = Some(Vec::from_iter(aborted.map(|(producer_id, first, _)| Aborted {
            producer_id: *producer_id,
            first_offset: first.cast_signed(),
        })));
        [response.log_start, response.last_stable, response.high_watermark] =
            [self.start, stable, self.end].map(u64::cast_signed);
        response.records = Records(vec![BufSlice::copy_of(&bytes)]);
    }
}

impl Batch {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = match (self.producer, self.commits) {
            (Some(producer), Some(commits)) => {
                let mut marker = Marker::default();
                (marker.producer_id, marker.is_commit) = (producer, commits);
                marker.encode(FIRST_TIMESTAMP)
            }
            _ => self.encode_records(),
        };
        let mut header = BatchHeader::parse(&bytes).expect("it was just built");
        batch::stamp(
            &mut bytes,
            &mut header,
            Offset(self.base),
            LeaderEpoch(self.epoch),
            None,
        );
        bytes
    }

    fn encode_records(&self) -> Vec<u8> {
        let mut builder = BatchBuilder::new();
        if let Some(producer) = self.producer {
            builder.producer(producer, 0, 0).transactional();
        }
        for number in self.numbers.iter().chain(self.numbers.is_empty().then_some(&0)) {
            let (key, value) = (key_of(*number).to_be_bytes(), value_of(*number));
            let record = NewRecord {
                timestamp: FIRST_TIMESTAMP + number.cast_signed(),
                key: Some(&key),
                value: value.as_deref(),
                headers: &[(b"h", Some(&key))],
            };
            builder.push(record).expect("it is small");
        }
        let mut bytes = builder.finish().expect("it has a record");
        if self.numbers.is_empty() {
            bytes.truncate(field::RECORD_COUNT);
            bytes.extend([0; 4]);
            let length = (bytes.len() - field::LEADER_EPOCH) as u32;
            bytes[field::BATCH_LENGTH..field::LEADER_EPOCH].copy_from_slice(&length.to_be_bytes());
        } else if self.base.is_multiple_of(3) {
            bytes = batch::compress(&bytes, 3).expect("lz4");
        }
        bytes[LAST_OFFSET_DELTA..][..4].copy_from_slice(&((self.next - self.base - 1) as u32).to_be_bytes());
        let crc = crc_fast::crc32_iscsi(&bytes[field::ATTRIBUTES..]);
        bytes[field::CRC..field::ATTRIBUTES].copy_from_slice(&crc.to_be_bytes());
        bytes
    }
}
