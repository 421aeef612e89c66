//! Tiered storage: leaders copy their committed records to a bucket, and serve them from there once the local copy is deleted.
//!
//! The store's log start is the local one. Each replica also records a [`RemoteSpan`], which says what the bucket must hold.
//! See `docs/internals/tiering.md`.

mod audit;
mod bucket;
mod cache;
pub mod claim;
mod comparison;
mod context;
mod describer;
mod follower;
mod gate;
mod grace;
mod history;
mod identity;
mod jobs;
mod load;
mod manifest;
#[cfg(any(test, feature = "sim"))]
pub mod memory;
mod orphans;
mod policy;
mod purge;
mod reader;
pub mod rebuild;
pub mod register;
mod remote_log;
mod report;
mod retention;
mod rollback;
mod tail;
#[cfg(test)]
mod tests;
mod upload;
mod wait;

use crate::settings::compaction::DeletionHold;
use ringfence_protocol::broker_report::TierUsage;
use std::collections::BTreeMap;
use std::sync::Arc;

use ringfence_engine::formats::remote_span::RemoteSpan;
use ringfence_engine::store::Store;

pub use self::bucket::{
    ClusterPrefix, LISTING_KEYS, Op, Prefix, Reply, TierError, TopicPrefix, parse_object,
};
pub(crate) use self::cache::Miss;
use self::cache::{Cache, Location};
use self::claim::Claimant;
use self::context::{Backoff, Context, Outputs};
pub(crate) use self::context::{Env, Io, Outcome, Output, Phase, Replicas};
use self::describer::Describer;
use self::follower::Follower;
use self::gate::Gates;
use self::history::History;
pub use self::history::{EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, LATEST_TIERED};
use self::identity::Identity;
pub use self::identity::Marks;
use self::jobs::{Job, Jobs, Purpose};
pub(crate) use self::wait::Reason;
use self::wait::Wait;

pub(crate) use self::grace::of_topic as grace_of;
pub use self::manifest::{Descriptor, Discarded, Entry, Index, Manifest, Name, Writer};
pub use self::policy::exceeds;
use self::purge::Purge;
use self::reader::{Caches, RemoteRead};
use self::remote_log::RemoteLog;
pub use self::report::{COPY, DISPLACED, INCARNATION, LOCATION, PLACE};
use self::rollback::Rollback;
use self::tail::ClosedTopics;
pub(crate) use self::tail::Tail;
use crate::limits::tuning::{Threshold, TierTuning};
use crate::metadata::stamp::Term;
use crate::metadata::topic::Topic;
use crate::metadata_cache::MetadataCache;
use crate::settings::tier::TierConfig;
use crate::{Canary, LeaderEpoch, MonoTime, Now, Offset, PartitionId, ShardId, TopicId};

const REVIEW_MS: u64 = 250;

#[derive(Debug)]
pub(crate) struct Tier {
    tuning: TierTuning,
    incarnation: Option<u64>,
    /// See [`Manifest::location`].
    location: u32,
    is_first_shard: bool,
    identity: Identity,
    rollback: Rollback,
    /// Creations and deletions that wait for [`Identity::permits_change`], with their tokens.
    changes: Vec<(Job, u64, Op)>,
    gates: Gates,
    followers: BTreeMap<PartitionId, Follower>,
    sweeper: Option<PartitionId>,
    /// The log that last began an operation. A review begins after it, so that all get their turn at a gate.
    last_served: PartitionId,
    logs: BTreeMap<PartitionId, RemoteLog>,
    describers: BTreeMap<TopicId, Describer>,
    purges: BTreeMap<TopicId, Purge>,
    closed: ClosedTopics,
    jobs: Jobs,
    caches: Caches,
    download_failures: Backoff,
    outputs: Outputs,
    /// As of each log's last turn.
    usage: BTreeMap<PartitionId, TierUsage>,
    review_at: MonoTime,
    /// When the bucket is next searched for deleted topics; never on other shards than the first.
    search_at: MonoTime,
    /// This is the shard that does so for the cluster, as of the last review.
    is_searcher: bool,
    wake_at: MonoTime,
}

impl Tier {
    pub(crate) fn new(
        config: &TierConfig,
        mut tuning: TierTuning,
        (shard, is_owner): (ShardId, bool),
        claimant: Arc<Claimant>,
    ) -> Tier {
        let (is_first_shard, has_bucket) = (shard.0 == 0, is_owner && config.url.is_some());
        let half = config.memory_bytes / 2;
        tuning.object_bytes = tuning.object_bytes.min(half as u64);
        let at_once_if = |condition: bool| if condition { MonoTime::ZERO } else { MonoTime::MAX };
        Tier {
            tuning,
            incarnation: None,
            location: config.location(),
            is_first_shard,
            rollback: Rollback::new(has_bucket, claimant.directory().is_new_copy),
            identity: Identity::new(is_first_shard, claimant),
            changes: Vec::new(),
            gates: Gates::new(tuning),
            followers: BTreeMap::new(),
            sweeper: None,
            last_served: PartitionId::default(),
            logs: BTreeMap::new(),
            describers: BTreeMap::new(),
            purges: BTreeMap::new(),
            closed: ClosedTopics::default(),
            jobs: Jobs::new(half / tuning.object_bytes as usize),
            caches: Caches {
                indexes: Cache::new(half / 8),
                chunks: Cache::new((half - half / 8).saturating_sub(orphans::SWEEP_BYTES)),
            },
            download_failures: Backoff::default(),
            outputs: Outputs::new(),
            usage: BTreeMap::new(),
            review_at: MonoTime::ZERO,
            search_at: at_once_if(is_first_shard && has_bucket),
            is_searcher: false,
            wake_at: at_once_if(has_bucket),
        }
    }

    /// When [`Self::poll`] is due.
    #[inline]
    pub(crate) fn wake_at(&self) -> MonoTime {
        self.wake_at
    }

    /// Takes the place of [`Self::poll`] on a shard that stops.
    pub(crate) fn abandon(&mut self) {
        for log in std::mem::take(&mut self.logs).into_values() {
            log.close(&mut self.outputs);
        }
        for topic in Vec::from_iter(self.rollback.open_topics()) {
            self.rollback.forget(topic, &mut self.outputs);
        }
        self.wake_at = MonoTime::MAX;
    }

    pub(crate) fn next_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn queue(&mut self, job: Job) {
        self.jobs.queue(job);
        self.wake_at = MonoTime::ZERO;
    }

    /// The shard has a replica of this topic, with this span if it is tiered.
    pub(crate) fn watch(&mut self, now: Now, topic: &Topic, span: Option<RemoteSpan>) {
        if self
            .rollback
            .watch(now, topic, span.is_some_and(|it| self.is_copied(it)))
        {
            self.queue(Job::Compare(topic.id));
        }
    }

    /// Whether the span was recorded in another data directory.
    pub(crate) fn is_copied(&self, span: RemoteSpan) -> bool {
        ![0, self.directory()].contains(&span.directory)
    }

    pub(crate) fn deletion_hold(&self, topic: &Topic) -> Option<DeletionHold> {
        self.rollback.deletion_hold(topic)
    }

    /// Follows the settings of a partition that this shard leads. Returns whether its epoch must wait for [`Output::Verified`].
    pub(crate) fn lead(
        &mut self,
        now: Now,
        topic: &Topic,
        id: PartitionId,
        epoch: LeaderEpoch,
        reason: Option<Reason>,
    ) -> bool {
        self.unfollow(id);
        let prefix = TopicPrefix {
            topic: topic.id,
            generation: topic.state.tier.generation,
        };
        match id.index {
            0 if topic.needs_tiering() => self.describe(prefix, topic.config.tier().is_enabled),
            0 => self.stop_describing(topic.id),
            _ => {}
        }
        if !topic.is_tiered() {
            self.close(id);
            return reason.is_some() && self.rollback.lead(now, (id, epoch), &mut self.outputs);
        }
        let term = (prefix.partition(id.index), epoch);
        if self.logs.get(&id).map(RemoteLog::term) != Some(term) {
            // A wait goes on when the metadata adopts the bucket's tiering.
            let earlier = self
                .wait(id)
                .filter(|it| it.term().1 == epoch)
                .and_then(|it| it.reason());
            self.rollback.resign(id, &mut self.outputs);
            self.close(id);
            let incarnation = *self.incarnation.get_or_insert(now.mono);
            let log = RemoteLog::new(now, term, incarnation, reason.max(earlier), self.tuning);
            self.logs.insert(id, log);
            self.queue(Job::Log(id));
        }
        self.wait(id).is_some_and(|it| it.reason().is_some())
    }

    fn wait(&mut self, id: PartitionId) -> Option<&mut Wait> {
        self.logs
            .get_mut(&id)
            .map(RemoteLog::wait)
            .or(self.rollback.wait(id))
    }

    /// Has a control command wait briefly for [`Output::Verified`]. Returns whether it does.
    pub(crate) fn hold(&mut self, id: PartitionId, command: u64) -> bool {
        self.wait(id).is_some_and(|it| it.hold(command))
    }

    /// See [`Env::directory`].
    pub(crate) fn directory(&self) -> u64 {
        self.identity.claimant().directory().fingerprint
    }

    /// A follower should drop its records below `start`. Returns how far it may at once.
    pub(crate) fn follow(&mut self, now: Now, id: PartitionId, generation: u32, start: Offset) -> Offset {
        let prefix = TopicPrefix {
            topic: id.topic,
            generation,
        }
        .partition(id.index);
        if self.followers.get(&id).map(Follower::prefix) != Some(prefix) {
            self.unfollow(id);
            self.queue(Job::Follow(id));
        }
        self.followers
            .entry(id)
            .or_insert_with(|| Follower::new(prefix))
            .want(now, start)
    }

    pub(crate) fn has_waited_in_vain(&self, now: Now, id: PartitionId) -> bool {
        self.followers
            .get(&id)
            .is_some_and(|it| it.has_waited_in_vain(now))
    }

    pub(crate) fn unfollow(&mut self, id: PartitionId) {
        if self.followers.remove(&id).is_some() {
            self.jobs.abandon(Job::Follow(id));
        }
    }

    fn describe(&mut self, prefix: TopicPrefix, is_enabled: bool) {
        if self.describers.get(&prefix.topic).map(Describer::generation) != Some(prefix.generation)
            || !is_enabled
        {
            self.stop_describing(prefix.topic);
            self.describers
                .extend(is_enabled.then(|| (prefix.topic, Describer::new(prefix))));
            if prefix.generation > 0 {
                self.purge(prefix.topic, prefix.generation, None, None);
            }
        }
        self.queue(Job::Describe(prefix.topic));
    }

    /// Its settings or its number of partitions have changed.
    pub(crate) fn on_topic_changed(&mut self, topic: &Topic) {
        if self.identity.on_topic(topic) {
            self.queue(Job::Identify);
            if !topic.config.tier().is_enabled {
                self.search_soon();
            }
        }
        self.closed.on_topic_changed(topic);
        if topic.closing.is_some() {
            (self.review_at, self.wake_at) = (MonoTime::ZERO, MonoTime::ZERO);
        }
        self.purges
            .entry(topic.id)
            .and_modify(|it| it.on_topic_changed(topic));
        self.describers
            .entry(topic.id)
            .and_modify(Describer::on_topic_changed);
    }

    pub(crate) fn on_term(&mut self, term: Term) {
        self.identity.on_term(term);
        self.wake_at = MonoTime::ZERO;
    }

    fn stop_describing(&mut self, topic: TopicId) {
        self.describers.remove(&topic);
        self.jobs.abandon(Job::Describe(topic));
    }

    pub(crate) fn resign(&mut self, id: PartitionId) {
        self.unfollow(id);
        self.close(id);
        self.rollback.resign(id, &mut self.outputs);
        if id.index == 0 {
            self.stop_describing(id.topic);
        }
    }

    pub(crate) fn forget_topic(&mut self, topic: TopicId) {
        if self.identity.forget_topic(topic) {
            self.search_soon();
        }
        self.closed.forget(topic);
        self.rollback.forget(topic, &mut self.outputs);
        self.jobs.abandon(Job::Compare(topic));
        let [first, last] = [0, u32::MAX].map(|index| PartitionId { topic, index });
        for id in self
            .logs
            .range(first..=last)
            .map(|(id, _)| *id)
            .chain([first])
            .collect::<Vec<_>>()
        {
            self.resign(id);
        }
    }

    /// A topic's objects are released. The searcher reports their size, although it may have had no replica of them.
    fn search_soon(&mut self) {
        if self.search_at != MonoTime::MAX {
            (self.search_at, self.wake_at) = (MonoTime::ZERO, MonoTime::ZERO);
        }
    }

    fn close(&mut self, id: PartitionId) {
        if let Some(log) = self.logs.remove(&id) {
            log.close(&mut self.outputs);
            self.jobs.abandon(Job::Log(id));
            self.usage.remove(&id);
            self.sweeper.take_if(|it| *it == id);
            self.wake_at = MonoTime::ZERO;
        }
    }

    /// Deletes a topic's generations below this one. `last` is the topic as it was when it was deleted.
    pub(crate) fn purge(&mut self, topic: TopicId, below: u32, last: Option<&Topic>, command: Option<u64>) {
        self.purges
            .entry(topic)
            .or_insert_with(|| Purge::new(topic))
            .extend(below, last, command);
        self.queue(Job::Purge(topic));
    }

    /// A client waits until the manifest has the log's new start.
    pub(crate) fn hurry(&mut self, now: Now, id: PartitionId) {
        if let Some(log) = self.logs.get_mut(&id) {
            log.hurry(now);
            self.queue(Job::Log(id));
        }
    }

    /// Has a leader upload its records below `end` at once, because a client wants to delete them.
    pub(crate) fn flush(
        &mut self,
        store: &Store,
        metadata: &MetadataCache,
        id: PartitionId,
        end: Offset,
    ) -> Tail {
        let Some(log) = self.logs.get_mut(&id) else {
            return Tail::Settled;
        };
        let tail = Tail::of(log, store, metadata, end);
        if tail != Tail::Settled {
            log.flush(end);
            self.queue(Job::Log(id));
        }
        tail
    }

    /// The start in the manifest; 0 while that is unknown, as on a shard that stops.
    pub(crate) fn stored_start(&self, id: PartitionId) -> Offset {
        Offset(self.manifest(id).map_or(0, |it| it.start))
    }

    /// Of a tiered partition that this shard leads.
    /// The end of the last object without which the history still has `limit` bytes.
    pub(crate) fn start_by_size(
        &self,
        id: PartitionId,
        limit: u64,
        local_bytes_from: impl Fn(Offset) -> u64,
    ) -> Option<Offset> {
        let manifest = self.manifest(id).ok()?;
        let end = manifest.end_position() + local_bytes_from(Offset(manifest.end()));
        let surplus = manifest
            .entries
            .iter()
            .take_while(|it| end - (it.position + it.bytes) >= limit);
        surplus.last().map(|it| Offset(it.next))
    }

    fn manifest(&self, id: PartitionId) -> Result<&Manifest, Miss> {
        self.logs.get(&id).ok_or(Miss::Failed)?.accepted()
    }

    fn span(&self, store: &Store, id: PartitionId, local_start: Offset) -> Result<RemoteSpan, Miss> {
        history::known_span(
            self.logs.get(&id),
            store.remote_span(id).ok_or(Miss::Failed)?,
            local_start,
        )
    }

    /// The first offset of a tiered partition that clients can read.
    pub(crate) fn start(&self, store: &Store, id: PartitionId, local_start: Offset) -> Result<Offset, Miss> {
        let recorded = store.remote_span(id).ok_or(Miss::Failed)?;
        let start = match self.manifest(id) {
            Ok(manifest) => manifest.with_start(recorded).start,
            Err(_) => self.span(store, id, local_start)?.start,
        };
        Ok(start.min(local_start))
    }

    pub(crate) fn epoch_at(&self, id: PartitionId, offset: Offset) -> Option<LeaderEpoch> {
        self.manifest(id).ok()?.epoch_at(offset.0)
    }

    pub(crate) fn epoch_end(&self, id: PartitionId, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        self.manifest(id).ok()?.epoch_end(epoch)
    }

    pub(crate) fn history(
        &mut self,
        now: Now,
        store: &Store,
        id: PartitionId,
        local_start: Offset,
    ) -> History<'_> {
        // It may want downloads.
        self.wake_at = MonoTime::ZERO;
        History {
            now,
            span: self.span(store, id, local_start),
            log: self.logs.get(&id),
            caches: &mut self.caches,
            local_start,
        }
    }

    pub(crate) fn read(
        &mut self,
        now: Now,
        id: PartitionId,
        offsets: std::ops::Range<Offset>,
        max_bytes: usize,
    ) -> Result<RemoteRead, Miss> {
        self.wake_at = MonoTime::ZERO;
        let log = self.logs.get(&id).ok_or(Miss::Failed)?;
        let read = log
            .reader(now, &mut self.caches)?
            .read(offsets.start, max_bytes, offsets.end)?;
        self.wake_starved();
        Ok(read)
    }

    /// An estimate of the size of these records in the bucket.
    pub(crate) fn bytes_between(&self, id: PartitionId, from: Offset, to: Offset) -> u64 {
        let entry = self
            .manifest(id)
            .ok()
            .and_then(|it| it.entries.iter().find(|it| from.0 < it.next));
        entry.map_or(0, |it| {
            it.bytes.div_ceil(it.next - it.first) * to.0.saturating_sub(from.0)
        })
    }

    fn wake_starved(&mut self) {
        let starved = self
            .caches
            .chunks
            .take_starved()
            .into_iter()
            .chain(self.caches.indexes.take_starved());
        self.outputs.extend(starved.map(Output::Wake));
    }

    pub(crate) fn poll(&mut self, env: Env<'_>) {
        if self.review_at <= env.now.instant() {
            self.review(&env);
        }
        let tuning = env.metadata.tuning();
        for _ in 0..tuning.limit(Threshold::TierJobs) {
            let Some(job) = self.jobs.next() else { break };
            self.run(env, job, None);
        }
        tuning.count_if(Threshold::TierJobs, self.jobs.has_next());
        self.submit_changes(env);
        // It takes no place among the jobs, which may all be waiting for it.
        self.run(env, Job::Identify, None);
        if let Some(op) = self.rollback.poll_listing(env.now) {
            self.submit(Purpose::FirstListing, op);
        }
        let indexes = self
            .caches
            .indexes
            .take_wanted()
            .into_iter()
            .map(|at| (Purpose::Index(at), at));
        for (purpose, at) in indexes.chain(
            self.caches
                .chunks
                .take_wanted()
                .into_iter()
                .map(|at| (Purpose::Chunk(at), at)),
        ) {
            self.submit(purpose, at.download());
        }
        let is_idle = self.is_idle();
        if is_idle {
            self.publish(&env);
        }
        self.wake_at = match self.jobs.has_next() {
            true => MonoTime::ZERO,
            false if is_idle => self
                .search_at
                .min(self.identity.wake_at(&env))
                .max(self.review_at),
            false => self.review_at,
        };
    }

    fn submit(&mut self, purpose: Purpose, op: Op) {
        self.outputs
            .push_back(Output::Io(self.jobs.begin(purpose), Io::Bucket(op)));
    }

    /// No object is created or deleted in a bucket that is not mounted, or that a copy of the cluster holds.
    fn submit_changes(&mut self, env: Env<'_>) {
        self.changes
            .retain(|(job, token, _)| self.jobs.is_running(*job, *token) || self.jobs.end(*token).is_some());
        if self.changes.is_empty() {
            return;
        }
        match self.identity.permits_change(env.now) {
            Ok(false) => {}
            Ok(true) => {
                let changes = self.changes.drain(..);
                self.outputs
                    .extend(changes.map(|(_, token, op)| Output::Io(token, Io::Bucket(op))));
            }
            Err(error) => {
                for (_, token, _) in std::mem::take(&mut self.changes) {
                    self.on_result(env, token, Err(error.clone()));
                }
            }
        }
    }

    fn is_idle(&self) -> bool {
        self.logs.is_empty()
            && self.followers.is_empty()
            && self.describers.is_empty()
            && self.purges.is_empty()
            && self.closed.is_empty()
            && self.rollback.is_idle()
    }

    fn review(&mut self, env: &Env<'_>) {
        let extra = env
            .metadata
            .tuning()
            .multiples(Threshold::LogsPerReview, self.logs.len() + self.followers.len());
        self.review_at = env.now.instant().after_ms(REVIEW_MS * (1 + extra));
        self.logs
            .values_mut()
            .for_each(|it| it.review_wait(env.now, &mut self.outputs));
        let is_displaced = self.identity.displacement().is_some();
        self.rollback
            .review(env, self.tuning, is_displaced, &mut self.outputs);
        self.outputs.extend(
            self.closed
                .review(env, &mut self.logs, &self.jobs, self.is_first_shard),
        );
        self.queue_dependents();
        let first_broker = env.metadata.brokers().keys().next();
        self.is_searcher =
            self.is_first_shard && first_broker.is_none_or(|it| *it == env.metadata.node().node);
        if self.search_at <= env.now.instant() {
            self.search_at = env.now.instant().after_ms(self.tuning.purge_ms);
            if self.is_searcher {
                self.submit(Purpose::Search, Op::Directories(String::new()));
            }
        }
        self.wake_starved();
        self.publish(env);
    }

    /// The jobs that may be waiting for the bucket's identity or at a gate.
    fn queue_dependents(&mut self) {
        let later = self.logs.keys().filter(|it| **it > self.last_served);
        let logs = later.chain(self.logs.keys()).copied().map(Job::Log);
        let describers = self.describers.keys().copied().map(Job::Describe);
        logs.chain(describers)
            .chain(self.followers.keys().copied().map(Job::Follow))
            .chain(self.rollback.open_topics().map(Job::Compare))
            .chain(self.purges.keys().copied().map(Job::Purge))
            .for_each(|job| self.jobs.queue(job));
    }

    /// Gives a job its result, or else lets it begin what is due.
    fn run(&mut self, env: Env<'_>, job: Job, result: Option<Result<Outcome, TierError>>) -> Option<()> {
        let io = match job {
            Job::Identify => Io::Bucket(self.run_identity(&env, result)?),
            Job::Purge(id) => Io::Bucket(self.run_purge(&env, id, result)?),
            Job::Compare(id) => Io::Bucket(self.run_comparison(&env, id, result)?),
            _ => self.run_in_context(env, job, result)?,
        };
        let is_upload =
            matches!(job, Job::Log(id) if self.logs.get(&id).is_some_and(RemoteLog::is_uploading));
        let token = self.jobs.begin(Purpose::Job { job, is_upload });
        match io {
            Io::Bucket(op) if op.is_change() && job != Job::Identify => self.changes.push((job, token, op)),
            io => self.outputs.push_back(Output::Io(token, io)),
        }
        Some(())
    }

    fn run_identity(&mut self, env: &Env<'_>, result: Option<Result<Outcome, TierError>>) -> Option<Op> {
        match result {
            Some(result) => {
                self.queue_dependents();
                self.identity
                    .on_result(env, self.tuning, result.map(Outcome::into_reply))
            }
            None if self.is_idle() && self.identity.wake_at(env) == MonoTime::MAX => None,
            None => self.identity.poll(env, self.tuning),
        }
    }

    fn run_comparison(
        &mut self,
        env: &Env<'_>,
        id: TopicId,
        result: Option<Result<Outcome, TierError>>,
    ) -> Option<Op> {
        let (loads, outputs) = (&mut self.gates.loads, &mut self.outputs);
        match result.map(|it| it.map(Outcome::into_reply)) {
            Some(result) => self.rollback.on_result(env, id, result, loads, outputs),
            None => self.rollback.poll(env, id, (&mut self.identity, loads), outputs),
        }
    }

    fn run_purge(
        &mut self,
        env: &Env<'_>,
        id: TopicId,
        result: Option<Result<Outcome, TierError>>,
    ) -> Option<Op> {
        let purge = self.purges.get_mut(&id)?;
        let op = match result {
            Some(result) => purge.on_result(env, self.tuning, result.map(Outcome::into_reply)),
            None => purge.poll(env, &mut self.identity, self.is_searcher),
        };
        self.outputs
            .extend(purge.take_commands().into_iter().map(Output::Applied));
        if op.is_none() && purge.is_finished() {
            self.purges.remove(&id);
        }
        op
    }

    fn run_in_context(
        &mut self,
        env: Env<'_>,
        job: Job,
        result: Option<Result<Outcome, TierError>>,
    ) -> Option<Io> {
        let cx = &mut Context {
            env,
            tuning: self.tuning,
            caches: &mut self.caches,
            gates: &mut self.gates,
            identity: &mut self.identity,
            rollback: &mut self.rollback,
            location: self.location,
            outputs: &mut self.outputs,
            partitions: self.logs.len() + self.followers.len(),
            may_upload: self.jobs.may_upload(),
            may_sweep: self.sweeper.is_none(),
        };
        match (job, result) {
            (Job::Follow(id), None) => self.followers.get_mut(&id)?.poll(cx),
            (Job::Follow(id), Some(result)) => self.followers.get_mut(&id)?.on_result(cx, result),
            (Job::Describe(id), None) => self.describers.get_mut(&id)?.poll(cx).map(Io::Bucket),
            (Job::Describe(id), Some(result)) => self
                .describers
                .get_mut(&id)?
                .on_result(cx, result.map(Outcome::into_reply))
                .map(Io::Bucket),
            (Job::Log(id), result) => {
                let log = self.logs.get_mut(&id)?;
                let io = match result {
                    Some(result) => log.on_result(cx, result),
                    None => log.poll(cx),
                };
                if log.take_awaits_room() {
                    self.jobs.await_room(job);
                }
                self.sweeper = self
                    .sweeper
                    .filter(|it| *it != id)
                    .or(log.is_sweeping().then_some(id));
                self.usage
                    .extend(report::measure(&env, id, log).map(|usage| (id, usage)));
                io.inspect(|_| self.last_served = id)
            }
            (Job::Identify | Job::Compare(_) | Job::Purge(_), _) => unreachable!("{job:?} has no context"),
        }
    }

    pub(crate) fn on_result(&mut self, env: Env<'_>, token: u64, result: Result<Outcome, TierError>) {
        self.wake_at = MonoTime::ZERO;
        match self.jobs.end(token) {
            Some(Purpose::Job { job, .. }) => {
                self.run(env, job, Some(result))
                    .unwrap_or_else(|| self.jobs.queue(job));
            }
            Some(Purpose::Index(at)) => {
                let index = self
                    .check_download(&env, at, result)
                    .and_then(|bytes| serde_json::from_slice(&bytes).ok());
                self.caches
                    .indexes
                    .on_downloaded(env.now, at, index.map(Arc::new));
                self.jobs.queue(Job::Log(at.prefix.id()));
            }
            Some(Purpose::Chunk(at)) => {
                let bytes = self.check_download(&env, at, result);
                self.caches.chunks.on_downloaded(env.now, at, bytes);
                self.jobs.queue(Job::Log(at.prefix.id()));
            }
            Some(Purpose::FirstListing) => {
                self.rollback.on_listed(&env, result.map(Outcome::into_reply));
                self.review_at = MonoTime::ZERO;
            }
            Some(Purpose::Search) => self.on_searched(&env, result),
            None => {}
        }
    }

    fn on_searched(&mut self, env: &Env<'_>, result: Result<Outcome, TierError>) {
        match result.map(|it| it.into_reply().into_names()) {
            Ok(names) => {
                for id in names.iter().filter_map(|it| TopicId::parse(it)) {
                    match env.metadata.topic(id).map(|it| it.state.tier.generation) {
                        Some(0) => {}
                        generation => self.purge(id, generation.unwrap_or(0), None, None),
                    }
                }
            }
            Err(error) => {
                env.stats.remote_errors.add(1);
                tracing::warn!("tiered storage cannot list the bucket: {error}");
                self.search_at = self
                    .search_at
                    .min(env.now.instant().after_ms(20 * self.tuning.settle_ms));
            }
        }
    }

    fn check_download(
        &mut self,
        env: &Env<'_>,
        at: Location,
        result: Result<Outcome, TierError>,
    ) -> Option<ringfence_engine::io::buf::BufSlice> {
        self.outputs.push_back(Output::Wake(at.prefix.id()));
        let error = match result.map(Outcome::into_reply) {
            Ok(Reply::Bytes(bytes, crc)) if crc == at.crc || Canary::DownloadIsNotChecked.is_on() => {
                env.stats.remote_downloaded_bytes.add(bytes.len() as u64);
                if self.download_failures.is_over(env.now) {
                    self.download_failures = Backoff::default();
                }
                return Some(bytes);
            }
            Ok(_) => TierError::Corrupt(at.key()),
            Err(error) => error,
        };
        if let (TierError::Missing(_), Some(log)) = (&error, self.logs.get_mut(&at.prefix.id())) {
            log.on_missing_object(env.now, self.tuning);
        }
        self.download_failures
            .on_failure(env, Some(at.prefix.id().topic), "read", &error);
        None
    }
}
