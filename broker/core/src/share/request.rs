//! One request at the shard of its session.
//!
//! Its acknowledgements are confirmed first, so that it holds no new lock while it waits for a sync. It then visits one owner
//! at a time with what is left of its allowance, and so acquires only what it will send.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfence_protocol::acl::AclOperation;

use super::Acknowledgements;
use super::context::{Context, Output};
use super::message::{
    Allowance, FetchOptions, Interest, Outcome, OwnerMessage, SessionEvent, SessionKey, Visited,
};
use crate::coordinator::Ticket;
use crate::listener::call::CallRef;
use crate::metadata_cache::MetadataCache;
use crate::security::Access;
use crate::{GroupError, MonoTime, PartitionId, ShardId, WireError};

/// An empty response tells a new group that its start offsets are stored. So a fetch waits this much longer for them.
const LOAD_PATIENCE_MS: u64 = 1_000;
const NOT_LOADED: &str = "the group's state is not loaded yet; if that lasts, check the leaders and ISR of this topic and of __consumer_offsets";

#[derive(Debug)]
struct Owner {
    shard: ShardId,
    interest: Arc<Interest>,
    is_due: bool,
    is_done: bool,
    loading: Vec<PartitionId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// For records, until this time.
    Waiting(MonoTime),
    /// Only for queues that load.
    Overdue(MonoTime),
    /// It visits the owners that are due, and waits for nothing.
    Finishing,
    /// It acquires nothing more.
    Ended,
    /// Its session has ended, and with that its locks.
    Closed,
}

#[derive(Debug)]
pub(super) struct Request {
    ticket: Ticket,
    id: CallRef,
    outcomes: BTreeMap<PartitionId, Outcome>,
    unconfirmed: usize,
    owners: Vec<Owner>,
    /// The index of the owner that has the allowance.
    visiting: Option<usize>,
    allowance: Allowance,
    phase: Phase,
}

pub(crate) fn authorize(
    metadata: &MetadataCache,
    access: &Access,
    at: PartitionId,
) -> Result<(), GroupError> {
    let topic = metadata.topic(at.topic).ok_or(WireError::UnknownTopicId)?;
    GroupError::TOPIC_DENIED.unless(access.topic(AclOperation::Read, &topic.name))?;
    GroupError::from(WireError::UnknownTopicOrPartition).unless((at.index as usize) < topic.partitions.len())
}

impl Request {
    pub(super) fn new(ticket: Ticket, id: CallRef) -> Request {
        Request {
            ticket,
            id,
            outcomes: BTreeMap::new(),
            unconfirmed: 0,
            owners: Vec::new(),
            visiting: None,
            allowance: Allowance::default(),
            phase: Phase::Ended,
        }
    }

    pub(super) fn ticket(&self) -> Ticket {
        self.ticket
    }

    pub(super) fn acknowledge(
        &mut self,
        cx: &mut Context<'_>,
        (key, access): (&SessionKey, &Access),
        at: PartitionId,
        all: Result<Acknowledgements, GroupError>,
    ) {
        let outcome = self.outcomes.entry(at).or_default();
        let known = cx
            .metadata
            .topic(at.topic)
            .ok_or(GroupError::from(WireError::UnknownTopicId));
        match known
            .and(all)
            .and_then(|all| authorize(cx.metadata, access, at).map(|()| all))
        {
            Err(error) => outcome.acknowledge_error = Some(error),
            Ok(all) => {
                self.unconfirmed += 1;
                cx.tell_owner(
                    cx.owner_of(at),
                    OwnerMessage::Acknowledge(self.id, key.clone(), at, all),
                );
            }
        }
    }

    /// Has the response name a partition even if it has no news.
    pub(super) fn mention(&mut self, at: PartitionId) {
        self.outcomes.entry(at).or_default();
    }

    /// The owners are visited in the order of their first `partitions`. See [`Interest::since`].
    pub(super) fn fetch(
        &mut self,
        cx: &Context<'_>,
        (key, access): (&SessionKey, &Access),
        options: &FetchOptions,
        (partitions, since): (&[PartitionId], MonoTime),
    ) {
        let mut owned: Vec<(ShardId, Vec<PartitionId>)> = Vec::new();
        for &at in partitions {
            let shard = cx.owner_of(at);
            match (
                authorize(cx.metadata, access, at),
                owned.iter_mut().find(|it| it.0 == shard),
            ) {
                (Err(error), _) => self.outcomes.entry(at).or_default().error = Some(error),
                (Ok(()), Some((_, own))) => own.push(at),
                (Ok(()), None) => owned.push((shard, vec![at])),
            }
        }
        self.owners
            .extend(owned.into_iter().map(|(shard, partitions)| Owner {
                shard,
                interest: Arc::new(Interest {
                    request: self.id,
                    key: key.clone(),
                    partitions,
                    since,
                }),
                is_due: true,
                is_done: false,
                loading: Vec::new(),
            }));
        if !self.owners.is_empty() {
            // One partition with its share of the minimum ends the wait.
            let min_bytes =
                options.allowance.min_bytes.min(options.allowance.bytes) / partitions.len() as u32;
            self.allowance = Allowance {
                min_bytes,
                ..options.allowance
            };
            self.phase = Phase::Waiting(cx.now.instant().after_ms(options.max_wait_ms.into()));
        }
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        match self.phase {
            Phase::Waiting(until) | Phase::Overdue(until) => Some(until),
            _ => None,
        }
    }

    pub(super) fn on_deadline(&mut self, cx: &Context<'_>) {
        self.phase = match self.phase {
            Phase::Waiting(_) => Phase::Overdue(cx.now.instant().after_ms(LOAD_PATIENCE_MS)),
            _ => Phase::Finishing,
        };
        self.owners
            .iter_mut()
            .for_each(|owner| owner.is_due |= self.allowance.min_bytes > 1);
        self.allowance.min_bytes = 0;
    }

    pub(super) fn end(&mut self, is_session_closed: bool) {
        if self.phase != Phase::Closed {
            self.phase = if is_session_closed { Phase::Closed } else { Phase::Ended };
        }
    }

    pub(super) fn on_event(&mut self, event: SessionEvent) {
        match event {
            SessionEvent::Acknowledged(at, error) => {
                self.unconfirmed -= 1;
                self.outcomes.entry(at).or_default().acknowledge_error = error;
            }
            SessionEvent::Woken(shard) => self
                .owners
                .iter_mut()
                .for_each(|it| it.is_due |= it.shard == shard),
            SessionEvent::Visited(visited) => self.on_visited(visited),
        }
    }

    fn on_visited(&mut self, visited: Visited) {
        let owner = &mut self.owners[self.visiting.take().expect("each visit has one response")];
        owner.loading = visited.loading;
        let min_bytes = self.allowance.min_bytes.min(visited.allowance.min_bytes);
        self.allowance = Allowance {
            min_bytes,
            ..visited.allowance
        };
        if visited.outcomes.is_empty() && !self.allowance.has_records {
            return;
        }
        // A second visit could return offsets below those of this one.
        owner.is_done = true;
        if self.deadline().is_some() {
            self.phase = Phase::Finishing;
        }
        for (at, found) in visited.outcomes {
            let outcome = self.outcomes.entry(at).or_default();
            *outcome = Outcome {
                acknowledge_error: outcome.acknowledge_error,
                ..found
            };
        }
    }

    /// Takes the next step. Returns whether the response is ready.
    pub(super) fn advance(&mut self, cx: &mut Context<'_>) -> bool {
        if self.unconfirmed > 0 || self.visiting.is_some() {
            return false;
        }
        if matches!(self.phase, Phase::Ended | Phase::Closed) {
            return true;
        }
        self.visiting = self.owners.iter().position(|it| it.is_due && !it.is_done);
        if let Some(owner) = self.visiting.map(|at| &mut self.owners[at]) {
            owner.is_due = false;
            cx.tell_owner(
                owner.shard,
                OwnerMessage::Visit(Arc::clone(&owner.interest), self.allowance),
            );
            return false;
        }
        match self.phase {
            Phase::Waiting(_) => false,
            Phase::Overdue(_) => self.owners.iter().all(|owner| owner.loading.is_empty()),
            _ => true,
        }
    }

    pub(super) fn respond(mut self, cx: &mut Context<'_>) {
        let has_timed_out = self.phase == Phase::Finishing && self.owners.iter().all(|it| !it.is_done);
        for owner in self.owners {
            for at in owner.loading.into_iter().filter(|_| has_timed_out) {
                let error = GroupError::from(WireError::NotLeaderOrFollower).because(NOT_LOADED);
                self.outcomes.entry(at).or_default().error = Some(error);
            }
            cx.tell_owner(owner.shard, OwnerMessage::Leave(owner.interest));
        }
        for outcome in self.outcomes.values_mut().filter(|_| self.phase == Phase::Closed) {
            outcome.records.clear();
            outcome.acquired.clear();
        }
        cx.output(Output::Respond(self.ticket, Ok(self.outcomes)));
    }
}
