//! `ringfence transactions` and `ringfence consume --isolation`.

use ringfence_client::{Client, ClientConfig, ClientError, Consumer, ConsumerConfig, StartAt};
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, wait_until};
use ringfence_harness::transactions::{Error, Producer, Protocol, Router};
use serde_json::Value;

use crate::transactions::producer;
use crate::{Fixture, console};

/// Repeats a request while coordinators are elected and load.
fn eventually<T>(mut attempt: impl FnMut() -> Result<T, Error>) -> T {
    let mut result = None;
    wait_until("a transactional request", || {
        result = attempt().inspect_err(|error| eprintln!("{error}")).ok();
        result.is_some()
    });
    result.expect("it has succeeded")
}

/// Opens a transaction with one record in partition 0, on a single broker.
pub(super) fn begin(broker: &Broker, id: &str, topic: &str, value: &str) -> Producer {
    let mut producer = producer(broker, id, Protocol::V2);
    producer.send(topic, 0, value).expect("an acknowledgement");
    producer
}

#[track_caller]
fn assert_fails(broker: &Broker, args: &[&str], cause: &str) {
    let output = broker.cli(args, b"");
    assert!(
        output.code == 1 && output.stderr.contains(cause),
        "{args:?}: {output:?}"
    );
}

fn with_topic() -> Fixture {
    let f = Fixture::new();
    f.broker.run("topics create orders --partitions 1", "");
    f
}

#[test]
fn looking_for_transactions_creates_no_topic() {
    let f = with_topic();
    let broker = &f.broker;
    broker.run("produce orders", "plain\n");
    assert_eq!(broker.run("transactions list --json", ""), "[]\n");
    assert!(
        broker
            .shown(&["transactions", "list", "--open"])
            .contains("no open transactions")
    );
    for action in ["describe", "abort"] {
        assert_fails(broker, &["transactions", action, "nobody"], "does not exist");
    }
    assert_eq!(broker.run("consume orders --isolation committed", ""), "plain\n");
    assert_eq!(console::get(broker, "transactions")["total"], 0);
    assert_eq!(
        console::get(broker, "topic?name=orders")["partitions"][0]["last_stable_offset"],
        1
    );
    assert_eq!(
        console::get(broker, "records?topic=orders&partition=0")["records"][0]["visibility"],
        "visible"
    );
    let has_topic = || {
        broker
            .run("topics list --json", "")
            .contains("__transaction_state")
    };
    assert!(!has_topic());
    begin(&f.broker, "first", "orders", "value");
    assert!(has_topic());
}

#[test]
fn hostile_ids_are_escaped_and_can_be_aborted() {
    let f = with_topic();
    for id in ["a\u{1b}[2J\u{9b}\u{202e}\nb", &"\u{1b}".repeat(32_767)] {
        let mut producer = begin(&f.broker, id, "orders", "value");
        for args in [
            &["list", "--open", "--json"][..],
            &["list"],
            &["describe", id],
            &["abort", id],
        ] {
            let output = f.broker.cli(&[&["transactions"], args].concat(), b"");
            assert_eq!(output.code, 0, "{}", output.stderr);
            let text = String::from_utf8(output.stdout).expect("text");
            assert!(!text.contains(['\u{1b}', '\u{9b}', '\u{202e}']), "{text:?}");
            if args.contains(&"--json") {
                let listed: Value = serde_json::from_str(&text).expect("JSON");
                assert_eq!(listed[0]["transactional_id"], id);
            }
        }
        producer.commit().expect_err("it is fenced");
        assert_fails(
            &f.broker,
            &["transactions", "abort", id],
            "no transaction to abort",
        );
    }
    assert_fails(
        &f.broker,
        &["transactions", "describe", "nobody"],
        "does not exist",
    );
}

#[test]
fn a_committed_read_ends_at_an_open_transaction_and_says_so() {
    let f = with_topic();
    begin(&f.broker, "a", "orders", "committed")
        .commit()
        .expect("a commit");
    begin(&f.broker, "a", "orders", "aborted")
        .abort()
        .expect("an abort");
    let mut open = begin(&f.broker, "a", "orders", "open");
    assert_eq!(
        f.broker
            .shown(&["consume", "orders", "--isolation", "uncommitted"]),
        "committed\naborted\nopen\n"
    );
    for (from, expected) in [("beginning", "committed\n"), ("-4", "committed\n"), ("end", "")] {
        let output = f.broker.cli(&["consume", "orders", "--from", from], b"");
        assert_eq!((output.code, &*output.stdout), (0, expected.as_bytes()), "{from}");
        assert!(output.stderr.contains("open since offset 4"), "{output:?}");
    }
    // A group that started at the high watermark would miss a part of the transaction.
    let as_group = "consume orders --from end --group late";
    assert_eq!(f.broker.run(as_group, ""), "");
    open.commit().expect("a commit");
    wait_until("the marker", || {
        f.broker.shown(&["consume", "orders", "--isolation", "committed"]) == "committed\nopen\n"
    });
    assert_eq!(f.broker.run(as_group, ""), "open\n");
}

#[test]
fn the_rust_client_reads_whole_committed_transactions() {
    let f = with_topic();
    begin(&f.broker, "a", "orders", "aborted")
        .abort()
        .expect("an abort");
    let mut open = begin(&f.broker, "a", "orders", "open");
    let read = async {
        let client = Client::connect(ClientConfig::new(&f.broker.setup.native.to_string())).await?;
        let partition = client.topic("orders").await?.partition(0);
        let mut consumers = [(); 2].map(|()| Consumer::new(&client, ConsumerConfig::default()));
        for (consumer, start) in consumers.iter_mut().zip([StartAt::Beginning, StartAt::End]) {
            consumer.assign(partition, start).await?;
        }
        open.commit().expect("a commit");
        let mut firsts = Vec::new();
        for consumer in &mut consumers {
            firsts.push(loop {
                if let Some(record) = consumer.next().await?.records().next() {
                    break record?.value.map(<[u8]>::to_vec);
                }
            });
        }
        Ok::<_, ClientError>(firsts)
    };
    let firsts = ringfence_client::executor::run(read).expect("a runtime");
    assert_eq!(firsts, Ok(vec![Some(b"open".to_vec()); 2]));
}

#[test]
fn an_id_whose_coordinator_is_down_is_not_reported_as_absent() {
    let Some(mut cluster) = Members::start("coordinator_down", 2, |setup| {
        setup.small().config("offsets.topic.replication.factor", "1")
    }) else {
        return;
    };
    let [kept, lost] = [1u32, 2].map(|node| {
        let broker = &*cluster.node(node);
        let (mut router, address) = (Router::to([broker]), broker.setup.kafka);
        let is_here = |id: &String| {
            eventually(|| router.find_coordinator(id)) == (address.ip().to_string(), address.port())
        };
        let id = (0..100)
            .map(|number| format!("id-{number}"))
            .find(is_here)
            .expect("each broker coordinates");
        producer(broker, &id, Protocol::V2);
        id
    });
    cluster.node(2).kill();
    let broker = &*cluster.node(1);
    assert!(
        broker
            .run(&format!("transactions describe {kept}"), "")
            .contains("Empty")
    );
    assert_fails(
        broker,
        &["transactions", "describe", &lost],
        "no broker coordinates",
    );
    let listed = broker.cli(&["transactions", "list"], b"");
    assert!(
        listed.code == 1 && listed.stderr.contains("incomplete"),
        "{listed:?}"
    );
    assert!(
        String::from_utf8_lossy(&listed.stdout).contains(&kept),
        "{listed:?}"
    );
    assert!(console::get(broker, "transactions")["errors"][0].is_string());
}
