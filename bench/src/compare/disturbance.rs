//! Background work beside a producer: a backlog to read, a topic to delete, replicas to catch up.

use std::io;
use std::time::{Duration, Instant};

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::{AlterPartitionReassignmentsRequest, BrokerId};
use ringfence_harness::kafka::topic_name;

use super::cluster::{Cluster, wait_for, wait_until_removed};
use super::workload::Workload;
use super::{CompareArgs, files};
use crate::kafka_load::admin::{Admin, TIMEOUT_MS, Topic, check, retry, temporary_name};
use crate::kafka_load::plan::{Backlog, Plan, Producers};
use crate::subject::Outcome;

pub(super) const BACKLOG: &str = "backlog";
const MOVED_PARTITIONS: i32 = 4;

/// Produces `bytes` in the batches of `like`.
pub(super) fn fill(topic: Topic, like: Workload, bytes: u64) -> io::Result<Topic> {
    let producers = Producers {
        bytes: Some(bytes),
        rate: None,
        ..like.producers()
    };
    Plan {
        topic: Some(&topic),
        producers,
        ..Plan::default()
    }
    .run()?;
    Ok(topic)
}

/// A topic larger than `memory`. The caches are dropped if it `is_cold`; otherwise it has just been read twice.
pub(super) fn backlog(cluster: &mut Cluster, memory: u64, is_cold: bool) -> Outcome<Topic> {
    let topic = cluster.topic(BACKLOG, |cluster, name| {
        let topic = cluster.admin.create(name, 16, cluster.size, &[])?;
        fill(topic, Workload::Large, memory + memory / 2)
    })?;
    if is_cold {
        cluster.drop_caches()?;
        return Ok(retry(|| cluster.admin.existing(&topic.name))?);
    }
    let pass = Plan {
        backlog: Some(Backlog {
            topic: &topic,
            readers: 16,
            once: true,
        }),
        length: Duration::from_secs(600),
        ..Plan::default()
    };
    pass.run()?;
    pass.run()?;
    Ok(topic)
}

pub(super) enum Disturbance {
    None,
    Deletion(Topic),
    /// The topic is on broker 1, and gains a replica on each other broker.
    CatchUp(Topic, i16),
}

impl Disturbance {
    pub(super) fn prepare(
        cluster: &mut Cluster,
        workload: Workload,
        args: &CompareArgs,
    ) -> io::Result<Disturbance> {
        let memory = args.shard_memory();
        match workload {
            Workload::BesideDeletion => {
                let topic =
                    cluster
                        .admin
                        .create(&temporary_name(), args.deleted_partitions, cluster.size, &[])?;
                let topic = fill(topic, Workload::Partitions, memory / 4)?;
                cluster.settle()?;
                Ok(Disturbance::Deletion(topic))
            }
            Workload::BesideCatchUp => {
                let topic = cluster.topic("catch-up", |cluster, name| {
                    fill(
                        cluster.admin.create_as(name, on_first_broker(), &[])?,
                        Workload::Large,
                        memory + memory / 4,
                    )
                })?;
                files::evict(cluster.dir())?;
                Ok(Disturbance::CatchUp(topic, cluster.size))
            }
            _ => Ok(Disturbance::None),
        }
    }

    /// Returns the seconds that a catch-up took.
    pub(super) fn run(&self, admin: &Admin) -> io::Result<Option<f64>> {
        let start = Instant::now();
        match self {
            Disturbance::None => Ok(None),
            Disturbance::Deletion(topic) => admin.delete(&topic.name).map(|()| None),
            Disturbance::CatchUp(topic, replicas) => {
                reassign(admin, topic, *replicas).map(|()| Some(start.elapsed().as_secs_f64()))
            }
        }
    }

    pub(super) fn clean_up(&self, cluster: &Cluster) -> io::Result<()> {
        match self {
            Disturbance::None => Ok(()),
            Disturbance::Deletion(topic) => wait_until_removed(cluster.dir(), topic),
            Disturbance::CatchUp(topic, replicas) => {
                reassign(&cluster.admin, topic, 1)?;
                (2..=*replicas)
                    .try_for_each(|node| wait_until_removed(&cluster.dir().join(node.to_string()), topic))
            }
        }
    }
}

fn on_first_broker() -> CreatableTopic {
    let assignment = |index| {
        CreatableReplicaAssignment::default()
            .with_partition_index(index)
            .with_broker_ids(vec![BrokerId(1)])
    };
    CreatableTopic::default()
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments((0..MOVED_PARTITIONS).map(assignment).collect())
}

/// Moves the topic to the first `replicas` brokers, and waits until they are its ISR.
fn reassign(admin: &Admin, topic: &Topic, replicas: i16) -> io::Result<()> {
    let brokers: Vec<_> = (1..=i32::from(replicas)).map(BrokerId).collect();
    let partition = |index| {
        ReassignablePartition::default()
            .with_partition_index(index)
            .with_replicas(Some(brokers.clone()))
    };
    let moved = ReassignableTopic::default()
        .with_name(topic_name(&topic.name))
        .with_partitions((0..MOVED_PARTITIONS).map(partition).collect());
    let request = AlterPartitionReassignmentsRequest::default()
        .with_timeout_ms(TIMEOUT_MS)
        .with_topics(vec![moved]);
    let response = admin.call(0, &request)?;
    check("reassignment", response.error_code)?;
    for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
        check("reassignment", partition.error_code)?;
    }
    wait_for("a reassignment", || {
        let topics = admin.metadata(&[&topic.name])?.topics;
        Ok(topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .all(|partition| partition.isr_nodes.len() == brokers.len()))
    })
}
