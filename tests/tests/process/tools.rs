//! What Kafka's monitors and admin tools rely on.

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    DescribeConfigsRequest, DescribeProducersRequest, IncrementalAlterConfigsRequest, OffsetCommitRequest,
};
use ringfence_harness::batch;
use ringfence_harness::kafka::{Client, text, topic_name};
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, wait_until};

use crate::Fixture;

const OFFSETS: &str = "__consumer_offsets";
const BROKER: i8 = 4;

fn connect(broker: &Broker) -> Client {
    Client::connect(broker.setup.kafka).expect("the broker listens")
}

fn commit(client: &mut Client, group: &str, offset: i64) {
    let partition = OffsetCommitRequestPartition::default()
        .with_committed_offset(offset)
        .with_committed_metadata(Some(text(&"m".repeat(4_000))));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name("t"))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(text(group).into())
        .with_topics(vec![topic]);
    wait_until("a commit", || {
        client.call(8, &request).expect("OffsetCommit").topics[0].partitions[0].error_code == 0
    });
}

#[test]
fn the_offsets_topic_shrinks_and_a_reader_that_lags_goes_on() {
    // Both groups belong to this partition.
    let (groups, partition) = (["g", "5"], 3);
    let mut f = Fixture::with(|setup| setup.config("log.retention.check.interval.ms", "100"));
    let run =
        |broker: &Broker, command: &str| broker.cli(&command.split(' ').collect::<Vec<_>>(), b"a\nb\nc\n");
    for command in ["topics create t", "produce t", "consume t --group g --max 1"] {
        assert_eq!(run(&f.broker, command).code, 0);
    }
    let mut client = connect(&f.broker);
    commit(&mut client, groups[0], 2);
    (0..1_100).for_each(|offset| commit(&mut client, groups[1], offset));
    wait_until("a cleaning", || {
        f.broker.metric("ringfence_cleaner_removed_records_total") > 1_000.0
    });

    let fetched = client.fetch(OFFSETS, partition, 0);
    assert_eq!((fetched.error_code, fetched.log_start_offset), (0, 0));
    assert!(batch::records(&fetched.records.expect("records")).len() < 100);
    f.broker.kill_and_restart();
    assert_eq!(run(&f.broker, "consume t --group g --max 1").stdout, b"c\n");
}

#[test]
fn every_replica_describes_its_producers_and_every_broker_shows_the_throttle() {
    const RATES: [&str; 2] = [
        "leader.replication.throttled.rate",
        "follower.replication.throttled.rate",
    ];
    let Some(cluster) = Members::start("every_replica_describes_its_producers", 2, |setup| setup) else {
        return;
    };
    cluster.wait_in_sync(cluster.create("t", 1, &[]), 1);
    cluster.produce(1, "t", 0..1);
    let topic = TopicRequest::default()
        .with_name(topic_name("t"))
        .with_partition_indexes(vec![0]);
    let request = DescribeProducersRequest::default().with_topics(vec![topic]);
    for broker in &cluster.brokers {
        let response = connect(broker).call(0, &request).expect("DescribeProducers");
        let partition = &response.topics[0].partitions[0];
        assert_eq!((partition.error_code, partition.active_producers.len()), (0, 1));
    }

    for (operation, expected) in [(0, vec![Some(text("1000000")); 2]), (1, Vec::new())] {
        let change = AlterableConfig::default()
            .with_name(text(RATES[0]))
            .with_config_operation(operation)
            .with_value(Some(text("1000000")));
        let resource = AlterConfigsResource::default()
            .with_resource_type(BROKER)
            .with_resource_name(text("1"))
            .with_configs(vec![change]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        assert_eq!(
            connect(&cluster.brokers[0])
                .call(1, &request)
                .expect("a response")
                .responses[0]
                .error_code,
            0
        );
        for (node, broker) in ["1", "2"].into_iter().zip(&cluster.brokers) {
            let resource = DescribeConfigsResource::default()
                .with_resource_type(BROKER)
                .with_resource_name(text(node))
                .with_configuration_keys(Some(RATES.map(text).into()));
            let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
            wait_until("the throttle to show", || {
                let mut response = connect(broker).call(4, &request).expect("DescribeConfigs");
                let dynamic = response
                    .results
                    .remove(0)
                    .configs
                    .into_iter()
                    .filter(|it| it.config_source == 2);
                dynamic.map(|it| it.value).eq(expected.iter().cloned())
            });
        }
    }
}
