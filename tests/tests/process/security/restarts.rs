//! A broker does not start with less protection than its data had, unless a setting says so.

use std::fs;

use ringfence_harness::certificates::Authority;
use ringfence_harness::members::Members;
use ringfence_harness::process::{Setup, cli, program, scratch};
use ringfence_harness::security::Identity;

use super::{run, secured};

const MAP: &str = "listener.security.protocol.map";
const AUTHORIZER: &str = "authorizer.class.name";

#[track_caller]
fn assert_refused(setup: &Setup, parts: &[&str]) {
    let (status, output) = setup.clone().args(&["--config-error-status", "78"]).refused();
    assert!(
        status.code() == Some(78) && parts.iter().all(|part| output.contains(part)),
        "{status}: {output}"
    );
}

#[test]
fn a_broker_without_its_file_starts_only_with_the_lines_that_its_refusal_names() {
    const OPEN: &str = "NATIVE:PLAINTEXT,ADMIN:PLAINTEXT";
    let (_ca, mut f) = secured(|setup| setup);
    run(&f.broker, "topics create t");
    run(&f.broker, "produce t");
    f.broker.kill();
    let mut empty = f.broker.setup.clone().connecting_as(Identity::default());
    empty.config.clear();
    let empty = empty.small();
    // A refused start must not replace what is remembered.
    for _ in 0..2 {
        assert_refused(
            &empty,
            &[&format!("{MAP}=KAFKA:PLAINTEXT,{OPEN} and {AUTHORIZER}=none")],
        );
    }
    let file = f.dir.path().join("empty.properties");
    fs::write(&file, format!("log.dirs={}", empty.data.display())).expect("a scratch file");
    let doctor = cli(program(), &["doctor", "--config", &file.to_string_lossy()], b"");
    let report = String::from_utf8_lossy(&doctor.stdout);
    assert!(
        doctor.code == 1 && report.contains("TLS and logins on KAFKA"),
        "{report}"
    );

    f.broker = f.broker.setup.start();
    assert!(f.broker.stop().success());
    let open = empty.clone().text(MAP, format!("KAFKA:PLAINTEXT,{OPEN}"));
    assert_refused(&open, &["protected by ACLs"]);
    for setup in [open.text(AUTHORIZER, "none"), empty] {
        let mut broker = setup.start();
        assert_eq!(run(&broker, "consume t"), "value\n");
        assert!(broker.stop().success());
    }
}

#[test]
fn a_damaged_record_of_the_protection_is_not_taken_for_none() {
    let (_ca, mut f) = secured(|setup| setup);
    f.broker.kill();
    let record = f.broker.setup.data.join("protection.json");
    fs::write(&record, "{").expect("the file is writable");
    assert_refused(&f.broker.setup, &["protection.json is damaged"]);
    fs::remove_file(&record).expect("it was just written");
    f.broker = f.broker.setup.start();
    assert!(record.exists());
}

#[test]
fn an_empty_disk_joins_a_cluster_with_acls_only_with_the_authorizer() {
    let ca = Authority::new("tests");
    let Some(mut cluster) = Members::start("an_empty_disk_joins", 2, |setup| setup.secure(&ca)) else {
        return;
    };
    run(
        &cluster.brokers[0],
        "acls add --allow User:alice --operation read --topic t",
    );
    assert!(cluster.node(2).stop().success());
    let (disk, mut setup) = (scratch(), cluster.node(2).setup.clone());
    setup.data = disk.path().join("data");
    let forgetful = setup.clone().without(AUTHORIZER).without("super.users");
    for _ in 0..2 {
        assert_refused(&forgetful, &["protected by ACLs"]);
    }
    assert!(run(&setup.start(), "acls list").contains("alice"));
}
