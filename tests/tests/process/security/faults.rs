//! Who may use the HTTP API for faults.

use ringfence_harness::acl::Operation::{Alter, Describe};
use ringfence_harness::acl::Resource::Cluster;
use ringfence_harness::acl::allow;
use ringfence_harness::http;
use ringfence_harness::process::{Broker, wait_until};
use ringfence_harness::security::Identity;

use super::{ALICE, run, secured, superuser};
use crate::Fixture;
use crate::dev::JSON;

/// The statuses of listing, clearing and starting faults.
fn statuses(broker: &Broker, identity: &Identity, headers: &[&str]) -> [u16; 3] {
    [
        ("GET", ""),
        ("DELETE", ""),
        ("POST", r#"{"scenario": "disconnect"}"#),
    ]
    .map(|(method, body)| {
        let target = format!("{method} /api/v1/faults");
        http::send(broker.setup.admin, &target, headers, body, identity)
            .expect("a response")
            .0
    })
}

#[test]
fn an_anonymous_request_changes_faults_only_if_it_may_read_records() {
    for (protocols, on_loopback) in [("KAFKA:PLAINTEXT", 200), ("KAFKA:SASL_PLAINTEXT", 403)] {
        let fixture = Fixture::with(|setup| {
            setup
                .small()
                .text(
                    "listener.security.protocol.map",
                    format!("{protocols},NATIVE:PLAINTEXT,ADMIN:PLAINTEXT"),
                )
                .args(&["--enable-fault-injection"])
        });
        let (broker, anonymous) = (&fixture.broker, &Identity::default());
        run(broker, "topics create t");
        run(broker, "produce t");
        for (headers, expected) in [
            (&[JSON, "Via: 1.1 proxy"][..], 403),
            (&[JSON, "Host: broker1"], 403),
            (&[JSON], on_loopback),
        ] {
            let target = "GET /api/v1/records?topic=t&partition=0";
            let records = http::send(broker.setup.admin, target, headers, "", anonymous);
            assert_eq!(
                (
                    records.expect("a response").0,
                    statuses(broker, anonymous, headers)
                ),
                (expected, [200, expected, expected]),
                "{protocols} {headers:?}"
            );
            assert_eq!(run(broker, "fault list").contains("disconnect"), expected == 200);
        }
    }
}

#[test]
fn it_needs_a_login_and_rights_even_while_the_broker_is_down() {
    let (ca, fixture) = secured(|setup| setup.args(&["--enable-fault-injection"]));
    let (broker, anonymous, alice) = (
        &fixture.broker,
        Identity::anonymous(&ca),
        Identity::user(&ca, ALICE),
    );
    let statuses = |identity| statuses(broker, identity, &[JSON]);
    broker.add_user(ALICE);
    assert_eq!([&anonymous, &alice].map(statuses), [[401; 3], [403; 3]]);
    superuser(broker).create_acls(&[allow(ALICE, Describe, Cluster)]);
    run(broker, "fault scenario kill-leader");
    assert_eq!([&anonymous, &alice].map(statuses), [[401; 3], [200, 403, 403]]);
    run(broker, "fault clear");
    superuser(broker).create_acls(&[allow(ALICE, Alter, Cluster)]);
    wait_until("the new right", || statuses(&alice) == [200; 3]);
}
