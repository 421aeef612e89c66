//! Deletes the objects of a deleted topic, and those from before its tiering was disabled.
//!
//! The descriptor is marked first, which begins the grace period. A restore removes the mark, so it is read again before each
//! deletion. The mark outlives the objects, so that late uploads are found too. A topic's mere absence from the metadata deletes nothing.

use std::collections::BTreeMap;
use std::mem::{replace, take};

use super::bucket::{Op, Reply, TierError, TopicPrefix};
use super::context::{Backoff, Env};
use super::grace;
use super::identity::Identity;
use super::manifest::{Descriptor, Manifest, Settings};
use super::register::{Progress, Register};
use crate::limits::tuning::TierTuning;
use crate::metadata::topic::Topic;
use crate::settings::tier::GRACE_KEYS;
use crate::{Canary, MonoTime, Now, TopicId};
use ringfence_protocol::broker_report::Restorable;

/// The pause between two looks at a stray topic grows with each, up to this many.
const MAX_STRAY_PASSES: u32 = 10;

#[derive(Debug)]
enum Step {
    Idle,
    Finding,
    Marking(TopicPrefix, Box<Register<Descriptor>>),
    /// The directories to empty, the last one first.
    Emptying(TopicPrefix, Vec<String>),
    Measuring(u32, Box<Register<Manifest>>),
}

/// A generation in its grace period.
#[derive(Debug)]
struct Kept {
    name: String,
    deleted_ms: i64,
    seen_at: Now,
    /// Each pass measures it again, because an operator may have purged it.
    bytes: u64,
    /// The partitions that are left to measure, and the size of the others.
    unmeasured: u32,
    measured: u64,
}

#[derive(Debug)]
pub(super) struct Purge {
    topic: TopicId,
    /// Generations below this are still to be marked as deleted. Those that have the mark already are emptied in any case.
    below: u32,
    /// The topic's own [`GRACE_KEYS`] when it was deleted, if they are known. Its descriptor may not have them yet.
    last_grace: Option<Settings>,
    /// The control commands that wait for the marks.
    commands: Vec<u64>,
    step: Step,
    generations: Vec<u32>,
    /// The mark in flight, with its grace period, and since when marks have been tried.
    marking: Option<(TopicPrefix, u64)>,
    marking_since: Option<Now>,
    kept: BTreeMap<u32, Kept>,
    /// The name of a topic that is neither deleted nor in the metadata, and how many passes in a row have found that.
    stray: Option<String>,
    stray_passes: u32,
    finds_stray: bool,
    /// When a pass must be repeated, and when one is next of use.
    due: Option<MonoTime>,
    review_at: Option<MonoTime>,
    backoff: Backoff,
}

impl Purge {
    pub(super) fn new(topic: TopicId) -> Purge {
        Purge {
            topic,
            below: 0,
            last_grace: None,
            commands: Vec::new(),
            step: Step::Idle,
            generations: Vec::new(),
            marking: None,
            marking_since: None,
            kept: BTreeMap::new(),
            stray: None,
            stray_passes: 0,
            finds_stray: false,
            due: Some(MonoTime::ZERO),
            review_at: None,
            backoff: Backoff::default(),
        }
    }

    pub(super) fn backoff(&self) -> &Backoff {
        &self.backoff
    }

    /// A creation or a deletion may be under way when a pass first finds it.
    pub(super) fn stray(&self) -> Option<TierError> {
        let name = self.stray.clone().filter(|_| self.stray_passes > 1)?;
        Some(TierError::Stray(name, self.topic))
    }

    pub(super) fn pending_bytes(&self) -> u64 {
        self.kept.values().map(|it| it.bytes).sum()
    }

    /// The generations in which the last measurement has found records.
    pub(super) fn restorable(&self) -> impl Iterator<Item = Restorable> {
        let filled = self.kept.iter().filter(|(_, it)| it.bytes > 0);
        filled.map(move |(generation, it)| Restorable {
            name: it.name.clone(),
            topic: self.prefix(*generation).topic,
            generation: *generation,
            bytes: it.bytes,
        })
    }

    pub(super) fn extend(&mut self, below: u32, topic: Option<&Topic>, command: Option<u64>) {
        if below > self.below {
            (self.below, self.due) = (below, Some(MonoTime::ZERO));
        }
        if let Some(topic) = topic {
            let own = topic
                .config
                .overrides()
                .filter(|(key, _)| GRACE_KEYS.contains(key));
            self.last_grace = Some(own.map(|(key, it)| (key.to_owned(), it.to_owned())).collect());
        }
        self.commands.extend(command);
    }

    /// It may have another grace period, or may have been restored under the same id.
    pub(super) fn on_topic_changed(&mut self, topic: &Topic) {
        self.below = self.below.min(topic.state.tier.generation);
        (self.stray_passes, self.due) = (0, Some(MonoTime::ZERO));
        self.extend(0, Some(topic), None);
    }

    fn is_settled(&self) -> bool {
        matches!(self.step, Step::Idle | Step::Measuring(..)) && self.due.is_none()
    }

    /// The commands that have waited, once the marks are set. A later restore must not be marked again.
    pub(super) fn take_commands(&mut self) -> Vec<u64> {
        if !self.is_settled() {
            return Vec::new();
        }
        (self.below, self.marking_since) = (0, None);
        take(&mut self.commands)
    }

    pub(super) fn is_finished(&self) -> bool {
        self.is_settled() && self.review_at.is_none()
    }

    /// One shard of the cluster `measures` the generations that are kept.
    pub(super) fn poll(&mut self, env: &Env<'_>, identity: &mut Identity, measures: bool) -> Option<Op> {
        if !matches!(self.step, Step::Idle) || !self.backoff.is_over(env.now) {
            return None;
        }
        if self
            .due
            .or(self.review_at)
            .is_none_or(|at| env.now.instant() < at)
        {
            return measures.then(|| self.measure())?;
        }
        // An empty listing of another bucket would end the deletion.
        match identity.verify(env.now) {
            Ok(false) => None,
            Ok(true) => {
                (self.step, self.due, self.review_at) = (Step::Finding, None, None);
                Some(Op::Directories(self.topic.to_string()))
            }
            Err(TierError::Displaced(_)) => {
                (self.due, self.review_at) = (None, None);
                None
            }
            Err(error) => {
                self.on_failure(env, &error);
                None
            }
        }
    }

    fn on_failure(&mut self, env: &Env<'_>, error: &TierError) {
        self.backoff
            .on_failure(env, Some(self.topic), "remove what was deleted", error);
    }

    fn measure(&mut self) -> Option<Op> {
        let (&generation, kept) = self.kept.iter().find(|(_, it)| it.unmeasured > 0)?;
        let prefix = self.prefix(generation).partition(kept.unmeasured - 1);
        let mut register = Box::new(Register::new(prefix.manifests()));
        let op = register.load();
        self.step = Step::Measuring(generation, register);
        Some(op)
    }

    fn on_measuring(
        &mut self,
        env: &Env<'_>,
        (generation, mut register): (u32, Box<Register<Manifest>>),
        result: Result<Reply, TierError>,
    ) -> Option<Op> {
        let bytes = match result.and_then(|it| register.on_reply(it)) {
            Ok(Progress::Next(op)) => {
                self.step = Step::Measuring(generation, register);
                return Some(op);
            }
            Ok(Progress::Loaded(Some(manifest))) => manifest.bytes() + manifest.released_bytes(),
            Err(error) if error.is_outage() => {
                self.on_failure(env, &error);
                return None;
            }
            _ => 0,
        };
        self.backoff = Backoff::default();
        let kept = self.kept.get_mut(&generation)?;
        (kept.unmeasured, kept.measured) = (kept.unmeasured - 1, kept.measured + bytes);
        if kept.unmeasured == 0 {
            kept.bytes = kept.measured;
        }
        None
    }

    pub(super) fn on_result(
        &mut self,
        env: &Env<'_>,
        tuning: TierTuning,
        result: Result<Reply, TierError>,
    ) -> Option<Op> {
        match replace(&mut self.step, Step::Idle) {
            Step::Measuring(generation, register) => self.on_measuring(env, (generation, register), result),
            step => result
                .and_then(|reply| self.on_reply(env, tuning, step, reply))
                .unwrap_or_else(|error| self.on_error(env, tuning, &error)),
        }
    }

    fn on_error(&mut self, env: &Env<'_>, tuning: TierTuning, error: &TierError) -> Option<Op> {
        // All brokers race to set the mark.
        if *error != TierError::Conflict {
            self.on_failure(env, error);
        }
        self.due = Some(env.now.instant().after_ms(tuning.settle_ms));
        // A full bucket takes the mark only once the objects are gone.
        let ((prefix, grace_ms), since) = self.marking.take().zip(self.marking_since)?;
        let is_full = error.is_outage() && self.backoff.failures() > 1;
        (is_full && grace_ms <= grace::elapsed_ms(since, env.now)).then_some(())?;
        self.empty(prefix, vec![prefix.partitions()])
    }

    fn on_reply(
        &mut self,
        env: &Env<'_>,
        tuning: TierTuning,
        step: Step,
        reply: Reply,
    ) -> Result<Option<Op>, TierError> {
        Ok(match (step, reply) {
            (Step::Finding, Reply::Names(names)) => {
                self.generations = names.iter().filter_map(|it| it.parse().ok()).collect();
                self.kept.retain(|it, _| self.generations.contains(it));
                self.next_generation()
            }
            (Step::Marking(prefix, mut register), reply) => {
                let op = match register.on_reply(reply)? {
                    Progress::Next(op) => op,
                    Progress::Loaded(Some(it)) if self.is_to_be_marked(env, prefix, &it) => {
                        register.write(self.mark(env, prefix, it))
                    }
                    Progress::Loaded(Some(it)) | Progress::Confirmed(it, _) => {
                        self.marking = None;
                        let doomed = self.doomed(env, tuning, prefix, &it);
                        return Ok(self.empty(prefix, doomed));
                    }
                    Progress::Loaded(None) => return Ok(self.next_generation()),
                };
                self.step = Step::Marking(prefix, register);
                Some(op)
            }
            (Step::Emptying(prefix, mut directories), Reply::Names(keys)) if keys.is_empty() => {
                directories.pop();
                self.empty(prefix, directories)
            }
            (Step::Emptying(prefix, _), Reply::Names(_)) if is_in_use(env, prefix) => self.next_generation(),
            (step @ Step::Emptying(..), Reply::Names(keys)) => {
                // Leaders may still be uploading.
                (self.step, self.due) = (step, Some(env.now.instant().after_ms(tuning.settle_ms)));
                Some(Op::Delete(keys))
            }
            (Step::Emptying(prefix, _), Reply::Done) => Some(self.load(prefix)),
            (step, reply) => unreachable!("{reply:?} in {step:?}"),
        })
    }

    fn is_to_be_marked(&self, env: &Env<'_>, prefix: TopicPrefix, found: &Descriptor) -> bool {
        found.check_owner(env.cluster()).is_ok() && prefix.generation < self.below && !is_in_use(env, prefix)
    }

    fn mark(&mut self, env: &Env<'_>, prefix: TopicPrefix, mut descriptor: Descriptor) -> Descriptor {
        if let Some(own) = &self.last_grace {
            descriptor.settings.retain(|key, _| !GRACE_KEYS.contains(&&**key));
            descriptor.settings.extend(own.clone());
        }
        self.marking = Some((prefix, self.grace_ms(env, &descriptor)));
        self.marking_since.get_or_insert(env.now);
        Descriptor {
            deleted_ms: Some(env.time.stamp()),
            ..descriptor
        }
    }

    /// After the end of its tiering, a topic can still be given another.
    fn grace_ms(&self, env: &Env<'_>, descriptor: &Descriptor) -> u64 {
        let topic = env.metadata.topic(self.topic);
        let own = |key: &str| {
            let described = descriptor.settings.get(key).map(String::as_str);
            topic.and_then(|it| it.config.chosen(key)).or(described)
        };
        env.metadata.grace_ms(own)
    }

    /// The directories to empty now. Plans the next pass for the rest.
    fn doomed(
        &mut self,
        env: &Env<'_>,
        tuning: TierTuning,
        prefix: TopicPrefix,
        found: &Descriptor,
    ) -> Vec<String> {
        let earlier = self.kept.remove(&prefix.generation);
        if found.cluster != env.cluster().to_string() || is_in_use(env, prefix) {
            return Vec::new();
        }
        let Some(deleted_ms) = found.deleted_ms else {
            if env.metadata.topic(self.topic).is_none() {
                (self.stray, self.finds_stray) = (Some(found.name.clone()), true);
                self.review_in(env, tuning.settle_ms * u64::from(1 + self.stray_passes));
            }
            return Vec::new();
        };
        let earlier = earlier.filter(|it| it.deleted_ms == deleted_ms);
        let (seen_at, bytes) = earlier.map_or((env.now, 0), |it| (it.seen_at, it.bytes));
        let kept = Kept {
            name: found.name.clone(),
            deleted_ms,
            seen_at,
            bytes,
            unmeasured: found.partitions,
            measured: 0,
        };
        let age_ms = grace::age_ms(env, deleted_ms).max(grace::elapsed_ms(kept.seen_at, env.now));
        let grace_ms = self.grace_ms(env, found);
        match age_ms.checked_sub(grace_ms) {
            None if !Canary::DeletedTopicGoesAtOnce.is_on() => {
                self.kept.insert(prefix.generation, kept);
                self.review_in(env, (grace_ms - age_ms).min(tuning.purge_ms));
                Vec::new()
            }
            overdue_ms if overdue_ms < Some(tuning.mark_ms) => vec![prefix.partitions()],
            _ => vec![prefix.descriptors(), prefix.partitions()],
        }
    }

    fn review_in(&mut self, env: &Env<'_>, ms: u64) {
        let at = env.now.instant().after_ms(ms);
        self.review_at = Some(self.review_at.map_or(at, |it| it.min(at)));
    }

    /// Goes on with these directories, and then with the next generation.
    fn empty(&mut self, prefix: TopicPrefix, directories: Vec<String>) -> Option<Op> {
        let Some(directory) = directories.last().cloned() else {
            return self.next_generation();
        };
        self.step = Step::Emptying(prefix, directories);
        Some(Op::list(directory))
    }

    fn next_generation(&mut self) -> Option<Op> {
        let Some(generation) = self.generations.pop() else {
            self.stray_passes = if take(&mut self.finds_stray) {
                (self.stray_passes + 1).min(MAX_STRAY_PASSES)
            } else {
                0
            };
            if self.due.is_none() {
                self.backoff = Backoff::default();
            }
            return None;
        };
        Some(self.load(self.prefix(generation)))
    }

    fn load(&mut self, prefix: TopicPrefix) -> Op {
        let mut register = Box::new(Register::new(prefix.descriptors()));
        let op = register.load();
        self.step = Step::Marking(prefix, register);
        op
    }

    fn prefix(&self, generation: u32) -> TopicPrefix {
        TopicPrefix {
            topic: self.topic,
            generation,
        }
    }
}

/// A restore has brought the topic back, or a backup from before its deletion has.
fn is_in_use(env: &Env<'_>, prefix: TopicPrefix) -> bool {
    env.metadata
        .topic(prefix.topic)
        .is_some_and(|it| it.config.tier().is_enabled && it.state.tier.generation == prefix.generation)
}
