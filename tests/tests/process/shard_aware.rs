//! A Kafka listener that presents each shard as a broker.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    BrokerId, CreateTopicsRequest, DescribeConfigsRequest, DescribeLogDirsRequest, FindCoordinatorRequest,
    ListGroupsRequest, MetadataRequest, OffsetCommitRequest,
};
use ringfence_harness::certificates::Authority;
use ringfence_harness::kafka::{Client, text, topic_name};
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, Setup, scratch, wait_until};
use ringfence_harness::security::Identity;

use crate::bad_days::assert_refused;
use crate::{Fixture, plain};

const PARTITIONS: i32 = 8;
const SECOND_SHARD: i32 = 1_000_000;

/// The brokers, and the leaders of topic `t`, as one address shows them.
struct View {
    brokers: BTreeMap<i32, SocketAddr>,
    leaders: Vec<i32>,
    identity: Identity,
}

impl View {
    fn at(address: SocketAddr, identity: &Identity) -> View {
        let request = MetadataRequest::default().with_topics(None);
        let mut client = Client::connect_as(address, identity).expect("a connection");
        let response = client.call(12, &request).expect("Metadata");
        let brokers = response.brokers.iter().map(|broker| {
            let address = format!("{}:{}", broker.host, broker.port);
            (broker.node_id.0, address.parse().expect("an IP address"))
        });
        let topics = response.topics.iter();
        let partitions = topics
            .filter(|topic| topic.name == Some(topic_name("t")))
            .flat_map(|topic| &topic.partitions);
        let leaders = partitions.map(|partition| {
            let leader = partition.leader_id;
            assert!(
                leader.0 < 0
                    || partition.replica_nodes.contains(&leader) && partition.isr_nodes.contains(&leader)
            );
            leader.0
        });
        View {
            brokers: brokers.collect(),
            leaders: leaders.collect(),
            identity: identity.clone(),
        }
    }

    fn of(broker: &Broker) -> View {
        View::at(broker.setup.shard_aware_address(), broker.setup.identity())
    }

    fn ids(&self) -> Vec<i32> {
        self.brokers.keys().copied().collect()
    }

    fn connect(&self, id: i32) -> Client {
        Client::connect_as(self.brokers[&id], &self.identity).expect("a connection")
    }

    /// Writes a record to each partition at its leader, and reads it back.
    fn exchange_records(&self) {
        assert_eq!(self.leaders.len(), PARTITIONS as usize);
        for (index, leader) in (0..).zip(&self.leaders) {
            let (mut client, mut offset) = (self.connect(*leader), -1);
            wait_until("an acknowledgement", || {
                offset = client.produce("t", index, &plain(&[b"v"])).base_offset;
                offset >= 0
            });
            assert!(
                !client
                    .fetch("t", index, offset)
                    .records
                    .expect("records")
                    .is_empty()
            );
        }
    }

    /// Commits an offset at the group's coordinator, and returns that.
    fn commit(&self, group: &str) -> i32 {
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic_name("t"))
            .with_partitions(vec![OffsetCommitRequestPartition::default()]);
        let commit = OffsetCommitRequest::default()
            .with_group_id(text(group).into())
            .with_topics(vec![topic]);
        let (find, mut id) = (FindCoordinatorRequest::default().with_key(text(group)), -1);
        wait_until("a commit", || {
            id = self
                .connect(self.ids()[0])
                .call(3, &find)
                .expect("FindCoordinator")
                .node_id
                .0;
            id >= 0
                && self.connect(id).call(8, &commit).expect("OffsetCommit").topics[0].partitions[0].error_code
                    == 0
        });
        id
    }
}

fn hops(broker: &Broker) -> f64 {
    broker.metric("ringfence_hopped_requests_total")
}

fn with_topic(change: impl FnOnce(Setup) -> Setup) -> Fixture {
    // The broker's own requests for the lag of groups would count as hops.
    let f = Fixture::with(|setup| change(setup.small().small_server().config("group.lag.interval.ms", "0")));
    let topic = ["topics", "create", "t", "--partitions", "8"];
    assert_eq!(f.broker.cli(&topic, b"").code, 0);
    f
}

#[test]
fn requests_reach_their_shard_without_a_hop() {
    let ca = Authority::new("tests");
    for f in [
        with_topic(|setup| setup.shard_aware("PLAINTEXT")),
        with_topic(|setup| setup.secure(&ca).shard_aware("SASL_SSL")),
    ] {
        let (view, setup) = (View::of(&f.broker), &f.broker.setup);
        assert_eq!(view.ids(), [1, SECOND_SHARD + 1]);
        let ports: Vec<_> = view.brokers.values().map(SocketAddr::port).collect();
        assert_eq!(
            ports,
            [0, 1].map(|shard| setup.shard_aware_address().port() + shard)
        );
        let before = hops(&f.broker);
        view.exchange_records();
        let coordinators = BTreeSet::from(["a", "b"].map(|group| view.commit(group)));
        assert_eq!((coordinators.len(), hops(&f.broker)), (2, before));
        assert!(f.broker.metric("ringfence_routed_requests_total") >= 18.0);

        let ordinary = View::at(setup.kafka, setup.identity());
        assert_eq!((ordinary.ids(), ordinary.leaders.clone()), (vec![1], vec![1; 8]));
        let mut client = view.connect(1);
        (0..PARTITIONS)
            .for_each(|index| assert_eq!(client.produce("t", index, &plain(&[b"v"])).error_code, 0));
        assert_eq!(hops(&f.broker), before + 4.0, "any shard serves any partition");
    }
}

#[test]
fn admin_requests_take_shard_ids_and_list_each_item_once() {
    let f = with_topic(|setup| setup.shard_aware("PLAINTEXT"));
    let view = View::of(&f.broker);
    let coordinators = ["a", "b"].map(|group| (view.commit(group), vec![group.to_owned()]));
    for id in view.ids() {
        let (mut client, mut listed) = (view.connect(id), Vec::new());
        wait_until("all of the offsets topic to load", || {
            let response = client.call(4, &ListGroupsRequest::default()).expect("ListGroups");
            listed = response
                .groups
                .iter()
                .map(|group| group.group_id.to_string())
                .collect::<Vec<_>>();
            response.error_code == 0
        });
        assert!(coordinators.contains(&(id, listed)));

        let request = DescribeLogDirsRequest::default().with_topics(None);
        let dirs = client.call(4, &request).expect("DescribeLogDirs").results;
        let topic = dirs[0].topics.iter().find(|topic| topic.name == topic_name("t"));
        let hosted = topic.expect("it has replicas").partitions.iter();
        let leaders = Vec::from_iter(hosted.map(|part| view.leaders[part.partition_index as usize]));
        assert_eq!(leaders, [id; 4]);

        let own = DescribeConfigsResource::default()
            .with_resource_type(4)
            .with_resource_name(text(&id.to_string()));
        let request = DescribeConfigsRequest::default().with_resources(vec![own]);
        assert_eq!(
            client.call(4, &request).expect("DescribeConfigs").results[0].error_code,
            0
        );
    }
    for (id, error) in [(2 * SECOND_SHARD + 1, 39), (SECOND_SHARD + 1, 0)] {
        let topic = CreatableTopic::default()
            .with_name(topic_name("assigned"))
            .with_num_partitions(-1)
            .with_replication_factor(-1)
            .with_assignments(vec![
                CreatableReplicaAssignment::default().with_broker_ids(vec![BrokerId(id)]),
            ]);
        let request = CreateTopicsRequest::default().with_topics(vec![topic]);
        assert_eq!(
            view.connect(1).call(7, &request).expect("CreateTopics").topics[0].error_code,
            error
        );
    }
}

#[test]
fn clients_follow_a_failover_and_a_changed_shard_count() {
    let Some(mut cluster) = Members::start("clients_follow_a_failover", 3, |setup| {
        setup.shard_aware("PLAINTEXT")
    }) else {
        return;
    };
    let topic = cluster.create("t", PARTITIONS as u32, &[]);
    let check = |cluster: &Members, nodes: &[i32], sharded: &[i32]| {
        let second = sharded.iter().map(|node| node + SECOND_SHARD);
        let ids: Vec<_> = nodes.iter().copied().chain(second).collect();
        let live = || nodes.iter().map(|node| &cluster.brokers[*node as usize - 1]);
        wait_until("every broker to show the shards and leaders", || {
            live()
                .map(View::of)
                .all(|view| view.ids() == ids && view.leaders.iter().all(|leader| ids.contains(leader)))
        });
        let before: f64 = live().map(hops).sum();
        View::of(&cluster.brokers[0]).exchange_records();
        assert_eq!(live().map(hops).sum::<f64>(), before);
    };
    cluster.wait_in_sync(topic, PARTITIONS as u32);
    check(&cluster, &[1, 2, 3], &[1, 2, 3]);
    cluster.node(3).kill();
    check(&cluster, &[1, 2], &[1, 2]);
    cluster.node(3).setup.cores = "1".into();
    cluster.restart(3);
    cluster.wait_in_sync(topic, PARTITIONS as u32);
    cluster.node(2).kill();
    check(&cluster, &[1, 3], &[1]);
}

#[test]
fn impossible_settings_are_refused_with_the_reason() {
    const KEY: &str = "shard.aware.listeners";
    let dir = scratch();
    let setup = || crate::setup(&dir).small_server().shard_aware("PLAINTEXT");
    assert_refused(&setup().text(KEY, "SHRADS"), &["SHRADS", "not a Kafka listener"]);
    assert_refused(&setup().text(KEY, "PLAINTEXT"), &["first Kafka listener"]);
    assert_refused(&setup().config("node.id", "1000000"), &["node.id below 1000000"]);
    let last = setup().text("advertised.listeners", "SHARDS://localhost:65535");
    assert_refused(&last, &["2 ports from 65535"]);
}
