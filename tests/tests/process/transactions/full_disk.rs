//! No space for a transaction's records, its decision or its marker.

use kafka_protocol::ResponseError::{InvalidTxnState, KafkaStorageError};
use ringfence_harness::transactions::Error;

use super::*;
use crate::first_writes::wait_allocated;
use crate::plain;

/// Both of the topic, and one of the coordinator.
const USED_PARTITIONS: usize = 3;

/// With each protocol, space returns while the broker runs, or with a restart.
fn for_each_case(test: impl Fn(&mut Broker, Protocol, fn(&mut Broker))) {
    let clear: fn(&mut Broker) = |broker| _ = broker.run("fault clear", "");
    for protocol in PROTOCOLS {
        for free_space in [clear, Broker::kill_and_restart] {
            let mut f = start(|setup| setup.args(&["--enable-fault-injection"]));
            test(&mut f.broker, protocol, free_space);
        }
    }
}

/// Uses up the space of partition 1 with records of zeros, until not even the smallest fits.
fn fill(broker: &Broker) {
    wait_allocated(broker, USED_PARTITIONS);
    broker.run(
        "fault add enospc --operation allocate --topic orders --partition 1",
        "",
    );
    let mut client = kafka(broker);
    for size in [16_000, 1_000, 1] {
        let batch = plain(&[&vec![0; size]]);
        let refusal = (0..1_000)
            .map(|_| client.produce(TOPIC, 1, &batch).error_code)
            .find(|code| *code != 0);
        assert_eq!(refusal, Some(KafkaStorageError.code()));
    }
}

fn without_filling(mut values: Vec<String>) -> Vec<String> {
    values.retain(|value| !value.starts_with('\0'));
    values
}

#[test]
fn a_transaction_with_a_refused_record_is_aborted_whole() {
    for_each_case(|broker, protocol, free_space| {
        let mut producer = begin(broker, "aborted", protocol);
        fill(broker);
        let refused = without_retries(&mut producer, |it| it.send(TOPIC, 1, "refused"));
        assert_eq!(refused, Err(Error::Broker(KafkaStorageError)));
        producer.abort().unwrap();
        assert_eq!(
            [0, 1].map(|at| without_filling(visible(broker, at))),
            [NOTHING; 2]
        );
        free_space(broker);
        send_to_both(&mut producer, "next");
        producer.commit().unwrap();
        assert_eq!(
            [0, 1].map(|at| without_filling(settled(broker, at))),
            [["next"]; 2]
        );
    });
}

#[test]
fn a_commit_that_meets_a_full_partition_is_never_skipped_there() {
    for_each_case(|broker, protocol, free_space| {
        let mut producer = begin(broker, "whole", protocol);
        fill(broker);
        producer.commit().unwrap();
        assert_eq!(settled(broker, 0), ["whole"]);
        assert!(visible(broker, 1).first().is_none_or(|value| value == "whole"));
        free_space(broker);
        assert_eq!(
            [0, 1].map(|at| without_filling(settled(broker, at))),
            [["whole"]; 2]
        );
    });
}

#[test]
fn an_operator_cannot_abort_a_commit_whose_marker_waits_for_space() {
    for_each_case(|broker, protocol, free_space| {
        let mut producer = begin(broker, "whole", protocol);
        fill(broker);
        producer.commit().unwrap();
        assert_eq!(abort_in_partition(broker, &producer, 1), InvalidTxnState.code());
        free_space(broker);
        assert_eq!(without_filling(settled(broker, 1)), ["whole"]);
    });
}

#[test]
fn a_commit_becomes_visible_in_a_partition_that_stays_full() {
    let f = start(|setup| setup.args(&["--enable-fault-injection"]));
    let mut producer = begin(&f.broker, "whole", Protocol::V2);
    fill(&f.broker);
    producer.commit().unwrap();
    assert_eq!(settled(&f.broker, 0), ["whole"]);
    let refusals = || f.broker.output().matches("injected fault").count();
    let before = refusals();
    wait_until("the marker, or its repeated refusal", || {
        !visible(&f.broker, 1).is_empty() || refusals() > before + 50
    });
    assert_eq!(without_filling(visible(&f.broker, 1)), ["whole"]);
}

/// The commit may still happen, so neither it nor an abort gets a final response.
fn assert_outcome_is_unknown(producer: &mut Producer) {
    for end in [Producer::commit, Producer::commit, Producer::abort] {
        let error = without_retries(producer, end).expect_err("there is no space");
        assert!(error.is_retriable(), "{error}");
    }
}

#[test]
fn a_decision_without_space_is_neither_visible_nor_reported_as_an_abort() {
    for_each_case(|broker, protocol, free_space| {
        // The ids have the same hash, and are long, so one soon uses up the space of the other's coordinator.
        let [mut producer, mut filler] =
            ["Aa", "BB"].map(|id| producer(broker, &id.repeat(10_000), protocol));
        send_to_both(&mut producer, "whole");
        wait_allocated(broker, USED_PARTITIONS);
        broker.run("fault add enospc --operation allocate --class segment", "");
        assert!((0..1_000).any(|_| without_retries(&mut filler, |it| it.init(TIMEOUT)).is_err()));
        assert_outcome_is_unknown(&mut producer);
        assert_eq!([0, 1].map(|at| visible(broker, at)), [NOTHING; 2]);
        free_space(broker);
        producer.commit().unwrap();
        assert_eq!([0, 1].map(|at| settled(broker, at)), [["whole"]; 2]);
    });
}

#[test]
fn a_failed_journal_write_is_not_reported_as_an_abort() {
    for protocol in PROTOCOLS {
        let mut f = start(|setup| setup.args(&["--enable-fault-injection"]));
        let mut producer = begin(&f.broker, "whole", protocol);
        f.broker
            .run("fault add enospc --class journal --operation write", "");
        assert_outcome_is_unknown(&mut producer);
        f.broker.kill_and_restart();
        assert_eq!([0, 1].map(|at| visible(&f.broker, at)), [NOTHING; 2]);
        producer.commit().unwrap();
        assert_eq!([0, 1].map(|at| settled(&f.broker, at)), [["whole"]; 2]);
    }
}
