//! Limits the memory of responses that copy much of a group. Their requests are small, so clients can send many at once.

use ringfence_protocol::kafka::groups::{DescribedConsumer, NamedAssignment};

use super::{GroupResponse, GroupResult};
use crate::GroupError;
use crate::limits::budget::Budget;

/// The limit on requests in flight is enough for responses up to this size.
const SMALL_BYTES: usize = 1_024;
const NO_ROOM: &str = "too many large responses are waiting to be sent; retry";

impl GroupResponse {
    /// Counts a large response until it is unwrapped, or replaces it with a retriable error.
    pub(super) fn admit(self, budget: &Budget) -> GroupResult {
        let bytes = self.copied_bytes();
        if bytes <= SMALL_BYTES {
            return Ok(self);
        }
        match budget.lend(bytes) {
            Some(loan) => Ok(GroupResponse::Large {
                response: Box::new(self),
                _loan: loan,
            }),
            None => Err(self.refusal()),
        }
    }

    /// The error to send instead of a large response when the connections have no room for it.
    pub(crate) fn refusal_if_large(&self) -> Option<GroupError> {
        match self {
            GroupResponse::Large { response, .. } => Some(response.refusal()),
            _ => None,
        }
    }

    pub(crate) fn into_plain(self) -> GroupResponse {
        match self {
            GroupResponse::Large { response, .. } => *response,
            plain => plain,
        }
    }

    pub(crate) fn plain_mut(&mut self) -> &mut GroupResponse {
        match self {
            GroupResponse::Large { response, .. } => response,
            plain => plain,
        }
    }

    fn refusal(&self) -> GroupError {
        match self {
            // These requests have taken effect, which the other error would deny.
            GroupResponse::Join(_) | GroupResponse::Sync(_) => GroupError::NOT_AVAILABLE.because(NO_ROOM),
            _ => GroupError::LOAD_IN_PROGRESS.because(NO_ROOM),
        }
    }

    fn copied_bytes(&self) -> usize {
        match self {
            GroupResponse::Offsets(topics) => list(topics, |topic| {
                topic.name.len() + list(&topic.partitions, |it| text(it.metadata.as_deref()))
            }),
            GroupResponse::Join(joined) => list(&joined.members, |it| {
                it.member.len() + text(it.instance.as_deref()) + it.metadata.0.len()
            }),
            GroupResponse::Sync(synced) => synced.assignment.0.len(),
            GroupResponse::Described(group) => list(&group.members, |it| {
                let names = it.member.len() + text(it.instance.as_deref()) + it.client_id.len();
                names + it.metadata.0.len() + it.assignment.0.len()
            }),
            GroupResponse::DescribedConsumer(group) => list(&group.members, consumer),
            GroupResponse::DescribedShare(group) => list(&group.members, |it| {
                let names = it.member.len() + text(it.rack.as_deref()) + it.client_id.len();
                names + list(&it.topics, String::len) + assignment(&it.assignment)
            }),
            GroupResponse::ShareOffsets(topics) => {
                list(topics, |it| it.name.len() + size_of_val(&*it.partitions))
            }
            // The listener reserves memory for listings.
            _ => 0,
        }
    }
}

fn consumer(member: &DescribedConsumer) -> usize {
    let optional = [&member.instance, &member.rack, &member.regex].map(|it| text(it.as_deref()));
    let assigned = [&member.assignment, &member.target].map(assignment);
    let names = member.member.len() + member.client_id.len() + list(&member.topics, String::len);
    names + optional.into_iter().chain(assigned).sum::<usize>()
}

fn assignment(assignment: &NamedAssignment) -> usize {
    list(&assignment.topics, |topic| {
        topic.name.len() + 4 * topic.partitions.len()
    })
}

fn list<T>(items: &[T], heap_bytes: impl Fn(&T) -> usize) -> usize {
    size_of_val(items) + items.iter().map(heap_bytes).sum::<usize>()
}

fn text(value: Option<&str>) -> usize {
    value.map_or(0, str::len)
}
