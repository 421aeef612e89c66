//! The APIs that the public [`super::Api`] cannot take: it is exhaustive, so a new variant would break its users.
#![allow(unreachable_pub, reason = "the macro also defines the public table")]

use ringfence_engine::io::buf::BufSlice;

use super::groups::{
    ConsumerDescribeRequest, ConsumerHeartbeatRequest, DeleteGroupsRequest, DescribeGroupsRequest,
    HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, ListGroupsRequest, OffsetCommitRequest,
    OffsetDeleteRequest, OffsetFetchRequest, SyncGroupRequest,
};
use super::security::{
    AclFilter, AlterUsersRequest, CreateAclsRequest, DeleteAclsRequest, DescribeQuotasRequest,
    DescribeUsersRequest, SaslAuthenticateRequest, SaslHandshakeRequest,
};
#[cfg(test)]
use super::tests;
use super::topic_partitions::DescribeTopicPartitionsRequest;
use super::wire::{DecodeError, Field, Reader, Shape};
use super::{LENGTH, OpenError, RequestHeader, apis};

apis! {
    OffsetCommit(OffsetCommitRequest) = 8, 2..=10, flexible 8;
    OffsetFetch(OffsetFetchRequest) = 9, 1..=10, flexible 6;
    JoinGroup(JoinGroupRequest) = 11, 0..=9, flexible 6;
    Heartbeat(HeartbeatRequest) = 12, 0..=4, flexible 4;
    LeaveGroup(LeaveGroupRequest) = 13, 0..=5, flexible 4;
    SyncGroup(SyncGroupRequest) = 14, 0..=5, flexible 4;
    DescribeGroups(DescribeGroupsRequest) = 15, 0..=6, flexible 5;
    ListGroups(ListGroupsRequest) = 16, 0..=5, flexible 3;
    SaslHandshake(SaslHandshakeRequest) = 17, 0..=1, flexible 2;
    DescribeAcls(AclFilter) = 29, 1..=3, flexible 2;
    CreateAcls(CreateAclsRequest) = 30, 1..=3, flexible 2;
    DeleteAcls(DeleteAclsRequest) = 31, 1..=3, flexible 2;
    SaslAuthenticate(SaslAuthenticateRequest) = 36, 0..=2, flexible 2;
    DeleteGroups(DeleteGroupsRequest) = 42, 0..=3, flexible 2;
    OffsetDelete(OffsetDeleteRequest) = 47, 0..=0, flexible 1;
    DescribeClientQuotas(DescribeQuotasRequest) = 48, 0..=1, flexible 1;
    DescribeUserScramCredentials(DescribeUsersRequest) = 50, 0..=0, flexible 0;
    AlterUserScramCredentials(AlterUsersRequest) = 51, 0..=0, flexible 0;
    ConsumerGroupHeartbeat(ConsumerHeartbeatRequest) = 68, 0..=1, flexible 0;
    ConsumerGroupDescribe(ConsumerDescribeRequest) = 69, 0..=1, flexible 0;
    DescribeTopicPartitions(DescribeTopicPartitionsRequest) = 75, 0..=0, flexible 0;
}

/// Reads a frame whose API key [`super::open`] does not know: its header, the request, and the items in its lists.
pub(crate) fn open(frame: &BufSlice) -> Result<(RequestHeader, Request, usize), OpenError> {
    let mut input = Reader::new(frame, LENGTH, Shape::PLAIN);
    let (key, version) = (i16::take(&mut input)?, i16::take(&mut input)?);
    let is_served = |api: &Api| (api.versions().0..=api.versions().1).contains(&version);
    let api = Api::of(key).filter(is_served).ok_or(OpenError::Api(key))?;
    let header = RequestHeader {
        correlation: i32::take(&mut input)?,
        client: input.old_text()?,
        ..api.header(version)
    };
    input.shape = header.shape;
    if header.shape.flexible {
        input.skip_tagged()?;
    }
    let request = Request::take(api, &mut input)?;
    Ok((header, request, input.items()))
}
