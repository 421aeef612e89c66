//! What an orchestrator relies on: the probes, `cluster wait` and `ringfence pod`.

use ringfence_harness::etcd::Etcd;
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, Setup, cli, free_address, http_get, program, scratch, wait_until};
use serde_json::json;

use super::log_start::patient;
use super::{Fixture, assert_refused, partition};

const IN_SYNC: &str = "/readyz/in-sync";

#[track_caller]
fn wait_for_page(broker: &Broker, path: &str, status: u16, text: &str) {
    wait_until(&format!("{path} returns {status} with '{text}'"), || {
        http_get(broker.setup.admin, path).is_ok_and(|page| page.0 == status && page.1.contains(text))
    });
}

/// Repeats the command, because on a busy host its time may be up before the first response.
#[track_caller]
fn assert_times_out(broker: &Broker, flags: &[&str], reason: &str) {
    wait_until(reason, || {
        let output = broker.cli(&[&["cluster", "wait", "--timeout", "1"], flags].concat(), b"");
        assert_eq!(output.code, 1, "{output:?}");
        output.stderr.contains(reason) && output.stderr.contains("not in sync after 1s")
    });
}

#[test]
fn a_restarted_broker_is_ready_before_it_is_in_sync() {
    let throttled = |setup| patient(setup).config("leader.replication.throttled.rate", "1000");
    let Some(mut cluster) = Members::start("ready_before_in_sync", 3, throttled) else {
        return;
    };
    let topic = cluster.create("t", 1, &[]);
    cluster.wait_in_sync(topic, 1);
    assert!(cluster.node(3).stop().success());
    assert_times_out(cluster.node(1), &["--broker", "3"], "broker 3 is down");
    cluster
        .node(1)
        .run("produce t", &format!("{}\n", "x".repeat(20_000)).repeat(750));

    cluster.restart(3);
    let (status, why) = http_get(cluster.node(3).setup.admin, IN_SYNC).unwrap();
    assert!(
        status == 503 && why.contains("outside the ISR of 1 "),
        "{status} {why}"
    );
    wait_for_page(cluster.node(1), IN_SYNC, 200, "ok");
    assert_times_out(cluster.node(1), &[], "t-0 (without 3)");
    assert_times_out(cluster.node(1), &["--broker", "3"], "t-0 (without 3)");

    cluster.node(1).run("reassign --throttle 1GB", "");
    wait_for_page(cluster.node(3), IN_SYNC, 200, "ok");
    assert_eq!(cluster.record(partition(topic, 0)).unwrap().isr.len(), 3);
    assert_eq!(
        cluster.node(3).run("cluster wait", ""),
        "the cluster is in sync\n"
    );
    assert!(cluster.node(2).stop().success());
    cluster.produce(1, "t", 0..1);
}

#[test]
fn a_killed_cluster_starts_one_broker_at_a_time() {
    let short_session = |setup: Setup| setup.eight_cores().config("broker.session.timeout.ms", "3000");
    let Some(mut cluster) = Members::start("one_broker_at_a_time", 3, short_session) else {
        return;
    };
    let _ = cluster.create("t", 3, &[]);
    cluster.produce(1, "t", 0..30);
    // The first to return is then outside the ISRs, and cannot lead.
    assert!(cluster.node(1).stop().success());
    cluster.node(2).kill();
    cluster.node(3).kill();
    for node in 1..=3 {
        cluster.restart(node);
        wait_for_page(cluster.node(node), IN_SYNC, 200, "ok");
        cluster
            .node(node)
            .run(&format!("cluster wait --broker {node}"), "");
    }
    cluster.node(1).run("cluster wait", "");
    wait_until("all records are readable", || {
        cluster.node(1).run("consume t", "").lines().count() == 30
    });
}

#[test]
fn probes_respond_while_etcd_is_down() {
    let Some(mut etcd) = Etcd::start("probes_respond_while_etcd_is_down") else {
        return;
    };
    etcd.kill();
    let dir = scratch();
    let setup = Setup::new(dir.path())
        .small()
        .text("metadata.store", format!("etcd://{}", etcd.address));
    let broker = setup.spawn().unwrap();
    wait_for_page(&broker, "/livez", 200, "ok");
    wait_for_page(&broker, "/readyz", 503, "etcd");
    wait_for_page(&broker, IN_SYNC, 503, "etcd");
    etcd.restart();
    broker.run("cluster wait", "");
    wait_for_page(&broker, IN_SYNC, 200, "ok");

    etcd.kill();
    wait_for_page(&broker, IN_SYNC, 503, "cannot fail over");
    wait_for_page(&broker, "/readyz", 200, "ok");
    assert_refused(&broker, "cluster wait --timeout 1", "not in sync");
}

#[test]
fn a_single_node_is_in_sync() {
    let f = Fixture::with(Setup::small);
    f.broker.run("topics create t", "");
    wait_for_page(&f.broker, IN_SYNC, 200, "ok");
    assert_eq!(
        super::json(&f.broker, "cluster wait"),
        json!({"node": null, "in_sync": true})
    );
    assert_times_out(&f.broker, &["--broker", "9"], "not in this cluster");
    assert_refused(&f.broker, "cluster wait --timeout 0", "at least 1");
}

#[test]
fn wait_retries_a_closed_port_but_not_a_malformed_address() {
    for (address, is_retried) in [
        (free_address().to_string(), true),
        ("127.0.0.1".to_owned(), false),
    ] {
        let output = cli(
            program(),
            &["cluster", "wait", "--timeout", "2", "--bootstrap", &address],
            b"",
        );
        assert_eq!(output.code, 1, "{output:?}");
        assert_eq!(
            output.stderr.contains("not in sync after 2s"),
            is_retried,
            "{output:?}"
        );
    }
}

/// Runs `ringfence pod` instead of `serve`, with the harness's flags as variables.
fn as_pod(setup: &Setup, rack: &str) -> Setup {
    let listeners = format!(
        "RINGFENCE_LISTENERS=KAFKA://{},NATIVE://{},CONTROLLER://{},ADMIN://{}",
        setup.kafka, setup.native, setup.control, setup.admin
    );
    let script = r#"for word; do
            case $flag in
            --config) export RINGFENCE_CONFIG="$word" ;;
            --data-dir) export RINGFENCE_LOG_DIRS="$word" ;;
            --cores) export RINGFENCE_SHARD_CORES="$word" ;;
            esac
            flag=$word
        done
        exec "$0" pod"#;
    let rack = format!("RINGFENCE_BROKER_RACK={rack}");
    setup
        .clone()
        .wrapper(&["env", &listeners, &rack, "sh", "-c", script])
}

#[test]
fn a_decommissioned_pod_idles_until_it_is_stopped() {
    let Some(mut cluster) = Members::start("a_decommissioned_pod_idles", 2, patient) else {
        return;
    };
    assert!(cluster.node(2).stop().success());
    let setup = as_pod(&cluster.node(2).setup, "a");
    let assert_idles = |mut pod: Broker| {
        wait_for_page(&pod, IN_SYNC, 503, "scale its StatefulSet down");
        wait_for_page(&pod, "/livez", 200, "ok");
        assert!(pod.stop().success());
    };
    let pod = setup.start();
    cluster.node(1).run("cluster decommission 2 --wait", "");
    assert_idles(pod);
    assert_idles(setup.spawn().unwrap());
}

#[test]
fn a_pod_exits_on_other_errors() {
    let dir = scratch();
    let setup = Setup::new(dir.path()).small();
    assert!(as_pod(&setup, "").refused().1.contains("lacks the label"));
    let _owner = setup.start();
    assert_eq!(as_pod(&setup, "a").spawn().unwrap().wait_exit().code(), Some(1));
}
