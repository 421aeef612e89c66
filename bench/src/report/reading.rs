//! What consumers cost through the Kafka listener: the same records read through it and through the native one, in turn.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use ringfence_engine::formats::batch;
use ringfence_engine::types::PartitionId;
use ringfence_harness::native::{self, From, Native};
use ringfence_protocol::kafka::records::{FetchRequest, FetchTopic, FetchTopicPartition};
use ringfence_protocol::kafka::{Api, RequestHeader};
use ringfence_protocol::native::Acks;

use super::Plan;
use crate::batches;
use crate::figure::{Figure, Target};
use crate::load::generator::Load;
use crate::load::schedule::{Length, Pace};
use crate::subject::{Outcome, Subject, load_core, pin};

const MIB: u64 = 1 << 20;
/// Bytes asked for at once.
const AT_ONCE: u32 = 4 << 20;
/// Times that everything is read through each.
const ROUNDS: usize = 8;
/// Most bytes of an answer beside its records.
const MOST_HEAD: usize = 512;
const PARTITIONS: u32 = 4;
const TOPIC: &str = "read";

/// One question, and how many bytes of records answer it.
struct Piece {
    partition: PartitionId,
    offset: u64,
    bytes: usize,
}

/// What has to be asked to read all partitions, in that order.
fn pieces(native: &mut Native, partitions: &[PartitionId]) -> io::Result<Vec<Piece>> {
    let mut pieces = Vec::new();
    for partition in partitions {
        let mut offset = 0;
        loop {
            let read = native.fetch(from(*partition, offset))?;
            let records: Vec<&[u8]> = read.records.iter().map(|piece| &piece[..]).collect();
            let records = records.concat();
            let Some((last, _)) = batch::batches(&records).map_while(Result::ok).last() else {
                break;
            };
            pieces.push(Piece {
                partition: *partition,
                offset,
                bytes: records.len(),
            });
            offset = last.next_offset().0;
        }
    }
    Ok(pieces)
}

fn from(partition: PartitionId, offset: u64) -> From {
    From {
        max_bytes: AT_ONCE,
        ..From::offset(partition, offset)
    }
}

/// By names; later versions have ids of topics.
const VERSION: i16 = 12;

fn kafka_fetch(partition: PartitionId, offset: u64) -> Vec<u8> {
    let header = RequestHeader {
        correlation: 7,
        client: None,
        ..Api::Fetch.header(VERSION)
    };
    let request = FetchRequest {
        max_bytes: AT_ONCE as i32,
        topics: vec![FetchTopic {
            name: TOPIC.to_owned(),
            partitions: vec![FetchTopicPartition {
                index: partition.index as i32,
                offset: offset as i64,
                max_bytes: AT_ONCE as i32,
                ..FetchTopicPartition::default()
            }],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    };
    let frame = header.encode_request(&request);
    frame.iter().flat_map(|piece| piece.to_vec()).collect()
}

/// One consumer. It costs the same whatever the protocol, since a slow one costs the broker more: it knows what to ask, and
/// looks at nothing but the lengths of answers.
struct Reader<'a> {
    stream: &'a mut TcpStream,
    ask: fn(PartitionId, u64) -> Vec<u8>,
    length: fn([u8; 4]) -> u32,
    answer: Vec<u8>,
}

impl Reader<'_> {
    /// Reads everything; the number of bytes of records.
    fn read(&mut self, pieces: &[Piece]) -> io::Result<u64> {
        let mut total = 0;
        for piece in pieces {
            self.stream
                .write_all(&(self.ask)(piece.partition, piece.offset))?;
            let mut length = [0; 4];
            self.stream.read_exact(&mut length)?;
            let length = (self.length)(length) as usize;
            if !(piece.bytes..piece.bytes + MOST_HEAD).contains(&length) {
                let expected = piece.bytes;
                return Err(io::Error::other(format!(
                    "{length} bytes for {expected} of records"
                )));
            }
            self.answer.resize(self.answer.len().max(length), 0);
            self.stream.read_exact(&mut self.answer[..length])?;
            total += piece.bytes as u64;
        }
        Ok(total)
    }
}

/// What a reader cost.
#[derive(Default)]
struct Sum {
    bytes: u64,
    cpu: Duration,
    elapsed: Duration,
}

impl Sum {
    fn add(&mut self, subject: &Subject, mut read: impl FnMut() -> io::Result<u64>) -> Outcome<f64> {
        let (start, before) = (Instant::now(), subject.broker.cpu_time()?);
        let bytes = read()?;
        let cpu = subject.broker.cpu_time()? - before;
        self.bytes += bytes;
        self.cpu += cpu;
        self.elapsed += start.elapsed();
        Ok(cpu.as_secs_f64() / (bytes as f64 / 1e9))
    }

    fn per_gb(&self) -> f64 {
        self.cpu.as_secs_f64() / (self.bytes as f64 / 1e9)
    }

    fn mb_per_s(&self) -> f64 {
        self.bytes as f64 / 1e6 / self.elapsed.as_secs_f64()
    }
}

/// CPU of the broker per byte read, Kafka's protocol by the native one.
pub(super) fn figures(plan: &Plan) -> Outcome<Vec<Figure>> {
    let subject = Subject::start(plan.dir(), &[("log.journal.bytes", "1073741824")])?;
    let targets = subject.topic(TOPIC, PARTITIONS, &[])?;
    subject.measure(&Load {
        address: subject.broker.setup.native,
        targets: targets.clone(),
        producers: 4,
        pace: Pace::Window(4),
        length: Length::Bytes(plan.scaled(2048 * MIB)),
        acks: Acks::All,
        batch: batches::batch(MIB as usize, 1024, 0),
        timeline: false,
        kafka: false,
    })?;
    pin(load_core())?;
    let partitions: Vec<PartitionId> = targets.iter().map(|(partition, _)| *partition).collect();
    let mut native = subject.connect()?;
    let pieces = pieces(&mut native, &partitions)?;
    let mut native = Reader {
        stream: native.stream(),
        ask: |partition, offset| native::fetch(from(partition, offset)).encode(7).into_vec(),
        length: u32::from_le_bytes,
        answer: Vec::new(),
    };
    let mut kafka = Reader {
        stream: &mut native::open(subject.broker.setup.kafka)?,
        ask: kafka_fetch,
        length: u32::from_be_bytes,
        answer: Vec::new(),
    };
    // What indexes and buffers cost the first one is no matter of protocols.
    native.read(&pieces)?;
    kafka.read(&pieces)?;
    let (mut by_native, mut by_kafka, mut ratios) = (Sum::default(), Sum::default(), Vec::new());
    for _ in 0..ROUNDS {
        let one = by_native.add(&subject, || native.read(&pieces))?;
        let other = by_kafka.add(&subject, || kafka.read(&pieces))?;
        ratios.push(format!("{:.2}", other / one));
    }
    Ok(vec![Figure {
        name: "kafka: CPU of the broker per byte read, 1 KiB records in 1 MiB batches, one consumer".into(),
        measured: format!("{:.3} s per GB through the Kafka listener", by_kafka.per_gb()),
        reference: format!("{:.3} s per GB through the native one", by_native.per_gb()),
        value: by_kafka.per_gb() / by_native.per_gb(),
        target: Some(Target::AtMost(1.15)),
        notes: vec![
            format!(
                "{ROUNDS} times everything through each in turn; the ratios: {}",
                ratios.join(", ")
            ),
            format!(
                "{:.0} MB/s through it, {:.0} MB/s through the native one",
                by_kafka.mb_per_s(),
                by_native.mb_per_s()
            ),
        ],
    }])
}
