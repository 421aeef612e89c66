//! Calls to coordinators, and markers, that wait while their partition changes its leader or loads.
//!
//! Any error costs a real client a back-off. So the old coordinator refuses a call only once the successor is elected, and that
//! one serves it as soon as it can. The wait is bounded in time and in memory, and no handover depends on a call that waits.

use std::collections::BTreeMap;

use crate::coordinator::Ticket;
use crate::group::{GroupCall, GroupRequest};
use crate::transaction::{TransactionCall, TransactionRequest};
use crate::{MonoTime, PartitionId};

/// A partition that takes longer has a problem, and its calls fail at once until that ends.
const MAX_WAIT_NS: u64 = 5_000_000_000;
/// The calls count against the memory for requests, which replication needs too. They take at most this fraction of it.
const MEMORY_FRACTION: usize = 8;
/// What a small call holds, with its request at the frontend.
const CALL_BYTES: usize = 1 << 10;
const PARTITION_BYTES: usize = 128;

#[derive(Debug)]
pub(super) enum Call {
    Group(Box<GroupCall>),
    Transaction(Box<TransactionCall>),
}

impl Call {
    pub(super) fn partition(&self) -> PartitionId {
        match self {
            Call::Group(call) => call.partition,
            Call::Transaction(call) => call.partition,
        }
    }

    pub(super) fn is_listing(&self) -> bool {
        match self {
            Call::Group(call) => matches!(call.request, GroupRequest::List),
            Call::Transaction(call) => matches!(call.request, TransactionRequest::List),
        }
    }

    pub(super) fn is_marker(&self) -> bool {
        matches!(self, Call::Transaction(call) if matches!(call.request, TransactionRequest::Marker(_)))
    }

    fn weight(&self) -> usize {
        CALL_BYTES
            + match self {
                Call::Group(call) => call.request.weight(),
                Call::Transaction(call) => match &call.request {
                    TransactionRequest::Add { partitions, .. } => partitions.len() * PARTITION_BYTES,
                    _ => 0,
                },
            }
    }
}

#[derive(Debug)]
struct Queue {
    /// Those that were put back come first.
    calls: [Vec<(Ticket, Call)>; 2],
    until: MonoTime,
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.calls.iter().all(Vec::is_empty)
    }
}

#[derive(Debug, Default)]
pub(super) struct WaitingCalls {
    queues: BTreeMap<PartitionId, Queue>,
    bytes: usize,
    is_touched: bool,
}

impl WaitingCalls {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(super) fn next_wake(&self) -> Option<MonoTime> {
        let until = self
            .queues
            .values()
            .filter(|it| !it.is_empty())
            .map(|it| it.until);
        until
            .min()
            .map(|at| if self.is_touched { MonoTime::ZERO } else { at })
    }

    /// A wait may have ended.
    pub(super) fn touch(&mut self) {
        self.is_touched = true;
    }

    /// Returns the call unless it waits, which it also does behind others. `memory` is the shard's for requests.
    pub(super) fn offer(
        &mut self,
        now: MonoTime,
        is_blocked: bool,
        memory: usize,
        ticket: Ticket,
        call: Call,
    ) -> Option<Call> {
        let waits = match self.queues.get(&call.partition()) {
            Some(queue) => !queue.is_empty() || (is_blocked && now < queue.until),
            None => is_blocked,
        };
        if !waits || self.bytes + call.weight() > memory / MEMORY_FRACTION {
            return Some(call);
        }
        self.push(now, 1, ticket, call);
        None
    }

    /// Takes a call that has waited elsewhere since it was offered.
    pub(super) fn put_back(&mut self, now: MonoTime, ticket: Ticket, call: Call) {
        self.push(now, 0, ticket, call);
    }

    fn push(&mut self, now: MonoTime, rank: usize, ticket: Ticket, call: Call) {
        self.bytes += call.weight();
        let queue = self.queues.entry(call.partition()).or_insert_with(|| Queue {
            calls: Default::default(),
            until: now + MAX_WAIT_NS,
        });
        queue.calls[rank].push((ticket, call));
    }

    /// Removes the calls that wait no longer, in order. [`Self::offer`] returns each of them.
    pub(super) fn take_due(
        &mut self,
        now: MonoTime,
        is_blocked: impl Fn(PartitionId) -> bool,
    ) -> Vec<(Ticket, Call)> {
        let mut due = Vec::new();
        self.queues.retain(|at, queue| {
            let is_blocked = is_blocked(*at);
            if !is_blocked || queue.until <= now {
                queue.calls.iter_mut().for_each(|calls| due.append(calls));
            }
            is_blocked
        });
        self.bytes -= due.iter().map(|(_, call)| call.weight()).sum::<usize>();
        self.is_touched = false;
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ShardId;

    const ROOM_FOR_TWO: usize = 2 * CALL_BYTES * MEMORY_FRACTION;

    fn call(number: u64) -> (Ticket, Call) {
        let call = TransactionCall {
            partition: PartitionId::default(),
            request: TransactionRequest::List,
        };
        let ticket = Ticket {
            home: ShardId(0),
            call: number,
        };
        (ticket, Call::Transaction(Box::new(call)))
    }

    fn waits(calls: &mut WaitingCalls, now: u64, is_blocked: bool, number: u64) -> bool {
        let (ticket, call) = call(number);
        calls
            .offer(MonoTime(now), is_blocked, ROOM_FOR_TWO, ticket, call)
            .is_none()
    }

    fn due(calls: &mut WaitingCalls, now: u64, is_blocked: bool) -> Vec<u64> {
        let due = calls.take_due(MonoTime(now), |_| is_blocked);
        due.iter().map(|(ticket, _)| ticket.call).collect()
    }

    #[test]
    fn calls_keep_their_order_and_their_share_of_memory() {
        let mut calls = WaitingCalls::default();
        assert!(!waits(&mut calls, 0, false, 1));
        assert!(waits(&mut calls, 0, true, 2));
        assert!(waits(&mut calls, 0, false, 3));
        assert!(!waits(&mut calls, 0, true, 4));
        let (ticket, first) = call(1);
        calls.put_back(MonoTime(0), ticket, first);
        assert!(due(&mut calls, 1, true).is_empty());
        assert_eq!(due(&mut calls, 1, false), [1, 2, 3]);
        assert!(calls.is_empty() && waits(&mut calls, 2, true, 5));
    }

    #[test]
    fn a_partition_that_stays_blocked_delays_calls_only_once() {
        let mut calls = WaitingCalls::default();
        assert!(waits(&mut calls, 0, true, 1));
        assert_eq!(calls.next_wake(), Some(MonoTime(MAX_WAIT_NS)));
        assert_eq!(due(&mut calls, MAX_WAIT_NS, true), [1]);
        assert!(!waits(&mut calls, MAX_WAIT_NS, true, 1));
        assert_eq!(calls.next_wake(), None);
        assert!(due(&mut calls, MAX_WAIT_NS, false).is_empty());
        assert!(waits(&mut calls, MAX_WAIT_NS, true, 2));
    }
}
