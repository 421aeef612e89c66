//! Open and aborted transactions across restarts and a rising log start offset.

use super::*;

#[test]
fn a_changed_shard_count_keeps_open_and_aborted_transactions() {
    let mut f = start(|setup| setup);
    begin(&f.broker, "aborted", Protocol::V1).abort().unwrap();
    begin(&f.broker, "first", Protocol::V2).commit().unwrap();
    let mut to_commit = PROTOCOLS.map(|it| begin(&f.broker, &format!("commit {it:?}"), it));
    let mut to_abort = PROTOCOLS.map(|it| begin(&f.broker, &format!("abort {it:?}"), it));
    wait_for_markers(&f.broker);
    // `--cores` changes the number of owners at each start.
    for (cores, is_clean) in [("2", false), ("1", true), ("2", true), ("1", false)] {
        for producer in &mut to_abort {
            send_to_both(producer, "more");
        }
        if is_clean {
            assert!(f.broker.stop().success());
        } else {
            f.broker.kill();
        }
        f.broker = f.broker.setup.clone().cores(cores).start();
        for partition in 0..2 {
            wait_until("a committed record", || !visible(&f.broker, partition).is_empty());
            assert_eq!(visible(&f.broker, partition), ["first"]);
        }
    }
    to_abort.iter_mut().try_for_each(Producer::abort).unwrap();
    to_commit.iter_mut().try_for_each(Producer::commit).unwrap();
    assert_eq!(
        [0, 1].map(|at| settled(&f.broker, at)),
        [["first", "commit V1", "commit V2"]; 2]
    );
}

/// `delete` removes the first records of one aborted and two open transactions from partition 0, up to the given offset at most.
fn assert_outcomes_survive(delete: impl Fn(&Broker, i64)) {
    for protocol in PROTOCOLS {
        let mut f = start(|setup| setup.config("log.retention.check.interval.ms", "50"));
        let mut producers = ["aborted", "to abort", "to commit"].map(|id| begin(&f.broker, id, protocol));
        // More than two segments.
        for _ in 0..40 {
            producers[0]
                .send(TOPIC, 0, &"x".repeat(60_000))
                .expect("an acknowledgement");
        }
        let [aborted, to_abort, to_commit] = &mut producers;
        let kept = aborted
            .send(TOPIC, 0, "aborted tail")
            .expect("an acknowledgement");
        to_abort
            .send(TOPIC, 0, "tail to abort")
            .expect("an acknowledgement");
        to_commit.send(TOPIC, 0, "tail").expect("an acknowledgement");
        aborted.abort().expect("an acknowledgement");
        wait_for_markers(&f.broker);

        delete(&f.broker, kept);
        let mut consumer = consumer(&f.broker);
        wait_until("the deletion", || consumer.offsets(0).expect("offsets").start > 2);
        for _ in 0..2 {
            let start = consumer.offsets(0).expect("offsets").start;
            assert_eq!(consumer.stable_offset(0), Ok(start));
            assert_eq!(visible(&f.broker, 0), NOTHING);
            f.broker.kill_and_restart();
        }
        to_abort.abort().expect("an acknowledgement");
        to_commit.commit().expect("an acknowledgement");
        assert_eq!(settled(&f.broker, 0), ["tail"]);
        assert!(f.broker.stop().success());
        f.broker = f.broker.setup.start();
        assert_eq!([0, 1].map(|at| settled(&f.broker, at)), [["tail"], ["to commit"]]);
    }
}

#[test]
fn delete_records_within_transactions_keeps_their_outcomes() {
    assert_outcomes_survive(|broker, offset| {
        assert_eq!(kafka(broker).delete_records(TOPIC, 0, offset).error_code, 0);
    });
}

#[test]
fn retention_within_transactions_keeps_their_outcomes() {
    assert_outcomes_survive(|broker, _| {
        broker.run("topics alter orders --config retention.bytes=1048576", "");
    });
}

#[test]
fn a_transaction_stays_open_when_all_its_records_are_deleted() {
    for protocol in PROTOCOLS {
        let mut f = start(|setup| setup);
        let mut producer = begin(&f.broker, "deleted", protocol);
        assert_eq!(kafka(&f.broker).delete_records(TOPIC, 0, -1).low_watermark, 1);
        f.broker.kill_and_restart();
        send_to_both(&mut producer, "aborted");
        assert_eq!(visible(&f.broker, 0), NOTHING);
        producer.abort().unwrap();
        send_to_both(&mut producer, "next");
        producer.commit().unwrap();
        assert_eq!([0, 1].map(|at| settled(&f.broker, at)), [["next"]; 2]);
    }
}
