//! What each Kafka API needs. The rows run in order, and later ones use what earlier ones created.

use std::{fmt, io};

use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use ringfence_harness::acl::Operation::*;
use ringfence_harness::acl::Resource::{Cluster, Group, Topic, TransactionalId};
use ringfence_harness::acl::{allow, delete_request};
use ringfence_harness::kafka::{LATEST, decode, encode, fetch_request, produce_request, text, topic_name};
use ringfence_tests::share;

use super::row::Row;
use super::{GROUP, TOPIC, TRANSACTION};
use crate::plain;

const TIMEOUT_MS: i32 = 60_000;
const TOPIC_CONFIG: i8 = 2;
const BROKER_CONFIG: i8 = 4;
const LOGGER_CONFIG: i8 = 8;
const GROUP_CONFIG: i8 = 32;

/// An encoded request, and how to read its response.
pub(super) struct Call {
    pub(super) key: ApiKey,
    pub(super) frame: Vec<u8>,
    version: i16,
    show: fn(i16, io::Result<Vec<u8>>) -> String,
}

impl Call {
    pub(super) fn show(&self, response: io::Result<Vec<u8>>) -> String {
        (self.show)(self.version, response)
    }
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} v{}", self.key, self.version)
    }
}

fn row<R: Request<Response: fmt::Debug>>(version: i16, request: R) -> Row<Call> {
    Row::new(Call {
        key: R::KEY.try_into().expect("a known API"),
        frame: encode(1, version, &request).expect("the version can express the request"),
        version,
        show: |version, frame| format!("{:?}", frame.and_then(|frame| decode::<R>(version, &frame))),
    })
}

pub(super) fn all(share_fetch: ShareFetchRequest) -> Vec<Row<Call>> {
    [
        connections(),
        records(),
        metadata(),
        configs(),
        quotas(),
        replicas(),
        members(),
        offsets(),
        transactions(),
        groups(),
        share_groups(share_fetch),
        topics(),
        security(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn topic() -> TopicName {
    topic_name(TOPIC)
}

fn group() -> GroupId {
    GroupId(text(GROUP))
}

fn connections() -> Vec<Row<Call>> {
    vec![
        row(0, ApiVersionsRequest::default()),
        row(1, SaslHandshakeRequest::default().with_mechanism(text("PLAIN"))).then("IllegalSaslState"),
        row(2, SaslAuthenticateRequest::default()).then("IllegalSaslState"),
    ]
}

fn records() -> Vec<Row<Call>> {
    let latest = list_offsets_request::ListOffsetsPartition::default().with_timestamp(LATEST);
    let offsets = list_offsets_request::ListOffsetsTopic::default()
        .with_name(topic())
        .with_partitions(vec![latest]);
    let offsets = ListOffsetsRequest::default()
        .with_replica_id((-1).into())
        .with_topics(vec![offsets]);
    let epochs = offset_for_leader_epoch_request::OffsetForLeaderTopic::default()
        .with_topic(topic())
        .with_partitions(vec![Default::default()]);
    let epochs = OffsetForLeaderEpochRequest::default().with_topics(vec![epochs]);
    let producers = describe_producers_request::TopicRequest::default()
        .with_name(topic())
        .with_partition_indexes(vec![0]);
    let delete = delete_records_request::DeleteRecordsTopic::default()
        .with_name(topic())
        .with_partitions(vec![Default::default()]);
    let delete = DeleteRecordsRequest::default()
        .with_topics(vec![delete])
        .with_timeout_ms(TIMEOUT_MS);
    let init = || row(4, InitProducerIdRequest::default().with_transactional_id(None));
    vec![
        row(12, produce_request(TOPIC, 0, &plain(&[b"v"]))).needs(Write, Topic(TOPIC)),
        row(12, fetch_request(TOPIC, &[(0, 0)])).needs(Read, Topic(TOPIC)),
        row(9, offsets).needs(Describe, Topic(TOPIC)),
        row(4, epochs.clone())
            .needs(ClusterAction, Cluster)
            .denied_with("TopicAuthorizationFailed"),
        row(4, epochs).needs(Describe, Topic(TOPIC)),
        row(
            0,
            DescribeProducersRequest::default().with_topics(vec![producers]),
        )
        .needs(Read, Topic(TOPIC)),
        row(2, delete).needs(Delete, Topic(TOPIC)),
        init().needs(IdempotentWrite, Cluster),
        init()
            .needs(Write, Topic(TOPIC))
            .denied_with("ClusterAuthorizationFailed"),
    ]
}

fn metadata() -> Vec<Row<Call>> {
    let named = metadata_request::MetadataRequestTopic::default().with_name(Some(topic()));
    let described = describe_topic_partitions_request::TopicRequest::default().with_name(topic());
    let metadata = |topics| row(12, MetadataRequest::default().with_topics(topics));
    let describe = |topics| row(0, DescribeTopicPartitionsRequest::default().with_topics(topics));
    vec![
        row(1, DescribeClusterRequest::default()),
        metadata(Some(vec![named])).needs(Describe, Topic(TOPIC)),
        metadata(None).needs(Describe, Topic(TOPIC)).hides(TOPIC),
        describe(vec![described]).needs(Describe, Topic(TOPIC)),
        describe(vec![]).needs(Describe, Topic(TOPIC)).hides(TOPIC),
    ]
}

fn configs() -> Vec<Row<Call>> {
    let describe = |kind, name| {
        let resource = describe_configs_request::DescribeConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name));
        row(
            4,
            DescribeConfigsRequest::default().with_resources(vec![resource]),
        )
    };
    let replace = |kind, name| {
        let resource = alter_configs_request::AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name));
        row(2, AlterConfigsRequest::default().with_resources(vec![resource]))
    };
    let alter = |kind, name, key, value| {
        let config = incremental_alter_configs_request::AlterableConfig::default()
            .with_name(text(key))
            .with_value(Some(text(value)));
        let resource = incremental_alter_configs_request::AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name))
            .with_configs(vec![config]);
        row(
            1,
            IncrementalAlterConfigsRequest::default().with_resources(vec![resource]),
        )
    };
    vec![
        describe(TOPIC_CONFIG, TOPIC).needs(DescribeConfigs, Topic(TOPIC)),
        describe(BROKER_CONFIG, "1").needs(DescribeConfigs, Cluster),
        replace(TOPIC_CONFIG, TOPIC).needs(AlterConfigs, Topic(TOPIC)),
        alter(TOPIC_CONFIG, TOPIC, "retention.bytes", "100000000").needs(AlterConfigs, Topic(TOPIC)),
        describe(BROKER_CONFIG, "").needs(DescribeConfigs, Cluster),
        describe(LOGGER_CONFIG, "1").needs(DescribeConfigs, Cluster),
        alter(BROKER_CONFIG, "", "log.retention.bytes", "100000000").needs(AlterConfigs, Cluster),
        alter(BROKER_CONFIG, "1", "log.retention.bytes", "100000000").needs(AlterConfigs, Cluster),
        alter(LOGGER_CONFIG, "1", "root", "WARN").needs(AlterConfigs, Cluster),
        replace(BROKER_CONFIG, "").needs(AlterConfigs, Cluster),
        replace(BROKER_CONFIG, "1").needs(AlterConfigs, Cluster),
        alter(BROKER_CONFIG, "1", "broker.rack", "a")
            .needs(AlterConfigs, Cluster)
            .then("InvalidRequest"),
        describe(GROUP_CONFIG, GROUP).needs(DescribeConfigs, Group(GROUP)),
        alter(GROUP_CONFIG, GROUP, "consumer.session.timeout.ms", "100000000")
            .needs(AlterConfigs, Group(GROUP))
            .then("InvalidConfig"),
        row(1, ListConfigResourcesRequest::default()).needs(DescribeConfigs, Cluster),
    ]
}

fn quotas() -> Vec<Row<Call>> {
    use alter_client_quotas_request::{EntityData, EntryData, OpData};
    let bob = EntityData::default()
        .with_entity_type(text("user"))
        .with_entity_name(Some(text("bob")));
    let rate = OpData::default()
        .with_key(text("producer_byte_rate"))
        .with_value(1024.0);
    let entry = EntryData::default().with_entity(vec![bob]).with_ops(vec![rate]);
    vec![
        row(1, AlterClientQuotasRequest::default().with_entries(vec![entry])).needs(AlterConfigs, Cluster),
        row(1, DescribeClientQuotasRequest::default()).needs(DescribeConfigs, Cluster),
    ]
}

fn replicas() -> Vec<Row<Call>> {
    let moved = alter_replica_log_dirs_request::AlterReplicaLogDirTopic::default()
        .with_name(topic())
        .with_partitions(vec![0]);
    let dir = alter_replica_log_dirs_request::AlterReplicaLogDir::default()
        .with_path(text("/missing"))
        .with_topics(vec![moved]);
    let elect = elect_leaders_request::TopicPartitions::default()
        .with_topic(topic())
        .with_partitions(vec![0]);
    let elect = ElectLeadersRequest::default().with_topic_partitions(Some(vec![elect]));
    let target = alter_partition_reassignments_request::ReassignablePartition::default()
        .with_replicas(Some(vec![1.into()]));
    let reassign = alter_partition_reassignments_request::ReassignableTopic::default()
        .with_name(topic())
        .with_partitions(vec![target]);
    let reassign = AlterPartitionReassignmentsRequest::default().with_topics(vec![reassign]);
    vec![
        row(2, AlterReplicaLogDirsRequest::default().with_dirs(vec![dir]))
            .needs(Alter, Cluster)
            .then("LogDirNotFound"),
        row(4, DescribeLogDirsRequest::default().with_topics(None)).needs(Describe, Cluster),
        row(2, elect).needs(Alter, Cluster).then("ElectionNotNeeded"),
        row(0, reassign).needs(Alter, Cluster),
        row(0, ListPartitionReassignmentsRequest::default()).needs(Describe, Cluster),
        row(0, UnregisterBrokerRequest::default().with_broker_id(7.into()))
            .needs(Alter, Cluster)
            .then("BrokerIdNotRegistered"),
    ]
}

/// Requests of a member that the group does not know, so that the group stays empty.
fn members() -> Vec<Row<Call>> {
    let member = || text("stranger");
    let protocol = join_group_request::JoinGroupRequestProtocol::default().with_name(text("range"));
    let join = JoinGroupRequest::default()
        .with_session_timeout_ms(TIMEOUT_MS)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol]);
    let rows = [
        row(5, join.with_group_id(group()).with_member_id(member())),
        row(
            3,
            SyncGroupRequest::default()
                .with_group_id(group())
                .with_member_id(member()),
        ),
        row(
            3,
            HeartbeatRequest::default()
                .with_group_id(group())
                .with_member_id(member()),
        ),
        row(
            2,
            LeaveGroupRequest::default()
                .with_group_id(group())
                .with_member_id(member()),
        ),
    ];
    rows.map(|row| row.needs(Read, Group(GROUP)).then("UnknownMemberId"))
        .into()
}

fn offsets() -> Vec<Row<Call>> {
    let commit = offset_commit_request::OffsetCommitRequestTopic::default()
        .with_name(topic())
        .with_partitions(vec![Default::default()]);
    let commit = OffsetCommitRequest::default()
        .with_group_id(group())
        .with_topics(vec![commit]);
    let fetch = offset_fetch_request::OffsetFetchRequestTopic::default()
        .with_name(topic())
        .with_partition_indexes(vec![0]);
    let fetch = OffsetFetchRequest::default()
        .with_group_id(group())
        .with_topics(Some(vec![fetch]));
    let batched = offset_fetch_request::OffsetFetchRequestTopics::default()
        .with_name(topic())
        .with_partition_indexes(vec![0]);
    let batched = offset_fetch_request::OffsetFetchRequestGroup::default()
        .with_group_id(group())
        .with_topics(Some(vec![batched]));
    let batched = OffsetFetchRequest::default().with_groups(vec![batched]);
    let delete = offset_delete_request::OffsetDeleteRequestTopic::default()
        .with_name(topic())
        .with_partitions(vec![Default::default()]);
    let delete = OffsetDeleteRequest::default()
        .with_group_id(group())
        .with_topics(vec![delete]);
    vec![
        row(7, fetch)
            .needs(Describe, Group(GROUP))
            .needs(Describe, Topic(TOPIC)),
        row(8, batched)
            .needs(Describe, Group(GROUP))
            .needs(Describe, Topic(TOPIC)),
        row(0, delete)
            .needs(Delete, Group(GROUP))
            .needs(Read, Topic(TOPIC)),
        row(8, commit).needs(Read, Group(GROUP)).needs(Read, Topic(TOPIC)),
    ]
}

/// No request names the id's producer, so none begins a transaction.
fn transactions() -> Vec<Row<Call>> {
    let (id, own) = (|| text(TRANSACTION).into(), TransactionalId(TRANSACTION));
    let unknown = "InvalidProducerIdMapping";
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(id()))
        .with_transaction_timeout_ms(TIMEOUT_MS);
    let added = add_partitions_to_txn_request::AddPartitionsToTxnTopic::default()
        .with_name(topic())
        .with_partitions(vec![0]);
    let add = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id())
        .with_v3_and_below_topics(vec![added]);
    let committed = txn_offset_commit_request::TxnOffsetCommitRequestTopic::default()
        .with_name(topic())
        .with_partitions(vec![Default::default()]);
    let commit = TxnOffsetCommitRequest::default()
        .with_transactional_id(id())
        .with_group_id(group())
        .with_topics(vec![committed]);
    let marked = write_txn_markers_request::WritableTxnMarkerTopic::default()
        .with_name(topic())
        .with_partition_indexes(vec![0]);
    let marker = write_txn_markers_request::WritableTxnMarker::default().with_topics(vec![marked]);
    let find = FindCoordinatorRequest::default()
        .with_key(text(TRANSACTION))
        .with_key_type(1);
    vec![
        row(3, find).needs(Describe, own),
        row(4, init).needs(Write, own),
        row(3, add)
            .needs(Write, own)
            .needs(Write, Topic(TOPIC))
            .then(unknown),
        row(
            3,
            AddOffsetsToTxnRequest::default()
                .with_transactional_id(id())
                .with_group_id(group()),
        )
        .needs(Write, own)
        .needs(Read, Group(GROUP))
        .then(unknown),
        row(3, commit)
            .needs(Write, own)
            .needs(Read, Group(GROUP))
            .needs(Read, Topic(TOPIC))
            .then(unknown),
        row(3, EndTxnRequest::default().with_transactional_id(id()))
            .needs(Write, own)
            .then(unknown),
        row(
            0,
            DescribeTransactionsRequest::default().with_transactional_ids(vec![id()]),
        )
        .needs(Describe, own),
        row(0, ListTransactionsRequest::default())
            .needs(Describe, own)
            .hides(TRANSACTION),
        row(1, WriteTxnMarkersRequest::default().with_markers(vec![marker])).needs(Alter, Cluster),
    ]
}

/// The group has offsets in the topic, and no member.
fn share_groups(fetch: ShareFetchRequest) -> Vec<Row<Call>> {
    let (id, queue) = (|| GroupId(text(share::GROUP)), Group(share::GROUP));
    let close = ShareAcknowledgeRequest::default()
        .with_group_id(Some(id()))
        .with_member_id(fetch.member_id.clone())
        .with_share_session_epoch(-1);
    let offsets = describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup::default()
        .with_group_id(id())
        .with_topics(None);
    let offsets = row(
        0,
        DescribeShareGroupOffsetsRequest::default().with_groups(vec![offsets]),
    );
    let alter = alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(topic())
        .with_partitions(vec![Default::default()]);
    let delete = delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic::default()
        .with_topic_name(topic());
    let join = ShareGroupHeartbeatRequest::default()
        .with_group_id(id())
        .with_member_id(text("m"))
        .with_subscribed_topic_names(Some(vec![topic()]));
    vec![
        row(1, fetch.with_max_wait_ms(TIMEOUT_MS))
            .needs(Read, queue)
            .needs(Read, Topic(TOPIC)),
        row(1, close).needs(Read, queue),
        offsets.needs(Describe, queue),
        row(
            0,
            AlterShareGroupOffsetsRequest::default()
                .with_group_id(id())
                .with_topics(vec![alter]),
        )
        .needs(Read, queue)
        .needs(Read, Topic(TOPIC)),
        row(
            0,
            DeleteShareGroupOffsetsRequest::default()
                .with_group_id(id())
                .with_topics(vec![delete]),
        )
        .needs(Delete, queue)
        .needs(Read, Topic(TOPIC)),
        row(1, join).needs(Read, queue).needs(Describe, Topic(TOPIC)),
        row(1, ShareGroupDescribeRequest::default().with_group_ids(vec![id()]))
            .needs(Describe, queue)
            .needs(Describe, Topic(TOPIC)),
    ]
}

fn groups() -> Vec<Row<Call>> {
    let find = FindCoordinatorRequest::default;
    let other = || GroupId(text("other"));
    let heartbeat = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(other())
        .with_member_id(text("member"))
        .with_rebalance_timeout_ms(TIMEOUT_MS)
        .with_subscribed_topic_names(Some(vec![topic()]))
        .with_topic_partitions(Some(vec![]));
    let describe = ConsumerGroupDescribeRequest::default().with_group_ids(vec![other()]);
    vec![
        row(3, find().with_key(text(GROUP))).needs(Describe, Group(GROUP)),
        row(4, find().with_coordinator_keys(vec![text(GROUP)])).needs(Describe, Group(GROUP)),
        row(5, DescribeGroupsRequest::default().with_groups(vec![group()])).needs(Describe, Group(GROUP)),
        row(4, ListGroupsRequest::default())
            .needs(Describe, Group(GROUP))
            .hides(GROUP),
        row(2, DeleteGroupsRequest::default().with_groups_names(vec![group()])).needs(Delete, Group(GROUP)),
        row(1, heartbeat)
            .needs(Read, Group("other"))
            .needs(Describe, Topic(TOPIC)),
        row(0, describe)
            .needs(Describe, Group("other"))
            .needs(Describe, Topic(TOPIC)),
    ]
}

fn topics() -> Vec<Row<Call>> {
    let create = |name| {
        let topic = create_topics_request::CreatableTopic::default()
            .with_name(topic_name(name))
            .with_num_partitions(1)
            .with_replication_factor(1);
        row(4, CreateTopicsRequest::default().with_topics(vec![topic]))
    };
    let grow = create_partitions_request::CreatePartitionsTopic::default()
        .with_name(topic_name("new"))
        .with_count(2)
        .with_assignments(None);
    let grow = CreatePartitionsRequest::default()
        .with_topics(vec![grow])
        .with_timeout_ms(TIMEOUT_MS);
    let delete = || {
        row(
            5,
            DeleteTopicsRequest::default()
                .with_topic_names(vec![topic_name("new")])
                .with_timeout_ms(TIMEOUT_MS),
        )
    };
    vec![
        create("new").needs(Create, Topic("new")),
        create("newer")
            .needs(Create, Cluster)
            .denied_with("TopicAuthorizationFailed"),
        row(3, grow).needs(Alter, Topic("new")),
        delete().needs(Delete, Topic("new")),
        delete()
            .needs(Delete, Topic("new"))
            .then("UnknownTopicOrPartition"),
    ]
}

fn security() -> Vec<Row<Call>> {
    let create = CreateAclsRequest::default().with_creations(vec![allow("bob", Read, Topic(TOPIC))]);
    let describe = DescribeAclsRequest::default()
        .with_resource_type_filter(1)
        .with_operation(1)
        .with_permission_type(1);
    let user = alter_user_scram_credentials_request::ScramCredentialUpsertion::default()
        .with_name(text("bob"))
        .with_mechanism(1)
        .with_iterations(4096)
        .with_salt(vec![1; 16].into())
        .with_salted_password(vec![2; 32].into());
    let alter = AlterUserScramCredentialsRequest::default().with_upsertions(vec![user]);
    vec![
        row(3, create).needs(Alter, Cluster),
        row(3, describe).needs(Describe, Cluster),
        row(3, delete_request("bob")).needs(Alter, Cluster),
        row(0, alter).needs(Alter, Cluster),
        row(0, DescribeUserScramCredentialsRequest::default()).needs(Describe, Cluster),
    ]
}
