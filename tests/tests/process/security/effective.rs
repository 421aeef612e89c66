//! Security settings do what they say: changed passwords, the brokers of one cluster, the console, expiry and reloads.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;

use kafka_protocol::messages::AlterUserScramCredentialsRequest;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use ringfence_harness::certificates::{Authority, Subject};
use ringfence_harness::etcd::Etcd;
use ringfence_harness::http;
use ringfence_harness::kafka::{Client, text};
use ringfence_harness::members::Members;
use ringfence_harness::native::{Native, open};
use ringfence_harness::process::{Broker, own_address, wait_until};
use ringfence_harness::security::{ADMIN, Identity, password};

use super::brokers::{broker_hello, broker_identity};
use super::{fails, kafka, run, secured, superuser};
use crate::Fixture;

const MAP: &str = "listener.security.protocol.map";
/// PBKDF2-HMAC-SHA-512 of the password `changed` with the salt `salt` and 4096 iterations.
const CHANGED: [u128; 4] = [
    0xbd5b6f2776eb294dbbd5b9f9e8168232,
    0x5832694e61868d91d95d2e5488968349,
    0x3ea1170161a1518414ac4bc6a8ab4897,
    0xccd1f1279990b783d26d8c7b46bd1351,
];

#[test]
fn a_password_that_is_changed_for_one_mechanism_replaces_the_old_one() {
    let (ca, mut f) = secured(|setup| setup);
    let credential = ScramCredentialUpsertion::default()
        .with_name(text(ADMIN))
        .with_mechanism(2)
        .with_iterations(4096)
        .with_salt(b"salt"[..].into())
        .with_salted_password(CHANGED.map(u128::to_be_bytes).concat().into());
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![credential]);
    let response = superuser(&f.broker).call(0, &request).expect("a response");
    assert_eq!(response.results[0].error_code, 0);
    let opens = |broker: &Broker| {
        [&password(ADMIN), "changed"].map(|password| {
            let identity = Identity::sasl(&ca, "PLAIN", ADMIN, password);
            let status = http::get(broker.setup.admin, "/metrics", &identity)
                .expect("a response")
                .0;
            (Client::connect_as(broker.setup.kafka, &identity).is_ok(), status)
        })
    };
    assert_eq!(opens(&f.broker), [(false, 401), (true, 200)]);
    assert!(Client::connect_as(f.broker.setup.kafka, &Identity::user(&ca, ADMIN)).is_err());
    f.broker.kill_and_restart();
    assert_eq!(opens(&f.broker), [(false, 401), (true, 200)]);
    assert!(
        f.broker
            .output()
            .contains("sasl.bootstrap.password has no effect")
    );
}

#[test]
fn a_deleted_bootstrap_user_stays_deleted() {
    let (ca, f) = secured(|setup| {
        setup
            .text(MAP, "KAFKA:SSL,NATIVE:SASL_SSL,ADMIN:SASL_SSL")
            .text("listener.name.kafka.ssl.client.auth", "required")
            .text("super.users", "User:admin;User:CN=root")
    });
    let root = Identity::certified(&ca, &ca.keystore(&Subject::named("root")));
    let mut connected = kafka(&f.broker, &root);
    run(&f.broker, "users delete admin");
    // It is served after whatever follows the deletion.
    let users = connected.call(
        0,
        &kafka_protocol::messages::DescribeUserScramCredentialsRequest::default(),
    );
    assert_eq!(users.expect("a response").results, []);
    fails(
        &f.broker,
        f.broker.setup.identity(),
        "topics list",
        "wrong user name or password",
    );
}

#[test]
fn a_brokers_certificate_has_no_rights_on_a_single_node() {
    let (ca, f) = secured(|setup| setup);
    for node in [1, 7] {
        fails(
            &f.broker,
            &broker_identity(&ca, node),
            "topics create t",
            "requires SASL",
        );
    }
}

#[test]
fn a_named_cluster_takes_only_its_own_brokers() {
    let ca = Authority::new("tests");
    let Some(mut cluster) = Members::start("a_named_cluster_takes_only_its_own_brokers", 2, |setup| {
        let node = setup
            .setting("node.id")
            .expect("an id")
            .parse()
            .expect("a number");
        let keystore = ca.keystore(&setup.subject().in_cluster("prod", node));
        let setup = setup
            .secure(&ca)
            .text("ssl.keystore.location", keystore.display());
        // Half way through the rolling restart that names the cluster.
        setup.text("security.cluster.name", if node == 1 { "prod" } else { "none" })
    }) else {
        return;
    };
    cluster.wait_in_sync(cluster.create("t", 2, &[]), 2);
    let setup = cluster.brokers[0].setup.clone();
    let unnamed = Subject::broker(7, "localhost");
    for (subject, is_broker) in [
        (unnamed.clone().in_cluster("prod", 7), true),
        (unnamed.clone().in_cluster("staging", 7), false),
        (unnamed, false),
    ] {
        let identity = Identity::certified(&ca, &ca.keystore(&subject));
        for address in [setup.native, setup.control] {
            let hello = Native::over(
                open(address).expect("the broker listens"),
                &broker_hello(7),
                &identity,
            );
            assert_eq!(hello.is_ok(), is_broker, "{subject:?} at {address}");
        }
        assert_eq!(
            cluster.brokers[0].cli_as(&identity, &["acls", "list"], b"").code == 0,
            is_broker
        );
    }
    cluster.node(1).kill();
    let (_, output) = setup.text("security.cluster.name", "staging").refused();
    assert!(output.contains("URI:urn:ringfence:broker:staging:1"), "{output}");
}

fn status(broker: &Broker, host: &str, path: &str) -> u16 {
    let (mut socket, mut response) = (
        TcpStream::connect(broker.setup.admin).expect("a connection"),
        String::new(),
    );
    write!(socket, "GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n").expect("a request");
    socket.read_to_string(&mut response).expect("a response");
    response[9..12].parse().expect("a status")
}

#[test]
fn the_anonymous_console_serves_no_foreign_name_and_no_records_of_a_secured_port() {
    let f = Fixture::with(|setup| {
        setup
            .small()
            .text(MAP, "KAFKA:SASL_PLAINTEXT,NATIVE:PLAINTEXT,ADMIN:PLAINTEXT")
            .text("admin.allowed.hosts", "console.example")
    });
    run(&f.broker, "topics create t");
    run(&f.broker, "produce t");
    // What a proxy on this host sends by default.
    let local = f.broker.setup.admin.to_string();
    assert_eq!(
        status(&f.broker, &local, "/api/v1/records?topic=t&partition=0"),
        403
    );
    assert_eq!(status(&f.broker, &local, "/api/v1/topic-records?topic=t"), 403);
    for route in [
        "health",
        "traffic",
        "throughput?topic=t",
        "brokers",
        "topics",
        "topic?name=t",
        "groups",
        "operations",
    ] {
        let statuses = ["stranger.example", "console.example", &local]
            .map(|host| status(&f.broker, host, &format!("/api/v1/{route}")));
        assert_eq!(statuses, [403, 200, 200], "{route}");
    }
}

#[test]
fn expired_certificates_and_public_keys_are_warned_of() {
    let ca = Authority::new("tests");
    let mut keystore = tempfile::NamedTempFile::new().expect("a file");
    let pem = ca.issue(&Subject::named("stale").until(2001)).concat();
    keystore.write_all(pem.as_bytes()).expect("the file is writable");
    fs::set_permissions(&keystore, fs::Permissions::from_mode(0o644)).expect("our file");
    let truststore = ca.file(&fs::read_to_string(ca.truststore()).expect("a file"));
    let f = Fixture::with(|setup| {
        setup
            .small()
            .text(MAP, "KAFKA:SSL")
            .text("ssl.keystore.location", keystore.path().display())
            .text("ssl.truststore.location", truststore.display())
    });
    let output = f.broker.output();
    assert!(output.contains("CN=stale has expired"), "{output}");
    let is_reachable =
        |dir: &std::path::Path| dir.metadata().is_ok_and(|it| it.permissions().mode() & 1 == 1);
    let is_public = keystore.path().ancestors().skip(1).all(is_reachable);
    assert_eq!(output.contains("holds a private key"), is_public, "{output}");
    ca.replace(&truststore, &ca.issue(&Subject::named("added").until(2001))[0]);
    wait_until("the warning", || {
        f.broker.output().contains("CN=added has expired")
    });
    assert_eq!(f.broker.output().matches("CN=stale has expired").count(), 1);
}

#[test]
fn etcds_certificates_are_reloaded() {
    const EXPIRY: &str = "ringfence_tls_certificate_expiry_timestamp_seconds";
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    let subject = Subject::broker(1, &own_address().to_string());
    let contents = |ca: &Authority, year| {
        let root = fs::read_to_string(ca.truststore()).expect("a file");
        [root, ca.issue(&subject.clone().until(year)).concat()]
    };
    let files = contents(&old, 2100).map(|pem| old.file(&pem));
    let [root, keystore] = files.each_ref().map(|path| path.to_str().expect("a UTF-8 path"));
    let args = [
        "--client-cert-auth",
        "--trusted-ca-file",
        root,
        "--cert-file",
        keystore,
        "--key-file",
        keystore,
    ];
    let Some(mut etcd) = Etcd::with("etcds_certificates_are_reloaded", "https", &args) else {
        return;
    };
    let f = Fixture::with(|setup| {
        setup
            .small()
            .text("metadata.store", format!("etcd://{}", etcd.address))
            .text("etcd.ssl.ca", root)
            .text("etcd.ssl.certificate", keystore)
            .text("etcd.ssl.key", keystore)
    });
    run(&f.broker, "topics create before");
    assert_eq!(f.broker.metric(EXPIRY), 4_102_444_800.0);

    etcd.kill();
    files
        .iter()
        .zip(contents(&new, 2200))
        .for_each(|(path, pem)| old.replace(path, &pem));
    etcd.restart();
    wait_until("the new expiry", || f.broker.metric(EXPIRY) == 7_258_118_400.0);
    wait_until("a change in the restarted etcd", || {
        let output = f.broker.cli(&["topics", "create", "after"], b"");
        output.code == 0 || output.stderr.contains("exists")
    });
}
