//! The list of problems, as the console, `ringfence cluster`, the metrics, the probes and `doctor` show it.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use ringfence_harness::certificates::{Authority, Subject};
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, Setup, cli, free_address, http_get, program, scratch, wait_until};
use serde_json::Value;

use super::{Fixture, assert_refused, json};

/// The public key of RFC 8037.
const KEYS: &str =
    r#"{"keys":[{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#;

#[track_caller]
pub(super) fn await_problem(broker: &Broker, subject: &str, severity: &str, cause: &str) {
    let sample = format!("ringfence_problems{{subject=\"{subject}\",severity=\"{severity}\"}} 1");
    wait_until(cause, || {
        broker.admin("/metrics").contains(&sample)
            && broker.admin("/api/v1/health").contains(cause)
            && broker.run("cluster", "").contains(cause)
            && json(broker, "cluster")["problems"].to_string().contains(cause)
    });
    assert!(broker.admin("/readyz").starts_with("ok\n"));
}

#[track_caller]
pub(super) fn await_healthy(broker: &Broker) {
    wait_until("an empty list", || {
        broker.metric("ringfence_problems") == 0.0
            && json(broker, "cluster")["problems"] == Value::Array(Vec::new())
    });
    assert_rollout_goes_on(broker);
}

#[track_caller]
pub(super) fn assert_rollout_goes_on(broker: &Broker) {
    broker.run("cluster wait --timeout 60", "");
    assert_eq!(broker.admin("/readyz/in-sync"), "ok\n");
}

#[track_caller]
fn assert_rollout_stops(broker: &Broker, cause: &str) {
    let (status, body) = http_get(broker.setup.admin, "/readyz/in-sync").expect("a response");
    assert!(status == 503 && !body.contains(cause), "{status} {body}");
    assert_refused(broker, "cluster wait --timeout 1", "is not in sync");
}

/// The verdict of `doctor` on one check.
fn doctor(setup: &Setup, check: &str) -> Value {
    let dir = scratch();
    let file = dir.path().join("broker.toml");
    let mut lines = vec![format!("\"log.dirs\" = \"{}\"", setup.data.display())];
    lines.extend(
        setup
            .config
            .iter()
            .map(|(key, value)| format!("{key:?} = {value}")),
    );
    fs::write(&file, lines.join("\n")).expect("a file");
    let output = cli(
        program(),
        &["doctor", "--json", "--config", &file.to_string_lossy()],
        b"",
    );
    let findings: Vec<Value> = serde_json::from_slice(&output.stdout).expect("JSON");
    let found = findings.iter().find(|it| it["check"] == check);
    found.unwrap_or_else(|| panic!("no {check} in {findings:?}"))["verdict"].clone()
}

fn serve_keys_once(provider: &TcpListener) {
    provider.set_nonblocking(true).expect("a socket");
    wait_until("a request for the keys", || {
        let Ok((mut stream, _)) = provider.accept() else {
            return false;
        };
        BufReader::new(&stream)
            .lines()
            .map_while(Result::ok)
            .any(|line| line.is_empty())
            && write!(stream, "HTTP/1.0 200 OK\r\n\r\n{KEYS}").is_ok()
    });
}

#[test]
fn only_a_broker_that_never_had_token_keys_stops_a_rollout() {
    let address = free_address();
    let url = format!("http://{address}/keys");
    let f = Fixture::with(|setup| {
        setup
            .small()
            .text(
                "listener.security.protocol.map",
                "KAFKA:SASL_PLAINTEXT,NATIVE:PLAINTEXT,ADMIN:PLAINTEXT",
            )
            .text("sasl.enabled.mechanisms", "OAUTHBEARER")
            .text("sasl.oauthbearer.jwks.endpoint.url", &url)
            .text("sasl.oauthbearer.jwks.endpoint.refresh.ms", 1000)
            .text("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms", 100)
            .text("sasl.oauthbearer.expected.issuer", "tests")
            .text("sasl.oauthbearer.expected.audience", "tests")
    });
    await_problem(&f.broker, "token_keys", "critical", &url);
    assert_rollout_stops(&f.broker, &url);
    assert_eq!(doctor(&f.broker.setup, "token_keys"), "fail");

    let provider = TcpListener::bind(address).expect("a free port");
    serve_keys_once(&provider);
    await_healthy(&f.broker);
    drop(provider);
    await_problem(&f.broker, "token_keys", "warning", "the known keys");
    assert_rollout_goes_on(&f.broker);
}

#[test]
fn a_start_with_an_expired_certificate_stops_a_rollout_and_a_failed_reload_does_not() {
    let ca = Authority::new("tests");
    let keystore = ca.keystore(&Subject::named("stale").until(2001));
    let f = Fixture::with(|setup| {
        setup
            .small()
            .text("listener.security.protocol.map", "KAFKA:SSL")
            .text("ssl.keystore.location", keystore.display())
    });
    await_problem(&f.broker, "certificate", "critical", "CN=stale has expired");
    assert_rollout_stops(&f.broker, "CN=stale");
    assert_eq!(doctor(&f.broker.setup, "certificate"), "fail");
    ca.replace(&keystore, &ca.issue(&Subject::named("fresh")).concat());
    await_healthy(&f.broker);
    ca.replace(&keystore, "no certificate");
    await_problem(&f.broker, "certificate", "warning", "cannot be reloaded");
    assert_rollout_goes_on(&f.broker);
}

#[test]
fn the_file_of_a_kafka_cluster_starts_a_single_node_only_on_purpose_or_on_its_data() {
    let dir = scratch();
    let setup = super::setup(&dir)
        .small()
        .text("controller.quorum.voters", "1@a:9093,2@b:9093,3@c:9093");
    // A refused start does not count as a run.
    for _ in 0..2 {
        let (_, output) = setup.refused();
        assert!(
            output.contains("metadata.store=etcd://") && output.contains("metadata.store=embedded"),
            "{output}"
        );
    }
    assert_eq!(doctor(&setup, "durability"), "fail");

    let mut broker = setup.clone().text("metadata.store", "embedded").start();
    await_healthy(&broker);
    broker.run("topics create t", "");
    broker.run("produce t", "kept\n");
    assert!(broker.stop().success());

    assert_eq!(doctor(&setup, "durability"), "warn");
    let broker = setup.start();
    assert_eq!(broker.run("consume t", ""), "kept\n");
    await_problem(&broker, "durability", "warning", "controller.quorum.voters");
    assert_rollout_goes_on(&broker);
}

#[test]
fn a_broker_shows_the_problems_of_another() {
    let Some(mut cluster) = Members::start("a_broker_shows_the_problems_of_another", 2, |setup| {
        setup.text("log.flush.interval.messages", 1)
    }) else {
        return;
    };
    let first = cluster.node(1);
    await_healthy(first);
    assert_eq!(doctor(&first.setup, "etcd"), "ok");
    first.run("config set log.durability=memory", "");
    wait_until("the other's problem", || {
        first.admin("/api/v1/health").contains("Broker 2 is less durable")
            && first.run("cluster", "").contains("broker 1,2: log.flush")
    });
}
