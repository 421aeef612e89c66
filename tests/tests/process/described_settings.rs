//! What is described is in effect, and can be given back.

use kafka_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{
    AlterConfigsRequest, DescribeConfigsRequest, incremental_alter_configs_request as incremental,
};
use ringfence_core::settings::{Config, KEYS, Layer};
use ringfence_harness::kafka::{Client, text};
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, free_address, wait_until};

use super::log_start::patient;
use super::{Fixture, assert_refused, json, plain};

type Resource = (i8, &'static str);
type Values = std::collections::BTreeMap<String, String>;

const TOPIC: Resource = (2, "t");
const BROKER: Resource = (4, "1");
const GROUP: Resource = (32, "g");
const ALL_BROKERS: Resource = (4, "");

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

const THROTTLES: [&str; 3] = [
    "leader.replication.throttled.rate",
    "follower.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];

fn connect(broker: &Broker) -> Client {
    Client::connect(broker.setup.kafka).expect("a connection")
}

fn describe(broker: &Broker, (kind, name): Resource) -> Values {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let result = connect(broker)
        .call(4, &request)
        .expect("a response")
        .results
        .remove(0);
    assert!(!result.configs.is_empty(), "{result:?}");
    let configs = result.configs.into_iter();
    configs
        .filter_map(|it| Some((it.name.to_string(), it.value?.to_string())))
        .collect()
}

fn alter(broker: &Broker, (kind, name): Resource, values: &Values) {
    let configs = values.iter().map(|(key, value)| {
        AlterableConfig::default()
            .with_name(text(key))
            .with_value(Some(text(value)))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configs(configs.collect());
    let request = AlterConfigsRequest::default().with_resources(vec![resource]);
    let result = connect(broker)
        .call(2, &request)
        .expect("a response")
        .responses
        .remove(0);
    assert_eq!(result.error_code, 0, "{result:?}");
}

/// One incremental request. The error is its message.
fn try_change<'a>(
    broker: &Broker,
    (kind, name): Resource,
    operation: i8,
    values: impl IntoIterator<Item = (&'a str, &'a str)>,
    validate_only: bool,
) -> Result<(), String> {
    let configs = values.into_iter().map(|(key, value)| {
        incremental::AlterableConfig::default()
            .with_name(text(key))
            .with_config_operation(operation)
            .with_value(Some(text(value)))
    });
    let resource = incremental::AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configs(configs.collect());
    let request = incremental::IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(validate_only);
    let result = connect(broker)
        .call(1, &request)
        .expect("a response")
        .responses
        .remove(0);
    match result.error_code {
        0 => Ok(()),
        _ => Err(result.error_message.unwrap_or_default().to_string()),
    }
}

#[track_caller]
fn change(broker: &Broker, resource: Resource, operation: i8, values: &[(&str, &str)]) {
    assert_eq!(
        try_change(broker, resource, operation, values.iter().copied(), false),
        Ok(())
    );
}

fn set_everything_again(broker: &Broker) {
    broker.run("topics create t", "");
    broker.run("produce t", "a\n");
    broker.run("consume t --group g --max 1", "");
    change(broker, ALL_BROKERS, SET, &[("log.flush.interval.ms", "1000")]);
    change(broker, GROUP, SET, &[("consumer.assignment.interval.ms", "0")]);
    let values = describe(broker, BROKER);
    assert_eq!(
        [&values["broker.id"], &values["log.flush.interval.ms"]],
        ["1", "1000"]
    );
    assert_eq!(describe(broker, GROUP)["consumer.assignment.interval.ms"], "0");

    let (loggers, offsets) = ((8, "1"), (2, "__consumer_offsets"));
    for resource in [TOPIC, offsets, GROUP, ALL_BROKERS, loggers, BROKER] {
        let before = describe(broker, resource);
        let all = || before.iter().map(|(key, value)| (&**key, &**value));
        for one in all() {
            assert_eq!(
                try_change(broker, resource, SET, [one], true),
                Ok(()),
                "{resource:?} {one:?}"
            );
        }
        assert_eq!(
            try_change(broker, resource, SET, all(), false),
            Ok(()),
            "{resource:?}"
        );
        if resource != loggers {
            alter(broker, resource, &before);
        }
        assert_eq!(describe(broker, resource), before);
    }
    for (resource, other, cause) in [
        (BROKER, ("broker.id", "2"), "restart"),
        (offsets, ("cleanup.policy", "delete"), "brokers manage"),
    ] {
        assert!(try_change(broker, resource, SET, [other], false).is_err_and(|why| why.contains(cause)));
    }
}

fn save_and_restore_the_throttle(broker: &Broker) {
    let rates = || {
        let mut values = describe(broker, BROKER);
        THROTTLES.map(|key| values.remove(key).unwrap_or_default())
    };
    assert_eq!(rates(), ["", "", ""]);
    let saved = describe(broker, BROKER);
    change(broker, BROKER, SET, &THROTTLES.map(|key| (key, "5000000")));
    assert_eq!(rates(), ["5000000"; 3]);
    change(
        broker,
        BROKER,
        SET,
        &[(THROTTLES[0], "1000"), (THROTTLES[1], " 2000")],
    );
    assert_eq!(rates(), ["1000", "1000", "5000000"]);
    alter(broker, BROKER, &describe(broker, BROKER));
    assert_eq!(rates(), ["1000", "1000", "5000000"]);
    alter(broker, BROKER, &saved);
    assert_eq!(rates(), ["", "", ""]);

    change(
        broker,
        BROKER,
        SET,
        &THROTTLES.map(|key| (key, "9223372036854775807")),
    );
    change(broker, BROKER, SET, &[(THROTTLES[0], "0")]);
    assert_eq!(rates(), ["", "", "9223372036854775807"]);
    change(broker, BROKER, SET, &[(THROTTLES[1], "7")]);
    change(broker, BROKER, DELETE, &THROTTLES.map(|key| (key, "")));
    for refused in [
        [(THROTTLES[0], "-1"), (THROTTLES[2], "1")],
        [(THROTTLES[0], "1"), (THROTTLES[2], "-1")],
    ] {
        assert!(try_change(broker, BROKER, SET, refused, false).is_err());
    }
    assert_eq!(rates(), ["", "", ""]);
    assert_eq!(
        json(broker, &format!("config list {}", THROTTLES[0]))["settings"][0]["value"],
        "0"
    );
}

#[test]
fn a_single_node_takes_back_all_that_it_describes() {
    let mut f = Fixture::with(|setup| {
        setup
            .small()
            .small_server()
            .config("group.initial.rebalance.delay.ms", "0")
    });
    save_and_restore_the_throttle(&f.broker);
    set_everything_again(&f.broker);
    change(&f.broker, BROKER, SET, &[(THROTTLES[0], "9")]);
    f.broker.kill_and_restart();
    assert_eq!(describe(&f.broker, BROKER)[THROTTLES[1]], "9");
}

#[test]
fn a_cluster_takes_back_all_that_it_describes() {
    let Some(mut cluster) = Members::start("a_cluster_takes_back", 2, |setup| {
        patient(setup).config("group.initial.rebalance.delay.ms", "0")
    }) else {
        return;
    };
    save_and_restore_the_throttle(cluster.node(1));
    set_everything_again(cluster.node(1));
}

#[test]
fn a_single_node_responds_to_a_clusters_requests_as_one_broker_would() {
    let f = Fixture::with(|setup| setup.small());
    f.broker.run("topics create t", "");
    f.broker.run("elect --type preferred --topic t", "");
    let plan = |replica: u32| {
        let path = f.dir.path().join("plan.json");
        let moves = format!(r#"[{{"topic":"t","partition":0,"replicas":[{replica}]}}]"#);
        std::fs::write(&path, format!(r#"{{"version":1,"partitions":{moves}}}"#)).expect("a write");
        path.display().to_string()
    };
    f.broker
        .run(&format!("reassign --execute --plan {}", plan(1)), "");
    f.broker.run("reassign --throttle 5000", "");
    assert_eq!(describe(&f.broker, BROKER)[THROTTLES[0]], "5000");
    f.broker.run(&format!("reassign --verify --plan {}", plan(1)), "");
    assert!(!describe(&f.broker, BROKER).contains_key(THROTTLES[0]));
    assert_refused(
        &f.broker,
        &format!("reassign --execute --plan {}", plan(2)),
        "broker 2",
    );
    assert_refused(
        &f.broker,
        "elect --type preferred --topic t --partition 1",
        "no partition 1",
    );
    assert_refused(&f.broker, "cluster forget 1", "single node");
}

#[test]
fn kafkas_lists_and_limits_take_effect() {
    const MESSAGE_TOO_LARGE: i16 = 10;
    const INVALID_RECORD: i16 = 87;
    let f = Fixture::with(|setup| setup.small().small_server());
    f.broker.run("topics create t", "");
    for (operation, item, policy) in [
        (APPEND, "compact", "delete,compact"),
        (SUBTRACT, " compact", "delete"),
    ] {
        change(&f.broker, ALL_BROKERS, operation, &[("log.cleanup.policy", item)]);
        assert_eq!(describe(&f.broker, BROKER)["log.cleanup.policy"], policy);
    }

    let produce = |batch: &[u8]| connect(&f.broker).produce("t", 0, batch).error_code;
    let gzip =
        |bytes| ringfence_engine::formats::batch::compress(&plain(&[&vec![7; bytes]]), 1).expect("a batch");
    change(
        &f.broker,
        ALL_BROKERS,
        SET,
        &[("max.decompressed.message.bytes", "1000")],
    );
    assert_eq!(
        [gzip(900), gzip(1100), plain(&[&[7; 1100]])].map(|it| produce(&it)),
        [0, INVALID_RECORD, 0]
    );
    change(
        &f.broker,
        TOPIC,
        SET,
        &[("max.decompressed.message.bytes", "2000")],
    );
    assert_eq!(
        [gzip(1100), gzip(2100)].map(|it| produce(&it)),
        [0, INVALID_RECORD]
    );

    change(&f.broker, TOPIC, SET, &[("max.message.bytes", "0")]);
    assert_eq!(produce(&plain(&[b""])), MESSAGE_TOO_LARGE);
    change(&f.broker, TOPIC, SET, &[("max.message.bytes", "2147483647")]);
    let most: usize = describe(&f.broker, TOPIC)["max.message.bytes"]
        .parse()
        .expect("a number");
    assert_eq!(
        [most - 100, 2 * most].map(|bytes| produce(&plain(&[&vec![7; bytes]]))),
        [0, MESSAGE_TOO_LARGE]
    );
}

#[test]
fn every_described_value_can_be_given_back() {
    let unusual = [
        ("log.retention.minutes", "5"),
        ("log.roll.ms", "100000"),
        ("message.max.bytes", "1000000"),
        ("socket.request.max.bytes", "209715200"),
        ("queued.max.request.bytes", "20971520"),
        ("default.replication.factor", "3"),
        ("min.insync.replicas", "2"),
        ("group.consumer.session.timeout.ms", "6000"),
        ("group.share.record.lock.duration.ms", "1000"),
        ("replica.selector.class", "com.example.Nearest"),
    ];
    for settings in [&[][..], &unusual] {
        let mut f = Fixture::with(|setup| {
            let setup = setup.small().listener("OTHER", "PLAINTEXT", free_address());
            settings
                .iter()
                .fold(setup, |setup, (key, value)| setup.text(key, value))
        });
        f.broker.run("topics create t", "");
        let all = |broker: &Broker| [BROKER, TOPIC, GROUP].map(|resource| describe(broker, resource));
        let before = all(&f.broker);
        let [broker, topic, group] = &before;

        let file = Config::from_layers(&[Layer::flags(broker.clone().into_iter().collect())])
            .expect("valid settings");
        assert_eq!(
            (file.native, file.admin),
            (f.broker.setup.native, f.broker.setup.admin)
        );
        f.broker.stop();
        let flags = broker.iter().map(|(key, value)| format!("--set={key}={value}"));
        f.broker.setup.args.extend(flags);
        f.broker = f.broker.setup.start();
        assert_eq!(all(&f.broker), before);

        let copied: Vec<_> = topic.iter().map(|(key, value)| (&**key, &**value)).collect();
        let factor = broker["default.replication.factor"].parse().expect("a number");
        let created = connect(&f.broker).create_topic("copy", 1, factor, &copied);
        assert_eq!(created.error_code, 0, "{created:?}");
        assert_eq!(describe(&f.broker, (2, "copy")), *topic);

        let mut live = broker.clone();
        live.retain(|name, _| KEYS.iter().any(|key| key.name == name && key.is_live()));
        for (resource, values) in [(BROKER, &live), (TOPIC, topic), (GROUP, group)] {
            alter(&f.broker, resource, values);
            assert_eq!(all(&f.broker), before);
        }
    }
}

#[test]
fn the_described_factors_are_those_of_new_topics() {
    let Some(mut cluster) = Members::start("the_described_factors", 2, patient) else {
        return;
    };
    let has_two = |broker: &Broker| {
        let values = describe(broker, BROKER);
        values["default.replication.factor"] == "2" && values["offsets.topic.replication.factor"] == "2"
    };
    wait_until("both brokers count", || has_two(cluster.node(1)));
    assert_eq!(
        connect(cluster.node(1))
            .create_topic("t", 1, -1, &[])
            .replication_factor,
        2
    );
    cluster.node(1).run("config set default.replication.factor=1", "");
    assert_eq!(
        connect(cluster.node(1))
            .create_topic("u", 1, -1, &[])
            .replication_factor,
        1
    );
    cluster.node(1).run("config unset default.replication.factor", "");
    cluster.node(2).stop();
    assert!(has_two(cluster.node(1)));
}

#[test]
fn a_used_journal_follows_the_message_limit_or_its_own_limit_is_shown() {
    let mut f = Fixture::with(|setup| setup.small());
    f.broker.run("topics create t", "");
    // Fewer and longer files, then a larger journal, then one whose size is fixed.
    for (offset, (limit, journal)) in (0..).zip([(300_000, None), (600_000, None), (600_000, Some("16MiB"))])
    {
        f.broker.kill();
        let setup = f
            .broker
            .setup
            .clone()
            .without("log.journal.bytes")
            .without("log.memory.bytes")
            .text("message.max.bytes", limit);
        f.broker = journal
            .into_iter()
            .fold(setup, |setup, size| setup.text("log.journal.bytes", size))
            .start();
        let shown: usize = describe(&f.broker, TOPIC)["max.message.bytes"]
            .parse()
            .expect("a number");
        assert_eq!(
            json(&f.broker, "topics describe t")["settings"]["max.message.bytes"]["value"],
            shown.to_string()
        );
        assert_eq!(shown == limit, journal.is_none(), "{shown}");
        assert_eq!(
            f.broker.output().contains("journal is too small"),
            journal.is_some()
        );
        let stored = connect(&f.broker).produce("t", 0, &plain(&[&vec![7; shown - 100]]));
        assert_eq!((stored.error_code, stored.base_offset), (0, offset));
    }
    assert_refused(
        &f.broker,
        "topics alter t --config max.message.bytes=600000",
        "journal",
    );
}
