//! Gives each API its required right and its handler. The match is exhaustive, so an API without a row does not compile.
//!
//! The handler applies the right, because each API reports a denial in its own way, mostly item by item.

use ringfence_protocol::acl::AclOperation::{
    self, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write,
};
use ringfence_protocol::kafka::{Api, Request, RequestHeader, Spares};

use super::groups::GroupHandler;
use super::handler::Handler;
use super::plan::Plan;
use super::security::{refuse_sasl_authenticate, refuse_sasl_handshake};
use crate::frontend::native_access::require_delete;
use crate::group::GroupConfig;
use crate::security::Access;
use crate::security::admin::AdminRequest;

/// Fetch's right on each topic. A fetch session checks it in every round.
pub(super) const FETCH_RIGHT: AclOperation = Read;

/// Without metadata, a broker would report topics, groups and other brokers as missing in any other API.
fn is_served_while_joining(api: Api) -> bool {
    matches!(
        api,
        Api::ApiVersions
            | Api::Produce
            | Api::Fetch
            | Api::ListOffsets
            | Api::OffsetForLeaderEpoch
            | Api::InitProducerId
    )
}

impl Handler<'_> {
    #[rustfmt::skip]
    pub(super) fn dispatch(
        &self,
        header: &RequestHeader,
        request: Request,
        groups: &GroupConfig,
        spares: &mut Spares,
    ) -> Plan {
        if self.metadata.is_joining() && !is_served_while_joining(header.api) {
            // The client tries another broker.
            return Plan::Close;
        }
        let group = |right| GroupHandler::new(self, right, header, groups);
        match request {
            // No right.
            Request::ApiVersions(body) => self.api_versions(body),
            Request::DescribeCluster(body) => self.describe_cluster(&body),
            Request::SaslHandshake(_) => refuse_sasl_handshake(),
            Request::SaslAuthenticate(_) => refuse_sasl_authenticate(),

            // A right on each topic.
            Request::Produce(body) => self.produce(Write, body, spares),
            Request::Fetch(body) => self.fetch(body, spares), // FETCH_RIGHT
            Request::ListOffsets(body) => self.list_offsets(Describe, body),
            Request::OffsetForLeaderEpoch(body) => self.epoch_ends(Describe, body),
            Request::DeleteRecords(body) => self.delete_records(Delete, body),
            Request::DescribeProducers(body) => self.producers(Read, body),
            Request::Metadata(body) => self.metadata(Describe, body),
            Request::DescribeTopicPartitions(body) => Plan::respond(self.describe_topic_partitions(Describe, &body)),
            Request::CreatePartitions(body) => self.create_partitions(Alter, body),

            // A right on topics, or one on the cluster instead. The native protocol uses the same rules.
            Request::CreateTopics(body) => self.create_topics(Access::may_create, body),
            Request::DeleteTopics(body) => self.delete_topics(require_delete, body),
            Request::InitProducerId(body) if body.transactional_id.is_some() => self.init_transactional(Write, body),
            Request::InitProducerId(body) => self.init_producer(Access::may_get_producer_id, &body),

            // A right on each topic, and on the cluster for a broker's settings.
            Request::DescribeConfigs(body) => self.describe_configs(DescribeConfigs, body),
            Request::AlterConfigs(body) => self.alter_configs(AlterConfigs, body),
            Request::IncrementalAlterConfigs(body) => self.incremental_alter_configs(AlterConfigs, body),

            // A right on each group. The handlers also check the topics that a request or response names.
            Request::FindCoordinator(body) => self.find_coordinator(Describe, body),
            Request::JoinGroup(body) => group(Read).join(body),
            Request::SyncGroup(body) => group(Read).sync(body),
            Request::Heartbeat(body) => group(Read).heartbeat(body),
            Request::LeaveGroup(body) => group(Read).leave(body),
            Request::ConsumerGroupHeartbeat(body) => group(Read).consumer_heartbeat(body),
            Request::OffsetCommit(body) => group(Read).commit(body),
            Request::OffsetFetch(body) => group(Describe).fetch_offsets(body),
            Request::OffsetDelete(body) => group(Delete).delete_offsets(body),
            Request::ListGroups(body) => group(Describe).list(body),
            Request::DescribeGroups(body) => group(Describe).describe(body),
            Request::ConsumerGroupDescribe(body) => group(Describe).describe_consumer_groups(body),
            Request::DeleteGroups(body) => group(Delete).delete(body.groups),
            Request::ShareGroupHeartbeat(body) => group(Read).share_heartbeat(body),
            Request::ShareGroupDescribe(body) => group(Describe).describe_share_groups(body),
            Request::ShareFetch(body) => self.share_fetch(Read, body),
            Request::ShareAcknowledge(body) => self.share_acknowledge(Read, body),
            Request::DescribeShareGroupOffsets(body) => group(Describe).describe_share_offsets(body),
            Request::AlterShareGroupOffsets(body) => group(Read).alter_share_offsets(body),
            Request::DeleteShareGroupOffsets(body) => group(Delete).delete_share_offsets(body),

            // A right on the transactional id, besides those on its topics and groups.
            Request::AddPartitionsToTxn(body) => self.add_partitions_to_transaction(Write, body),
            Request::AddOffsetsToTxn(body) => self.add_offsets_to_transaction(Write, body),
            Request::TxnOffsetCommit(body) => group(Read).commit_in_transaction(Write, body),
            Request::EndTxn(body) => self.end_transaction(Write, body),
            Request::DescribeTransactions(body) => self.describe_transactions(Describe, body),
            Request::ListTransactions(body) => self.list_transactions(Describe, body),

            // A right on the cluster.
            Request::WriteTxnMarkers(body) => self.write_markers(Alter, body),
            Request::ElectLeaders(body) => self.elect(Alter, body),
            Request::AlterPartitionReassignments(body) => self.reassign(Alter, body),
            Request::ListPartitionReassignments(body) => self.reassignments(Describe, &body),
            Request::AlterReplicaLogDirs(body) => self.alter_log_dirs(Alter, body),
            Request::DescribeLogDirs(body) => self.log_dirs(Describe, body),
            Request::UnregisterBroker(body) => self.unregister_broker(Alter, &body),
            Request::ListConfigResources(body) => self.list_config_resources(DescribeConfigs, &body),
            Request::DescribeAcls(body) => self.security(Describe, AdminRequest::DescribeAcls(body)),
            Request::CreateAcls(body) => self.security(Alter, AdminRequest::CreateAcls(body)),
            Request::DeleteAcls(body) => self.security(Alter, AdminRequest::DeleteAcls(body)),
            Request::DescribeUserScramCredentials(body) => self.security(Describe, AdminRequest::DescribeUsers(body)),
            Request::AlterUserScramCredentials(body) => self.security(Alter, AdminRequest::AlterUsers(body)),
            Request::DescribeClientQuotas(body) => self.security(DescribeConfigs, AdminRequest::DescribeQuotas(body)),
            Request::AlterClientQuotas(body) => self.security(AlterConfigs, AdminRequest::AlterQuotas(body)),
        }
    }
}
