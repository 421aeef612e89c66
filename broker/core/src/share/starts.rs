//! Looks up the ends of the partitions that a working group has not fetched yet, and proposes them as its start offsets.
//!
//! Otherwise `share.auto.offset.reset=latest` would skip whatever is written until their own members fetch.

use std::sync::Arc;

use ringfence_protocol::kafka::wire::Nullable;
use ringfence_protocol::native::share::{PROPOSAL, Progress, ShareState, StateRequest, StateResponse};
use ringfence_protocol::native::transaction::Stamp;

use super::context::{Context, Purpose, ShareIo};
use crate::PartitionId;
use crate::group::GroupResponse;

#[derive(Debug)]
pub(super) struct StartLookup {
    group: Arc<str>,
    partition: PartitionId,
    token: Stamp,
}

/// Returns the coordinator's response without its list of such partitions.
pub(super) fn begin(cx: &mut Context<'_>, response: GroupResponse) -> GroupResponse {
    let GroupResponse::WithUnstarted {
        response,
        group,
        partitions,
    } = response
    else {
        return response;
    };
    for (partition, token) in partitions {
        let lookup = StartLookup {
            group: Arc::clone(&group),
            partition,
            token,
        };
        cx.submit(
            Purpose::Start(lookup),
            ShareIo::State(StateRequest::about(partition)),
        );
    }
    *response
}

impl StartLookup {
    /// After any failure, the coordinator lists the partition again.
    pub(super) fn on_end(self, cx: &mut Context<'_>, end: &StateResponse) {
        if end.error != 0 {
            return;
        }
        let request = StateRequest {
            group: Some(self.group.to_string()),
            state: Nullable(Some(ShareState {
                token: self.token,
                sequence: PROPOSAL,
                progress: Progress::starting_at(end),
                ..ShareState::default()
            })),
            ..StateRequest::about(self.partition)
        };
        cx.submit(Purpose::Proposal, ShareIo::State(request));
    }
}
