//! A copy keeps what its source keeps, and follows what it revokes.

use ringfence_tests::batch::{self, Producer};
use ringfence_tests::kafka::{Client, EARLIEST};
use ringfence_tests::members::Members;
use ringfence_tests::mirror::{Mirror, wait_complete};
use ringfence_tests::process::{Broker, Setup, wait_until};

use crate::{Fixture, assert_refused, json, plain};

const PROMOTE: &str = "mirror promote --topics .*";

/// With the built-in retention, which is checked often.
fn eager(setup: Setup) -> Setup {
    setup
        .without("log.retention.ms")
        .config("log.retention.check.interval.ms", "100")
}

fn with_acls(setup: Setup) -> Setup {
    setup
        .text("authorizer.class.name", "StandardAuthorizer")
        .text("super.users", "User:ANONYMOUS")
}

fn kafka(broker: &Broker) -> Client {
    Client::connect(broker.setup.kafka).expect("the broker listens")
}

/// Batches of one record of 1,000 bytes, dated years ago.
fn backfill(broker: &Broker, topic: &str, count: usize) {
    let mut client = kafka(broker);
    for _ in 0..count {
        assert_eq!(client.produce(topic, 0, &plain(&[&[b'x'; 1_000]])).error_code, 0);
    }
}

fn start(broker: &Broker, topic: &str) -> i64 {
    kafka(broker).list_offsets(topic, 0, EARLIEST).offset
}

/// Returns once retention has looked at every topic.
fn await_retention(broker: &Broker) {
    broker.run(
        "topics create probe --replication-factor 1 --config retention.ms=1000",
        "",
    );
    backfill(broker, "probe", 1);
    wait_until("the probe's expiry", || start(broker, "probe") == 1);
    broker.run("topics delete probe", "");
}

/// A topic's value of a setting, and where it comes from.
fn setting(broker: &Broker, topic: &str, key: &str) -> Option<String> {
    let described = broker.run(&format!("topics describe {topic}"), "");
    let line = described
        .lines()
        .find(|it| it.split_whitespace().next() == Some(key))?;
    Some(line.split_whitespace().skip(1).collect::<Vec<_>>().join(" "))
}

#[test]
fn a_copy_keeps_a_backfill_also_after_its_promotion() {
    let source = Fixture::with(eager);
    let target = Fixture::with(|it| eager(it).config("log.retention.hours", "168"));
    let (there, here) = (&source.broker, &target.broker);
    there.run("topics create orders", "");
    backfill(there, "orders", 10);
    let _mirror = Mirror::start(there, here, &[]);
    wait_complete(here);
    await_retention(here);
    assert_eq!(start(here, "orders"), 0);
    here.run(PROMOTE, "");
    await_retention(here);
    assert_eq!(start(here, "orders"), 0);
}

#[test]
fn a_copy_expires_what_its_source_has_deleted_as_far_as_its_own_retention_allows() {
    let (source, target) = (Fixture::with(eager), Fixture::with(eager));
    let (there, here) = (&source.broker, &target.broker);
    for topic in ["aged", "sized", "young"] {
        there.run(&format!("topics create {topic}"), "");
    }
    there.run(
        "topics alter sized --config retention.ms=-1 --config retention.bytes=5000",
        "",
    );
    ["aged", "sized"]
        .into_iter()
        .for_each(|it| backfill(there, it, 20));
    there.run("produce young", "a\nb\nc\n");
    let _mirror = Mirror::start(there, here, &[]);
    wait_until("all copies", || {
        here.shown(&["mirror", "status"]).matches("complete").count() == 3
    });
    for (topic, before) in [("young", 2), ("aged", 7), ("sized", 19)] {
        assert_eq!(kafka(there).delete_records(topic, 0, before).error_code, 0);
    }
    // The last five batches have 5,000 bytes.
    wait_until("the expiry", || {
        (start(here, "aged"), start(here, "sized")) == (7, 15)
    });
    assert_eq!(start(here, "young"), 0);

    let deleted = "the source has deleted 4 offset(s) of 'sized', 2 offset(s) of 'young'";
    assert!(here.run("mirror status", "").contains(deleted));
    assert_refused(here, PROMOTE, deleted);
    assert_refused(here, &format!("{PROMOTE} --dry-run"), deleted);
    here.run(&format!("{PROMOTE} --dry-run --deleted trim"), "");
    here.run("mirror promote --topics sized --deleted keep", "");
    assert_eq!(start(here, "young"), 0);
    here.run(&format!("{PROMOTE} --deleted trim"), "");
    assert_eq!(["aged", "sized", "young"].map(|it| start(here, it)), [7, 15, 2]);
}

#[test]
fn a_copy_that_lacks_records_fails_every_check_until_it_is_copied_again() {
    let (source, target) = (Fixture::with(eager), Fixture::with(eager));
    let (there, here) = (&source.broker, &target.broker);
    there.run("topics create orders", "");
    backfill(there, "orders", 10);
    let _mirror = Mirror::start(there, here, &[]);
    wait_complete(here);
    here.run("topics alter orders --config retention.ms=1000", "");
    wait_until("the operator's retention", || start(here, "orders") == 10);
    assert_refused(here, "mirror status", "orders");
    assert!(here.shown(&["mirror", "status"]).contains("lacks records"));
    for command in ["mirror verify", PROMOTE] {
        assert_refused(
            here,
            command,
            "'orders' has deleted 10 offset(s) that its source still has",
        );
    }
    here.run("mirror resync orders --yes", "");
    wait_complete(here);
    assert_eq!(json(here, "mirror verify")["topics"][0]["equal"], 10);
}

#[test]
fn a_refused_setting_holds_up_no_other_change() {
    let source = Fixture::new();
    let target = Fixture::with(|it| eager(it).small());
    let (there, here) = (&source.broker, &target.broker);
    there.run(
        "topics create media --config max.message.bytes=60000 --config retention.ms=1h",
        "",
    );
    let mirror = Mirror::start(there, here, &[]);
    wait_complete(here);
    let changes = "--config max.message.bytes=1000000 --config retention.ms=-1 --config compression.type=lz4";
    there.run(&format!("topics alter media {changes}"), "");
    mirror.wait_for("the source's max.message.bytes is not followed");
    there.run("topics add-partitions media --partitions 2", "");
    let record = batch::build(&[b"second"], 0, Producer::NONE);
    assert_eq!(kafka(there).produce("media", 1, &record).error_code, 0);
    wait_until("the new partition", || {
        here.shown(&["consume", "media"]).contains("second")
    });
    assert_eq!(
        setting(here, "media", "retention.ms").as_deref(),
        Some("-1 topic")
    );
    assert_eq!(
        setting(here, "media", "compression.type").as_deref(),
        Some("lz4 topic")
    );
    let status = here.shown(&["mirror", "status"]);
    assert!(
        status.contains("has not followed its source to max.message.bytes=1000000;"),
        "{status}"
    );
}

/// The source keeps 30 days by default, and `here` seven.
fn promote_a_follower_of_defaults(here: &Broker) {
    let source = Fixture::with(|it| eager(it).small().config("log.retention.hours", "720"));
    source
        .broker
        .run("topics create orders --config segment.ms=1h", "");
    let _mirror = Mirror::start(&source.broker, here, &[]);
    wait_complete(here);
    here.run(PROMOTE, "");
    let stand_in = Some("2592000000 default of the former cluster".to_owned());
    wait_until("the stand-in", || {
        setting(here, "orders", "retention.ms") == stand_in
    });
    assert_eq!(
        setting(here, "orders", "segment.ms").as_deref(),
        Some("3600000 topic")
    );
    here.run("config set message.max.bytes=70000", "");
    wait_until("the new default", || {
        setting(here, "orders", "max.message.bytes").as_deref() == Some("70000 cluster")
    });
}

fn assert_follows_retention(here: &Broker, ms: u64) {
    here.run(&format!("config set log.retention.ms={ms}"), "");
    let followed = Some(format!("{ms} cluster"));
    wait_until("the default retention", || {
        setting(here, "orders", "retention.ms") == followed
    });
}

#[test]
fn a_promoted_topic_follows_the_default_of_a_node_once_that_is_as_long() {
    let mut target = Fixture::with(eager);
    promote_a_follower_of_defaults(&target.broker);
    assert!(target.broker.stop().success());
    target.broker = target
        .broker
        .setup
        .clone()
        .config("log.retention.hours", "1000")
        .start();
    let followed = setting(&target.broker, "orders", "retention.ms");
    assert_eq!(followed.as_deref(), Some("3600000000 static"));
    assert_follows_retention(&target.broker, 86_400_000);
}

#[test]
fn a_promoted_topic_follows_the_default_of_a_cluster_once_that_is_as_long() {
    let Some(members) = Members::start("mirroring", 3, eager) else {
        return;
    };
    promote_a_follower_of_defaults(&members.brokers[0]);
    assert_follows_retention(&members.brokers[0], 2_592_000_000);
    assert_follows_retention(&members.brokers[0], 86_400_000);
}

#[test]
fn what_the_source_revokes_while_no_mirror_runs_goes_here_too() {
    let (source, mut target) = (Fixture::with(with_acls), Fixture::with(with_acls));
    let there = &source.broker;
    let acl =
        |verb: &str, user: &str| format!("acls {verb} --allow User:{user} --operation read --topic pay");
    let rules = |it: &Broker| it.run("acls list", "") + &it.run("quotas list", "");
    there.run("topics create pay", "");
    for user in ["alice", "bob", "carol"] {
        there.run(&acl("add", user), "");
    }
    there.run("quotas set --client-id noisy --produce 1000", "");
    // An earlier release has copied Bob's.
    for user in ["bob", "local"] {
        target.broker.run(&acl("add", user), "");
    }
    target.broker.run("quotas set --client-id noisy --fetch 2000", "");
    let mirror = Mirror::start(there, &target.broker, &["--access"]);
    wait_until("the copies", || rules(&target.broker).contains("1000"));
    drop(mirror);

    for user in ["alice", "bob"] {
        there.run(&acl("remove", user), "");
    }
    there.run("quotas delete --client-id noisy", "");
    target.broker.kill_and_restart();
    let (here, revoked) = (
        &target.broker,
        "removed 2 ACL(s) that are still here, for User:alice, User:bob",
    );
    assert!(here.shown(&["mirror", "status"]).contains(revoked));
    assert_refused(here, PROMOTE, revoked);
    let _mirror = Mirror::start(there, here, &["--access"]);
    wait_until("the revocations", || !rules(here).contains("1000"));
    let left = ["alice", "bob", "carol", "local", "2000"].map(|it| rules(here).contains(it));
    assert_eq!(left, [false, false, true, true, true]);
    here.run(PROMOTE, "");
}

#[test]
fn a_promotion_without_the_sources_acls_is_refused_with_advice_that_works() {
    let (source, mut target) = (Fixture::with(with_acls), Fixture::new());
    let there = &source.broker;
    for topic in ["orders", "news"] {
        there.run(&format!("topics create {topic}"), "");
    }
    there.run("acls add --deny User:intern --operation read --topic orders", "");
    let dry_run = format!("mirror run --source {} --access --dry-run", there.setup.kafka);
    assert_refused(&target.broker, &dry_run, "this cluster has no authorizer");
    let mirror = Mirror::start(there, &target.broker, &[]);
    wait_until("both copies", || {
        target
            .broker
            .shown(&["mirror", "status"])
            .matches("complete")
            .count()
            == 2
    });
    drop(mirror);
    assert_refused(&target.broker, PROMOTE, "set authorizer.class.name");

    assert!(target.broker.stop().success());
    let here = &with_acls(target.broker.setup.clone()).start();
    assert_refused(here, PROMOTE, "for User:intern; run the mirror with --access");
    let shown = here.run("mirror promote --topics news --own-acls", "");
    assert!(
        shown.contains("User:intern") && !shown.contains("--access"),
        "{shown}"
    );
    let _mirror = Mirror::start(there, here, &["--access"]);
    wait_until("the rule", || here.run("acls list", "").contains("intern"));
    here.run(PROMOTE, "");
}
