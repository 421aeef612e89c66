//! Compacted topics on real brokers: policies, lags, tombstones and restarts.

mod damage;
mod readers;

use ringfence_engine::formats::batch::compress;
use ringfence_engine::types::PartitionId;
use ringfence_harness::batch::Producer;
use ringfence_harness::keyed::{self, EAGER, Keyed};
use ringfence_harness::native::Native;
use ringfence_harness::process::{Broker, CliOutput, cli, wait_until};
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::TIMESTAMP_EARLIEST;

use crate::{Fixture, partition, plain};

const SEGMENTS: (&str, &str) = ("segment.bytes", "32768");
const BATCH: u64 = 50;
const PASSES: &str = "ringfence_cleaner_passes_total";

fn fixture() -> Fixture {
    Fixture::with(|setup| keyed::eager(setup.small()))
}

fn connect(broker: &Broker) -> Native {
    Native::connect(broker.setup.native, None).expect("the broker listens")
}

/// A topic of one partition that is cleaned eagerly, unless `changes` say otherwise.
fn create(broker: &Broker, name: &str, changes: &[(&str, &str)]) -> PartitionId {
    let mut settings = [&EAGER[..], &[SEGMENTS]].concat();
    settings.retain(|(key, _)| changes.iter().all(|(changed, _)| changed != key));
    let topic = connect(broker).create_topic(name, 1, &[&settings, changes].concat());
    partition(topic.expect("a valid topic"), 0)
}

/// Every seventh record has a key of its own, and the others share five.
fn record(offset: u64) -> Keyed {
    let key = if offset % 7 == 6 { offset } else { offset % 5 };
    Keyed {
        offset,
        key: format!("key-{key}"),
        value: Some(format!("{offset:0100}")),
    }
}

fn append(broker: &Broker, at: PartitionId, written: &mut Vec<Keyed>, batches: u64) {
    let mut native = connect(broker);
    for _ in 0..batches {
        let base = written.len() as u64;
        let records: Vec<Keyed> = (base..base + BATCH).map(record).collect();
        let batch = keyed::build(&records, 0, Producer::NONE);
        assert_eq!(native.produce(at, &batch), Ok(base));
        written.extend(records);
    }
}

fn read(broker: &Broker, at: PartitionId) -> Vec<Keyed> {
    keyed::records(&keyed::stored(&mut connect(broker), at, 0))
}

#[track_caller]
fn wait_cleaned(broker: &Broker, at: PartitionId, written: &[Keyed]) {
    let latest = keyed::latest(written);
    wait_until("a fully cleaned log", || read(broker, at).len() <= latest.len());
    assert_eq!(read(broker, at), latest);
}

/// Shows that the cleaner has been looking for work: it has cleaned another topic since.
fn let_the_cleaner_work(broker: &Broker, name: &str) {
    let (at, mut written) = (create(broker, name, &[]), Vec::new());
    append(broker, at, &mut written, 2);
    wait_cleaned(broker, at, &written);
}

#[track_caller]
fn run(broker: &Broker, command: &str, input: &str, code: i32) -> String {
    let output = broker.cli(&command.split(' ').collect::<Vec<_>>(), input.as_bytes());
    text(output, code)
}

/// Standard output, then standard error.
#[track_caller]
fn text(output: CliOutput, code: i32) -> String {
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &output.stderr;
    assert_eq!(output.code, code, "{text}");
    text
}

#[track_caller]
fn dump(broker: &Broker, flags: &[&str], code: i32) -> String {
    let data = broker.setup.data.to_str().expect("a plain path");
    let args = [&["dump", data], flags].concat();
    text(cli(&broker.setup.program, &args, b""), code)
}

#[test]
fn an_altered_topic_is_cleaned_and_stays_so_across_restarts() {
    let mut f = fixture();
    let (at, mut written) = (
        create(&f.broker, "t", &[("cleanup.policy", "delete")]),
        Vec::new(),
    );
    append(&f.broker, at, &mut written, 20);
    let_the_cleaner_work(&f.broker, "other");
    assert_eq!(read(&f.broker, at), written);

    run(&f.broker, "topics alter t --config cleanup.policy=compact", "", 0);
    wait_cleaned(&f.broker, at, &written);
    let removed = (written.len() - keyed::latest(&written).len()) as f64;
    wait_until("the cleaner's metrics", || {
        f.broker.metric("ringfence_cleaner_removed_records_total") >= removed
            && f.broker.metric("ringfence_cleaner_backlog_bytes") == 0.0
    });
    // `--cores` changes the number of owners at each start.
    for cores in ["1", "2"] {
        f.broker.kill();
        f.broker = f.broker.setup.clone().cores(cores).start();
        assert_eq!(read(&f.broker, at), keyed::latest(&written));
        append(&f.broker, at, &mut written, 10);
        wait_cleaned(&f.broker, at, &written);
        dump(&f.broker, &["--verify"], 0);
    }
    run(&f.broker, "scrub", "", 0);
    assert!(f.broker.stop().success());
    dump(&f.broker, &["--verify"], 0);
}

#[test]
fn tombstones_delete_their_keys_and_are_purged_after_their_retention() {
    let f = fixture();
    create(&f.broker, "t", &[]);
    let format = "t --key-separator : --null-marker NULL";
    let consumed = || run(&f.broker, &format!("consume {format}"), "", 0);
    run(
        &f.broker,
        &format!("produce {format}"),
        "a:1\nb:1\nc:1\na:NULL\nb:\nc:2\n",
        0,
    );
    wait_until("the cleaner", || consumed() == "a:NULL\nb:\nc:2\n");
    let_the_cleaner_work(&f.broker, "other");
    assert_eq!(consumed(), "a:NULL\nb:\nc:2\n");

    run(&f.broker, "topics alter t --config delete.retention.ms=1", "", 0);
    wait_until("the purge", || consumed() == "b:\nc:2\n");
    wait_until("its metric", || {
        f.broker.metric("ringfence_cleaner_purged_tombstones_total") == 1.0
    });
}

#[test]
fn records_without_a_key_are_refused_and_older_ones_are_removed() {
    let f = fixture();
    let at = create(&f.broker, "t", &[("cleanup.policy", "delete")]);
    run(&f.broker, "produce t", "no key\n", 0);
    run(&f.broker, "produce t --key-separator :", "a:1\n", 0);
    run(&f.broker, "topics alter t --config cleanup.policy=compact", "", 0);
    wait_until("the cleaner", || run(&f.broker, "consume t", "", 0) == "1\n");
    for codec in 0..=4 {
        let batch = compress(&plain(&[b"no key"]), codec).expect("a known codec");
        assert_eq!(f.connect().produce(at, &batch), Err(WireError::InvalidRecord));
    }
    let refusal = run(&f.broker, "produce t", "no key\n", 1);
    assert!(
        refusal.contains("key") && refusal.contains("compact"),
        "{refusal}"
    );
}

#[test]
fn the_lags_delay_and_force_cleaning() {
    let f = fixture();
    let hour = [
        ("min.compaction.lag.ms", "3600000"),
        ("max.compaction.lag.ms", "3600000"),
    ];
    create(&f.broker, "young", &[hour[0], hour[1], ("segment.ms", "1")]);
    create(&f.broker, "active", &[hour[1]]);
    let consumed = |topic: &str| run(&f.broker, &format!("consume {topic}"), "", 0);
    for (topic, line) in ["young", "active"]
        .into_iter()
        .flat_map(|it| ["a:1", "a:2", "a:3"].map(|line| (it, line)))
    {
        run(&f.broker, &format!("produce {topic} --key-separator :"), line, 0);
    }
    let_the_cleaner_work(&f.broker, "other");
    assert_eq!([consumed("young"), consumed("active")], ["1\n2\n3\n"; 2]);

    run(
        &f.broker,
        "topics alter young --config min.compaction.lag.ms=0",
        "",
        0,
    );
    wait_until("sealed segments to be cleaned", || {
        consumed("young").ends_with("3\n") && !consumed("young").contains('1')
    });
    run(
        &f.broker,
        "topics alter active --config max.compaction.lag.ms=1",
        "",
        0,
    );
    wait_until("the idle segment to be rolled and cleaned", || {
        consumed("active") == "3\n"
    });
}

#[test]
fn retention_applies_only_when_the_policy_includes_delete() {
    let f = fixture();
    // The records date from long ago.
    let (at, mut written) = (create(&f.broker, "t", &[("retention.ms", "1")]), Vec::new());
    append(&f.broker, at, &mut written, 20);
    wait_cleaned(&f.broker, at, &written);
    let_the_cleaner_work(&f.broker, "other");
    assert_eq!(read(&f.broker, at), keyed::latest(&written));

    let start = || {
        f.connect()
            .offset_at(at, TIMESTAMP_EARLIEST)
            .offset
            .expect("a log start")
            .0
    };
    run(
        &f.broker,
        "topics alter t --config cleanup.policy=compact,delete",
        "",
        0,
    );
    wait_until("retention", || start() == written.len() as u64);

    let (both, mut written) = (
        create(&f.broker, "both", &[("cleanup.policy", "compact,delete")]),
        Vec::new(),
    );
    append(&f.broker, both, &mut written, 20);
    wait_cleaned(&f.broker, both, &written);
    wait_until("a counted pass", || f.broker.metric(PASSES) >= 3.0);
    dump(&f.broker, &["--verify"], 0);
}
