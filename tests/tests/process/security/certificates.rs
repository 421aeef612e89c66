//! Client certificates as principals, and the reload of a broker's certificate.

use ringfence_harness::certificates::{Authority, Subject};
use ringfence_harness::http;
use ringfence_harness::native::open;
use ringfence_harness::process::{Broker, own_address, wait_until};
use ringfence_harness::security::Identity;
use ringfence_harness::transport::Transport;

use super::{fails, kafka, run, succeeds, superuser};
use crate::{Fixture, plain};

const YEAR_2100: &str = "4102444800";
const YEAR_2200: &str = "7258118400";

#[test]
fn the_subject_of_a_client_certificate_is_the_principal() {
    let ca = Authority::new("tests");
    let certified = |subject| Identity::certified(&ca, &ca.keystore(&subject));
    let [root, alice, bob] = ["root", "alice", "bob"].map(Subject::named).map(certified);
    let f = Fixture::with(|setup| {
        setup
            .small()
            .secure(&ca)
            .text("listener.security.protocol.map", "KAFKA:SSL,NATIVE:SSL,ADMIN:SSL")
            .without("sasl.bootstrap.username")
            .without("sasl.bootstrap.password")
            .text("ssl.client.auth", "required")
            .text("listener.name.kafka.ssl.client.auth", "requested")
            .text("super.users", "User:CN=root")
            .connecting_as(root)
    });
    let (broker, anonymous) = (&f.broker, Identity::anonymous(&ca));
    run(broker, "topics create t");
    run(
        broker,
        "acls add --allow User:CN=alice --operation write --topic t",
    );
    run(
        broker,
        "acls add --allow User:CN=alice --operation describe --cluster",
    );
    succeeds(broker, &alice, "produce t");
    fails(broker, &bob, "produce t", "TOPIC_AUTHORIZATION_FAILED");
    fails(broker, &anonymous, "produce t", "certificate");
    fails(
        broker,
        &certified(Subject::named("alice").until(2001)),
        "produce t",
        "expired",
    );
    let status = |identity| {
        http::get(broker.setup.admin, "/metrics", identity)
            .expect("a response")
            .0
    };
    assert_eq!([&alice, &bob].map(status), [200, 403]);
    let produce = |identity| {
        kafka(broker, identity)
            .produce("t", 0, &plain(&[b"v"]))
            .error_code
    };
    assert_eq!([&alice, &bob, &anonymous].map(produce), [0, 29, 29]);
    run(
        broker,
        "acls add --allow User:ANONYMOUS --operation write --topic t",
    );
    assert_eq!([&bob, &anonymous].map(produce), [29, 0]);
}

/// The certificate of each port.
fn served(broker: &Broker) -> [Vec<u8>; 3] {
    let setup = &broker.setup;
    [setup.kafka, setup.native, setup.admin].map(|address| {
        let transport =
            open(address).and_then(|socket| Transport::new(socket, &setup.identity().credentials()));
        let tls = transport.expect("a handshake").tls.expect("a session");
        tls.peer_certificates().expect("a certificate")[0].to_vec()
    })
}

/// Whether the metric exists, and has `value` for every listener.
fn shows(broker: &Broker, metric: &str, value: &str) -> bool {
    let page = broker.admin("/metrics");
    let lines: Vec<_> = page.lines().filter(|line| line.starts_with(metric)).collect();
    !lines.is_empty() && lines.iter().all(|line| line.ends_with(&format!(" {value}")))
}

#[test]
fn a_certificate_is_reloaded_once_its_key_matches() {
    let ca = Authority::new("tests");
    let issue = |year| ca.issue(&Subject::broker(1, &own_address().to_string()).until(year));
    let [certificate, key] = issue(2100).map(|pem| ca.file(&pem));
    let f = Fixture::with(|setup| {
        setup
            .small()
            .secure(&ca)
            .without("ssl.keystore.location")
            .text("ssl.certificate.location", certificate.display())
            .text("ssl.key.location", key.display())
    });
    let expires = |time| {
        shows(
            &f.broker,
            "ringfence_tls_certificate_expiry_timestamp_seconds",
            time,
        )
    };
    let failed = |value| shows(&f.broker, "ringfence_tls_reload_failed", value);
    assert!(
        expires(YEAR_2100) && failed("0"),
        "{}",
        f.broker.admin("/metrics")
    );
    let (old, mut connected) = (served(&f.broker), superuser(&f.broker));

    let [new_certificate, new_key] = issue(2200);
    ca.replace(&certificate, &new_certificate);
    wait_until("a failed reload", || failed("1"));
    assert!(expires(YEAR_2100) && served(&f.broker) == old);

    ca.replace(&key, &new_key);
    wait_until("the reload", || failed("0") && expires(YEAR_2200));
    assert!(served(&f.broker).iter().all(|new| !old.contains(new)));
    assert_eq!(connected.init_producer_id().error_code, 0);
}
