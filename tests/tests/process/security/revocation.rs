//! Access that is taken away ends on open connections too.

use std::fs;

use kafka_protocol::messages::{FetchRequest, MetadataRequest};
use ringfence_harness::acl::Operation::Read;
use ringfence_harness::acl::Resource::Topic;
use ringfence_harness::acl::allow;
use ringfence_harness::certificates::{Authority, Subject};
use ringfence_harness::kafka::{Client, fetch_request};
use ringfence_harness::members::Members;
use ringfence_harness::native::{Native, open};
use ringfence_harness::process::{Broker, wait_until};
use ringfence_harness::security::{ADMIN, Identity, password};
use ringfence_protocol::native::Request;

use super::brokers::broker_hello;
use super::{ALICE, kafka, native, run, secured, succeeds, superuser};
use crate::Fixture;

fn is_served(client: &mut Client) -> bool {
    client.call(12, &MetadataRequest::default()).is_ok()
}

fn is_open(native: &mut Native) -> bool {
    native.call(&Request::ListTopics).is_ok()
}

#[test]
fn a_new_password_or_a_deletion_closes_that_users_connections_on_every_broker() {
    let ca = Authority::new("tests");
    let Some(cluster) = Members::start("a_new_password_or_a_deletion", 2, |setup| setup.secure(&ca)) else {
        return;
    };
    let first = &cluster.brokers[0];
    let mut others: Vec<_> = cluster.brokers.iter().map(superuser).collect();
    for command in ["users set alice", "users delete alice"] {
        first.add_user(ALICE);
        let mut connections = Vec::new();
        for broker in &cluster.brokers {
            for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] {
                let alice = Identity::sasl(&ca, mechanism, ALICE, &password(ALICE));
                connections.push((kafka(broker, &alice), native(broker, &alice)));
            }
        }
        first.add_user("bob");
        for (kafka, native) in &mut connections {
            assert!(is_served(kafka) && is_open(native), "before {command}");
        }
        run(first, command);
        for (kafka, native) in &mut connections {
            assert!(!is_served(kafka) && !is_open(native), "after {command}");
        }
    }
    assert!(others.iter_mut().all(is_served));
}

#[test]
fn a_user_changes_its_own_password_for_both_mechanisms() {
    let (ca, f) = secured(|setup| setup);
    assert_eq!(run(&f.broker, "users set admin"), "user admin set\n");
    for mechanism in ["SCRAM-SHA-256", "SCRAM-SHA-512"] {
        succeeds(
            &f.broker,
            &Identity::sasl(&ca, mechanism, ADMIN, "value"),
            "topics list",
        );
    }
}

/// Returns once the broker has the fetch.
fn park_fetch(broker: &Broker, client: &mut Client, offset: i64, session_epoch: i32) {
    let requests = || broker.metric("ringfence_kafka_requests_total");
    let before = requests();
    let fetch = fetch_request("t", &[(0, offset)])
        .with_min_bytes(1)
        .with_max_wait_ms(60_000)
        .with_session_epoch(session_epoch);
    client.send(12, &fetch).expect("the broker reads");
    wait_until("the fetch", || requests() > before);
}

#[test]
fn a_parked_fetch_gets_no_record_from_after_a_revocation() {
    const ACL: &str = "--allow User:alice --operation read --topic t";
    let (ca, f) = secured(|setup| setup.small_server().config("group.lag.interval.ms", "0"));
    run(&f.broker, "topics create t");
    let revocations = [&*format!("acls remove {ACL}"), "users delete alice"].map(str::to_owned);
    for (offset, command) in (0..).zip(revocations) {
        f.broker.add_user(ALICE);
        superuser(&f.broker).create_acls(&[allow(ALICE, Read, Topic("t"))]);
        // Without and with a fetch session.
        let parked = [-1, 0].map(|session_epoch| {
            let mut client = kafka(&f.broker, &Identity::user(&ca, ALICE));
            park_fetch(&f.broker, &mut client, offset, session_epoch);
            client
        });
        run(&f.broker, &command);
        run(&f.broker, "produce t");
        for mut client in parked {
            let (_, response) = client.receive::<FetchRequest>(12).expect("a response");
            let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
            let bytes: usize = partitions.filter_map(|it| Some(it.records.as_ref()?.len())).sum();
            assert_eq!(bytes, 0, "{command}");
        }
    }
}

#[test]
fn a_revoked_certificate_loses_its_connections_and_no_other_does() {
    let (ca, other_ca) = (Authority::new("tests"), Authority::new("other"));
    let roots = [&ca, &other_ca].map(|it| fs::read_to_string(it.truststore()).expect("a file"));
    let (truststore, list) = (ca.file(&roots.concat()), ca.file(&ca.revocation_list(&[])));
    let client = |by: &Authority, serial| {
        Identity::certified(&ca, &by.keystore(&Subject::named("app").with_serial(serial)))
    };
    let f = Fixture::with(|setup| {
        let keystore = ca.keystore(&setup.subject());
        setup
            .small()
            .small_server()
            .text("listener.security.protocol.map", "KAFKA:SSL,NATIVE:SSL,ADMIN:SSL")
            .text("ssl.client.auth", "required")
            .text("ssl.keystore.location", keystore.display())
            .text("ssl.truststore.location", truststore.display())
            .text("ssl.crl.location", list.display())
            .connecting_as(client(&ca, 1))
    });
    let [mut kept, mut revoked, mut untrusted] =
        [client(&ca, 1), client(&ca, 2), client(&other_ca, 3)].map(|it| {
            // At least one of these is handed over to another shard.
            let on =
                |shard| Native::connect_as(f.broker.setup.native, Some(shard), &it).expect("a connection");
            (kafka(&f.broker, &it), [0, 0, 1, 1].map(on))
        });
    let open_count = |(kafka, natives): &mut (Client, [Native; 4])| {
        usize::from(is_served(kafka)) + natives.iter_mut().map(is_open).filter(|it| *it).count()
    };
    ca.replace(&list, &ca.revocation_list(&[2]));
    wait_until("the revocation", || open_count(&mut revoked) == 0);
    assert_eq!([&mut kept, &mut untrusted].map(open_count), [5, 5]);
    ca.replace(&truststore, &roots[0]);
    wait_until("the removal of the CA", || open_count(&mut untrusted) == 0);
    assert_eq!(open_count(&mut kept), 5);
}

#[test]
fn a_revoked_broker_loses_its_connections_to_the_controller() {
    let ca = Authority::new("tests");
    let list = ca.file(&ca.revocation_list(&[]));
    let Some(cluster) = Members::start("a_revoked_broker", 1, |setup| {
        setup.secure(&ca).text("ssl.crl.location", list.display())
    }) else {
        return;
    };
    let [mut kept, mut revoked] = [2, 3].map(|node| {
        let subject = Subject::broker(node, "localhost").with_serial(node.into());
        let socket = open(cluster.brokers[0].setup.control).expect("the broker listens");
        let identity = Identity::certified(&ca, &ca.keystore(&subject));
        Native::over(socket, &broker_hello(node), &identity).expect("a broker is accepted")
    });
    assert!(is_open(&mut revoked));
    ca.replace(&list, &ca.revocation_list(&[3]));
    wait_until("the revocation", || !is_open(&mut revoked));
    assert!(is_open(&mut kept));
}
