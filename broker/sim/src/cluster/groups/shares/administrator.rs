//! The share group's client of the coordinator. It is either a member, or an operator who rewinds the empty group. In the end
//! it watches the lag.

use ringfence_engine::io::rng::Rng;
use ringfence_protocol::group_error::GroupError;
use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::groups::ConsumerHeartbeatResponse;
use ringfence_protocol::kafka::share::{
    AlterShareOffsetsRequest, AlterShareOffsetsResponse, DescribeShareOffsetsRequest,
    DescribeShareOffsetsResponse, PartitionStart, ShareHeartbeatRequest, ShareOffsetsQuery, TopicStarts,
};

use super::deliveries::Deliveries;
use super::{GROUP, decode, encode};
use crate::Violation;
use crate::cluster::groups::ledger::{PARTITIONS, TOPIC};
use crate::cluster::groups::members::Next;
use crate::cluster::groups::writer::is_retriable;

#[derive(Debug)]
pub(in crate::cluster::groups) struct ShareAdministrator {
    rewinds: bool,
    /// A request is repeated until it succeeds.
    pending: Option<Api>,
    member_epoch: i32,
    /// The request in flight was sent after the last write.
    is_last: bool,
    pub(super) is_at_end: bool,
    pub(super) has_seen_starts: bool,
}

impl ShareAdministrator {
    pub(super) fn new(rewinds: bool) -> ShareAdministrator {
        let first = if rewinds { Api::AlterShareGroupOffsets } else { Api::ShareGroupHeartbeat };
        ShareAdministrator {
            rewinds,
            pending: Some(first),
            member_epoch: 0,
            is_last: false,
            is_at_end: false,
            has_seen_starts: false,
        }
    }

    pub(in crate::cluster::groups) fn request(&mut self, rng: &mut Rng, seen: &mut Deliveries) -> Vec<u8> {
        let api = *self.pending.get_or_insert(match self.rewinds {
            true if !seen.is_draining && rng.odds(1, 12) => Api::AlterShareGroupOffsets,
            false if rng.odds(1, 2) => Api::ShareGroupHeartbeat,
            _ => Api::DescribeShareGroupOffsets,
        });
        let (group, name) = (GROUP.to_owned(), TOPIC.to_owned());
        self.is_last = seen.is_log_complete;
        match api {
            Api::ShareGroupHeartbeat => encode(
                api,
                &ShareHeartbeatRequest {
                    group,
                    member: "member".to_owned(),
                    member_epoch: self.member_epoch,
                    rack: None,
                    topics: (self.member_epoch == 0).then(|| vec![name]),
                },
            ),
            Api::AlterShareGroupOffsets => {
                seen.on_reset_sent();
                let partitions = (0..PARTITIONS.cast_signed())
                    .map(|index| PartitionStart { index, start: 0 })
                    .collect();
                encode(
                    api,
                    &AlterShareOffsetsRequest {
                        group,
                        topics: vec![TopicStarts { name, partitions }],
                    },
                )
            }
            _ => encode(
                api,
                &DescribeShareOffsetsRequest {
                    groups: vec![ShareOffsetsQuery { group, topics: None }],
                },
            ),
        }
    }

    pub(in crate::cluster::groups) fn receive(
        &mut self,
        frame: &[u8],
        seen: &mut Deliveries,
    ) -> Result<Next, Violation> {
        let api = self.pending.expect("a request is in flight");
        let error = match api {
            Api::ShareGroupHeartbeat => self.on_heartbeat(&decode(api, frame)?),
            Api::AlterShareGroupOffsets => {
                let response: AlterShareOffsetsResponse = decode(api, frame)?;
                response
                    .topics
                    .first()
                    .map_or(response.error, |topic| topic.partitions[0].error)
            }
            _ => {
                let group = decode::<DescribeShareOffsetsResponse>(api, frame)?
                    .groups
                    .remove(0);
                let partitions = || group.topics.iter().flat_map(|it| &it.partitions);
                let all = (PARTITIONS + seen.added_partitions) as usize;
                let lags = || Vec::from_iter(partitions().map(|it| (it.index, it.error, it.start, it.lag)));
                tracing::debug!(group.error, lags = ?lags(), "the share group's errors, starts and lags");
                self.has_seen_starts = partitions().filter(|it| it.start >= 0).count() == all;
                self.is_at_end = self.is_last && partitions().filter(|it| it.lag == 0).count() == all;
                group.error
            }
        };
        match error {
            0 if api == Api::AlterShareGroupOffsets => seen.on_reset_done(),
            0 => {}
            _ if is_retriable(error) => return Ok(Next::FindCoordinator),
            _ => return Err(Violation(format!("{api:?} fails with error {error}"))),
        }
        self.pending = None;
        Ok(Next::Served)
    }

    /// A member that has expired or is fenced joins again.
    fn on_heartbeat(&mut self, response: &ConsumerHeartbeatResponse) -> i16 {
        if ![
            0,
            GroupError::UNKNOWN_MEMBER.code,
            GroupError::FENCED_MEMBER_EPOCH.code,
        ]
        .contains(&response.error)
        {
            return response.error;
        }
        self.member_epoch = response.member_epoch;
        0
    }
}
