//! The memory that lookups take in a partition of sparse segments with full-size indexes.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::Path;
use std::thread;
use std::time::Duration;

use ringfence_engine::formats::index::{INTERVAL_BYTES, IndexBuilder, SegmentKey, walk};
use ringfence_engine::types::{Offset, PartitionId, Pos, TopicId};
use ringfence_harness::batch::{self, Producer, at};
use ringfence_harness::kafka::Client;
use ringfence_harness::process::{Broker, Setup};

use super::{Column, JOURNAL_BYTES, SETTLE, TIMESTAMP, TOPIC, temporary_dir};
use crate::compare::cluster::wait_for;
use crate::compare::tls::Tls;
use crate::compare::{CompareArgs, files};
use crate::kafka_load::admin::{check, retry};
use crate::subject::Outcome;

const SEGMENT_BYTES: u64 = 1 << 30;
/// Per segment. Each has one offset.
const INTERVALS: u64 = SEGMENT_BYTES / INTERVAL_BYTES;
/// The ListOffsets timestamp that asks for the largest one.
const MAX_TIMESTAMP: i64 = -3;
const GAUGE: &str = "ringfence_index_bytes";
const MIB: f64 = (1 << 20) as f64;

pub(super) fn measure(args: &CompareArgs, segments: i32) -> Outcome<Column> {
    let dir = temporary_dir(args)?;
    let setup = Setup::of(args.program()?, dir.path())
        .config("log.journal.bytes", JOURNAL_BYTES)
        .config("log.memory.bytes", &args.shard_memory().to_string())
        // The scrub would report the holes as damage.
        .config("log.scrub.bytes.per.second", "0");
    construct(&setup, segments)?;

    let broker = setup.start();
    retry(|| Tls::Off.admin(&setup, false).existing(TOPIC))?;
    let mut client = Client::connect(setup.kafka)?;
    thread::sleep(SETTLE);
    let before = broker.memory("VmRSS")? as f64;
    let mut column = Column::new(format!("{segments} GiB stored"));
    let by_time = |segment| (timestamp(segment), segment);
    for (step, lookups) in [
        ("Lookup by a recent time", vec![by_time(segments)]),
        ("Lookup of the largest timestamp", vec![(MAX_TIMESTAMP, segments)]),
        ("Lookup in every segment", (0..segments).map(by_time).collect()),
    ] {
        for (time, segment) in lookups {
            let found = client.list_offsets(TOPIC, 0, time);
            check(step, found.error_code)?;
            if found.offset != base(segment).0 as i64 {
                return Err(
                    format!("{step}: offset {} does not start segment {segment}", found.offset).into(),
                );
            }
        }
        thread::sleep(SETTLE);
        column.push(
            format!("{step}: RSS growth, MiB"),
            (broker.memory("VmRSS")? as f64 - before) / MIB,
        );
        let gauge = broker
            .admin("/metrics")
            .contains(GAUGE)
            .then(|| broker.metric(GAUGE) / MIB);
        column.push(format!("{step}: `index_bytes`, MiB"), gauge);
    }
    if broker.metric("ringfence_damaged_ranges") > 0.0 {
        return Err(format!("the constructed segments count as damaged:\n{}", broker.output()).into());
    }
    Ok(column)
}

fn base(segment: i32) -> Offset {
    Offset(segment as u64 * INTERVALS)
}

fn timestamp(segment: i32) -> i64 {
    TIMESTAMP + 1000 * i64::from(segment)
}

/// Has a broker write so many small sealed segments and an active one, and inflates the sealed ones.
fn construct(setup: &Setup, segments: i32) -> Outcome<()> {
    let mut broker = setup.start();
    let topic = Tls::Off
        .admin(setup, false)
        .create(TOPIC, 1, 1, &[("segment.ms", "1")])?;
    let mut client = Client::connect(setup.kafka)?;
    let mut records = batch::build(&vec![&[][..]; INTERVALS as usize], TIMESTAMP, Producer::NONE);
    for segment in 0..=segments {
        for field in [at::BASE_TIMESTAMP, at::MAX_TIMESTAMP] {
            batch::put(&mut records, field, &timestamp(segment).to_be_bytes());
        }
        batch::seal(&mut records);
        check("Produce", client.produce(TOPIC, 0, &records).error_code)?;
        // Longer than segment.ms.
        thread::sleep(Duration::from_millis(2));
    }
    pass_two_checkpoints(&broker)?;
    if !broker.stop().success() {
        return Err(format!("Ringfence did not stop cleanly:\n{}", broker.output()).into());
    }

    let name = |segment| format!("{:020}.log", base(segment).0);
    let active = files::find(&setup.data, &name(segments)).ok_or("the broker did not roll at every batch")?;
    let partition = PartitionId {
        topic: TopicId(topic.id),
        index: 0,
    };
    for segment in 0..segments {
        let (log, base) = (active.with_file_name(name(segment)), base(segment));
        inflate(&log, SegmentKey { partition, base }, timestamp(segment))
            .map_err(|error| format!("cannot construct {}: {error}", log.display()))?;
    }
    Ok(files::sync(&setup.data)?)
}

/// Otherwise the next start would replay the journal into the constructed segments.
fn pass_two_checkpoints(broker: &Broker) -> Outcome<()> {
    Tls::Off.admin(&broker.setup, false).create("filler", 1, 1, &[])?;
    let filler = batch::build(&[&vec![0; 500_000]], TIMESTAMP, Producer::NONE);
    let checkpoints = || broker.metric("ringfence_checkpoints_total");
    thread::sleep(SETTLE);
    let before = checkpoints();
    Ok(wait_for("two checkpoints", || {
        let mut client = Client::connect(broker.setup.kafka)?;
        (0..8).try_for_each(|_| check("Produce", client.produce("filler", 0, &filler).error_code))?;
        Ok(checkpoints() >= before + 2.0)
    })?)
}

/// Replaces a segment by one readable batch and a hole, with the index of a full segment.
fn inflate(log: &Path, key: SegmentKey, timestamp: i64) -> Outcome<()> {
    let mut header = [0; at::RECORDS];
    File::open(log)?.read_exact(&mut header)?;
    let mut first = batch::build(&[b"x"], timestamp, Producer::NONE);
    for field in [at::BASE_OFFSET..at::LENGTH, at::LEADER_EPOCH..at::MAGIC] {
        batch::put(&mut first, field.start, &header[field]);
    }
    let mut file = File::create(log)?;
    file.write_all(&first)?;
    file.set_len(SEGMENT_BYTES)?;

    let mut builder = IndexBuilder::new(key);
    walk(&mut builder, &first, None);
    for count in 2..=INTERVALS {
        builder.add_hole(Pos(count * INTERVAL_BYTES), key.base.plus(count), timestamp);
    }
    let (index, _) = builder.seal();
    assert_eq!(index.len() as u64, INTERVALS, "every interval was accepted");
    let mut blocks = Vec::from_iter((0..index.blocks()).filter_map(|number| index.encode_block(number)));
    blocks.push(index.encode_seal());
    Ok(fs::write(log.with_extension("index"), blocks.concat())?)
}
