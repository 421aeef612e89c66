//! Adds the lag to a coordinator's description of a share group's offsets. Only the leaders know the ends of the logs.

use ringfence_protocol::kafka::share::TopicShareOffsets;
use ringfence_protocol::native::share::{StateRequest, StateResponse};

use super::context::{Context, Output, Purpose, ShareIo};
use crate::PartitionId;
use crate::coordinator::Ticket;
use crate::group::{GroupResponse, GroupResult};
use crate::util::table::Table;

/// A response, and the indexes of a topic and a partition in it.
#[derive(Debug)]
pub(super) struct Place(u64, usize, usize);

#[derive(Debug)]
struct Pending {
    ticket: Ticket,
    result: GroupResult,
    missing: usize,
}

#[derive(Debug, Default)]
pub(super) struct LagLookups(Table<Pending>);

fn topics(result: &mut GroupResult) -> &mut [TopicShareOffsets] {
    match result.as_mut().map(GroupResponse::plain_mut) {
        Ok(GroupResponse::ShareOffsets(topics)) => topics,
        _ => &mut [],
    }
}

impl LagLookups {
    /// Returns a result that needs no lookup.
    pub(super) fn begin(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        mut result: GroupResult,
    ) -> Option<GroupResult> {
        let mut missing = 0;
        for (row, topic) in topics(&mut result).iter().enumerate() {
            for (column, part) in topic
                .partitions
                .iter()
                .enumerate()
                .filter(|(_, it)| it.start >= 0)
            {
                let request = StateRequest::about(PartitionId {
                    topic: topic.id,
                    index: part.index.cast_unsigned(),
                });
                cx.submit(
                    Purpose::Lag(Place(self.0.next_key(), row, column)),
                    ShareIo::State(request),
                );
                missing += 1;
            }
        }
        if missing == 0 {
            return Some(result);
        }
        self.0.insert(Pending {
            ticket,
            result,
            missing,
        });
        None
    }

    /// The lag stays unknown if the leader does not respond.
    pub(super) fn on_end(
        &mut self,
        cx: &mut Context<'_>,
        Place(id, row, column): Place,
        end: &StateResponse,
    ) {
        let Some(pending) = self.0.get_mut(id) else { return };
        if end.error == 0 {
            let part = &mut topics(&mut pending.result)[row].partitions[column];
            part.lag = (end.offset - part.start - part.counts.map_or(0, |it| it.finished)).max(0);
        }
        pending.missing -= 1;
        if pending.missing == 0
            && let Some(done) = self.0.remove(id)
        {
            cx.output(Output::RespondForGroup(done.ticket, done.result));
        }
    }
}
