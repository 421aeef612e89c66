//! Brokers with the defaults of large hosts, whose cores are pretended.

use std::time::Instant;

use ringfence_harness::kafka::{Client, produce_request};
use ringfence_harness::process::{Broker, Setup, wait_until};

use super::{Fixture, json, plain};

fn large(setup: Setup, cores: &str) -> Setup {
    setup.small().cores("").config("shard.pretend.cores", cores)
}

/// Enough connections that some reach a connection shard.
fn clients(broker: &Broker) -> Vec<Client> {
    broker.run("topics create t --partitions 32", "");
    Vec::from_iter((0..16).map(|_| Client::connect(broker.setup.kafka).expect("a connection")))
}

fn write_to_all_partitions(client: &mut Client, bytes: usize) {
    let mut request = produce_request("t", 0, &plain(&[&vec![b'v'; bytes]]));
    let first = request.topic_data[0].partition_data[0].clone();
    request.topic_data[0]
        .partition_data
        .extend((1..32).map(|index| first.clone().with_index(index)));
    let response = client.call(9, &request).expect("a response");
    assert!(
        response.responses[0]
            .partition_responses
            .iter()
            .all(|it| it.error_code == 0),
        "{response:?}"
    );
}

/// A report publishes the store's metrics at once.
fn total(broker: &Broker, name: &str) -> f64 {
    broker.run("cluster", "");
    broker.metric(&format!("ringfence_{name}"))
}

#[test]
fn a_request_on_64_cores_costs_four_journal_writes() {
    let mut it = Fixture::with(|setup| large(setup, "64"));
    let mut clients = clients(&it.broker);
    assert!(it.broker.metric("ringfence_connection_shards") > 0.0);
    let writes =
        || total(&it.broker, "journal_frames_total") - it.broker.metric("ringfence_journal_marks_total");
    wait_until("the marks of the new epochs", || {
        total(&it.broker, "journal_marks_total") >= 4.0
    });
    clients
        .iter_mut()
        .for_each(|client| write_to_all_partitions(client, 200));
    let before = writes();
    clients
        .iter_mut()
        .for_each(|client| write_to_all_partitions(client, 200));
    assert!(writes() - before < 5.0 * 16.0);

    wait_until("top names all connections and the busiest partitions", || {
        write_to_all_partitions(&mut clients[0], 200);
        let top = json(&it.broker, "top --limit 100");
        let mut shards = top["shards"].as_array().unwrap().iter();
        top["open_connections"].as_u64() >= Some(16)
            && shards.any(|it| it["busiest_partitions"][0]["topic"] == "t")
    });
    let records = it.broker.run("consume t --from beginning --max 1024", "");
    assert_eq!(records.lines().count(), 1024);
    it.broker.run("cluster wait", "");
    assert!(it.broker.stop().success());
}

#[test]
fn sixteen_owners_stay_and_share_their_write_budget_and_syncs() {
    let mut it = Fixture::with(|setup| large(setup, "16").cores("16"));
    assert!(it.broker.stop().success());
    let broker = it.broker.setup.clone().cores("").start();
    assert_eq!(json(&broker, "cluster")["brokers"][0]["shards"], 16);
    let mut client = clients(&broker).remove(0);

    let counts = || ["checkpoints_total", "file_system_syncs_total"].map(|name| total(&broker, name));
    let before = counts();
    (0..100).for_each(|_| write_to_all_partitions(&mut client, 30_000));
    wait_until("two rounds of checkpoints", || {
        counts()[0] >= before[0] + 32.0 && counts()[1] >= before[1] + 2.0
    });
    let [checkpoints, syncs] = counts();
    assert!(
        syncs - before[1] <= 2.0 * ((checkpoints - before[0]) / 16.0).ceil(),
        "{before:?} {checkpoints} {syncs}"
    );

    broker.run("config set log.journal.writes.per.second=200", "");
    let (began, before) = (Instant::now(), total(&broker, "journal_frames_total"));
    (0..20).for_each(|_| write_to_all_partitions(&mut client, 10));
    let writes = total(&broker, "journal_frames_total") - before;
    assert!(
        (320.0..=200.0 * began.elapsed().as_secs_f64()).contains(&writes),
        "{writes}"
    );
}
