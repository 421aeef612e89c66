//! The table of the served APIs. Decoding, ApiVersions, the latency metrics and the codec tests all read it.

#[cfg(any(test, feature = "samples"))]
use super::samples::{Sample, Source};
use super::wire::{DecodeError, Field, Reader, Shape};
use super::{
    groups, metadata, offsets, records, replicas, security, share, topic_partitions, topics, transactions,
};

macro_rules! apis {
    ($($name:ident($request:ty) = $key:literal, $first:literal..=$last:literal, flexible $flexible:literal;)*) => {
        /// A served API. Its debug form is its name in metrics.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(i16)]
        #[allow(clippy::enum_variant_names, reason = "these are Kafka's names")]
        pub enum Api {
            $($name = $key,)*
        }

        impl Api {
            /// In ascending order of key.
            pub const ALL: &[Api] = &[$(Api::$name),*];

            pub(super) fn from_key(key: i16) -> Option<Api> {
                match key {
                    $($key => Some(Api::$name),)*
                    _ => None,
                }
            }

            /// The first and last version that is served.
            #[inline]
            pub fn versions(self) -> (i16, i16) {
                match self {
                    $(Api::$name => ($first, $last),)*
                }
            }

            fn first_flexible_version(self) -> i16 {
                match self {
                    $(Api::$name => $flexible,)*
                }
            }
        }

        /// The body of a request.
        #[derive(Debug)]
        pub enum Request {
            $($name($request),)*
        }

        impl Request {
            pub(super) fn take(api: Api, input: &mut Reader<'_>) -> Result<Request, DecodeError> {
                Ok(match api {
                    $(Api::$name => Request::$name(Field::take(input)?),)*
                })
            }

            /// A random request body.
            #[cfg(any(test, feature = "samples"))]
            pub(super) fn sample(api: Api, from: &mut Source) -> Box<dyn Field> {
                match api {
                    $(Api::$name => Box::new(<$request as Sample>::sample(from)),)*
                }
            }
        }
    };
}

// Name(request) = key, served versions, first flexible version; in ascending order of key.
apis! {
    // Versions below 3 carry older record formats and are refused. They are still advertised, because old clients
    // would otherwise not compress.
    Produce(records::ProduceRequest) = 0, 0..=13, flexible 9;
    Fetch(records::FetchRequest) = 1, 4..=18, flexible 12;
    ListOffsets(offsets::ListOffsetsRequest) = 2, 1..=11, flexible 6;
    Metadata(metadata::MetadataRequest) = 3, 0..=13, flexible 9;
    OffsetCommit(groups::OffsetCommitRequest) = 8, 2..=10, flexible 8;
    OffsetFetch(groups::OffsetFetchRequest) = 9, 1..=10, flexible 6;
    FindCoordinator(metadata::FindCoordinatorRequest) = 10, 0..=6, flexible 3;
    JoinGroup(groups::JoinGroupRequest) = 11, 0..=9, flexible 6;
    Heartbeat(groups::HeartbeatRequest) = 12, 0..=4, flexible 4;
    LeaveGroup(groups::LeaveGroupRequest) = 13, 0..=5, flexible 4;
    SyncGroup(groups::SyncGroupRequest) = 14, 0..=5, flexible 4;
    DescribeGroups(groups::DescribeGroupsRequest) = 15, 0..=6, flexible 5;
    ListGroups(groups::ListGroupsRequest) = 16, 0..=5, flexible 3;
    SaslHandshake(security::SaslHandshakeRequest) = 17, 0..=1, flexible 2;
    ApiVersions(metadata::ApiVersionsRequest) = 18, 0..=5, flexible 3;
    CreateTopics(topics::CreateTopicsRequest) = 19, 2..=7, flexible 5;
    DeleteTopics(topics::DeleteTopicsRequest) = 20, 1..=6, flexible 4;
    DeleteRecords(offsets::DeleteRecordsRequest) = 21, 0..=2, flexible 2;
    InitProducerId(offsets::InitProducerIdRequest) = 22, 0..=5, flexible 2;
    OffsetForLeaderEpoch(offsets::EpochEndsRequest) = 23, 2..=4, flexible 4;
    AddPartitionsToTxn(transactions::AddPartitionsRequest) = 24, 0..=3, flexible 3;
    AddOffsetsToTxn(transactions::AddOffsetsRequest) = 25, 0..=4, flexible 3;
    EndTxn(transactions::EndTxnRequest) = 26, 0..=5, flexible 3;
    WriteTxnMarkers(transactions::WriteMarkersRequest) = 27, 1..=2, flexible 1;
    TxnOffsetCommit(transactions::TxnOffsetCommitRequest) = 28, 0..=6, flexible 3;
    DescribeAcls(security::AclFilter) = 29, 1..=3, flexible 2;
    CreateAcls(security::CreateAclsRequest) = 30, 1..=3, flexible 2;
    DeleteAcls(security::DeleteAclsRequest) = 31, 1..=3, flexible 2;
    DescribeConfigs(topics::DescribeConfigsRequest) = 32, 1..=4, flexible 4;
    AlterConfigs(topics::AlterConfigsRequest) = 33, 0..=2, flexible 2;
    AlterReplicaLogDirs(replicas::AlterLogDirsRequest) = 34, 1..=2, flexible 2;
    DescribeLogDirs(replicas::LogDirsRequest) = 35, 1..=5, flexible 2;
    SaslAuthenticate(security::SaslAuthenticateRequest) = 36, 0..=2, flexible 2;
    CreatePartitions(topics::CreatePartitionsRequest) = 37, 0..=3, flexible 2;
    DeleteGroups(groups::DeleteGroupsRequest) = 42, 0..=3, flexible 2;
    ElectLeaders(replicas::ElectLeadersRequest) = 43, 0..=2, flexible 2;
    IncrementalAlterConfigs(topics::IncrementalAlterConfigsRequest) = 44, 0..=1, flexible 1;
    AlterPartitionReassignments(replicas::AlterReassignmentsRequest) = 45, 0..=1, flexible 0;
    ListPartitionReassignments(replicas::ListReassignmentsRequest) = 46, 0..=0, flexible 0;
    OffsetDelete(groups::OffsetDeleteRequest) = 47, 0..=0, flexible 1;
    DescribeClientQuotas(security::DescribeQuotasRequest) = 48, 0..=1, flexible 1;
    AlterClientQuotas(security::AlterQuotasRequest) = 49, 0..=1, flexible 1;
    DescribeUserScramCredentials(security::DescribeUsersRequest) = 50, 0..=0, flexible 0;
    AlterUserScramCredentials(security::AlterUsersRequest) = 51, 0..=0, flexible 0;
    DescribeCluster(metadata::DescribeClusterRequest) = 60, 0..=2, flexible 0;
    DescribeProducers(offsets::DescribeProducersRequest) = 61, 0..=0, flexible 0;
    UnregisterBroker(replicas::UnregisterBrokerRequest) = 64, 0..=0, flexible 0;
    DescribeTransactions(transactions::DescribeTransactionsRequest) = 65, 0..=0, flexible 0;
    ListTransactions(transactions::ListTransactionsRequest) = 66, 0..=2, flexible 0;
    ConsumerGroupHeartbeat(groups::ConsumerHeartbeatRequest) = 68, 0..=1, flexible 0;
    ConsumerGroupDescribe(groups::ConsumerDescribeRequest) = 69, 0..=1, flexible 0;
    ListConfigResources(topics::ListConfigResourcesRequest) = 74, 0..=1, flexible 0;
    DescribeTopicPartitions(topic_partitions::DescribeTopicPartitionsRequest) = 75, 0..=0, flexible 0;
    ShareGroupHeartbeat(share::ShareHeartbeatRequest) = 76, 1..=1, flexible 0;
    ShareGroupDescribe(groups::ConsumerDescribeRequest) = 77, 1..=1, flexible 0;
    ShareFetch(share::ShareFetchRequest) = 78, 1..=2, flexible 0;
    ShareAcknowledge(share::ShareAcknowledgeRequest) = 79, 1..=2, flexible 0;
    DescribeShareGroupOffsets(share::DescribeShareOffsetsRequest) = 90, 0..=1, flexible 0;
    AlterShareGroupOffsets(share::AlterShareOffsetsRequest) = 91, 0..=0, flexible 0;
    DeleteShareGroupOffsets(share::DeleteShareOffsetsRequest) = 92, 0..=0, flexible 0;
}

impl Api {
    pub const fn key(self) -> i16 {
        self as i16
    }

    #[inline]
    pub(crate) fn shape(self, version: i16) -> Shape {
        Shape {
            version,
            flexible: version >= self.first_flexible_version(),
        }
    }
}
