//! `--dry-run` against what the change then deletes, in local and tiered topics.

use std::time::{SystemTime, UNIX_EPOCH};

use ringfence_engine::io::sim::Rng;

use super::*;
use crate::setting_effects::assert_asks;

const DAY_MS: i64 = 86_400_000;
const RECORDS: i64 = 24;
const END_OF_TIERING: &str = "remote.storage.enable=false --config remote.log.delete.on.disable=true";

/// Whether the topic is tiered, the change, and whether it deletes any of the records of [`fill`].
const CHANGES: [(bool, &str, bool); 13] = [
    (false, "retention.ms=5d", true),
    (false, "retention.ms=50d", false),
    (false, "retention.bytes=9000", true),
    (false, "retention.bytes=1GiB", false),
    (
        false,
        "cleanup.policy=compact --config min.cleanable.dirty.ratio=0",
        true,
    ),
    (false, "cleanup.policy= --config retention.ms=1", false),
    (false, "segment.ms=1", false),
    (true, "retention.ms=5d", true),
    (true, "retention.ms=50d", false),
    (true, "retention.bytes=9000", true),
    (true, "local.retention.bytes=1", false),
    (true, "remote.log.copy.disable=true", false),
    (true, END_OF_TIERING, true),
];

/// Records of random sizes and ages, the first of which are ten days old.
fn fill(client: &mut Client, topic: &str, rng: &mut Rng) {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("a clock")
        .as_millis() as i64;
    let (old, small) = (rng.between(14, 20) as i64, rng.between(0, 8) as i64);
    for offset in 0..RECORDS {
        let days = if offset < old { 10 } else { *rng.pick(&[0, 1, 10]) };
        let bytes = if offset < small { 10 } else { rng.between(2_000, 3_000) };
        let batch = batch::build(
            &[&vec![b'x'; bytes as usize]],
            now - days * DAY_MS,
            Producer::NONE,
        );
        assert_eq!(client.produce(topic, 0, &batch).error_code, 0);
    }
}

#[test]
fn no_change_deletes_more_than_its_preview_says() {
    let (bucket, mut rng) = (scratch(), Rng::new(1));
    let f = Fixture::with(|setup| {
        in_directory(setup, bucket.path()).config("log.retention.check.interval.ms", "20")
    });
    let (broker, mut client) = (&f.broker, kafka(&f.broker));
    let cases: Vec<_> = CHANGES
        .repeat(2)
        .into_iter()
        .enumerate()
        .map(|(at, case)| (format!("t{at}"), case))
        .collect();
    for (topic, (is_tiered, ..)) in &cases {
        let mut settings = vec![("retention.ms", "-1"), ("segment.bytes", "8192")];
        if *is_tiered {
            settings.extend([("remote.storage.enable", "true"), ("local.retention.ms", "1000")]);
        }
        assert_eq!(client.create_topic(topic, 1, 1, &settings).error_code, 0);
        fill(&mut client, topic, &mut rng);
    }
    let mut bounds = Vec::new();
    for (topic, (is_tiered, change, deletes)) in &cases {
        wait_until("the upload", || {
            !is_tiered || client.list_offsets(topic, 0, -4).offset == RECORDS
        });
        let command = format!("topics alter {topic} --config {change}");
        let preview = json(broker, &format!("{command} --dry-run"));
        let bound = preview["deletes"][0]["at_most"].as_i64();
        assert_eq!(bound.is_some(), *deletes, "{command}: {preview}");
        bounds.push(bound.unwrap_or(0));
        broker.run(&command, "");
    }
    let deleted = |topic: &str| {
        let output = broker.cli(&["consume", topic], b"");
        (output.code == 0).then(|| RECORDS - String::from_utf8_lossy(&output.stdout).lines().count() as i64)
    };
    // The last change deletes, so the earlier ones have had their time.
    for ((topic, (_, change, deletes)), bound) in cases.iter().zip(bounds).rev() {
        wait_until(change, || {
            let count = deleted(topic);
            assert!(
                count <= Some(bound),
                "{topic}, {change}: {count:?} of at most {bound}"
            );
            count >= Some(i64::from(*deletes))
        });
    }
}

#[test]
fn a_preview_counts_the_bucket_even_if_that_is_unreadable() {
    let bucket = scratch();
    let (mut f, mut client) = filled(bucket.path(), 10, |setup| setup);
    f.broker
        .run("topics alter t --config remote.log.copy.disable=true", "");
    produce(&mut client, 10..13);
    let end = format!("topics alter t --config {END_OF_TIERING}");
    assert_asks(&f.broker, &end, "Up to 10 records");
    assert_asks(&f.broker, "topics delete t", "Up to 13 records");

    f.broker.kill();
    for path in files(bucket.path(), "/partitions/") {
        fs::write(path, "unreadable").expect("it is writable");
    }
    f.broker = f.broker.setup.start();
    for (command, count) in [
        (&*end, 10),
        ("topics alter t --config retention.ms=1000", 13),
        ("topics delete t", 13),
    ] {
        assert_asks(&f.broker, command, &format!("Up to {count} records"));
    }
}
