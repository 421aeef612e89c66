//! A topic with every shape that compaction leaves, for the tests of its readers.
//!
//! Partition N is written with codec N. All partitions have the same records, and few of them survive.

use std::assert_matches;
use std::ops::Range;

use ringfence_engine::formats::batch::BatchHeader;
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_protocol::native::{Acks, Api, Request, Response};

use crate::batch::Producer;
use crate::keyed::{self, EAGER, Keyed};
use crate::native::{self, Native};
use crate::process::{Broker, wait_until};

/// The name of the topic.
pub const TOPIC: &str = "cleaned";
/// One for each codec.
pub const PARTITIONS: u32 = 5;

const SEGMENT_BYTES: usize = 4096;
/// Each leaves an empty batch, and together they fill more than a segment.
const PRODUCERS: usize = 90;
/// The key of the records that are there to be removed.
const OVERWRITTEN: &str = "overwritten";

/// The topic, once the cleaner has nothing left to remove.
#[derive(Debug)]
pub struct CleanedTopic {
    /// Its id.
    pub id: TopicId,
    /// What is left in each partition. The last record is a tombstone.
    pub survivors: Vec<Keyed>,
    /// Offsets to start from: 0, inside fillers and empty batches, and at and between the records of sparse batches.
    pub starts: Vec<u64>,
}

impl CleanedTopic {
    /// Writes the topic and waits for the cleaner of a broker that is [`keyed::eager`].
    ///
    /// # Panics
    /// When the cleaned log is not as expected.
    #[must_use]
    pub fn create(broker: &Broker) -> CleanedTopic {
        let connect = || Native::connect(broker.setup.native, None).expect("the broker listens");
        let (mut native, plan) = (connect(), Plan::new());
        let id = native.create_topic(
            TOPIC,
            PARTITIONS,
            &[("segment.bytes", &SEGMENT_BYTES.to_string())],
        );
        let mut survivors = keyed::latest(&plan.records);
        survivors.retain(|record| record.value.is_some() || Some(record) == plan.records.last());
        let topic = CleanedTopic {
            id: id.expect("a new topic"),
            survivors,
            starts: plan.starts.clone(),
        };
        topic.partitions().for_each(|at| plan.write(&mut native, at));
        let settings = EAGER.iter().chain(&[("delete.retention.ms", "0")]);
        let settings: Vec<String> = settings
            .map(|(key, value)| format!("--config={key}={value}"))
            .collect();
        let args = ["topics", "alter", TOPIC]
            .into_iter()
            .chain(settings.iter().map(String::as_str));
        let output = broker.cli(&args.collect::<Vec<_>>(), b"");
        assert_eq!(output.code, 0, "{}", output.stderr);
        for at in topic.partitions() {
            wait_until("a fully cleaned log", || {
                keyed::records(&keyed::stored(&mut connect(), at, 0)).len() <= topic.survivors.len()
            });
            let stored = keyed::stored(&mut native, at, 0);
            assert_eq!(keyed::records(&stored), topic.survivors);
            assert_shapes(&keyed::headers(&stored), at.index as u16);
        }
        topic
    }

    /// Its partitions.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> + use<> {
        let topic = self.id;
        (0..PARTITIONS).map(move |index| PartitionId { topic, index })
    }

    /// What a reader gets that starts at `offset`.
    #[must_use]
    pub fn from(&self, offset: u64) -> &[Keyed] {
        &self.survivors[self.survivors.partition_point(|record| record.offset < offset)..]
    }
}

/// A reader's test is worth only as much as the shapes that it meets.
fn assert_shapes(headers: &[BatchHeader], codec: u16) {
    let has = |shape: fn(&BatchHeader) -> bool| headers.iter().any(shape);
    assert!(headers[0].count == 0, "a filler at the start");
    assert!(
        has(|it| it.count == 0 && it.last_offset_delta > 100),
        "a long filler"
    );
    assert!(
        has(|it| it.count == 0 && it.has_producer()),
        "a producer's empty batch"
    );
    assert!(has(|it| it.count > 1 && !it.is_sparse()), "a whole batch");
    let sparse = headers.iter().filter(|it| it.is_sparse() && it.codec() == codec);
    assert!(sparse.count() >= 3, "sparse batches with codec {codec}");
    let runs = headers.split(|it| it.count > 0);
    let longest = runs.map(|run| run.iter().map(|it| it.size).sum::<usize>()).max();
    assert!(longest > Some(SEGMENT_BYTES), "empty batches across segments");
}

/// What is written to each partition.
#[derive(Default)]
struct Plan {
    records: Vec<Keyed>,
    /// The records of each batch, and whether it is the only one of an idempotent producer.
    batches: Vec<(Range<usize>, bool)>,
    starts: Vec<u64>,
}

impl Plan {
    fn new() -> Plan {
        let mut plan = Plan::default();
        plan.starts.extend([0, 50]);
        (0..3).for_each(|_| plan.batch(40, &[], false));
        plan.start_in(1);
        plan.batch(30, &[0, 1, 2, 10, 29], false);
        plan.start_in(25);
        plan.batch(30, &[5, 6, 20], true);
        plan.start_in(7);
        plan.batch(30, &[15], false);
        plan.named(&[("deleted-1", true), ("deleted-2", true), ("kept", true)]);
        plan.start_in(11);
        (0..PRODUCERS).for_each(|_| plan.batch(2, &[], true));
        plan.batch(5, &[0, 1, 2, 3, 4], false);
        plan.start_in(250);
        (0..8).for_each(|_| plan.batch(100, &[], false));
        plan.named(&[("deleted-1", false), ("between", true), ("deleted-2", false)]);
        plan.named(&[(OVERWRITTEN, true), ("last", true), ("last", false)]);
        plan
    }

    fn start_in(&mut self, offsets: u64) {
        self.starts.push(self.records.len() as u64 + offsets);
    }

    /// A batch of `count` records, of which those at `unique` survive.
    fn batch(&mut self, count: usize, unique: &[usize], is_idempotent: bool) {
        let base = self.records.len();
        for delta in 0..count {
            let key = unique.contains(&delta).then(|| format!("key-{}", base + delta));
            self.push(key.as_deref().unwrap_or(OVERWRITTEN), true);
        }
        self.batches.push((base..base + count, is_idempotent));
    }

    /// A batch of keys, each with whether it has a value.
    fn named(&mut self, records: &[(&str, bool)]) {
        let base = self.records.len();
        records
            .iter()
            .for_each(|(key, has_value)| self.push(key, *has_value));
        self.batches.push((base..self.records.len(), false));
    }

    fn push(&mut self, key: &str, has_value: bool) {
        let offset = self.records.len() as u64;
        self.records.push(Keyed {
            offset,
            key: key.to_owned(),
            value: has_value.then(|| format!("value-{offset}")),
        });
    }

    fn write(&self, native: &mut Native, at: PartitionId) {
        let mut requests = Vec::new();
        for (range, is_idempotent) in &self.batches {
            let producer = if *is_idempotent { new_producer(native) } else { Producer::NONE };
            let batch = keyed::build(&self.records[range.clone()], at.index as u16, producer);
            requests.push(native::produce(at, &batch, Acks::All));
        }
        for request in &requests {
            native.send(request).expect("the broker reads");
        }
        for _ in &requests {
            let response = native.receive(Api::Produce).expect("a response").1;
            assert_matches!(&response, Response::Produce(it) if it.partitions[0].error.is_none());
        }
    }
}

fn new_producer(native: &mut Native) -> Producer {
    match native.call(&Request::InitProducer) {
        Ok(Response::InitProducer(assigned)) => Producer {
            id: assigned.producer_id,
            epoch: assigned.producer_epoch,
            sequence: 0,
        },
        other => panic!("no producer id: {other:?}"),
    }
}
