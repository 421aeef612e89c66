//! What each native API needs of a client. The rows run in order.

use ringfence_core::metadata::topic::command::{Alteration, TopicCommand};
use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId, TopicId};
use ringfence_harness::acl::Operation::*;
use ringfence_harness::acl::Resource::{Cluster, Topic};
use ringfence_harness::native::{From, fetch, produce};
use ringfence_protocol::native::*;

use super::row::Row;
use super::{NativeRequest, TOPIC};
use crate::plain;

pub(super) fn all(partition: PartitionId) -> Vec<Row<NativeRequest>> {
    [
        records(partition),
        metadata(partition.topic),
        topics(),
        cluster(),
        faults(partition),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn records(partition: PartitionId) -> Vec<Row<NativeRequest>> {
    let epoch = EpochLookup {
        partition,
        current: None,
        epoch: LeaderEpoch(0),
    };
    let offset = OffsetLookup {
        partition,
        current: None,
        timestamp: TIMESTAMP_LATEST,
    };
    let cut = RecordDeletion {
        partition,
        before: Some(Offset(0)),
    };
    let Request::Produce(batch) = produce(partition, &plain(&[b"v"]), Acks::All) else {
        unreachable!("it is a produce request");
    };
    vec![
        Row::new(Request::Import(batch))
            .needs(Write, Topic(TOPIC))
            .needs(Alter, Cluster)
            .then("InvalidTopic"),
        Row::new(produce(partition, &plain(&[b"v"]), Acks::All)).needs(Write, Topic(TOPIC)),
        Row::new(fetch(From::offset(partition, 0))).needs(Read, Topic(TOPIC)),
        Row::new(Request::EpochEnd(vec![epoch])).needs(Describe, Topic(TOPIC)),
        Row::new(Request::ListOffsets(vec![offset])).needs(Describe, Topic(TOPIC)),
        Row::new(Request::InitProducer).needs(Write, Topic(TOPIC)),
        Row::new(Request::InitProducer).needs(IdempotentWrite, Cluster),
        Row::new(Request::DeleteRecords(vec![cut])).needs(Delete, Topic(TOPIC)),
        Row::new(Request::DescribeProducers(vec![partition])).needs(Read, Topic(TOPIC)),
    ]
}

fn metadata(id: TopicId) -> Vec<Row<NativeRequest>> {
    let metadata = |scope, names, ids| Row::new(Request::Metadata(MetadataRequest { scope, names, ids }));
    let rows = [
        metadata(Scope::Listed, vec![TOPIC.into()], vec![]),
        metadata(Scope::Listed, vec![], vec![id]),
        metadata(Scope::All, vec![], vec![]).hides(TOPIC),
        Row::new(Request::ListTopics).hides(TOPIC),
        Row::new(Request::DescribeTopic(DescribeTopic { name: TOPIC.into() })),
    ];
    rows.map(|row| row.needs(Describe, Topic(TOPIC))).into()
}

fn topics() -> Vec<Row<NativeRequest>> {
    let create = |name: &str| {
        Request::CreateTopic(CreateTopic {
            name: name.into(),
            partitions: 1,
            replication_factor: 1,
            assignment: vec![],
            settings: vec![],
            validate_only: false,
        })
    };
    let alter = AlterTopic {
        name: "new".into(),
        set: vec![],
        unset: vec!["retention.ms".into()],
    };
    let command = TopicCommand::Alter("new".into(), Alteration::of([], &["retention.ms"]));
    let grow = AddPartitions {
        name: "new".into(),
        total: 2,
        assignment: vec![],
        validate_only: false,
    };
    let delete = || {
        Request::DeleteTopic(DeleteTopic {
            name: "new".into(),
            id: TopicId::default(),
        })
    };
    vec![
        Row::new(create("new")).needs(Create, Topic("new")),
        Row::new(create("newer")).needs(Create, Cluster),
        Row::new(Request::AlterTopic(alter)).needs(AlterConfigs, Topic("new")),
        Row::new(command.to_request(ProtocolVersion::V2)).needs(AlterConfigs, Topic("new")),
        Row::new(Request::AddPartitions(grow)).needs(Alter, Topic("new")),
        Row::new(delete()).needs(Delete, Topic("new")),
        Row::new(delete())
            .needs(Delete, Topic("new"))
            .then("UnknownTopicOrPartition"),
    ]
}

fn cluster() -> Vec<Row<NativeRequest>> {
    let elect = ElectRequest {
        kind: ElectionKind::Preferred,
        topic: TOPIC.into(),
        partitions: vec![0],
    };
    let reassign = ReassignRequest {
        topic: TOPIC.into(),
        moves: vec![Move {
            partition: 0,
            replicas: vec![NodeId(1)],
        }],
    };
    vec![
        Row::new(Request::ClusterInfo).needs(Describe, Cluster),
        Row::new(Request::ListDeletions).needs(Describe, Cluster),
        Row::new(Request::Elect(elect)).needs(Alter, Cluster),
        Row::new(Request::Reassign(reassign)).needs(Alter, Cluster),
        Row::new(Request::ForgetBroker(ForgetBroker { node: NodeId(1) }))
            .needs(Alter, Cluster)
            .then("InvalidRequest"),
        Row::new(Request::Throttle(ThrottleRequest { bytes_per_second: 0 })).needs(AlterConfigs, Cluster),
    ]
}

fn faults(partition: PartitionId) -> Vec<Row<NativeRequest>> {
    let add = FaultAdd {
        reseed: true,
        seed: 7,
        rules: vec![],
    };
    let inspect = |inspection| {
        Request::Inspect(InspectRequest {
            inspection,
            since_ms: -1,
            partitions: vec![partition],
        })
    };
    let repair = RepairCommand {
        partition,
        kind: RepairKind::Damaged,
        first: Offset(0),
        next: Offset(0),
        confirmed: false,
    };
    vec![
        Row::new(Request::FaultAdd(add)).needs(Alter, Cluster),
        Row::new(Request::FaultList).needs(Describe, Cluster),
        Row::new(Request::FaultClear(FaultClear { ids: vec![] })).needs(Alter, Cluster),
        Row::new(inspect(Inspection::Tell)).needs(Describe, Cluster),
        Row::new(inspect(Inspection::Scrub)).needs(Alter, Cluster),
        Row::new(Request::Repair(vec![repair]))
            .needs(Alter, Cluster)
            .then("NotDamaged"),
    ]
}
