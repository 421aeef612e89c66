//! What a partition allows during a transaction, and after it.

use kafka_protocol::ResponseError::{
    InvalidProducerEpoch, InvalidTxnState, OutOfOrderSequenceNumber, TopicAuthorizationFailed,
};
use ringfence_harness::batch;
use ringfence_harness::transactions::Error;

use super::*;

/// Sends the second batch of the producer's first epoch without the transactional bit; returns the error code.
fn send_outside(broker: &Broker, producer: &Producer) -> i16 {
    let producer = batch::Producer {
        id: producer.id(),
        epoch: 0,
        sequence: 1,
    };
    kafka(broker)
        .produce(TOPIC, 0, &batch::build(&[b"outside"], 0, producer))
        .error_code
}

#[test]
fn a_producer_cannot_write_around_its_transaction() {
    let f = start(|setup| setup);
    for (protocol, afterwards) in [(Protocol::V2, InvalidProducerEpoch.code()), (Protocol::V1, 0)] {
        let mut producer = begin(&f.broker, &format!("{protocol:?}"), protocol);
        assert_eq!(send_outside(&f.broker, &producer), InvalidTxnState.code());
        producer.abort().unwrap();
        assert_eq!(settled(&f.broker, 0), NOTHING);
        assert_eq!(send_outside(&f.broker, &producer), afterwards);
    }
}

#[test]
fn an_operator_who_aborts_too_late_learns_the_outcome() {
    let f = start(|setup| setup);
    for protocol in PROTOCOLS {
        let aborted = begin(&f.broker, &format!("aborted {protocol:?}"), protocol);
        let mut committed = begin(&f.broker, &format!("{protocol:?}"), protocol);
        committed.commit().unwrap();
        assert_eq!(abort_in_partition(&f.broker, &aborted, 0), 0);
        wait_for_markers(&f.broker);
        assert_eq!(
            [&aborted, &committed].map(|it| abort_in_partition(&f.broker, it, 1)),
            [0, InvalidTxnState.code()]
        );
    }
    assert_eq!(settled(&f.broker, 1), ["V1", "V2"]);
}

#[test]
fn a_transaction_does_not_continue_in_a_partition_that_lacks_its_start() {
    let f = start(|setup| setup);
    let mut producer = begin(&f.broker, "p", Protocol::V2);
    f.broker.run("topics delete orders", "");
    f.broker.run("topics create orders", "");
    assert_eq!(
        producer.send(TOPIC, 0, "second"),
        Err(Error::Broker(OutOfOrderSequenceNumber))
    );
}

#[test]
fn internal_topics_cannot_be_added() {
    let f = start(|setup| setup);
    let mut producer = producer(&f.broker, "p", Protocol::V1);
    for topic in ["__transaction_state", "__consumer_offsets"] {
        assert_eq!(
            producer.add_partitions(&[(topic, vec![0])]),
            Err(Error::Broker(TopicAuthorizationFailed))
        );
    }
}
