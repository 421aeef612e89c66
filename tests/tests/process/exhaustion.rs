//! Brokers that run out of space, memory or descriptors.

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use ringfence_protocol::error::WireError;
use ringfence_tests::kafka::{Client, EARLIEST, fetch_request, text};
use ringfence_tests::members::Members;
use ringfence_tests::process::{Broker, wait_until};

use super::log_start::{leader_client, patient};
use super::{Fixture, partition, plain};

fn fault(broker: &Broker, args: &[&str]) {
    let output = broker.cli(&[&["fault"], args].concat(), b"");
    assert_eq!(output.code, 0, "{}", output.stderr);
}

fn kafka(broker: &Broker) -> Client {
    Client::connect(broker.setup.kafka).expect("the broker listens")
}

fn fill(broker: &Broker) {
    fault(
        broker,
        &["add", "enospc", "--operation", "allocate", "--class", "segment"],
    );
}

fn assert_named(broker: &Broker, cause: &str) {
    wait_until("every report names the cause", || {
        let cluster = String::from_utf8(broker.cli(&["cluster"], b"").stdout).expect("text");
        [
            cluster,
            broker.admin("/readyz"),
            broker.admin("/api/v1/health"),
            broker.output(),
        ]
        .iter()
        .all(|text| text.contains(cause))
    });
}

#[test]
fn a_full_leader_hands_over_and_a_full_cluster_still_reads_and_deletes() {
    let Some(cluster) = Members::start("a_full_leader_hands_over", 3, |setup| {
        patient(setup)
            .without("message.max.bytes")
            .text("log.journal.bytes", "42MiB")
            .args(&super::faults::ENABLED)
    }) else {
        return;
    };
    let at = partition(cluster.create("t", 1, &[]), 0);
    cluster.wait_in_sync(at.topic, 1);
    let first = cluster.wait_other_leader(at, 0);
    let full = &cluster.brokers[first as usize - 1];
    let produce = || {
        leader_client(&cluster, at)
            .produce("t", 0, &plain(&[&vec![7; 250_000]]))
            .error_code
    };
    // A first write would be acknowledged without space. The next batch exceeds what this one allocates.
    cluster.produce(first, "t", 0..1);
    super::first_writes::wait_allocated(full, 1);
    fill(full);
    assert_eq!(produce(), WireError::StorageError.code());
    cluster.wait_other_leader(at, first);
    // Long before `replica.lag.time.max.ms`.
    wait_until("the others take writes", || produce() == 0);
    assert_named(full, "disk is full");
    fault(full, &["clear"]);
    cluster.wait_in_sync(at.topic, 1);
    wait_until("the broker is healthy", || full.admin("/readyz") == "ok\n");

    cluster.brokers.iter().for_each(fill);
    wait_until("all are full", || {
        produce() != 0
            && cluster
                .brokers
                .iter()
                .all(|broker| broker.admin("/readyz").contains("DISK_FULL"))
    });
    wait_until("records are read", || {
        leader_client(&cluster, at)
            .fetch("t", 0, 0)
            .records
            .is_some_and(|bytes| !bytes.is_empty())
    });
    wait_until("records are deleted", || {
        leader_client(&cluster, at).delete_records("t", 0, 1).error_code == 0
    });
    assert_eq!(
        leader_client(&cluster, at).list_offsets("t", 0, EARLIEST).offset,
        1
    );
    assert_eq!(full.cli(&["topics", "delete", "t"], b"").code, 0);
    wait_until("nothing lacks space any more", || {
        cluster
            .brokers
            .iter()
            .all(|broker| broker.admin("/readyz") == "ok\n")
    });
}

#[test]
fn a_lack_of_descriptors_is_named_and_ends_with_the_topic() {
    let limit = ["sh", "-c", "ulimit -n 300 && exec \"$0\" \"$@\""];
    let f = Fixture::with(|setup| setup.small().config("max.connections", "16").wrapper(&limit));
    let mut native = f.connect();
    let topic = native.create_topic("t", 300, &[]).expect("a good topic");
    let refused = (0..300).find_map(|index| native.produce(partition(topic, index), &plain(&[b"v"])).err());
    assert_eq!(refused, Some(WireError::Overloaded));
    assert_named(&f.broker, "too many open files");
    native.delete_topic("t").expect("deletion works");
    wait_until("the broker is healthy", || f.broker.admin("/readyz") == "ok\n");
}

#[test]
fn topics_stay_within_a_part_of_the_memory_limit() {
    let f = Fixture::with(|setup| setup.small().wrapper(&["prlimit", "--data=805306368"]));
    super::assert_refused(
        &f.broker,
        "topics create a --partitions 100000",
        "topic.memory.bytes",
    );
    f.connect().create_topic("a", 100, &[]).expect("it fits");
}

#[test]
fn deleting_a_topic_makes_room_for_another() {
    let f = Fixture::with(|setup| setup.small().config("topic.memory.bytes", "1048576"));
    let mut native = f.connect();
    native.create_topic("a", 100, &[]).expect("it fits");
    for command in [
        "topics create b --partitions 100",
        "topics add-partitions a --partitions 200",
    ] {
        super::assert_refused(&f.broker, command, "topic.memory.bytes");
    }
    let metric = |name: &str| f.broker.metric(&format!("ringfence_{name}")) as u64;
    wait_until("the metrics show the budget", || {
        metric("budget_refusals_total") >= 2 && metric("budget_used_percent") == 83
    });
    native.delete_topic("a").expect("deletion works");
    wait_until("the topic is not counted", || metric("topic_memory_bytes") == 0);
    native.create_topic("b", 100, &[]).expect("it fits now");
}

#[test]
fn defaults_that_depend_on_the_host_are_shown_as_they_apply() {
    let f = Fixture::with(|setup| setup.small().wrapper(&["prlimit", "--data=805306368"]));
    assert_eq!(f.broker.cli(&["config", "set", "num.partitions=2"], b"").code, 0);
    let shown = |key: &str| {
        let output = f.broker.cli(&["config", "list", key, "--json"], b"");
        let json: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
        assert_eq!(json["settings"][0]["source"], "default");
        json["settings"][0]["value"].as_str().expect(key).to_owned()
    };
    assert_eq!(shown("queued.max.request.bytes"), (21 << 20).to_string());
    let refusal = format!(
        "broker setting 'topic.memory.bytes' = '{}'",
        shown("topic.memory.bytes")
    );
    super::assert_refused(&f.broker, "topics create a --partitions 100000", &refusal);
}

#[test]
fn stored_topics_beyond_their_budget_open_and_work() {
    let mut f = Fixture::with(|setup| setup.small());
    f.connect().create_topic("a", 200, &[]).expect("it fits");
    let produce = |broker: &Broker| kafka(broker).produce("a", 199, &plain(&[b"v"])).base_offset;
    assert_eq!(produce(&f.broker), 0);
    f.broker.setup = f.broker.setup.clone().config("topic.memory.bytes", "1048576");
    f.broker.kill_and_restart();
    assert_eq!(produce(&f.broker), 1);
    let records = kafka(&f.broker).fetch("a", 199, 0).records.expect("records");
    assert_eq!(super::values_of(&records).len(), 2);
    f.broker.run("topics alter a --config retention.ms=-1", "");
    super::assert_refused(&f.broker, "topics create b", "topic.memory.bytes");
    f.connect().delete_topic("a").expect("deletion works");
    f.broker.run("topics create b", "");
}

#[test]
fn unread_listings_wait_under_a_memory_limit_and_are_all_served() {
    let f = Fixture::with(|setup| {
        setup
            .small()
            .wrapper(&["prlimit", "--data=268435456", "--core=0"])
    });
    let entries = (0..300).map(|index| {
        let client = EntityData::default()
            .with_entity_type(text("client-id"))
            .with_entity_name(Some(text(&format!("{index:01000}"))));
        let rate = OpData::default()
            .with_key(text("producer_byte_rate"))
            .with_value(1024.0);
        EntryData::default()
            .with_entity(vec![client])
            .with_ops(vec![rate])
    });
    let request = AlterClientQuotasRequest::default().with_entries(entries.collect());
    kafka(&f.broker).call(1, &request).expect("a response");
    let mut clients = [(); 8].map(|()| kafka(&f.broker));
    for client in &mut clients {
        for _ in 0..60 {
            client
                .send(1, &DescribeClientQuotasRequest::default())
                .expect("it is sent");
        }
    }
    wait_until("responses fill the shard", || {
        f.broker.metric("ringfence_held_bytes") > 8e6
    });
    std::thread::scope(|scope| {
        for mut client in clients {
            scope.spawn(move || {
                for _ in 0..60 {
                    assert!(client.receive_frame().expect("a listing").len() > 300_000);
                }
            });
        }
    });
}

#[test]
fn a_burst_of_fetches_from_disk_fits_a_memory_limit() {
    let mut f = Fixture::with(|setup| {
        setup
            .without("log.memory.bytes")
            .wrapper(&["prlimit", "--data=268435456", "--core=0"])
    });
    f.connect().create_topic("a", 1, &[]).expect("it fits");
    assert_eq!(
        kafka(&f.broker)
            .produce("a", 0, &plain(&[&vec![7; 500_000]]))
            .error_code,
        0
    );
    f.broker.stop();
    f.broker = f.broker.setup.start();
    let mut clients = [(); 12].map(|()| kafka(&f.broker));
    f.broker.signal("STOP");
    for client in &mut clients {
        for _ in 0..60 {
            client
                .send(11, &fetch_request("a", &[(0, 0)]))
                .expect("it is sent");
        }
    }
    f.broker.signal("CONT");
    std::thread::scope(|scope| {
        for mut client in clients {
            scope.spawn(move || (0..60).for_each(|_| drop(client.receive_frame().expect("a response"))));
        }
    });
    let records = kafka(&f.broker).fetch("a", 0, 0).records.expect("records");
    assert!(records.len() > 500_000);
}
