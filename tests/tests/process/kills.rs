//! SIGKILL at any moment: what was acknowledged is there, in order, once.

use std::thread;
use std::time::Duration;

use ringfence_engine::io::sim::Rng;
use ringfence_engine::types::TopicId;
use ringfence_protocol::error::WireError;
use ringfence_tests::batch::{self, Producer};
use ringfence_tests::campaign::Campaign;
use ringfence_tests::native::Native;
use ringfence_tests::process::scratch;
use ringfence_tests::writer::new_producer;

use super::{Fixture, partition, plain, values};

#[test]
fn nothing_acknowledged_is_lost_or_doubled_over_many_kills() {
    let dir = scratch();
    let mut campaign = Campaign::kills(dir.path(), 20);
    for _ in 0..10 {
        campaign.crash();
    }
    let tally = campaign.crash();
    assert_eq!(tally.crashes, 11);
    assert!(tally.acknowledged > 1_000, "{tally:?}");
}

#[test]
fn an_idempotent_retry_after_a_kill_gets_its_original_offset() {
    let mut f = Fixture::new();
    let mut native = f.connect();
    let topic = native.create_topic("retry", 1, &[]).expect("a good topic");
    let p = partition(topic, 0);
    let producer = new_producer(&mut native);
    let at = |sequence| Producer { sequence, ..producer };
    assert_eq!(native.produce(p, &batch::build(&[b"0", b"1"], 1, at(0))), Ok(0));
    assert_eq!(native.produce(p, &batch::build(&[b"2"], 1, at(2))), Ok(2));
    f.broker.kill_and_restart();
    let mut native = f.connect();
    assert_eq!(
        native.produce(p, &batch::build(&[b"2"], 1, at(2))),
        Ok(2),
        "the retry of the last batch"
    );
    assert_eq!(
        native.produce(p, &batch::build(&[b"0", b"1"], 1, at(0))),
        Ok(0),
        "the retry of the one before"
    );
    let gap = native.produce(p, &batch::build(&[b"9"], 1, at(9)));
    assert_eq!(gap, Err(WireError::OutOfOrderSequenceNumber));
    let newer = Producer {
        epoch: producer.epoch + 1,
        sequence: 0,
        ..producer
    };
    assert_eq!(native.produce(p, &batch::build(&[b"3"], 1, newer)), Ok(3));
    let fenced = native.produce(p, &batch::build(&[b"x"], 1, at(3)));
    assert_eq!(fenced, Err(WireError::InvalidProducerEpoch));
    let other = new_producer(&mut native);
    assert_ne!(other.id, producer.id, "a producer id is given out once");
    assert_eq!(values(&mut native, p), [b"0", b"1", b"2", b"3"]);
}

fn write_one_each(native: &mut [Native], topic: TopicId, partitions: u32, text: &str) {
    for index in 0..partitions {
        let p = partition(topic, index);
        let shard = usize::from(p.shard(native.len() as u16).0);
        let value = format!("{text}-{index}");
        native[shard]
            .produce(p, &plain(&[value.as_bytes()]))
            .expect("a good batch");
    }
}

/// A connection to every shard.
fn connections(f: &Fixture, shards: u16) -> Vec<Native> {
    let connect = |shard| Native::connect(f.broker.setup.native, Some(shard)).expect("the shard serves");
    let all: Vec<Native> = (0..shards).map(connect).collect();
    assert!(all.iter().all(|native| native.hello.shards == shards));
    all
}

#[test]
fn the_number_of_shards_may_change_at_a_restart() {
    const PARTITIONS: u32 = 7;
    let mut f = Fixture::new();
    let mut all = connections(&f, 1);
    let topic = all[0]
        .create_topic("moving", PARTITIONS, &[])
        .expect("a good topic");
    let producer = new_producer(&mut all[0]);
    let idempotent = batch::build(&[b"once"], 1, producer);
    let p0 = partition(topic, 0);
    assert_eq!(all[0].produce(p0, &idempotent), Ok(0));
    for (round, shards) in [(0u32, 1u16), (1, 2), (2, 1), (3, 2)] {
        if round > 0 {
            if round % 2 == 0 {
                assert!(f.broker.stop().success());
            } else {
                f.broker.kill();
            }
            f.broker = f.broker.setup.clone().cores(&shards.to_string()).start();
        }
        let mut all = connections(&f, shards);
        write_one_each(&mut all, topic, PARTITIONS, &format!("round{round}"));
        let shard = usize::from(p0.shard(shards).0);
        assert_eq!(
            all[shard].produce(p0, &idempotent),
            Ok(0),
            "producer state moves too"
        );
        for index in 0..PARTITIONS {
            let p = partition(topic, index);
            let shard = usize::from(p.shard(shards).0);
            let mut expected: Vec<Vec<u8>> = (0..=round)
                .map(|r| format!("round{r}-{index}").into_bytes())
                .collect();
            if index == 0 {
                expected.insert(0, b"once".to_vec());
            }
            assert_eq!(
                values(&mut all[shard], p),
                expected,
                "partition {index} in round {round}"
            );
        }
    }
}

#[test]
fn a_clean_stop_keeps_everything_even_from_memory() {
    for signal in ["TERM", "INT"] {
        let mut f = Fixture::new();
        let mut native = f.connect();
        let topic = native
            .create_topic("quick", 1, &[("durability", "memory")])
            .expect("good settings");
        let p = partition(topic, 0);
        for n in 0..100u8 {
            native.produce(p, &plain(&[&[n]])).expect("a good batch");
        }
        f.broker.signal(signal);
        let status = f.broker.wait_exit();
        assert!(status.success(), "{signal}: {status}\n{}", f.broker.output());
        f.broker = f.broker.setup.start();
        let expected: Vec<Vec<u8>> = (0..100u8).map(|n| vec![n]).collect();
        assert_eq!(values(&mut f.connect(), p), expected);
    }
}

#[test]
fn kills_during_the_start_do_no_harm() {
    let mut f = Fixture::new();
    let mut native = f.connect();
    let topic = native.create_topic("patient", 2, &[]).expect("a good topic");
    let mut expected = Vec::new();
    let p = partition(topic, 1);
    for n in 0..50u8 {
        native.produce(p, &plain(&[&[n; 300]])).expect("a good batch");
        expected.push(vec![n; 300]);
    }
    f.broker.kill();
    let mut rng = Rng::new(7);
    for _ in 0..12 {
        let mut broker = f.broker.setup.spawn().expect("the process starts");
        // The pause picks the moment of the kill; nothing depends on its length.
        thread::sleep(Duration::from_micros(rng.below(60_000)));
        broker.kill();
    }
    f.broker = f.broker.setup.start();
    let mut native = f.connect();
    assert_eq!(values(&mut native, p), expected);
    assert_eq!(native.produce(p, &plain(&[b"after"])), Ok(50));
}
