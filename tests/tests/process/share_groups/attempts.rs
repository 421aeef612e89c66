//! Which records come together, at first and after failures. Unless a test says otherwise, its values are those of Kafka 4.4.

use std::ops::RangeInclusive;

use kafka_protocol::messages::ApiVersionsRequest;
use ringfence_harness::transactions::Protocol;
use ringfence_tests::kafka::text;

use super::*;
use crate::transactions::producer;

type Acquired = Vec<(RangeInclusive<i64>, i16)>;

/// Produces batches of these sizes.
fn jobs(limit: i16, batches: &[i64]) -> (Fixture, ShareConsumer) {
    let f = kept(|setup| setup);
    configure(&f.broker, "share.delivery.count.limit", &limit.to_string());
    let mut end = 0;
    for size in batches {
        produce(&f.broker, end..end + size);
        end += size;
    }
    let own = consumer(&f.broker, "a");
    (f, own)
}

/// Releases all of a fetch that `fails`, and accepts all of another.
fn attempt(own: &mut ShareConsumer, fails: impl Fn(&Acquired) -> bool) -> Acquired {
    let acquired = own.fetch();
    let verdict = if fails(&acquired) { RELEASE } else { ACCEPT };
    for (offsets, _) in &acquired {
        assert_eq!(own.acknowledge(offsets.clone(), verdict), 0);
    }
    acquired
}

/// Each fetch until the queue is empty, as `FIRST-LAST:COUNT` of its ranges.
fn drain(own: &mut ShareConsumer, fails: impl Fn(&Acquired) -> bool) -> String {
    let fetches = std::iter::repeat_with(|| attempt(own, &fails)).take_while(|it| !it.is_empty());
    let range = |(offsets, count): (RangeInclusive<i64>, i16)| {
        format!("{}-{}:{count}", offsets.start(), offsets.end())
    };
    Vec::from_iter(fetches.map(|it| it.into_iter().map(range).collect::<Vec<_>>().join("+"))).join(" ")
}

fn has(bad: i64) -> impl Fn(&Acquired) -> bool {
    move |acquired| acquired.iter().any(|(offsets, _)| offsets.contains(&bad))
}

#[test]
fn a_batch_that_always_fails_is_halved_from_half_the_limit_on() {
    for (limit, expected) in [
        (2, "0-3:1 0-3:2"),
        (4, "0-3:1 0-3:2 0-1:3 0-0:4 1-1:4 2-3:3 2-2:4 3-3:4"),
        (5, "0-3:1 0-3:2 0-3:3 0-1:4 0-0:5 1-1:5 2-3:4 2-2:5 3-3:5"),
    ] {
        assert_eq!(drain(&mut jobs(limit, &[4]).1, |_| true), expected);
    }
}

#[test]
fn a_bad_job_is_isolated_and_all_others_are_done() {
    // The size that is halved is that of the first delivery, however many batches and reads it had.
    for batches in [&[32][..], &[1; 32], &[5, 20, 7]] {
        let (f, mut own) = jobs(10, batches);
        assert_eq!(
            drain(&mut own, has(21)),
            "0-31:1 0-31:2 0-31:3 0-31:4 0-31:5 0-15:6 16-31:6 16-23:7 16-19:8 20-23:8 20-21:9 20-20:10 21-21:10 22-23:9 24-31:7"
        );
        let state = described(&f.broker);
        assert_eq!([&state["lag"], &state["reached_delivery_limit"]], [0, 1]);
    }
}

#[test]
fn batch_size_divides_a_fetch_and_a_failing_part_comes_without_others() {
    let (f, mut own) = jobs(4, &[2, 2, 2, 3, 1]);
    own.request.batch_size = 3;
    for count in [1, 2] {
        assert_eq!(
            attempt(&mut own, |_| true),
            [(0..=3, count), (4..=8, count), (9..=9, count)]
        );
    }
    produce(&f.broker, 10..12);
    assert_eq!(
        drain(&mut own, has(4)),
        "0-1:3 2-3:3 4-5:3 4-4:4 5-5:4 6-7:3 8-8:3 9-9:3 10-11:1"
    );
}

#[test]
fn earlier_jobs_come_without_those_that_keep_failing() {
    let (f, mut own) = jobs(5, &[2]);
    assert_eq!(own.fetch(), [(0..=1, 1)]);
    produce(&f.broker, 2..6);
    for count in 1..=3 {
        assert_eq!(attempt(&mut own, |_| true), [(2..=5, count)]);
    }
    assert_eq!(own.acknowledge(0..=1, RELEASE), 0);
    assert_eq!(drain(&mut own, |_| false), "0-1:2 2-3:4 4-5:4");
}

#[test]
fn a_new_leader_halves_what_has_failed_before() {
    let (mut f, mut own) = jobs(5, &[8]);
    (0..3).for_each(|_| _ = attempt(&mut own, |_| true));
    f.broker.kill_and_restart();
    assert_eq!(drain(&mut consumer(&f.broker, "b"), |_| false), "0-3:4 4-7:4");
}

/// Kafka gives them to librdkafka too.
#[test]
fn markers_are_delivered_to_clients_that_acknowledge_them() {
    for (software, level, expected) in [
        ("apache-kafka-java", "read_committed", [0, 1, 3].as_slice()),
        ("apache-kafka-java", "read_uncommitted", &[0, 1, 2, 3]),
        ("librdkafka", "read_committed", &[0]),
    ] {
        let f = kept(|setup| setup);
        configure(&f.broker, "share.isolation.level", level);
        let mut writer = producer(&f.broker, "p", Protocol::V2);
        writer.send("t", 0, "committed").expect("an acknowledgement");
        writer.commit().expect("a commit");
        writer.send("t", 0, "aborted").expect("an acknowledgement");
        writer.abort().expect("an abort");
        let (mut own, mut offsets) = (consumer(&f.broker, "a"), Vec::new());
        let hello = ApiVersionsRequest::default()
            .with_client_software_name(text(software))
            .with_client_software_version(text("1"));
        assert_eq!(own.client.call(3, &hello).expect("a response").error_code, 0);
        wait_until("the end", || {
            offsets.extend(attempt(&mut own, |_| false).into_iter().flat_map(|it| it.0));
            described(&f.broker)["offset"] == 4
        });
        assert_eq!(offsets, expected);
    }
}
