//! Every message in every version, compared byte by byte with what a library makes of Kafka's own schemas; and decoders that take
//! whatever comes.

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages as theirs;
use kafka_protocol::protocol::{Decodable, Encodable, Message};
use proptest::prelude::*;
use ringfence_engine::types::TopicId;

use super::metadata::{DescribeClusterResponse, FindCoordinatorResponse, MetadataResponse};
use super::offsets::{
    DeleteRecordsResponse, DescribeProducersResponse, EpochEndsResponse, InitProducerIdResponse,
    ListOffsetsResponse,
};
use super::records::{FetchResponse, ProduceResponse};
use super::replicas::{
    AlterLogDirsResponse, AlterReassignmentsResponse, ElectLeadersResponse, ListReassignmentsResponse,
    LogDirsResponse,
};
use super::topics::{
    AlterConfigsResponse, CreatePartitionsResponse, CreateTopicsResponse, DeleteTopicsResponse,
    DescribeConfigsResponse,
};
use super::wire::{Blob, MOST_ITEMS, Nullable, Records, Writer};
use super::*;

/// Reads bytes of a stranger, who must not get much more memory for them: an item of a list has a byte on the wire and a struct here.
pub(crate) fn read_frugally<T>(bytes: usize, read: impl FnOnce() -> T) -> T {
    let mut found = None;
    let memory = allocation_counter::measure(|| found = Some(read()));
    assert!(
        memory.bytes_max <= 1024 + 128 * bytes as u64,
        "{bytes} bytes took {memory:?}"
    );
    found.expect("it was just read")
}

/// Where samples come from. Their values are never a default, so that nothing is left out, unless they are to make a large request.
pub(crate) struct Source {
    state: u64,
    large: Option<Large>,
}

/// How a large request is made up.
struct Large {
    /// Bytes that it shall still get.
    left: usize,
    /// Lists around the next value, and around the one that has many items.
    depth: usize,
    many: usize,
    /// Whether names outside of that list are long.
    long: bool,
    /// Whether larger numbers are any, not those that could mean something.
    wide: bool,
    /// What names something at the one who is asked; outside of that list the first.
    words: &'static [&'static str],
}

impl Source {
    fn new(seed: u64) -> Source {
        Source {
            state: seed,
            large: None,
        }
    }

    /// Of a request with about `bytes`. Where they are depends on the seed: 12 in a row have every shape.
    pub(crate) fn large(seed: u64, bytes: usize, words: &'static [&'static str]) -> Source {
        let large = Large {
            left: bytes,
            depth: 0,
            many: seed as usize % 3,
            long: seed / 3 % 2 == 1,
            wide: seed / 6 % 2 == 1,
            words,
        };
        Source {
            state: seed,
            large: Some(large),
        }
    }

    fn number(&mut self) -> u64 {
        self.state = self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        self.state >> 33
    }

    /// Whether the request is to have more after these bytes.
    fn spend(&mut self, bytes: usize) -> bool {
        self.large.as_mut().is_some_and(|large| {
            large.left = large.left.saturating_sub(bytes);
            large.left > 0
        })
    }

    fn value(&mut self, most: u64, bytes: usize) -> i64 {
        let number = self.number();
        self.spend(bytes);
        match &self.large {
            Some(large) if !large.wide || bytes < 4 => match number % 4 {
                0 => -1,
                1 => 2,
                _ => (number / 4 % 6) as i64 - 1,
            },
            _ => (number % most) as i64 + 1,
        }
    }

    fn text(&mut self) -> String {
        let number = self.number() as usize;
        let text = match &self.large {
            None => "x".repeat(1 + number % 200),
            Some(large) if large.depth <= large.many => match large.long {
                true => "x".repeat(20_000),
                false => large.words[0].to_owned(),
            },
            Some(_) if number.is_multiple_of(2) => format!("n{number}"),
            Some(large) => large.words[number / 2 % large.words.len()].to_owned(),
        };
        self.spend(text.len());
        text
    }

    fn topic(&mut self) -> TopicId {
        let number = self.number();
        self.spend(16);
        match self.large.is_some() && number.is_multiple_of(2) {
            true => TopicId([1; 16]),
            false => TopicId([number as u8 | 1; 16]),
        }
    }

    fn records(&mut self) -> Records {
        let first = [self.number() as u8; 70];
        self.spend(first.len() + 1);
        Records(vec![BufSlice::copy_of(&first), BufSlice::copy_of(&[1])])
    }

    fn list<T>(&mut self, mut item: impl FnMut(&mut Source) -> T) -> Vec<T> {
        let number = self.number();
        let Some(large) = &mut self.large else {
            return (0..=number % 3).map(|_| item(self)).collect();
        };
        let has_many = large.depth == large.many;
        large.depth += 1;
        let mut items = vec![item(self)];
        while has_many && self.spend(1) {
            items.push(item(self));
        }
        if let Some(large) = &mut self.large {
            large.depth -= 1;
        }
        items
    }
}

/// What there can be a sample of.
pub(crate) trait Sample {
    fn sample(from: &mut Source) -> Self;
}

macro_rules! samples {
    ($($type:ty: $from:ident => $value:expr;)*) => {
        $(impl Sample for $type {
            fn sample($from: &mut Source) -> Self {
                $value
            }
        })*
    };
}

samples! {
    bool: from => from.number() & 1 == 1;
    i8: from => from.value(100, 1) as i8;
    i16: from => from.value(10_000, 2) as i16;
    i32: from => from.value(1_000_000, 4) as i32;
    i64: from => from.value(1 << 31, 8);
    TopicId: from => from.topic();
    String: from => from.text();
    Records: from => from.records();
    Blob: from => Blob(from.text().into_bytes());
}

impl<T: Sample> Sample for Nullable<T> {
    fn sample(from: &mut Source) -> Self {
        Nullable(bool::sample(from).then(|| T::sample(from)))
    }
}

impl<T: Sample> Sample for Vec<T> {
    fn sample(from: &mut Source) -> Self {
        from.list(T::sample)
    }
}

impl<T: Sample> Sample for Option<T> {
    fn sample(from: &mut Source) -> Self {
        let is_left_out = from.large.is_some() && from.number().is_multiple_of(2);
        (!is_left_out).then(|| T::sample(from))
    }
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

/// Ours is read by theirs, which writes the same bytes again; and we read them ourselves.
fn compare<Ours: Field + Sample, Theirs: Encodable + Decodable + Message>(api: Api) {
    compare_versions::<Ours, Theirs>(api.versions(), |version| api.shape(version));
}

fn compare_versions<Ours: Field + Sample, Theirs: Encodable + Decodable + Message>(
    (first, last): (i16, i16),
    shape: impl Fn(i16) -> Shape,
) {
    let api = std::any::type_name::<Ours>();
    // The differential test checks the versions that are newer than the library.
    for version in first.max(Theirs::VERSIONS.min)..=last.min(Theirs::VERSIONS.max) {
        let shape = shape(version);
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

#[test]
fn every_request_has_kafkas_layout() {
    compare::<ProduceRequest, theirs::ProduceRequest>(Api::Produce);
    compare::<FetchRequest, theirs::FetchRequest>(Api::Fetch);
    compare::<ListOffsetsRequest, theirs::ListOffsetsRequest>(Api::ListOffsets);
    compare::<MetadataRequest, theirs::MetadataRequest>(Api::Metadata);
    compare::<FindCoordinatorRequest, theirs::FindCoordinatorRequest>(Api::FindCoordinator);
    compare::<ApiVersionsRequest, theirs::ApiVersionsRequest>(Api::ApiVersions);
    compare::<CreateTopicsRequest, theirs::CreateTopicsRequest>(Api::CreateTopics);
    compare::<DeleteTopicsRequest, theirs::DeleteTopicsRequest>(Api::DeleteTopics);
    compare::<DeleteRecordsRequest, theirs::DeleteRecordsRequest>(Api::DeleteRecords);
    compare::<InitProducerIdRequest, theirs::InitProducerIdRequest>(Api::InitProducerId);
    compare::<EpochEndsRequest, theirs::OffsetForLeaderEpochRequest>(Api::OffsetForLeaderEpoch);
    compare::<DescribeConfigsRequest, theirs::DescribeConfigsRequest>(Api::DescribeConfigs);
    compare::<AlterConfigsRequest, theirs::AlterConfigsRequest>(Api::AlterConfigs);
    compare::<LogDirsRequest, theirs::DescribeLogDirsRequest>(Api::DescribeLogDirs);
    compare::<AlterLogDirsRequest, theirs::AlterReplicaLogDirsRequest>(Api::AlterReplicaLogDirs);
    compare::<CreatePartitionsRequest, theirs::CreatePartitionsRequest>(Api::CreatePartitions);
    compare::<ElectLeadersRequest, theirs::ElectLeadersRequest>(Api::ElectLeaders);
    compare::<IncrementalAlterConfigsRequest, theirs::IncrementalAlterConfigsRequest>(
        Api::IncrementalAlterConfigs,
    );
    compare::<AlterReassignmentsRequest, theirs::AlterPartitionReassignmentsRequest>(
        Api::AlterPartitionReassignments,
    );
    compare::<ListReassignmentsRequest, theirs::ListPartitionReassignmentsRequest>(
        Api::ListPartitionReassignments,
    );
    compare::<DescribeClusterRequest, theirs::DescribeClusterRequest>(Api::DescribeCluster);
    compare::<DescribeProducersRequest, theirs::DescribeProducersRequest>(Api::DescribeProducers);
}

#[test]
fn every_answer_has_kafkas_layout() {
    compare::<ProduceResponse, theirs::ProduceResponse>(Api::Produce);
    compare::<FetchResponse, theirs::FetchResponse>(Api::Fetch);
    compare::<ListOffsetsResponse, theirs::ListOffsetsResponse>(Api::ListOffsets);
    compare::<MetadataResponse, theirs::MetadataResponse>(Api::Metadata);
    compare::<FindCoordinatorResponse, theirs::FindCoordinatorResponse>(Api::FindCoordinator);
    compare::<ApiVersionsResponse, theirs::ApiVersionsResponse>(Api::ApiVersions);
    compare::<CreateTopicsResponse, theirs::CreateTopicsResponse>(Api::CreateTopics);
    compare::<DeleteTopicsResponse, theirs::DeleteTopicsResponse>(Api::DeleteTopics);
    compare::<DeleteRecordsResponse, theirs::DeleteRecordsResponse>(Api::DeleteRecords);
    compare::<InitProducerIdResponse, theirs::InitProducerIdResponse>(Api::InitProducerId);
    compare::<EpochEndsResponse, theirs::OffsetForLeaderEpochResponse>(Api::OffsetForLeaderEpoch);
    compare::<DescribeConfigsResponse, theirs::DescribeConfigsResponse>(Api::DescribeConfigs);
    compare::<AlterConfigsResponse, theirs::AlterConfigsResponse>(Api::AlterConfigs);
    compare::<LogDirsResponse, theirs::DescribeLogDirsResponse>(Api::DescribeLogDirs);
    compare::<AlterLogDirsResponse, theirs::AlterReplicaLogDirsResponse>(Api::AlterReplicaLogDirs);
    compare::<CreatePartitionsResponse, theirs::CreatePartitionsResponse>(Api::CreatePartitions);
    compare::<ElectLeadersResponse, theirs::ElectLeadersResponse>(Api::ElectLeaders);
    compare::<AlterConfigsResponse, theirs::IncrementalAlterConfigsResponse>(Api::IncrementalAlterConfigs);
    compare::<AlterReassignmentsResponse, theirs::AlterPartitionReassignmentsResponse>(
        Api::AlterPartitionReassignments,
    );
    compare::<ListReassignmentsResponse, theirs::ListPartitionReassignmentsResponse>(
        Api::ListPartitionReassignments,
    );
    compare::<DescribeClusterResponse, theirs::DescribeClusterResponse>(Api::DescribeCluster);
    compare::<DescribeProducersResponse, theirs::DescribeProducersResponse>(Api::DescribeProducers);
}

#[test]
fn extended_messages_have_kafkas_layout() {
    use extended::Api::*;
    use groups::*;
    use topic_partitions::*;
    fn compare<Ours: Field + Sample, Theirs: Encodable + Decodable + Message>(api: extended::Api) {
        compare_versions::<Ours, Theirs>(api.versions(), |version| api.shape(version));
    }
    compare::<security::SaslHandshakeRequest, theirs::SaslHandshakeRequest>(SaslHandshake);
    compare::<security::SaslHandshakeResponse, theirs::SaslHandshakeResponse>(SaslHandshake);
    compare::<security::SaslAuthenticateRequest, theirs::SaslAuthenticateRequest>(SaslAuthenticate);
    compare::<security::SaslAuthenticateResponse, theirs::SaslAuthenticateResponse>(SaslAuthenticate);
    compare::<security::AclFilter, theirs::DescribeAclsRequest>(DescribeAcls);
    compare::<security::DescribeAclsResponse, theirs::DescribeAclsResponse>(DescribeAcls);
    compare::<security::CreateAclsRequest, theirs::CreateAclsRequest>(CreateAcls);
    compare::<security::CreateAclsResponse, theirs::CreateAclsResponse>(CreateAcls);
    compare::<security::DeleteAclsRequest, theirs::DeleteAclsRequest>(DeleteAcls);
    compare::<security::DeleteAclsResponse, theirs::DeleteAclsResponse>(DeleteAcls);
    compare::<security::DescribeUsersRequest, theirs::DescribeUserScramCredentialsRequest>(
        DescribeUserScramCredentials,
    );
    compare::<security::DescribeUsersResponse, theirs::DescribeUserScramCredentialsResponse>(
        DescribeUserScramCredentials,
    );
    compare::<security::AlterUsersRequest, theirs::AlterUserScramCredentialsRequest>(
        AlterUserScramCredentials,
    );
    compare::<security::AlterUsersResponse, theirs::AlterUserScramCredentialsResponse>(
        AlterUserScramCredentials,
    );
    compare::<OffsetCommitRequest, theirs::OffsetCommitRequest>(OffsetCommit);
    compare::<OffsetCommitResponse, theirs::OffsetCommitResponse>(OffsetCommit);
    compare::<OffsetFetchRequest, theirs::OffsetFetchRequest>(OffsetFetch);
    compare::<OffsetFetchResponse, theirs::OffsetFetchResponse>(OffsetFetch);
    compare::<JoinGroupRequest, theirs::JoinGroupRequest>(JoinGroup);
    compare::<JoinGroupResponse, theirs::JoinGroupResponse>(JoinGroup);
    compare::<HeartbeatRequest, theirs::HeartbeatRequest>(Heartbeat);
    compare::<HeartbeatResponse, theirs::HeartbeatResponse>(Heartbeat);
    compare::<LeaveGroupRequest, theirs::LeaveGroupRequest>(LeaveGroup);
    compare::<LeaveGroupResponse, theirs::LeaveGroupResponse>(LeaveGroup);
    compare::<SyncGroupRequest, theirs::SyncGroupRequest>(SyncGroup);
    compare::<SyncGroupResponse, theirs::SyncGroupResponse>(SyncGroup);
    compare::<DescribeGroupsRequest, theirs::DescribeGroupsRequest>(DescribeGroups);
    compare::<DescribeGroupsResponse, theirs::DescribeGroupsResponse>(DescribeGroups);
    compare::<ListGroupsRequest, theirs::ListGroupsRequest>(ListGroups);
    compare::<ListGroupsResponse, theirs::ListGroupsResponse>(ListGroups);
    compare::<DeleteGroupsRequest, theirs::DeleteGroupsRequest>(DeleteGroups);
    compare::<DeleteGroupsResponse, theirs::DeleteGroupsResponse>(DeleteGroups);
    compare::<OffsetDeleteRequest, theirs::OffsetDeleteRequest>(OffsetDelete);
    compare::<OffsetDeleteResponse, theirs::OffsetDeleteResponse>(OffsetDelete);
    compare::<ConsumerHeartbeatRequest, theirs::ConsumerGroupHeartbeatRequest>(ConsumerGroupHeartbeat);
    compare::<ConsumerHeartbeatResponse, theirs::ConsumerGroupHeartbeatResponse>(ConsumerGroupHeartbeat);
    compare::<ConsumerDescribeRequest, theirs::ConsumerGroupDescribeRequest>(ConsumerGroupDescribe);
    compare::<ConsumerDescribeResponse, theirs::ConsumerGroupDescribeResponse>(ConsumerGroupDescribe);
    compare::<DescribeTopicPartitionsRequest, theirs::DescribeTopicPartitionsRequest>(
        DescribeTopicPartitions,
    );
    compare::<DescribeTopicPartitionsResponse, theirs::DescribeTopicPartitionsResponse>(
        DescribeTopicPartitions,
    );
}

pub(crate) fn extended_request(api: extended::Api, version: i16, from: &mut Source) -> Vec<u8> {
    api.header(version)
        .request(&*extended::Request::sample(api, from))[0]
        .to_vec()
}

/// Every api in every version.
fn spoken() -> impl Iterator<Item = (Api, i16)> {
    let versions = |api: &Api| {
        let (api, (first, last)) = (*api, api.versions());
        (first..=last).map(move |version| (api, version))
    };
    Api::ALL.iter().flat_map(versions)
}

/// The frame of a request.
pub(crate) fn asked(api: Api, version: i16, from: &mut Source) -> Vec<u8> {
    let header = Header {
        api,
        version,
        correlation: 77,
        client: Some("fuzz".to_owned()),
    };
    let pieces = request(&header, &*Request::sample(api, from));
    pieces.iter().flat_map(|piece| piece.to_vec()).collect()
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

/// Four bytes ended the process of a broker that reserved what they asked for.
#[test]
fn a_count_that_nothing_follows_reserves_nothing() {
    let many = i32::MAX.to_be_bytes();
    for (api, version) in [(Api::Metadata, 1), (Api::CreateTopics, 2), (Api::DeleteTopics, 1)] {
        let error = open(&frame(api as i16, version, &many)).expect_err("there are no items");
        assert_eq!(error, OpenError::Message(DecodeError::Short));
    }
    // Items of two bytes each, far more than any request has.
    let topics = [
        &((MOST_ITEMS as i32) + 1).to_be_bytes()[..],
        &vec![0; MOST_ITEMS * 2 + 2],
    ]
    .concat();
    let error = open(&frame(Api::Metadata as i16, 1, &topics)).expect_err("too many");
    assert_eq!(error, OpenError::Message(DecodeError::TooMany));
}

/// KIP-511: whatever comes next, clients find out what is spoken.
#[test]
fn a_newer_question_for_versions_is_answered_in_the_first_one() {
    let Ok(Opened::Newer(answer)) = open(&frame(18, 6, &[0; 9])) else {
        panic!("it is not refused");
    };
    let bytes: Vec<u8> = answer.iter().flat_map(|piece| piece.to_vec()).collect();
    let told = [&77i32.to_be_bytes()[..], &[0, 35, 0, 0, 0, 1, 0, 18, 0, 0, 0, 5]].concat();
    assert_eq!(bytes[LENGTH..], told[..]);
    assert_eq!(
        open(&frame(99, 0, &[])).expect_err("no such api"),
        OpenError::Api(99)
    );
    assert!(matches!(open(&frame(1, 3, &[])), Err(OpenError::Version { .. })));
}

proptest! {
    /// A fuzz target for every decoder: what a client would ask in each version, with bytes changed and the end cut off.
    /// PROPTEST_CASES makes it long (`scripts/fuzz`).
    #[test]
    fn decoders_take_whatever_comes(
        seed in any::<u64>(),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..6),
        cut in prop::option::of(any::<prop::sample::Index>()),
    ) {
        let public = spoken().map(|(api, version)| asked(api, version, &mut Source::new(seed)));
        let extended = extended::Api::ALL.iter().flat_map(|api| {
            let (first, last) = api.versions();
            (first..=last).map(|version| extended_request(*api, version, &mut Source::new(seed)))
        });
        for mut bytes in public.chain(extended) {
            for (at, value) in &changes {
                let at = at.index(bytes.len());
                bytes[at] = *value;
            }
            if let Some(cut) = cut {
                bytes.truncate(LENGTH + cut.index(bytes.len() - LENGTH));
            }
            let frame = BufSlice::copy_of(&bytes);
            let opened = read_frugally(bytes.len(), || match open(&frame) {
                Err(OpenError::Api(_)) => extended::open(&frame).map(|_| true),
                opened => opened.map(|opened| matches!(opened, Opened::Request(..))),
            });
            let whole = changes.is_empty() && cut.is_none();
            prop_assert!(!whole || opened == Ok(true), "{bytes:?}: {opened:?}");
        }
    }
}
