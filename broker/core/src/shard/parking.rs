//! Requests that wait for a change of leader to end, instead of failing with an error that would send their client back here.

use std::collections::BTreeMap;

use ringfence_protocol::native::FetchPartition;
use ringfence_protocol::native::push::Registration;
use ringfence_protocol::native::replication::PartitionAck;

use super::handovers::Handovers;
use super::partition::{Partition, Role};
use super::partitions::Partitions;
use super::produce::Intake;
use crate::listener::call::CallRef;
use crate::replica::leader::FollowerIdentity;
use crate::work::{Work, WorkKind};
use crate::{Canary, LeaderEpoch, MonoTime, NodeId, PartitionId};

/// A new epoch takes one sync. If it takes this long, a disk or a bucket has a problem, and clients had better hear of it.
const MAX_EPOCH_START_NS: u64 = 1_000_000_000;

/// What a request needs of a partition. A read may name the leader epoch that its sender knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    Write,
    Read(Option<LeaderEpoch>),
    /// It also needs a current high watermark.
    Offsets(Option<LeaderEpoch>),
}

#[derive(Debug)]
pub(super) enum Request {
    Batch(Intake),
    Work(Work),
    FollowerFetch {
        session: u64,
        requested: FetchPartition,
        registration: Option<Registration>,
    },
    /// A follower's report counts only after its fetch.
    FollowerAck(FollowerIdentity, PartitionAck),
}

/// What decides whether a request waits.
#[derive(Clone, Copy)]
pub(super) struct Outlook<'a> {
    pub(super) now: MonoTime,
    pub(super) me: NodeId,
    pub(super) is_stopping: bool,
    pub(super) handovers: &'a Handovers,
}

#[derive(Debug, Default)]
struct Queue {
    /// Each in the order of arrival.
    writes: Vec<Request>,
    reads: Vec<(Need, Request)>,
    /// The epoch whose start is awaited, and until when.
    epoch_start: Option<(LeaderEpoch, MonoTime)>,
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.reads.is_empty()
    }

    fn has_given_up(&self, now: MonoTime, state: &Partition) -> bool {
        self.epoch_start
            .is_some_and(|(epoch, until)| epoch == state.assigned_epoch() && until <= now)
    }

    fn watch_epoch(&mut self, now: MonoTime, state: &Partition) {
        let epoch = state.assigned_epoch();
        let known = self.epoch_start.filter(|(known, _)| *known == epoch);
        self.epoch_start = (state.role() == Role::BecomingLeader)
            .then(|| known.unwrap_or((epoch, now + MAX_EPOCH_START_NS)));
    }
}

#[derive(Debug, Default)]
pub(super) struct Parking(BTreeMap<PartitionId, Queue>);

impl Parking {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn next_wake(&self) -> Option<MonoTime> {
        let waiting = self.0.values().filter(|queue| !queue.is_empty());
        waiting.filter_map(|queue| Some(queue.epoch_start?.1)).min()
    }

    /// A request also waits behind others of its partition, until [`Self::take_due`] returns them all in order.
    #[cold]
    pub(super) fn must_wait(&self, outlook: Outlook<'_>, state: &Partition, need: Need) -> bool {
        match self.0.get(&state.id()) {
            Some(queue) if queue.is_empty() && queue.has_given_up(outlook.now, state) => false,
            Some(queue) if !queue.is_empty() => true,
            _ => is_unmet(outlook, state, need),
        }
    }

    pub(super) fn park(&mut self, id: PartitionId, need: Need, request: Request) {
        let queue = self.0.entry(id).or_default();
        match need {
            Need::Write => queue.writes.push(request),
            _ => queue.reads.push((need, request)),
        }
    }

    /// The first partition of a read that must wait.
    #[cold]
    pub(super) fn awaited_by(
        &self,
        outlook: Outlook<'_>,
        partitions: &Partitions,
        kind: &WorkKind,
    ) -> Option<(PartitionId, Need)> {
        let waits = |(id, need): &(PartitionId, Need)| {
            partitions
                .get(id)
                .is_some_and(|state| self.must_wait(outlook, state, *need))
        };
        match kind {
            WorkKind::Fetch { parts, .. } => parts
                .iter()
                .map(|(_, it)| (it.partition, Need::Read(it.epoch)))
                .find(waits),
            WorkKind::ListOffsets(_, parts) => parts
                .iter()
                .map(|(_, it)| (it.partition, Need::Offsets(it.current)))
                .find(waits),
            WorkKind::EpochEnd(parts) => parts
                .iter()
                .map(|(_, it)| (it.partition, Need::Read(it.current)))
                .find(waits),
            _ => None,
        }
    }

    /// What the parked fetch of a follower's session waits for.
    #[inline]
    pub(super) fn need_of_session(&self, id: PartitionId, of: u64) -> Option<Need> {
        let mut reads = self.0.get(&id)?.reads.iter().rev();
        let found =
            reads.find(|(_, it)| matches!(it, Request::FollowerFetch { session, .. } if *session == of));
        found.map(|(need, _)| *need)
    }

    /// Makes a parked fetch wait for no records once it runs.
    #[cold]
    pub(super) fn hurry(&mut self, call: CallRef) {
        for (_, request) in self.0.values_mut().flat_map(|queue| &mut queue.reads) {
            if let Request::Work(work) = request
                && work.call == call
            {
                work.deadline = MonoTime::ZERO;
            }
        }
    }

    /// Removes the requests that wait no longer. They must run without another call of [`Self::must_wait`].
    pub(super) fn take_due(
        &mut self,
        outlook: Outlook<'_>,
        partitions: &Partitions,
    ) -> Vec<(PartitionId, Request)> {
        let mut due = Vec::new();
        self.0.retain(|id, queue| {
            let state = partitions.get(id);
            state
                .iter()
                .for_each(|state| queue.watch_epoch(outlook.now, state));
            let has_given_up = state.is_some_and(|state| queue.has_given_up(outlook.now, state));
            let waits = |need| match state {
                Some(state) => !has_given_up && is_unmet(outlook, state, need),
                // A move has deleted the replica, and its topic's update is still to come.
                None => need == Need::Write && outlook.handovers.holds_writes(*id),
            };
            if !waits(Need::Write) {
                due.extend(queue.writes.drain(..).map(|it| (*id, it)));
            }
            due.extend(
                queue
                    .reads
                    .extract_if(.., |(need, _)| !waits(*need))
                    .map(|(_, it)| (*id, it)),
            );
            !queue.is_empty() || (state.is_some() && queue.epoch_start.is_some())
        });
        due
    }
}

fn is_unmet(outlook: Outlook<'_>, state: &Partition, need: Need) -> bool {
    let (id, assigned) = (state.id(), state.assigned_epoch());
    if outlook.is_stopping {
        return false;
    }
    if need == Need::Write && outlook.handovers.holds_writes(id) {
        return true;
    }
    let inherited = outlook.handovers.inherited_by(outlook.me, id);
    let awaits_election = inherited == Some(assigned);
    let is_ahead = |epoch: Option<LeaderEpoch>| awaits_election && epoch > Some(assigned);
    let is_unmet = match need {
        _ if state.role() == Role::BecomingLeader => true,
        Need::Write => awaits_election,
        Need::Read(epoch) => is_ahead(epoch),
        Need::Offsets(epoch) => {
            is_ahead(epoch)
                || (inherited.is_some() && state.leader().is_some_and(|it| !it.is_high_watermark_current()))
        }
    };
    is_unmet && !Canary::NextLeaderRefuses.is_on()
}
