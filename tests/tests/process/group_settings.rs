//! The settings of consumer groups, through Kafka's APIs.

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, DescribeConfigsRequest, FindCoordinatorRequest,
    IncrementalAlterConfigsRequest, ListConfigResourcesRequest,
};
use ringfence_harness::kafka::{Client, text, topic_name};
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, wait_until};

use super::Fixture;

const GROUP: i8 = 32;
const HEARTBEAT: &str = "consumer.heartbeat.interval.ms";
const SESSION: &str = "consumer.session.timeout.ms";
/// The sources of a value.
const DEFAULT: i8 = 5;
const OWN: i8 = 8;

fn connect(broker: &Broker) -> Client {
    Client::connect(broker.setup.kafka).expect("a connection")
}

/// A value of `None` deletes the setting.
fn resource(kind: i8, name: &str, key: &str, value: Option<&str>) -> AlterConfigsResource {
    let config = AlterableConfig::default()
        .with_name(text(key))
        .with_config_operation(value.is_none().into())
        .with_value(value.map(text));
    AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configs(vec![config])
}

fn alter(broker: &Broker, resources: Vec<AlterConfigsResource>) -> Vec<i16> {
    let request = IncrementalAlterConfigsRequest::default().with_resources(resources);
    let response = connect(broker).call(1, &request).expect("a response");
    response.responses.iter().map(|it| it.error_code).collect()
}

fn described(broker: &Broker, group: &str, key: &str) -> (String, i8) {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(GROUP)
        .with_resource_name(text(group))
        .with_configuration_keys(Some(vec![text(key)]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let response = connect(broker).call(4, &request).expect("a response");
    let config = &response.results[0].configs[0];
    let value = config.value.as_ref().expect("a value");
    (value.to_string(), config.config_source)
}

/// The heartbeat interval that a new member gets.
fn join(broker: &Broker, group: &str) -> i32 {
    let mut client = connect(broker);
    let find = FindCoordinatorRequest::default().with_key(text(group));
    client.call(3, &find).expect("a response");
    let request = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(text(group).into())
        .with_member_id(text("member"))
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![topic_name("t")]))
        .with_topic_partitions(Some(Vec::new()));
    let mut interval = 0;
    wait_until("the coordinator", || {
        let response = client.call(1, &request).expect("a response");
        interval = response.heartbeat_interval_ms;
        response.error_code == 0
    });
    interval
}

#[test]
fn a_setting_applies_to_its_group_and_survives_a_restart() {
    let mut f = Fixture::with(|setup| setup.small().small_server());
    f.broker.run("topics create t", "");
    let name = "a/b \"c\"";
    let changes = vec![
        resource(GROUP, name, HEARTBEAT, Some("7000")),
        resource(2, "t", "retention.ms", Some("1000000")),
        resource(GROUP, "too-short", SESSION, Some("1000")),
        resource(GROUP, "unknown", "retention.ms", Some("1")),
        resource(GROUP, "", SESSION, Some("50000")),
        resource(GROUP, &"x".repeat(1025), SESSION, Some("50000")),
    ];
    assert_eq!(alter(&f.broker, changes), [0, 0, 40, 40, 42, 42]);
    assert_eq!(described(&f.broker, name, HEARTBEAT), ("7000".to_owned(), OWN));
    f.broker.kill_and_restart();
    assert_eq!(
        [name, "other"].map(|group| join(&f.broker, group)),
        [7_000, 5_000]
    );
    let list = ListConfigResourcesRequest::default().with_resource_types(vec![GROUP]);
    let listed = connect(&f.broker).call(1, &list).expect("a response");
    let names: Vec<_> = listed
        .config_resources
        .iter()
        .map(|it| &*it.resource_name)
        .collect();
    assert_eq!(names, [name]);

    assert_eq!(
        alter(&f.broker, vec![resource(GROUP, name, HEARTBEAT, None)]),
        [0]
    );
    assert_eq!(
        described(&f.broker, name, HEARTBEAT),
        ("5000".to_owned(), DEFAULT)
    );
    assert_eq!(join(&f.broker, name), 5_000);
}

#[test]
fn every_shard_has_a_setting_when_it_is_acknowledged() {
    let f = Fixture::with(|setup| setup.small().small_server());
    for round in 0..60 {
        // The coordinators of these groups are on both shards.
        let (group, interval) = (format!("g{}", round % 4), 6_000 + round);
        let change = resource(GROUP, &group, HEARTBEAT, Some(&interval.to_string()));
        assert_eq!(alter(&f.broker, vec![change]), [0]);
        assert_eq!(join(&f.broker, &group), interval);
    }
}

#[test]
fn a_setting_reaches_every_broker() {
    let Some(cluster) = Members::start("a_setting_reaches_every_broker", 2, |setup| setup) else {
        return;
    };
    let change = resource(GROUP, "g", SESSION, Some("50000"));
    assert_eq!(alter(&cluster.brokers[1], vec![change]), [0]);
    wait_until("the other broker has it", || {
        described(&cluster.brokers[0], "g", SESSION) == ("50000".to_owned(), OWN)
    });
}
