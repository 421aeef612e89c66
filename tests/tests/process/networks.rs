//! Brokers that are reached by name or not at all, and a controller that is slow to respond.

use std::net::TcpListener;
use std::time::Duration;

use ringfence_harness::kafka::Client;
use ringfence_harness::members::Members;
use ringfence_harness::process::{http_get, wait_until};
use ringfence_protocol::native::NodeId;

use super::log_start::patient;
use super::pair::controller;
use super::partition;

#[test]
fn a_broker_is_in_sync_only_once_its_peer_reaches_it() {
    let Some(mut cluster) = Members::start("reached", 2, patient) else {
        return;
    };
    let topic = cluster.create_copied("t", 1, 2, &[("min.insync.replicas", "1")]);
    let (at, node) = (partition(topic, 0), 3 - controller(&cluster));
    let setup = cluster.node(node).setup.clone();
    cluster.node(node).kill();
    wait_until("it has left", || {
        cluster.record(at).is_some_and(|it| it.isr == [NodeId(3 - node)])
    });

    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let wrong = format!("NATIVE://localhost:{}", silent.local_addr().unwrap().port());
    cluster.node(node).setup = setup.clone().text("advertised.listeners", wrong);
    cluster.restart(node);
    wait_until("the controller warns", || {
        cluster.node(3 - node).output().contains("have not reached it")
    });
    let (status, reason) = http_get(setup.admin, "/readyz/in-sync").unwrap();
    assert!(status == 503 && reason.contains("DNS"), "{status} {reason}");
    assert_eq!(cluster.record(at).unwrap().isr, [NodeId(3 - node)]);

    cluster.node(node).kill();
    drop(silent);
    cluster.node(node).setup = setup.clone();
    cluster.restart(node);
    wait_until("it is in sync", || {
        http_get(setup.admin, "/readyz/in-sync").is_ok_and(|it| it.0 == 200)
    });
}

#[test]
fn creating_a_topic_outlasts_a_pause_and_the_end_of_the_controller() {
    let Some(mut cluster) = Members::start("create_waits", 3, patient) else {
        return;
    };
    for signal in ["CONT", "KILL"] {
        let paused = controller(&cluster);
        let mut client = Client::connect(cluster.node(paused % 3 + 1).setup.kafka).unwrap();
        cluster.node(paused).signal("STOP");
        let creation = std::thread::spawn(move || client.create_topic(signal, 1, 1, &[]));
        std::thread::sleep(Duration::from_millis(1_200));
        cluster.node(paused).signal(signal);
        let created = creation.join().unwrap();
        assert_eq!(created.error_code, 0, "{created:?}");
    }
}
