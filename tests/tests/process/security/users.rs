//! Users and ACLs by the command line, and what a secured broker shows of itself.

use std::fs;

use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use ringfence_harness::http::{self, base64};
use ringfence_harness::kafka::{Client, text};
use ringfence_harness::process::wait_until;
use ringfence_harness::security::{ADMIN, Identity, password};

use super::{ALICE, fails, run, secured, succeeds, superuser};

#[test]
fn users_and_acls_survive_a_restart() {
    const ACL: &str = "--allow User:alice --operation read,write --topic orders- --prefixed";
    const DENIED: &str = "TOPIC_AUTHORIZATION_FAILED";
    let (ca, mut f) = secured(|setup| setup);
    let (broker, alice) = (&mut f.broker, Identity::user(&ca, ALICE));
    broker.add_user(ALICE);
    run(broker, "topics create orders-1");
    fails(broker, &alice, "produce orders-1", DENIED);
    fails(broker, &alice, &format!("acls add {ACL}"), "ALTER on the cluster");
    fails(broker, &alice, "users set admin", "ALTER on the cluster");
    run(broker, &format!("acls add {ACL}"));
    run(
        broker,
        "acls add --allow User:alice --operation read --group billing",
    );
    run(
        broker,
        "acls add --deny User:alice --operation all --topic * --host 127.0.0.2",
    );
    succeeds(broker, &alice, "produce orders-1");
    let listed = ["users list", "acls list"].map(|command| run(broker, command));
    assert!(listed.iter().all(|list| list.contains(ALICE)), "{listed:?}");

    // The bootstrap password counts only while there is no user.
    broker.setup = broker.setup.clone().text("sasl.bootstrap.password", "ignored");
    broker.kill_and_restart();
    assert_eq!(
        ["users list", "acls list"].map(|command| run(broker, command)),
        listed
    );
    assert_eq!(
        succeeds(broker, &alice, "consume orders-1 --group billing --max 1"),
        "value\n"
    );

    run(broker, &format!("acls remove {ACL}"));
    fails(broker, &alice, "produce orders-1", DENIED);
    run(broker, "users delete alice");
    broker.kill_and_restart();
    fails(broker, &alice, "topics list", "wrong user name or password");
    fails(broker, &alice, "topics list", "AUTHENTICATION_FAILED");
    assert!(!run(broker, "acls list").contains("orders-"));
}

#[test]
fn no_secret_is_in_logs_metrics_or_configs() {
    let (ca, mut f) = secured(|setup| setup.wrapper(&["env", "RINGFENCE_LOG=debug"]));
    let setup = f.broker.setup.clone();
    f.broker.add_user(ALICE);
    let keystore =
        fs::read_to_string(setup.setting("ssl.keystore.location").expect("a keystore")).expect("a file");
    let key = keystore
        .lines()
        .skip_while(|line| !line.contains("PRIVATE KEY"))
        .nth(2);
    let mut secrets = vec![key.expect("a key").to_owned()];
    for (user, secret, is_right) in [
        (ADMIN, password(ADMIN), true),
        (ALICE, password(ALICE), true),
        (ALICE, password("typo"), false),
    ] {
        for mechanism in ["PLAIN", "SCRAM-SHA-512"] {
            let identity = Identity::sasl(&ca, mechanism, user, &secret);
            assert_eq!(Client::connect_as(setup.kafka, &identity).is_ok(), is_right);
            assert!(
                !f.broker
                    .cli_as(&identity, &["users", "list"], b"")
                    .stderr
                    .contains(&secret)
            );
            http::get(setup.admin, "/metrics", &identity).expect("a response");
        }
        let bytes = format!("{:?}", secret.as_bytes()).replace(['[', ']'], "");
        secrets.extend([base64(format!("{user}:{secret}").as_bytes()), bytes, secret]);
    }
    // A malformed request is logged at debug level, and carries the password too.
    let malformed = http::get(setup.admin, "not a path", setup.identity());
    assert!(!matches!(malformed, Ok((200, _))));
    let resource = DescribeConfigsResource::default()
        .with_resource_type(4)
        .with_resource_name(text("1"))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default()
        .with_resources(vec![resource])
        .with_include_synonyms(true);
    let configs = format!("{:?}", superuser(&f.broker).call(4, &request));
    let metrics = f.broker.admin("/metrics");
    assert!(f.broker.stop().success());
    for (shown, landmark) in [
        (configs, "super.users"),
        (metrics, "authentication_failures"),
        (f.broker.output(), "DEBUG"),
    ] {
        assert!(shown.contains(landmark), "no {landmark} in {shown}");
        assert_eq!(
            secrets.iter().find(|secret| shown.contains(*secret)),
            None,
            "{shown}"
        );
    }
}

#[test]
fn a_secured_broker_measures_group_lag() {
    let (_ca, f) = secured(|setup| setup.config("group.lag.interval.ms", "100"));
    for command in [
        "topics create t",
        "produce t",
        "produce t",
        "consume t --group g --max 1",
    ] {
        run(&f.broker, command);
    }
    wait_until("the lag", || {
        f.broker.metric("ringfence_group_lag_records") == 1.0
    });
}
