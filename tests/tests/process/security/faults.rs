//! Who may use the HTTP API for faults.

use ringfence_harness::acl::Operation::{Alter, Describe};
use ringfence_harness::acl::Resource::Cluster;
use ringfence_harness::acl::allow;
use ringfence_harness::http;
use ringfence_harness::process::wait_until;
use ringfence_harness::security::Identity;

use super::{ALICE, run, secured, superuser};
use crate::dev::JSON;

#[test]
fn it_needs_a_login_and_rights_even_while_the_broker_is_down() {
    let (ca, fixture) = secured(|setup| setup.args(&["--enable-fault-injection"]));
    let (broker, anonymous, alice) = (
        &fixture.broker,
        Identity::anonymous(&ca),
        Identity::user(&ca, ALICE),
    );
    let statuses = |identity| {
        [
            ("GET", ""),
            ("DELETE", ""),
            ("POST", r#"{"scenario": "disconnect"}"#),
        ]
        .map(|(method, body)| {
            let target = format!("{method} /api/v1/faults");
            http::send(broker.setup.admin, &target, &[JSON], body, identity)
                .expect("a response")
                .0
        })
    };
    broker.add_user(ALICE);
    assert_eq!([&anonymous, &alice].map(statuses), [[401; 3], [403; 3]]);
    superuser(broker).create_acls(&[allow(ALICE, Describe, Cluster)]);
    run(broker, "fault scenario kill-leader");
    assert_eq!([&anonymous, &alice].map(statuses), [[401; 3], [200, 403, 403]]);
    run(broker, "fault clear");
    superuser(broker).create_acls(&[allow(ALICE, Alter, Cluster)]);
    wait_until("the new right", || statuses(&alice) == [200; 3]);
}
