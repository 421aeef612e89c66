//! Finds the topics whose metadata is older than the bucket, as after a restore from a backup, and holds their retention.
//!
//! After a start, a shard compares each of its topics with the bucket once. A topic that is not tiered may have been tiered since
//! the backup, so its leaders wait for that too. The metadata then gets the bucket's tiering, and those of its settings that keep more.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_protocol::topic_name::is_internal_topic;

use super::bucket::{Op, Reply, TierError, TopicPrefix};
use super::context::{Backoff, Env, Output, Outputs};
use super::describer::{FIRST_REVISION, REPORT_RETRY_MS, describe};
use super::gate::Gate;
use super::grace;
use super::identity::Identity;
use super::manifest::{Descriptor, Settings};
use super::register::{Progress, Register};
use super::wait::{Reason, Wait};
use crate::limits::tuning::TierTuning;
use crate::metadata::topic::Topic;
use crate::metadata::topic::command::Alteration;
use crate::settings::compaction::DeletionHold;
use crate::settings::tier::{GRACE, TierState};
use crate::{Canary, LeaderEpoch, MonoTime, Now, PartitionId, TopicId};

/// In what the bucket is ahead of a topic's metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Advance {
    Tiering,
    Settings,
}

impl Advance {
    fn of(env: &Env<'_>, topic: &Topic, generation: u32, found: &Descriptor) -> Option<Advance> {
        let state = topic.state.tier;
        if generation < state.generation
            || found.cluster != env.cluster().to_string()
            || Canary::BackupOverrulesBucket.is_on()
        {
            return None;
        }
        if generation > state.generation || !topic.is_tiered() {
            return found.deleted_ms.is_none().then_some(Advance::Tiering);
        }
        // A topic that 0.5.0 stored has no revision.
        let own = state.revision.or((!env.metadata.is_clustered()).then_some(0))?;
        (own < found.revision && requests_to_keep(env, topic, found).next().is_some())
            .then_some(Advance::Settings)
    }
}

/// The changes that give a topic those of the descriptor's settings that keep more.
pub(super) fn requests_to_keep(
    env: &Env<'_>,
    topic: &Topic,
    found: &Descriptor,
) -> impl Iterator<Item = Output> + use<> {
    let own = describe(topic).settings;
    // -1 is unlimited.
    let limit =
        |settings: &Settings, key: &str| Some(settings.get(key)?.parse::<i64>().ok()?.cast_unsigned());
    let retains_more = ["retention.ms", "retention.bytes"]
        .into_iter()
        .any(|key| limit(&found.settings, key) > limit(&own, key));
    let grace_ms = grace::of_descriptor(env.metadata, found);
    let keep = retains_more.then(|| Output::keep(topic, &found.settings));
    let extend = (grace_ms > grace::of_topic(env.metadata, topic))
        .then(|| Output::alter(topic, Alteration::of([(GRACE, &*grace_ms.to_string())], &[])));
    keep.into_iter().chain(extend)
}

#[derive(Debug)]
enum State {
    Unknown,
    FindingGeneration,
    Loading(u32, Box<Register<Descriptor>>),
    /// With the bucket's generation and descriptor.
    Ahead(u32, Box<Descriptor>),
}

/// A topic whose comparison has not ended.
#[derive(Debug)]
struct Open {
    state: State,
    since: Now,
    /// The data directory is a copy, so no outage ends the hold.
    is_copy: bool,
    is_held: bool,
    report_at: MonoTime,
    backoff: Backoff,
}

impl Open {
    fn new(now: Now, is_copy: bool) -> Open {
        Open {
            state: State::Unknown,
            since: now,
            is_copy,
            is_held: true,
            report_at: MonoTime::ZERO,
            backoff: Backoff::default(),
        }
    }

    fn is_ahead(&self) -> bool {
        matches!(self.state, State::Ahead(..))
    }
}

#[derive(Debug, Default)]
pub(super) struct Rollback {
    has_bucket: bool,
    is_new_copy: bool,
    /// The topics that the shard gets after this time do not come from a backup, and no leader waits for them.
    start_ends_at: Option<MonoTime>,
    /// The topics that the bucket had after the start.
    listed: Option<BTreeSet<TopicId>>,
    is_listing: bool,
    backoff: Backoff,
    seen: BTreeSet<TopicId>,
    open: BTreeMap<TopicId, Open>,
    /// The leaders of open topics that are not tiered.
    waits: BTreeMap<PartitionId, Wait>,
    /// A topic that an operator should know of, as of the last review.
    problem: Option<TierError>,
}

impl Rollback {
    pub(super) fn new(has_bucket: bool, is_new_copy: bool) -> Rollback {
        Rollback {
            has_bucket,
            is_new_copy,
            ..Rollback::default()
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn open_topics(&self) -> impl Iterator<Item = TopicId> {
        self.open.keys().copied()
    }

    pub(super) fn problem(&self) -> Option<&TierError> {
        self.problem.as_ref()
    }

    /// Whether nothing may be deleted by the topic's settings.
    pub(super) fn holds(&self, topic: TopicId) -> bool {
        self.open.get(&topic).is_some_and(|it| it.is_held)
    }

    /// Why a topic may not delete now. Held changes and kept defaults need no entry, because the values that keep more stay in force.
    pub(super) fn deletion_hold(&self, topic: &Topic) -> Option<DeletionHold> {
        if topic.is_suspended {
            Some(DeletionHold::Unreconciled)
        } else if topic.has_tails() {
            Some(DeletionHold::Tails)
        } else {
            self.holds(topic.id).then_some(DeletionHold::BucketIsAhead)
        }
    }

    /// The shard has a replica of this topic, perhaps from a copied directory. Returns whether the comparison is open.
    pub(super) fn watch(&mut self, now: Now, topic: &Topic, is_copy: bool) -> bool {
        let is_starting = now.instant()
            < *self
                .start_ends_at
                .get_or_insert(now.instant().after_ms(Wait::BRIEF_MS));
        let is_absent = self.listed.as_ref().is_some_and(|it| !it.contains(&topic.id));
        if self.has_bucket
            && !is_internal_topic(&topic.name)
            && self.seen.insert(topic.id)
            && (topic.is_tiered() || !is_absent)
        {
            self.open
                .insert(topic.id, Open::new(now, self.is_new_copy && is_starting));
        }
        let open = self.open.get_mut(&topic.id);
        open.map(|it| it.is_copy |= is_copy).is_some()
    }

    pub(super) fn forget(&mut self, topic: TopicId, outputs: &mut Outputs) {
        self.seen.remove(&topic);
        self.open.remove(&topic);
        for id in self.waiting(topic) {
            self.resign(id, outputs);
        }
    }

    fn waiting(&self, topic: TopicId) -> Vec<PartitionId> {
        let [first, last] = [0, u32::MAX].map(|index| PartitionId { topic, index });
        self.waits.range(first..=last).map(|(id, _)| *id).collect()
    }

    /// Has the leader of a topic that is not tiered wait for the comparison. Returns whether it does.
    pub(super) fn lead(&mut self, now: Now, term: (PartitionId, LeaderEpoch), outputs: &mut Outputs) -> bool {
        let Some(open) = self.open.get(&term.0.topic) else {
            return false;
        };
        let reason = if open.is_copy || open.is_ahead() {
            Some(Reason::Backup)
        } else {
            (Some(now.instant()) < self.start_ends_at).then_some(Reason::Restart)
        };
        if self.waits.get(&term.0).is_none_or(|it| it.term() != term) {
            self.resign(term.0, outputs);
            self.waits.insert(term.0, Wait::new(now, term, reason));
        }
        self.waits.get(&term.0).is_some_and(|it| it.reason().is_some())
    }

    pub(super) fn wait(&mut self, id: PartitionId) -> Option<&mut Wait> {
        self.waits.get_mut(&id)
    }

    pub(super) fn resign(&mut self, id: PartitionId, outputs: &mut Outputs) {
        if let Some(mut wait) = self.waits.remove(&id) {
            wait.release(outputs);
        }
    }

    fn close(&mut self, topic: TopicId, outputs: &mut Outputs) {
        if self.open.remove(&topic).is_some() {
            outputs.push_back(Output::Retention(topic));
        }
        for id in self.waiting(topic) {
            if let Some(mut wait) = self.waits.remove(&id) {
                wait.end(outputs);
                outputs.push_back(Output::Current(id));
            }
        }
    }

    /// Compares a descriptor that was just loaded. Returns whether it is ahead.
    pub(super) fn on_descriptor(
        &mut self,
        env: &Env<'_>,
        prefix: TopicPrefix,
        found: &Descriptor,
        outputs: &mut Outputs,
    ) -> bool {
        let topic = env.metadata.topic(prefix.topic);
        if topic
            .and_then(|it| Advance::of(env, it, prefix.generation, found))
            .is_none()
        {
            self.close(prefix.topic, outputs);
            return false;
        }
        if !self.holds(prefix.topic) {
            outputs.push_back(Output::Retention(prefix.topic));
        }
        let open = self.open.entry(prefix.topic).or_insert(Open::new(env.now, false));
        (open.state, open.is_held) = (State::Ahead(prefix.generation, Box::new(found.clone())), true);
        true
    }

    pub(super) fn poll_listing(&mut self, now: Now) -> Option<Op> {
        // The first attempt precedes the topics, so that their leaders rarely wait.
        let is_wanted = self.has_bucket && (!self.is_idle() || !self.backoff.has_failed());
        let is_due = is_wanted && self.listed.is_none() && !self.is_listing && self.backoff.is_over(now);
        self.is_listing |= is_due;
        is_due.then(|| Op::Directories(String::new()))
    }

    pub(super) fn on_listed(&mut self, env: &Env<'_>, result: Result<Reply, TierError>) {
        self.is_listing = false;
        match result.map(Reply::into_names) {
            Ok(names) => {
                let mut listed = BTreeSet::new();
                listed.extend(names.iter().filter_map(|it| TopicId::parse(it)));
                (self.listed, self.backoff) = (Some(listed), Backoff::default());
            }
            Err(error) => self.backoff.on_failure(env, None, "list the bucket", &error),
        }
    }

    pub(super) fn poll(
        &mut self,
        env: &Env<'_>,
        id: TopicId,
        (identity, loads): (&mut Identity, &mut Gate),
        outputs: &mut Outputs,
    ) -> Option<Op> {
        let (topic, open) = env.metadata.topic(id).zip(self.open.get_mut(&id))?;
        match &open.state {
            State::Unknown if topic.is_tiered() || self.listed.as_ref()?.contains(&id) => {
                open.backoff.is_over(env.now).then_some(())?;
                loads.admit(env.now).map_err(|it| open.backoff.share(it)).ok()?;
                open.state = State::FindingGeneration;
                return Some(Op::Directories(id.to_string()));
            }
            State::Unknown => self.close(id, outputs),
            State::Ahead(generation, found) => match Advance::of(env, topic, *generation, found) {
                None => self.close(id, outputs),
                // What a copy of the cluster has tiered is not this one's history.
                Some(Advance::Tiering)
                    if open.report_at <= env.now.instant() && identity.verify(env.now) == Ok(true) =>
                {
                    open.report_at = env.now.instant().after_ms(REPORT_RETRY_MS);
                    outputs.push_back(Output::report(topic, adopted(topic, *generation)));
                }
                Some(_) => {}
            },
            State::FindingGeneration | State::Loading(..) => {}
        }
        None
    }

    pub(super) fn on_result(
        &mut self,
        env: &Env<'_>,
        id: TopicId,
        result: Result<Reply, TierError>,
        loads: &mut Gate,
        outputs: &mut Outputs,
    ) -> Option<Op> {
        // A leader may have been faster with its own look at the descriptor.
        let open = self.open.get_mut(&id)?;
        if !matches!(open.state, State::FindingGeneration | State::Loading(..)) {
            return None;
        }
        let state = std::mem::replace(&mut open.state, State::Unknown);
        result
            .and_then(|reply| self.on_reply(env, id, state, reply, outputs))
            .unwrap_or_else(|error| {
                loads.on_failure(env.now, &error);
                let backoff = &mut self.open.get_mut(&id)?.backoff;
                backoff.on_failure(env, Some(id), "compare the topic with the bucket", &error);
                None
            })
    }

    fn on_reply(
        &mut self,
        env: &Env<'_>,
        topic: TopicId,
        state: State,
        reply: Reply,
        outputs: &mut Outputs,
    ) -> Result<Option<Op>, TierError> {
        let next = if let State::Loading(generation, mut register) = state {
            match register.on_reply(reply)? {
                Progress::Next(op) => Some((State::Loading(generation, register), op)),
                Progress::Loaded(Some(found)) => {
                    self.on_descriptor(env, TopicPrefix { topic, generation }, &found, outputs);
                    return Ok(None);
                }
                _ => None,
            }
        } else {
            let latest = reply.into_names().iter().filter_map(|it| it.parse().ok()).max();
            latest.map(|generation| {
                let directory = TopicPrefix { topic, generation }.descriptors();
                let mut register = Box::new(Register::keeping_versions(directory));
                let op = register.load();
                (State::Loading(generation, register), op)
            })
        };
        match next {
            Some((state, op)) => {
                self.open.entry(topic).and_modify(|it| it.state = state);
                return Ok(Some(op));
            }
            // A directory that is not mounted says nothing about the topic.
            None if env.metadata.topic(topic).is_some_and(|it| it.is_tiered()) => {
                return Err(TierError::Missing(format!("the descriptor below {topic}")));
            }
            None => self.close(topic, outputs),
        }
        Ok(None)
    }

    pub(super) fn review(
        &mut self,
        env: &Env<'_>,
        tuning: TierTuning,
        is_displaced: bool,
        outputs: &mut Outputs,
    ) {
        self.problem = None;
        for (id, open) in &mut self.open {
            let error = open.backoff.error().or(self.backoff.error());
            let name = || {
                env.metadata
                    .topic(*id)
                    .map_or_else(|| id.to_string(), |it| it.name.clone())
            };
            if open.is_ahead() {
                self.problem.get_or_insert_with(|| TierError::Ahead(name()));
            } else if let Some(error) = error.filter(|_| open.is_copy) {
                self.problem
                    .get_or_insert_with(|| TierError::NotCompared(Box::new(error.clone())));
            } else if error.is_some()
                && open.since.instant().after_ms(3 * tuning.settle_ms) <= env.now.instant()
                && std::mem::take(&mut open.is_held)
            {
                // Retention needs no bucket, or an outage would fill the disks.
                outputs.push_back(Output::Retention(*id));
            }
        }
        for (id, wait) in &mut self.waits {
            let Some(open) = self.open.get(&id.topic) else {
                continue;
            };
            if open.is_ahead() && (is_displaced || wait.reason().is_none()) {
                outputs.push_back(Output::Behind(*id, None));
                wait.end(outputs);
            } else if open.is_ahead() {
                wait.on_outdated();
            }
            let has_failed = open.backoff.has_failed() || self.backoff.has_failed();
            wait.review(env.now, has_failed, outputs);
        }
    }
}

/// The state that continues the bucket's tiering. Its revision leaves the settings to be compared.
fn adopted(topic: &Topic, generation: u32) -> TierState {
    let state = topic.state.tier;
    let is_known = topic.config.tier().is_enabled && state.generation == generation;
    TierState {
        generation,
        bucket: None,
        revision: Some(if is_known { FIRST_REVISION } else { 0 }),
        ..state
    }
}
