//! What is described is in effect, and can be given back.

use kafka_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{AlterConfigsRequest, DescribeConfigsRequest};
use ringfence_broker::config::{Config, KEYS, Layer};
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

        let copied = Vec::from_iter(topic.iter().map(|(key, value)| (&**key, &**value)));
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
