//! The produce requests in progress: the result of each batch, the deadline, and the end of the request.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use ringfence_engine::formats::batch;
use ringfence_engine::store::Appended;
use ringfence_protocol::native::ProduceBatch;
use smallvec::SmallVec;

use super::{Batches, ProduceTask};
use crate::util::table::Table;
use crate::work::ProduceResult;
use crate::work::in_doubt::InDoubt;
use crate::{BufSlice, MonoTime, Now, Offset};

/// The deadlines of finished requests are removed once they outnumber the others by this many.
const STALE_DEADLINES: usize = 64;

/// One batch of a request. It finds nothing once the request has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shard) struct PartRef {
    request: u64,
    part: u32,
}

impl PartRef {
    pub(super) fn first_of(request: u64) -> PartRef {
        PartRef { request, part: 0 }
    }

    pub(super) fn plus(self, count: u32) -> PartRef {
        PartRef {
            part: self.part + count,
            ..self
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Received,
    Appended,
    Settled,
}

#[derive(Debug)]
struct Part {
    /// Producer and sequence of an idempotent batch.
    producer: Option<(i64, i32)>,
    stage: Stage,
    awaits_registration: bool,
}

#[derive(Debug)]
struct Request {
    task: ProduceTask,
    /// Parts that are not settled, and registrations that parts wait for.
    left: usize,
    parts: SmallVec<Part, 1>,
    /// One for each part, filled in place. It reports a timeout until the part is settled.
    results: Vec<(u32, ProduceResult)>,
    appended_at: MonoTime,
    synced_at: MonoTime,
    has_failed: bool,
}

/// A request with a result for each batch.
#[derive(Debug)]
pub(in crate::shard) struct Finished {
    pub(in crate::shard) task: ProduceTask,
    pub(in crate::shard) results: Vec<(u32, ProduceResult)>,
    /// When its last batch was appended and synced, unless one has failed.
    pub(in crate::shard) times: Option<(MonoTime, MonoTime)>,
}

#[derive(Debug, Default)]
pub(super) struct Purgatory {
    requests: Table<Request>,
    /// (deadline, request). Few requests expire, so the others are removed in bulk.
    deadlines: BinaryHeap<Reverse<(MonoTime, u64)>>,
    finished: VecDeque<u64>,
}

impl Purgatory {
    /// Returns the first part.
    #[inline(always)]
    pub(super) fn insert(&mut self, task: ProduceTask, batches: &Batches) -> PartRef {
        let part = |(_, batch): &(u32, ProduceBatch<BufSlice>)| Part {
            producer: batch::peek_producer(&batch.records),
            stage: Stage::Received,
            awaits_registration: false,
        };
        let parts = match &batches[..] {
            [one] => SmallVec::from([part(one)]),
            many => SmallVec::from_vec(many.iter().map(part).collect()),
        };
        let results = batches
            .iter()
            .map(|(index, batch)| (*index, ProduceResult::timed_out(batch.partition)))
            .collect();
        let deadline = task.deadline;
        let key = self.requests.insert_with(|_| Request {
            task,
            left: batches.len(),
            parts,
            results,
            appended_at: MonoTime::ZERO,
            synced_at: MonoTime::ZERO,
            has_failed: false,
        });
        self.deadlines.push(Reverse((deadline, key)));
        if batches.is_empty() {
            self.finished.push_back(key);
        }
        PartRef::first_of(key)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.len() == 0
    }

    pub(super) fn task(&self, at: PartRef) -> Option<&ProduceTask> {
        Some(&self.requests.get(at.request)?.task)
    }

    pub(super) fn producer(&self, at: PartRef) -> Option<(i64, i32)> {
        self.requests.get(at.request)?.parts[at.part as usize].producer
    }

    /// Records where a batch is in the log. Returns its task, unless the request has ended.
    #[inline]
    pub(super) fn on_appended(&mut self, now: Now, at: PartRef, appended: &Appended) -> Option<&ProduceTask> {
        let request = self.requests.get_mut(at.request)?;
        let (part, (_, result)) = (
            &mut request.parts[at.part as usize],
            &mut request.results[at.part as usize],
        );
        if part.stage == Stage::Received {
            part.stage = Stage::Appended;
            (result.base_offset, result.log_append_time) = (Some(appended.base), appended.log_append_time);
        }
        request.appended_at = now.instant();
        Some(&request.task)
    }

    /// Records that the leader's own copy of a batch is synced.
    #[inline]
    pub(super) fn on_synced(&mut self, now: Now, at: PartRef) {
        if let Some(request) = self.requests.get_mut(at.request) {
            request.synced_at = now.instant();
        }
    }

    #[inline]
    pub(super) fn acknowledge(&mut self, at: PartRef, log_start: Option<Offset>) {
        if let Some((stage, result)) = self.settle(at) {
            debug_assert_eq!(stage, Stage::Appended);
            (result.error, result.in_doubt, result.log_start) = (None, None, log_start);
        }
    }

    pub(super) fn fail(&mut self, at: PartRef, failure: ProduceResult) {
        if let Some(request) = self.requests.get_mut(at.request) {
            request.has_failed = true;
        }
        if let Some((stage, result)) = self.settle(at) {
            debug_assert!(
                stage == Stage::Received || !failure.is_refusal(),
                "{failure:?} follows an append"
            );
            *result = failure;
        }
    }

    /// Returns the part's former stage and its result to fill in, unless it is settled already.
    #[inline]
    fn settle(&mut self, at: PartRef) -> Option<(Stage, &mut ProduceResult)> {
        let request = self.requests.get_mut(at.request)?;
        let stage = std::mem::replace(&mut request.parts[at.part as usize].stage, Stage::Settled);
        if stage == Stage::Settled {
            return None;
        }
        request.left -= 1;
        if request.left == 0 {
            self.finished.push_back(at.request);
        }
        Some((stage, &mut request.results[at.part as usize].1))
    }

    /// Makes the request wait for [`Self::on_registration`]. Returns false if it has ended.
    pub(super) fn await_registration(&mut self, at: PartRef) -> bool {
        let Some(request) = self.requests.get_mut(at.request).filter(|it| it.left > 0) else {
            return false;
        };
        request.parts[at.part as usize].awaits_registration = true;
        request.left += 1;
        true
    }

    pub(super) fn on_registration(&mut self, at: PartRef, is_registered: bool) {
        let Some(request) = self.requests.get_mut(at.request).filter(|it| it.left > 0) else {
            return;
        };
        let (part, (_, result)) = (
            &mut request.parts[at.part as usize],
            &mut request.results[at.part as usize],
        );
        part.awaits_registration = false;
        request.has_failed |= !is_registered;
        request.left -= 1;
        if !is_registered && !result.is_refusal() {
            // The gate has closed, so a retry gets the coordinator's error before it is appended.
            *result = ProduceResult::in_doubt(result.partition, InDoubt::Unregistered);
            request.left -= usize::from(part.stage != Stage::Settled);
            part.stage = Stage::Settled;
        }
        if request.left == 0 {
            self.finished.push_back(at.request);
        }
    }

    pub(super) fn expire_at(&mut self, at: PartRef, deadline: MonoTime) {
        self.deadlines.push(Reverse((deadline, at.request)));
    }

    /// No request expires earlier.
    pub(super) fn next_deadline(&self) -> Option<MonoTime> {
        self.deadlines.peek().map(|Reverse((deadline, _))| *deadline)
    }

    /// Ends the requests that are due, and returns how many batches timed out. Those may still become durable.
    pub(super) fn expire(&mut self, now: Now) -> u64 {
        let mut timed_out = 0;
        while let Some(&Reverse((deadline, key))) = self.deadlines.peek()
            && deadline <= now.instant()
        {
            self.deadlines.pop();
            let Some(request) = self.requests.get_mut(key).filter(|it| it.left > 0) else {
                continue;
            };
            for (part, (_, result)) in request.parts.iter_mut().zip(&mut request.results) {
                if part.stage != Stage::Settled || part.awaits_registration {
                    (part.stage, *result) = (Stage::Settled, ProduceResult::timed_out(result.partition));
                    timed_out += 1;
                }
            }
            (request.left, request.has_failed) = (0, true);
            self.finished.push_back(key);
        }
        timed_out
    }

    #[inline]
    pub(super) fn has_finished(&self) -> bool {
        !self.finished.is_empty()
    }

    #[inline]
    pub(super) fn next_finished(&mut self) -> Option<Finished> {
        let request = self.requests.remove(self.finished.pop_front()?)?;
        if self.is_empty() {
            self.deadlines.clear();
        } else if self.deadlines.len() > 2 * self.requests.len() + STALE_DEADLINES {
            self.deadlines
                .retain(|Reverse((_, key))| self.requests.get(*key).is_some());
        }
        Some(Finished {
            task: request.task,
            results: request.results,
            times: (!request.has_failed).then_some((request.appended_at, request.synced_at)),
        })
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::{PartitionId, ShardId};
    use ringfence_protocol::error::WireError;
    use ringfence_protocol::native::Acks;

    use super::*;
    use crate::listener::call::CallRef;
    use crate::work::Writer;

    const APPENDED: Appended = Appended {
        base: Offset(7),
        end: Offset(8),
        duplicate: false,
        log_append_time: -1,
    };

    fn time(mono: u64) -> Now {
        Now { mono, wall_ms: 0 }
    }

    fn insert(purgatory: &mut Purgatory, deadline: u64, parts: u32) -> PartRef {
        let batch = || ProduceBatch {
            partition: PartitionId::default(),
            epoch: None,
            records: BufSlice::empty(),
        };
        let task = ProduceTask::new(
            CallRef::unclaimed(ShardId(0)),
            MonoTime(deadline),
            Writer::Client,
            Acks::All,
        );
        purgatory.insert(task, &(0..parts).map(|index| (index, batch())).collect())
    }

    fn commit(purgatory: &mut Purgatory, at: PartRef) {
        purgatory.on_appended(time(0), at, &APPENDED);
        purgatory.acknowledge(at, None);
    }

    fn results(purgatory: &mut Purgatory) -> Vec<(Option<Offset>, Option<InDoubt>)> {
        let results = purgatory.next_finished().unwrap().results;
        results
            .iter()
            .map(|(_, it)| (it.base_offset, it.in_doubt))
            .collect()
    }

    #[test]
    fn a_timeout_spares_only_the_batches_that_wait_for_nothing() {
        let mut purgatory = Purgatory::default();
        let committed = insert(&mut purgatory, 10, 3);
        let (parked, held) = (committed.plus(1), committed.plus(2));
        assert!(purgatory.await_registration(held));
        commit(&mut purgatory, committed);
        commit(&mut purgatory, held);
        purgatory.on_appended(time(0), parked, &APPENDED);
        assert_eq!([9, 10].map(|now| purgatory.expire(time(now))), [0, 2]);
        purgatory.acknowledge(parked, None);
        purgatory.on_registration(held, true);
        let timed_out = (None, Some(InDoubt::TimedOut));
        assert_eq!(
            results(&mut purgatory),
            [(Some(Offset(7)), None), timed_out, timed_out]
        );
        assert!(purgatory.is_empty() && !purgatory.has_finished());
    }

    #[test]
    fn a_failed_registration_puts_every_batch_in_doubt_that_was_not_refused() {
        let mut purgatory = Purgatory::default();
        let early = insert(&mut purgatory, 10, 3);
        let (late, refused) = (early.plus(1), early.plus(2));
        assert!(
            [early, late, refused]
                .iter()
                .all(|at| purgatory.await_registration(*at))
        );
        commit(&mut purgatory, early);
        purgatory.fail(
            refused,
            ProduceResult::failed(PartitionId::default(), WireError::Overloaded),
        );
        for at in [early, late, refused] {
            assert!(!purgatory.has_finished());
            purgatory.on_registration(at, false);
        }
        commit(&mut purgatory, late);
        let in_doubt = (None, Some(InDoubt::Unregistered));
        assert_eq!(results(&mut purgatory), [in_doubt, in_doubt, (None, None)]);
    }

    #[test]
    fn deadlines_do_not_pile_up_behind_a_slow_request() {
        let mut purgatory = Purgatory::default();
        insert(&mut purgatory, 10, 1);
        for deadline in 11..1_000 {
            let at = insert(&mut purgatory, deadline, 1);
            commit(&mut purgatory, at);
            assert!(purgatory.next_finished().is_some());
            assert!(purgatory.deadlines.len() <= STALE_DEADLINES + 2);
        }
        assert_eq!(purgatory.expire(time(10)), 1);
    }
}
