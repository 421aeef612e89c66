//! Who causes the load, and quotas on it.

use std::time::{Duration, Instant};

use kafka_protocol::messages::MetadataRequest;
use ringfence_harness::kafka::{
    self, Client, FETCH_VERSION, PRODUCE_VERSION, fetch_request, produce_request,
};
use ringfence_harness::process::wait_until;

use super::{Fixture, assert_refused, json, plain};

fn broker_with_topic() -> Fixture {
    let f = Fixture::with(|setup| setup.small().small_server());
    f.broker.run("topics create t --partitions 2", "");
    f
}

fn connect(f: &Fixture) -> Client {
    Client::connect(f.broker.setup.kafka).expect("a connection")
}

/// The throttle time of a produce request on a new connection, which may land on any shard.
fn produce(f: &Fixture, bytes: usize) -> i32 {
    let response = connect(f)
        .call(
            PRODUCE_VERSION,
            &produce_request("t", 0, &plain(&[&vec![0; bytes]])),
        )
        .expect("a response");
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    response.throttle_time_ms
}

#[test]
fn top_names_the_noisy_client_and_its_topic() {
    const NAME: &str = "noisy\u{1b}[2J<b>app";
    let (f, batch) = (broker_with_topic(), plain(&[&[0; 50_000]]));
    let mut client = connect(&f);
    for index in [0, 1, 7] {
        let mut frame =
            kafka::encode(1, PRODUCE_VERSION, &produce_request("t", index, &batch)).expect("a frame");
        frame[14..14 + NAME.len()].copy_from_slice(NAME.as_bytes());
        client.exchange(&frame).expect("a response");
    }
    let top = json(&f.broker, "top");
    let noisy = &top["clients"][0];
    assert_eq!(
        [&noisy["client_id"], &noisy["user"], &top["topics"][0]["topic"]],
        [NAME, "ANONYMOUS", "t"]
    );
    assert_eq!([&noisy["total"]["requests"], &noisy["total"]["errors"]], [3, 1]);
    assert_eq!(top["topics"][0]["total"]["bytes_in"], 2 * batch.len());
    assert_eq!(
        top["connections"][0]["address"],
        client.stream().local_addr().expect("an address").to_string()
    );
    let text = f.broker.run("top", "");
    assert!(
        text.contains("noisy\\u{1b}[2J<b>app") && !text.contains('\u{1b}'),
        "{text}"
    );

    assert_eq!(
        f.broker.metric("ringfence_topic_produced_bytes_total") as usize,
        2 * batch.len()
    );
    f.broker.run("topics delete t", "");
    wait_until("its series are gone", || {
        !f.broker.admin("/metrics").contains("topic=\"t\"")
    });
}

/// Each request takes half a second of the quota. The first is saved up, and the last is paid for afterwards.
#[test]
fn new_connections_on_all_shards_share_a_quota_which_survives_a_restart() {
    let mut f = broker_with_topic();
    assert_refused(&f.broker, "quotas set --user u --produce 0", "above 0");
    f.broker
        .run("quotas set --client-id ringfence-tests --produce 100KB/s", "");
    f.broker.kill_and_restart();
    assert_eq!(json(&f.broker, "quotas list")[0]["producer_byte_rate"], 100_000.0);
    let begun = Instant::now();
    for _ in 0..8 {
        produce(&f, 50_000);
    }
    assert!(begun.elapsed() >= Duration::from_millis(2_900));

    f.broker
        .run("quotas set --client-id ringfence-tests --produce 100", "");
    assert!(produce(&f, 50_000) > 490_000);
    f.broker.run("produce t", "another client is not throttled\n");
    f.broker.run("quotas delete --client-id ringfence-tests", "");
    assert_eq!(produce(&f, 50_000), 0);
}

#[test]
fn a_quota_takes_a_principal_and_deleting_none_says_so() {
    let f = broker_with_topic();
    f.broker.run(
        "quotas set --user User:ANONYMOUS --produce 100 --request-percent 900%",
        "",
    );
    assert!(produce(&f, 50_000) > 490_000);
    assert_eq!(json(&f.broker, "quotas delete --user other")["deleted"], false);
    assert_eq!(
        json(&f.broker, "quotas delete --user User:ANONYMOUS")["deleted"],
        true
    );
    assert_eq!(produce(&f, 50_000), 0);
}

#[test]
fn a_client_that_ignores_its_throttle_time_waits_until_the_quota_is_lifted() {
    let f = broker_with_topic();
    produce(&f, 50_000);
    f.broker.run("quotas set --default-user --fetch 10", "");
    let mut client = connect(&f);
    let response = client
        .call(FETCH_VERSION, &fetch_request("t", &[(0, 0)]))
        .expect("a response");
    assert!(response.throttle_time_ms > 4_000_000);
    client.send(12, &MetadataRequest::default()).expect("a request");
    let set_timeout =
        |client: &Client, timeout| client.stream().set_read_timeout(Some(timeout)).expect("a socket");
    set_timeout(&client, Duration::from_millis(300));
    client.receive_frame().expect_err("the connection is muted");
    set_timeout(&client, ringfence_harness::process::PATIENCE);
    f.broker.run("quotas delete --default-user", "");
    client.receive_frame().expect("a response");
}

#[test]
fn request_time_is_throttled() {
    let f = broker_with_topic();
    f.broker.run(
        "quotas set --client-id ringfence-tests --request-percent 0.001",
        "",
    );
    wait_until("a throttle time", || {
        connect(&f)
            .call(12, &MetadataRequest::default())
            .expect("a response")
            .throttle_time_ms
            > 0
    });
    assert!(f.broker.metric("ringfence_quota_throttles_total") > 0.0);
}

#[test]
fn an_altered_quota_names_its_client_id_before_its_user() {
    use kafka_protocol::messages::AlterClientQuotasRequest;
    use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};

    let f = broker_with_topic();
    let part = |kind| {
        EntityData::default()
            .with_entity_type(kafka::text(kind))
            .with_entity_name(Some(kafka::text("a")))
    };
    let rate = OpData::default()
        .with_key(kafka::text("producer_byte_rate"))
        .with_value(1024.0);
    let entry = EntryData::default()
        .with_entity(vec![part("user"), part("client-id")])
        .with_ops(vec![rate]);
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    let response = connect(&f).call(1, &request).expect("a response");
    let kinds = response.entries[0]
        .entity
        .iter()
        .map(|it| it.entity_type.as_str());
    assert_eq!(Vec::from_iter(kinds), ["client-id", "user"]);
}
