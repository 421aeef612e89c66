//! Brokers with the defaults of large hosts, whose cores are pretended.

use std::time::Instant;

use kafka_protocol::messages::ListGroupsRequest;
use ringfence_harness::kafka::{Client, produce_request, text};
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, Setup, wait_until};
use ringfence_protocol::native::NodeId;

use super::log_start::patient;
use super::pair::lines;
use super::{Fixture, json, partition, plain};

fn large(setup: Setup, cores: &str) -> Setup {
    setup.small().cores("").config("shard.pretend.cores", cores)
}

/// Enough connections that some reach a connection shard.
fn clients(broker: &Broker) -> Vec<Client> {
    broker.run("topics create t --partitions 32", "");
    (0..16)
        .map(|_| Client::connect(broker.setup.kafka).expect("a connection"))
        .collect()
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

/// The numbers of owners and of connection shards.
fn layout(broker: &Broker) -> [u64; 2] {
    let owners = json(broker, "cluster")["brokers"][0]["shards"].as_u64();
    [
        owners.expect("a count"),
        broker.metric("ringfence_connection_shards") as u64,
    ]
}

#[test]
fn a_cluster_of_the_harness_has_owners_and_connection_shards() {
    if let Some(cluster) = Members::start("a_cluster_of_the_harness", 1, |setup| setup) {
        assert_eq!(layout(&cluster.brokers[0]), [2, 1]);
    }
}

/// Stops brokers 3, 2 and 1 cleanly. Broker 2 stays down, so an election that compared all logs would never end.
fn restart_two_of_three(test: &str, commit_rule: &str) {
    let Some(mut cluster) = Members::start(test, 3, |setup| patient(setup).eight_cores()) else {
        return;
    };
    assert_eq!(layout(cluster.node(1)), [4, 4]);
    let topic = cluster.create(
        "t",
        1,
        &[("commit.rule", commit_rule), ("min.insync.replicas", "2")],
    );
    let at = partition(topic, 0);
    cluster.wait_in_sync(topic, 1);
    cluster.produce(1, "t", 0..10);
    for node in [3, 2] {
        assert!(cluster.node(node).stop().success());
        wait_until("an ISR without it", || {
            cluster
                .record(at)
                .is_some_and(|it| !it.isr.contains(&NodeId(node)))
        });
    }
    assert!(cluster.node(1).stop().success());

    cluster.restart_together(&[1, 3]);
    wait_until("an ISR of both", || {
        let logged = cluster.node(1).output() + &cluster.node(3).output();
        assert!(!logged.contains("no clean shutdown"), "{logged}");
        cluster.record(at).is_some_and(|it| it.isr.len() == 2)
    });
    cluster.produce(1, "t", 10..11);
    assert_eq!(lines(&cluster, at), Vec::from_iter(0..11));
}

#[test]
fn a_clean_stop_is_no_crash() {
    restart_two_of_three("a_clean_stop_is_no_crash", "isr");
}

#[test]
fn a_clean_stop_is_no_crash_with_quorum_commit() {
    restart_two_of_three("a_clean_stop_is_no_crash_with_quorum_commit", "quorum");
}

/// Creates 24 topics of one size on equal brokers, one for each of `racks`.
fn assert_even_totals(test: &str, racks: &[Option<&str>], partitions: u32) {
    let Some(cluster) = Members::start(test, racks.len() as u32, |setup| {
        let node: usize = setup
            .setting("node.id")
            .expect("an id")
            .parse()
            .expect("a number");
        // The smallest journal, because no record is written.
        let setup = patient(setup)
            .eight_cores()
            .config("log.journal.bytes", "4194304");
        match racks[node - 1] {
            Some(rack) => setup.text("broker.rack", rack),
            None => setup,
        }
    }) else {
        return;
    };
    let (mut replicas, mut leaders) = (vec![0; racks.len()], vec![0; racks.len()]);
    for number in 0..24 {
        let topic = cluster.create_copied(&format!("t{number}"), partitions, 3, &[]);
        for index in 0..partitions {
            let nodes = cluster
                .record(partition(topic, index))
                .expect("a record")
                .replicas;
            leaders[nodes[0].0 as usize - 1] += 1;
            nodes.iter().for_each(|node| replicas[node.0 as usize - 1] += 1);
        }
    }
    let is_even = |counts: &[u32]| counts.iter().all(|a| counts.iter().all(|b| 4 * a < 5 * b));
    assert!(
        is_even(&replicas) && is_even(&leaders),
        "replicas {replicas:?}, preferred leaders {leaders:?}"
    );
}

#[test]
fn placement_adds_up_in_three_racks() {
    assert_even_totals(
        "placement_adds_up_in_three_racks",
        &["a", "b", "c", "a", "b", "c"].map(Some),
        6,
    );
}

#[test]
fn placement_adds_up_without_racks() {
    assert_even_totals("placement_adds_up_without_racks", &[None; 5], 5);
    assert_even_totals("placement_adds_up_without_racks", &[None; 4], 6);
}

#[test]
fn the_limit_on_list_items_counts_connection_shards_too() {
    // That allows 32,768 items for each of two owners and one connection shard.
    let f = Fixture::with(|setup| {
        setup
            .small()
            .small_server()
            .config("queued.max.request.bytes", "8388608")
    });
    let is_served = |items| {
        let request = ListGroupsRequest::default().with_states_filter(vec![text("Empty"); items]);
        let mut client = Client::connect(f.broker.setup.kafka).expect("a connection");
        client.call(4, &request).is_ok()
    };
    assert_eq!([3 * 32_768, 3 * 32_768 + 1].map(is_served), [true, false]);
}
