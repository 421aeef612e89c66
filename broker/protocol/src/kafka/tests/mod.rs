//! Compares every message in every version byte by byte with a library generated from Kafka's schemas, and fuzzes the
//! decoders.

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages as theirs;
use kafka_protocol::protocol::{Decodable, Encodable, Message, Request as TheirRequest};
use proptest::prelude::*;

use super::groups::*;
use super::metadata::*;
use super::offsets::*;
use super::records::*;
use super::replicas::*;
use super::samples::Sample;
pub(crate) use super::samples::{Source, sample_frame};
use super::security::*;
use super::share;
use super::topic_partitions::*;
use super::topics::*;
use super::transactions::*;
use super::wire::{Field, MAX_ITEMS, Writer};
use super::*;

/// Runs a decoder and asserts that it allocates only a small multiple of its input. A list item may be one byte on the
/// wire and a struct in memory.
pub(crate) fn decode_within_memory_bound<T>(bytes: usize, read: impl FnOnce() -> T) -> T {
    let mut found = None;
    let memory = allocation_counter::measure(|| found = Some(read()));
    assert!(
        memory.bytes_max <= 1024 + 128 * bytes as u64,
        "{bytes} bytes took {memory:?}"
    );
    found.expect("it was just read")
}

/// The message alone, without the frame's length.
fn written(message: &dyn Field, shape: Shape) -> Vec<u8> {
    let mut out = Writer::new(shape);
    message.put(&mut out);
    out.finish()
        .iter()
        .flat_map(|piece| piece.to_vec())
        .skip(LENGTH)
        .collect()
}

/// Checks that the library decodes our encoding and re-encodes the same bytes, and that our decoder does too.
fn compare<Ours: Field + Sample, Theirs: Encodable + Decodable + Message>(api: Api) {
    let (first, last) = api.versions();
    // The differential test checks the versions that are newer than the library.
    for version in first.max(Theirs::VERSIONS.min)..=last.min(Theirs::VERSIONS.max) {
        let shape = api.shape(version);
        for seed in 0..20 {
            let bytes = written(&Ours::sample(&mut Source::new(seed)), shape);
            let mut read = Bytes::from(bytes.clone());
            let message = Theirs::decode(&mut read, version);
            let message = message.unwrap_or_else(|error| panic!("{api:?} {version}: {error}"));
            assert!(
                read.is_empty(),
                "{api:?} {version}: {} bytes are left",
                read.len()
            );
            let mut again = BytesMut::new();
            message.encode(&mut again, version).expect("it was read just now");
            assert_eq!(again[..], bytes[..], "{api:?} {version}");
            let frame = BufSlice::copy_of(&bytes);
            let own = Ours::take(&mut Reader::new(&frame, 0, shape)).expect("we wrote it");
            assert_eq!(written(&own, shape), bytes, "{api:?} {version}");
        }
    }
}

/// Compares an API's key, request and response.
fn both<OurRequest: Field + Sample, OurResponse: Field + Sample, Theirs: TheirRequest>(api: Api) {
    assert_eq!(api.key(), Theirs::KEY, "{api:?}");
    compare::<OurRequest, Theirs>(api);
    compare::<OurResponse, Theirs::Response>(api);
}

/// The match is exhaustive, so that no API goes without a comparison.
fn comparison(api: Api) -> fn(Api) {
    match api {
        Api::Produce => both::<ProduceRequest, ProduceResponse, theirs::ProduceRequest>,
        Api::Fetch => both::<FetchRequest, FetchResponse, theirs::FetchRequest>,
        Api::ListOffsets => both::<ListOffsetsRequest, ListOffsetsResponse, theirs::ListOffsetsRequest>,
        Api::Metadata => both::<MetadataRequest, MetadataResponse, theirs::MetadataRequest>,
        Api::OffsetCommit => both::<OffsetCommitRequest, OffsetCommitResponse, theirs::OffsetCommitRequest>,
        Api::OffsetFetch => both::<OffsetFetchRequest, OffsetFetchResponse, theirs::OffsetFetchRequest>,
        Api::FindCoordinator => {
            both::<FindCoordinatorRequest, FindCoordinatorResponse, theirs::FindCoordinatorRequest>
        }
        Api::JoinGroup => both::<JoinGroupRequest, JoinGroupResponse, theirs::JoinGroupRequest>,
        Api::Heartbeat => both::<HeartbeatRequest, HeartbeatResponse, theirs::HeartbeatRequest>,
        Api::LeaveGroup => both::<LeaveGroupRequest, LeaveGroupResponse, theirs::LeaveGroupRequest>,
        Api::SyncGroup => both::<SyncGroupRequest, SyncGroupResponse, theirs::SyncGroupRequest>,
        Api::DescribeGroups => {
            both::<DescribeGroupsRequest, DescribeGroupsResponse, theirs::DescribeGroupsRequest>
        }
        Api::ShareGroupHeartbeat => {
            both::<share::ShareHeartbeatRequest, ConsumerHeartbeatResponse, theirs::ShareGroupHeartbeatRequest>
        }
        Api::ShareGroupDescribe => {
            both::<ConsumerDescribeRequest, share::ShareDescribeResponse, theirs::ShareGroupDescribeRequest>
        }
        Api::ShareFetch => {
            both::<share::ShareFetchRequest, share::ShareFetchResponse, theirs::ShareFetchRequest>
        }
        Api::ShareAcknowledge => {
            both::<
                share::ShareAcknowledgeRequest,
                share::ShareAcknowledgeResponse,
                theirs::ShareAcknowledgeRequest,
            >
        }
        Api::DescribeShareGroupOffsets => {
            both::<
                share::DescribeShareOffsetsRequest,
                share::DescribeShareOffsetsResponse,
                theirs::DescribeShareGroupOffsetsRequest,
            >
        }
        Api::AlterShareGroupOffsets => {
            both::<
                share::AlterShareOffsetsRequest,
                share::AlterShareOffsetsResponse,
                theirs::AlterShareGroupOffsetsRequest,
            >
        }
        Api::DeleteShareGroupOffsets => {
            both::<
                share::DeleteShareOffsetsRequest,
                share::DeleteShareOffsetsResponse,
                theirs::DeleteShareGroupOffsetsRequest,
            >
        }
        Api::ListGroups => both::<ListGroupsRequest, ListGroupsResponse, theirs::ListGroupsRequest>,
        Api::SaslHandshake => {
            both::<SaslHandshakeRequest, SaslHandshakeResponse, theirs::SaslHandshakeRequest>
        }
        Api::ApiVersions => both::<ApiVersionsRequest, ApiVersionsResponse, theirs::ApiVersionsRequest>,
        Api::UnregisterBroker => {
            both::<UnregisterBrokerRequest, UnregisterBrokerResponse, theirs::UnregisterBrokerRequest>
        }
        Api::ListConfigResources => {
            both::<ListConfigResourcesRequest, ListConfigResourcesResponse, theirs::ListConfigResourcesRequest>
        }
        Api::CreateTopics => both::<CreateTopicsRequest, CreateTopicsResponse, theirs::CreateTopicsRequest>,
        Api::DeleteTopics => both::<DeleteTopicsRequest, DeleteTopicsResponse, theirs::DeleteTopicsRequest>,
        Api::DeleteRecords => {
            both::<DeleteRecordsRequest, DeleteRecordsResponse, theirs::DeleteRecordsRequest>
        }
        Api::InitProducerId => {
            both::<InitProducerIdRequest, InitProducerIdResponse, theirs::InitProducerIdRequest>
        }
        Api::OffsetForLeaderEpoch => {
            both::<EpochEndsRequest, EpochEndsResponse, theirs::OffsetForLeaderEpochRequest>
        }
        Api::AddPartitionsToTxn => {
            both::<AddPartitionsRequest, AddPartitionsResponse, theirs::AddPartitionsToTxnRequest>
        }
        Api::AddOffsetsToTxn => both::<AddOffsetsRequest, AddOffsetsResponse, theirs::AddOffsetsToTxnRequest>,
        Api::EndTxn => both::<EndTxnRequest, EndTxnResponse, theirs::EndTxnRequest>,
        Api::WriteTxnMarkers => {
            both::<WriteMarkersRequest, WriteMarkersResponse, theirs::WriteTxnMarkersRequest>
        }
        Api::TxnOffsetCommit => {
            both::<TxnOffsetCommitRequest, TxnOffsetCommitResponse, theirs::TxnOffsetCommitRequest>
        }
        Api::DescribeTransactions => {
            both::<
                DescribeTransactionsRequest,
                DescribeTransactionsResponse,
                theirs::DescribeTransactionsRequest,
            >
        }
        Api::ListTransactions => {
            both::<ListTransactionsRequest, ListTransactionsResponse, theirs::ListTransactionsRequest>
        }
        Api::DescribeAcls => both::<AclFilter, DescribeAclsResponse, theirs::DescribeAclsRequest>,
        Api::CreateAcls => both::<CreateAclsRequest, CreateAclsResponse, theirs::CreateAclsRequest>,
        Api::DeleteAcls => both::<DeleteAclsRequest, DeleteAclsResponse, theirs::DeleteAclsRequest>,
        Api::DescribeConfigs => {
            both::<DescribeConfigsRequest, DescribeConfigsResponse, theirs::DescribeConfigsRequest>
        }
        Api::AlterConfigs => both::<AlterConfigsRequest, AlterConfigsResponse, theirs::AlterConfigsRequest>,
        Api::AlterReplicaLogDirs => {
            both::<AlterLogDirsRequest, AlterLogDirsResponse, theirs::AlterReplicaLogDirsRequest>
        }
        Api::DescribeLogDirs => both::<LogDirsRequest, LogDirsResponse, theirs::DescribeLogDirsRequest>,
        Api::SaslAuthenticate => {
            both::<SaslAuthenticateRequest, SaslAuthenticateResponse, theirs::SaslAuthenticateRequest>
        }
        Api::CreatePartitions => {
            both::<CreatePartitionsRequest, CreatePartitionsResponse, theirs::CreatePartitionsRequest>
        }
        Api::DeleteGroups => both::<DeleteGroupsRequest, DeleteGroupsResponse, theirs::DeleteGroupsRequest>,
        Api::ElectLeaders => both::<ElectLeadersRequest, ElectLeadersResponse, theirs::ElectLeadersRequest>,
        Api::IncrementalAlterConfigs => {
            both::<IncrementalAlterConfigsRequest, AlterConfigsResponse, theirs::IncrementalAlterConfigsRequest>
        }
        Api::AlterPartitionReassignments => {
            both::<
                AlterReassignmentsRequest,
                AlterReassignmentsResponse,
                theirs::AlterPartitionReassignmentsRequest,
            >
        }
        Api::ListPartitionReassignments => {
            both::<
                ListReassignmentsRequest,
                ListReassignmentsResponse,
                theirs::ListPartitionReassignmentsRequest,
            >
        }
        Api::OffsetDelete => both::<OffsetDeleteRequest, OffsetDeleteResponse, theirs::OffsetDeleteRequest>,
        Api::DescribeClientQuotas => {
            both::<DescribeQuotasRequest, DescribeQuotasResponse, theirs::DescribeClientQuotasRequest>
        }
        Api::AlterClientQuotas => {
            both::<AlterQuotasRequest, AlterQuotasResponse, theirs::AlterClientQuotasRequest>
        }
        Api::DescribeUserScramCredentials => {
            both::<DescribeUsersRequest, DescribeUsersResponse, theirs::DescribeUserScramCredentialsRequest>
        }
        Api::AlterUserScramCredentials => {
            both::<AlterUsersRequest, AlterUsersResponse, theirs::AlterUserScramCredentialsRequest>
        }
        Api::DescribeCluster => {
            both::<DescribeClusterRequest, DescribeClusterResponse, theirs::DescribeClusterRequest>
        }
        Api::DescribeProducers => {
            both::<DescribeProducersRequest, DescribeProducersResponse, theirs::DescribeProducersRequest>
        }
        Api::ConsumerGroupHeartbeat => {
            both::<ConsumerHeartbeatRequest, ConsumerHeartbeatResponse, theirs::ConsumerGroupHeartbeatRequest>
        }
        Api::ConsumerGroupDescribe => {
            both::<ConsumerDescribeRequest, ConsumerDescribeResponse, theirs::ConsumerGroupDescribeRequest>
        }
        Api::DescribeTopicPartitions => {
            both::<
                DescribeTopicPartitionsRequest,
                DescribeTopicPartitionsResponse,
                theirs::DescribeTopicPartitionsRequest,
            >
        }
    }
}

#[test]
fn every_message_has_kafkas_layout() {
    Api::ALL.iter().for_each(|api| comparison(*api)(*api));
}

#[test]
fn apis_are_advertised_in_order_of_key() {
    assert!(features().apis.is_sorted_by_key(|range| range.api));
}

/// Every api in every version.
fn supported_versions() -> impl Iterator<Item = (Api, i16)> {
    let versions = |api: &Api| {
        let (api, (first, last)) = (*api, api.versions());
        (first..=last).map(move |version| (api, version))
    };
    Api::ALL.iter().flat_map(versions)
}

fn frame(api: i16, version: i16, body: &[u8]) -> BufSlice {
    let head = [
        &api.to_be_bytes()[..],
        &version.to_be_bytes(),
        &77i32.to_be_bytes(),
        &[0xff, 0xff],
    ]
    .concat();
    let length = (head.len() + body.len()) as i32;
    BufSlice::copy_of(&[&length.to_be_bytes()[..], &head, body].concat())
}

/// A four-byte count must not make the broker allocate the memory that it claims.
#[test]
fn a_count_that_nothing_follows_reserves_nothing() {
    let many = i32::MAX.to_be_bytes();
    for (api, version) in [(Api::Metadata, 1), (Api::CreateTopics, 2), (Api::DeleteTopics, 1)] {
        let error = decode_request(&frame(api.key(), version, &many)).expect_err("there are no items");
        assert_eq!(error, RequestError::Malformed(DecodeError::Short));
    }
    // Items of two bytes each, far more than any request has.
    let topics = [
        &((MAX_ITEMS as i32) + 1).to_be_bytes()[..],
        &vec![0; MAX_ITEMS * 2 + 2],
    ]
    .concat();
    let error = decode_request(&frame(Api::Metadata.key(), 1, &topics)).expect_err("too many");
    assert_eq!(error, RequestError::Malformed(DecodeError::TooMany));
}

/// KIP-511: a client of any future version can still discover the supported versions.
#[test]
fn a_newer_api_versions_request_gets_a_response_in_version_0() {
    let error = decode_request(&frame(18, 6, &[0; 9])).expect_err("the version is unsupported");
    let response = error.response().expect("ApiVersions has one");
    let bytes: Vec<u8> = response.iter().flat_map(|piece| piece.to_vec()).collect();
    let expected = [&77i32.to_be_bytes()[..], &[0, 35, 0, 0, 0, 1, 0, 18, 0, 0, 0, 5]].concat();
    assert_eq!(bytes[LENGTH..], expected[..]);
}

#[test]
fn other_unsupported_requests_get_no_response() {
    for (key, version, message) in [
        (99, 0, "unknown API key 99"),
        (1, 3, "version 3 of Fetch is not supported"),
        (11, 99, "version 99 of JoinGroup is not supported"),
    ] {
        let error = decode_request(&frame(key, version, &[])).expect_err(message);
        assert_eq!(error.to_string(), message);
        assert!(error.response().is_none());
    }
}

proptest! {
    /// Fuzzes every decoder with a sample request in each version, mutated and truncated. PROPTEST_CASES lengthens the
    /// run (`scripts/fuzz`).
    #[test]
    fn decoders_take_whatever_comes(
        seed in any::<u64>(),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        length in prop::option::of(any::<prop::sample::Index>()),
    ) {
        for (api, version) in supported_versions() {
            let mut bytes = sample_frame(api, version, &mut Source::new(seed));
            for (at, value) in &changes {
                let at = at.index(bytes.len());
                bytes[at] = *value;
            }
            if let Some(length) = length {
                bytes.truncate(LENGTH + length.index(bytes.len() - LENGTH));
            }
            let frame = BufSlice::copy_of(&bytes);
            let decoded = decode_within_memory_bound(bytes.len(), || decode_request(&frame).map(drop));
            let whole = changes.is_empty() && length.is_none();
            prop_assert!(!whole || decoded.is_ok(), "{bytes:?}: {decoded:?}");
        }
    }
}
