//! The groups of one partition of the offsets topic: loading, timers, and responses that wait for the log.

mod groups;
#[cfg(any(test, feature = "sim"))]
mod invariants;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use ringfence_engine::clock::Clock;

use super::context::{Effects, Env};
use super::entry::Group;
use super::{
    GroupCall, GroupConfig, GroupRequest, GroupResponse, GroupResult, LogOperation, LogResult, Term, Ticket,
};
use crate::coordinator::{Loader, LogWriter, Position};
use crate::limits::budget::{Budget, Charge};
use crate::limits::tuning::Threshold;
use crate::metadata_cache::MetadataCache;
use crate::{Canary, GroupError, MonoTime, Now, TopicId, WireError};
use groups::Groups;

type Responses = Vec<(Ticket, GroupResult)>;

/// A response that waits until the log is committed up to `position`.
#[derive(Debug)]
struct Held {
    position: Position,
    deadline: MonoTime,
    ticket: Ticket,
    result: GroupResult,
}

#[derive(Debug)]
pub(super) struct OffsetsPartition {
    /// Until the log is read.
    loader: Option<Loader>,
    groups: Groups,
    effects: Effects,
    log: LogWriter,
    held: VecDeque<Held>,
    /// The log refuses or delays writes: requests are refused, and no session expires.
    is_stalled: bool,
    /// The partition is being handed over: what is decided gets written, and nothing more is decided.
    is_frozen: bool,
    timers: BTreeSet<(MonoTime, String)>,
    /// Groups with an assignment in progress. They take turns, one slice in each poll.
    assigning: VecDeque<String>,
    expire_offsets_at: MonoTime,
    /// Starts with the first event of this term: the stored times are from other hosts.
    clock: Option<Clock>,
    /// With their grace periods, until the next sweep.
    deleted_topics: BTreeMap<TopicId, u64>,
    /// When the share groups' states in each go, unless it has returned. They are stored by topic id, and so can stay in place.
    restorable_topics: BTreeMap<TopicId, MonoTime>,
}

impl OffsetsPartition {
    pub(super) fn new(term: Term, max_batch_bytes: usize, budget: &Budget) -> OffsetsPartition {
        OffsetsPartition {
            loader: Some(Loader::new(term.partition)),
            groups: Groups::default(),
            effects: Effects {
                term,
                max_batch_bytes,
                charge: Charge::new(budget),
                member_ids: 0,
                last_token: 0,
                records: Vec::new(),
                transactional: None,
                responses: Vec::new(),
            },
            log: LogWriter::default(),
            held: VecDeque::new(),
            is_stalled: false,
            is_frozen: false,
            timers: BTreeSet::new(),
            assigning: VecDeque::new(),
            expire_offsets_at: MonoTime::ZERO,
            clock: None,
            deleted_topics: BTreeMap::new(),
            restorable_topics: BTreeMap::new(),
        }
    }

    pub(super) fn term(&self) -> Term {
        self.effects.term
    }

    /// What its groups see of an event. `clock` is the coordinator's.
    pub(super) fn env<'a>(
        &mut self,
        now: Now,
        clock: &Clock,
        metadata: &'a MetadataCache,
        config: &'a GroupConfig,
    ) -> Env<'a> {
        let time = self.clock.get_or_insert_with(|| clock.restarted(now)).read(now);
        Env {
            now,
            time,
            metadata,
            config,
            timing: config.consumer,
            earliest: None,
        }
    }

    pub(super) fn direct_clock(&mut self, offset_ms: i64) {
        if let Some(clock) = &mut self.clock {
            clock.direct(offset_ms);
        }
    }

    pub(super) fn clock_stepped(&mut self, now: Now) {
        if let Some(clock) = &mut self.clock {
            clock.observe(now);
        }
    }

    pub(super) fn is_writing_for(&self, producer_id: i64) -> bool {
        self.log.is_writing_for(producer_id)
    }

    pub(super) fn is_loading(&self) -> bool {
        self.loader.as_ref().is_some_and(Loader::is_healthy)
    }

    pub(super) fn is_writing(&self) -> bool {
        !self.log.is_idle() && !self.is_stalled
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.is_frozen
    }

    pub(super) fn set_frozen(&mut self, env: Env<'_>, is_frozen: bool) {
        self.is_frozen = is_frozen;
        if !is_frozen && self.loader.is_none() {
            self.update_all(env, |group, env, _| group.renew_sessions(env));
        }
    }

    pub(super) fn group_count(&self) -> usize {
        match self.loader {
            Some(_) => 0,
            None => self.groups.by_id.len(),
        }
    }

    pub(super) fn set_max_batch_bytes(&mut self, bytes: usize) {
        self.effects.max_batch_bytes = bytes;
    }

    pub(super) fn topic_deleted(&mut self, topic: TopicId, grace_ms: u64) {
        self.deleted_topics.entry(topic).or_insert(grace_ms);
    }

    pub(super) fn fail_waiting(&mut self, error: GroupError, out: &mut Responses) {
        debug_assert!(error.may_follow_append());
        let error = if Canary::AppendedCommitRefused.is_on() { GroupError::LOAD_IN_PROGRESS } else { error };
        let parked = self.groups.by_id.values_mut().flat_map(Group::take_parked);
        let tickets = self.held.drain(..).map(|held| held.ticket).chain(parked);
        out.extend(tickets.map(|ticket| (ticket, Err(error))));
    }

    pub(super) fn handle(&mut self, env: Env<'_>, ticket: Ticket, call: GroupCall, out: &mut Responses) {
        let GroupCall {
            group: id,
            client,
            request,
            ..
        } = call;
        match request {
            // Java's consumer takes any other error for fatal; Kafka responds alike.
            GroupRequest::Heartbeat(_) if self.loader.is_some() => {
                out.push((ticket, Ok(GroupResponse::Done)));
            }
            _ if self.loader.is_some() => out.push((ticket, Err(GroupError::LOAD_IN_PROGRESS))),
            // It writes nothing, so stable groups outlive a full disk.
            GroupRequest::Heartbeat(request) => {
                let result = self.update(env, &id, |group, env, _| group.heartbeat(env, &request));
                out.push((ticket, result));
            }
            GroupRequest::List => {
                let listed = self.groups.by_id.values().map(Group::listed).collect();
                out.push((ticket, Ok(GroupResponse::Listed(listed))));
            }
            _ if self.is_stalled => out.push((ticket, Err(GroupError::NOT_AVAILABLE))),
            GroupRequest::EndTransaction(marker) => {
                self.log.push_marker(marker);
                for id in self.groups.leave_transaction(marker.producer_id) {
                    self.update(env, &id, |group, _, _| group.end_transaction(&marker));
                }
                self.effects.responses.push((ticket, Ok(GroupResponse::Done)));
                self.hold_responses(env);
            }
            request => {
                let may_create = self.groups.by_id.len() < env.config.max_groups;
                self.update(env, &id, |group, env, effects| {
                    group.handle(env, effects, (ticket, &client), request, may_create);
                });
                self.release(out);
            }
        }
    }

    /// Lets a group, which need not exist before or after, handle an event, and carries out what it decides.
    fn update<T>(
        &mut self,
        env: Env<'_>,
        id: &str,
        event: impl FnOnce(&mut Group, Env<'_>, &mut Effects) -> T,
    ) -> T {
        let group = self
            .groups
            .by_id
            .entry(id.to_owned())
            .or_insert_with(|| Group::new(id.to_owned()));
        let (old, deadline) = (group.timer(), Cell::new(MonoTime::MAX));
        let own = Env {
            timing: env.config.values(env.metadata.group_settings(id)).consumer,
            earliest: Some(&deadline),
            ..env
        };
        let result = event(group, own, &mut self.effects);
        group.update_charge(&mut self.effects.charge);
        if group.is_assigning() && !self.assigning.iter().any(|other| other == id) {
            self.assigning.push_back(id.to_owned());
        }
        if deadline.get() < MonoTime::MAX {
            group.wake_by(deadline.get());
        }
        let new = group.timer().filter(|_| group.exists());
        if new != old {
            old.map(|old| self.timers.remove(&(old, id.to_owned())));
            self.timers.extend(new.map(|new| (new, id.to_owned())));
        }
        if !group.exists() {
            self.groups.by_id.remove(id);
        }
        self.log.push(
            std::mem::take(&mut self.effects.records),
            self.effects.max_batch_bytes,
        );
        if let Some((producer, records)) = self.effects.transactional.take() {
            self.groups.join_transaction(producer.id, id);
            self.log.push_transactional(producer, records);
        }
        self.hold_responses(env);
        result
    }

    fn hold_responses(&mut self, env: Env<'_>) {
        let (position, deadline) = (
            self.log.pushed(),
            env.now.instant().after_ms(env.config.commit_timeout_ms),
        );
        let budget = self.effects.charge.budget();
        let responses = self.effects.responses.drain(..);
        self.held.extend(responses.map(|(ticket, result)| Held {
            position,
            deadline,
            ticket,
            result: result.and_then(|response| response.admit(budget)),
        }));
    }

    fn update_all(&mut self, env: Env<'_>, event: impl Fn(&mut Group, Env<'_>, &mut Effects)) {
        let mut after = Bound::Unbounded;
        while let Some((id, _)) = self
            .groups
            .by_id
            .range::<String, _>((after, Bound::Unbounded))
            .next()
        {
            let id = id.clone();
            self.update(env, &id, &event);
            after = Bound::Excluded(id);
        }
    }

    fn release(&mut self, out: &mut Responses) {
        let is_ready =
            |held: &&Held| self.log.is_committed(held.position) || Canary::GroupRespondsBeforeCommit.is_on();
        let ready = self.held.iter().take_while(is_ready).count();
        out.extend(self.held.drain(..ready).map(|held| (held.ticket, held.result)));
    }

    pub(super) fn next_wake(&self) -> Option<MonoTime> {
        match &self.loader {
            Some(loader) => loader.next_wake(),
            None if self.is_stalled => self.log.next_wake(),
            None if self.is_frozen => {
                let timeout = self.held.front().map(|held| held.deadline);
                self.log.next_wake().into_iter().chain(timeout).min()
            }
            None if !self.deleted_topics.is_empty() || !self.assigning.is_empty() => Some(MonoTime::ZERO),
            None => {
                let timer = self.timers.first().map(|(at, _)| *at);
                let timeout = self.held.front().map(|held| held.deadline);
                [self.log.next_wake(), timer, timeout, Some(self.expire_offsets_at)]
                    .into_iter()
                    .flatten()
                    .min()
            }
        }
    }

    /// `room` is how many more groups this turn may sweep.
    pub(super) fn poll(
        &mut self,
        env: Env<'_>,
        room: &mut usize,
        out: &mut Responses,
    ) -> Option<LogOperation> {
        if let Some(loader) = &mut self.loader {
            return Some(loader.next_read());
        }
        if self
            .held
            .front()
            .is_some_and(|held| held.deadline <= env.now.instant())
        {
            self.stall(WireError::RequestTimedOut, out);
        }
        let max_bytes = self.effects.max_batch_bytes;
        if !self.is_stalled && !self.is_frozen {
            self.fire_timers(env);
            let is_due = !self.deleted_topics.is_empty() || self.expire_offsets_at <= env.now.instant();
            env.metadata
                .tuning()
                .count_if(Threshold::SweptGroups, is_due && *room == 0);
            if is_due && *room > 0 {
                *room = room.saturating_sub(self.group_count());
                self.sweep(env);
            }
            if let Some(id) = self.assigning.pop_front() {
                self.update(env, &id, Group::continue_assignment);
            }
            self.release(out);
        }
        self.log
            .next_batch(env.now, env.time.stamp(), max_bytes)
            .map(LogOperation::Append)
    }

    fn fire_timers(&mut self, env: Env<'_>) {
        let due = self.timers.iter().take_while(|(at, _)| *at <= env.now.instant());
        for (_, id) in due.cloned().collect::<Vec<_>>() {
            self.update(env, &id, |group, env, effects| group.tick(env, effects));
        }
    }

    /// Removes from all groups the offsets that have expired or lost their topic.
    fn sweep(&mut self, env: Env<'_>) {
        let deleted = std::mem::take(&mut self.deleted_topics);
        if !deleted.is_empty() {
            self.update_all(env, |group, env, effects| {
                group.forget_offsets(env, effects, &deleted);
            });
        }
        let ends = deleted
            .iter()
            .map(|(id, grace_ms)| (*id, env.now.instant().after_ms(*grace_ms)));
        self.restorable_topics.extend(ends);
        let mut gone = Vec::new();
        self.restorable_topics.retain(|id, end| {
            let is_over = *end <= env.now.instant();
            gone.extend((is_over && env.metadata.topic(*id).is_none()).then_some(*id));
            !is_over
        });
        if !gone.is_empty() {
            self.update_all(env, |group, env, effects| {
                group.forget_share_states(env, effects, &gone);
            });
        }
        if self.expire_offsets_at <= env.now.instant() {
            self.expire_offsets_at = env.now.instant().after_ms(env.config.retention_check_ms);
            // `env` has the time from before a correction, so the next sweep looks for expired offsets.
            match self.clock.as_mut().and_then(|clock| clock.settle(env.now)) {
                Some(correction) => self.update_all(env, |group, env, effects| {
                    group.correct_times(env, effects, &correction);
                }),
                None => self.update_all(env, |group, env, effects| group.expire_offsets(env, effects)),
            }
        }
    }

    /// The previous coordinator has not stored when their grace periods end.
    fn find_restorable_topics(&mut self, env: Env<'_>) {
        let grace_ms = env.metadata.default_grace_ms();
        let topics = self.groups.by_id.values().flat_map(Group::shared_topics);
        for id in topics.filter(|id| grace_ms > 0 && env.metadata.topic(*id).is_none()) {
            self.restorable_topics
                .insert(id, env.now.instant().after_ms(grace_ms));
        }
    }

    fn stall(&mut self, error: WireError, out: &mut Responses) {
        if !std::mem::replace(&mut self.is_stalled, true) {
            let partition = self.term().partition.index;
            tracing::warn!(partition, %error, "cannot write to __consumer_offsets; commits and rebalances are refused until it works");
            self.fail_waiting(GroupError::NOT_AVAILABLE, out);
        }
    }

    pub(super) fn complete(&mut self, env: Env<'_>, result: LogResult, out: &mut Responses) {
        match (&mut self.loader, result) {
            (Some(loader), result) => {
                if loader.complete(env.now, result, &mut self.groups) {
                    self.loader = None;
                    self.find_restorable_topics(env);
                    self.expire_offsets_at = env.now.instant().after_ms(env.config.retention_check_ms);
                    self.update_all(env, |group, env, _| group.renew_sessions(env));
                    self.effects.charge.budget().on_loaded();
                }
            }
            (None, LogResult::Appended) => {
                self.log.appended();
                self.release(out);
                if std::mem::take(&mut self.is_stalled) {
                    self.update_all(env, |group, env, _| group.renew_sessions(env));
                }
            }
            // The log will never take it: go back to what the log has.
            (None, LogResult::Failed(error @ WireError::MessageTooLarge)) => {
                self.stall(error, out);
                *self = OffsetsPartition::new(
                    self.term(),
                    self.effects.max_batch_bytes,
                    self.effects.charge.budget(),
                );
            }
            (None, LogResult::Failed(error)) => {
                self.log.refused(env.now);
                self.stall(error, out);
            }
            (None, LogResult::Read { .. } | LogResult::Preloaded { .. }) => {}
        }
    }
}
