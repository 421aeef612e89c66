//! Tiered storage: leaders copy their committed records to a bucket, and serve them from there once the local copy is deleted.
//!
//! The store's log start is the local one. Each replica also records a [`RemoteSpan`], which says what the bucket must hold.
//! See `docs/internals/tiering.md`.

mod bucket;
mod cache;
mod comparison;
mod context;
mod describer;
mod follower;
mod gate;
mod history;
mod identity;
mod jobs;
mod load;
mod manifest;
#[cfg(any(test, feature = "sim"))]
pub(crate) mod memory;
#[cfg(test)]
mod model;
mod orphans;
mod policy;
mod purge;
mod reader;
pub(crate) mod rebuild;
pub(crate) mod register;
mod remote_log;
mod retention;
mod upload;
mod usage;
mod wait;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use ringfence_engine::store::Store;
use ringfence_engine::tiering::RemoteSpan;
use ringfence_engine::types::{LeaderEpoch, Now, Offset, PartitionId, TopicId};

pub(crate) use self::bucket::{ClusterPrefix, LISTING_KEYS, Op, Prefix, Reply, TierError, TopicPrefix};
pub(crate) use self::cache::Miss;
use self::cache::{Cache, Location};
use self::context::{Backoff, Context, Outputs};
pub(crate) use self::context::{Env, Io, Outcome, Output, Phase, Replicas};
use self::describer::Describer;
use self::follower::Follower;
use self::gate::Gates;
use self::history::History;
pub(crate) use self::history::{EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, LATEST_TIERED};
use self::identity::Identity;
pub(crate) use self::identity::Marks;
use self::jobs::{Job, Jobs, Purpose};
pub(crate) use self::wait::Doubt;

#[cfg(feature = "sim")]
pub(crate) use self::manifest::Index;
pub(crate) use self::manifest::{Descriptor, Entry, Manifest, Writer};
use self::purge::Purge;
use self::reader::{Caches, RemoteRead};
use self::remote_log::RemoteLog;
pub(crate) use self::usage::Usage;
use crate::canary::Mutant;
use crate::core::health::Impact;
use crate::core::metadata::topic::Topic;
use crate::core::tuning::{Threshold, TierTuning};
use crate::protocol::native::MetricValue;
use crate::settings::tier::TierConfig;

const REVIEW_MS: u64 = 250;

#[derive(Debug)]
pub(crate) struct Tier {
    tuning: TierTuning,
    incarnation: Option<u64>,
    /// See [`Env::directory`].
    directory: u64,
    identity: Identity,
    gates: Gates,
    followers: BTreeMap<PartitionId, Follower>,
    sweeper: Option<PartitionId>,
    /// The log that last began an operation. A review begins after it, so that all get their turn at a gate.
    last_served: PartitionId,
    logs: BTreeMap<PartitionId, RemoteLog>,
    describers: BTreeMap<TopicId, Describer>,
    purges: BTreeMap<TopicId, Purge>,
    jobs: Jobs,
    caches: Caches,
    download_failures: Backoff,
    outputs: Outputs,
    /// As of each log's last turn.
    usage: BTreeMap<PartitionId, Usage>,
    review_at: u64,
    /// When the bucket is next searched for deleted topics; never on other shards than the first.
    survey_at: u64,
    wake_at: u64,
}

impl Tier {
    pub(crate) fn new(
        config: &TierConfig,
        mut tuning: TierTuning,
        is_first_shard: bool,
        directory: u64,
    ) -> Tier {
        let half = config.memory_bytes / 2;
        tuning.object_bytes = tuning.object_bytes.min(half as u64);
        let survey_at = if is_first_shard && config.url.is_some() {
            0
        } else {
            u64::MAX
        };
        Tier {
            tuning,
            incarnation: None,
            directory,
            identity: Identity::new(is_first_shard),
            gates: Gates::new(tuning),
            followers: BTreeMap::new(),
            sweeper: None,
            last_served: PartitionId::default(),
            logs: BTreeMap::new(),
            describers: BTreeMap::new(),
            purges: BTreeMap::new(),
            jobs: Jobs::new(half / tuning.object_bytes as usize),
            caches: Caches {
                indexes: Cache::new(half / 8),
                chunks: Cache::new((half - half / 8).saturating_sub(orphans::SWEEP_BYTES)),
            },
            download_failures: Backoff::default(),
            outputs: Outputs::new(),
            usage: BTreeMap::new(),
            review_at: 0,
            survey_at,
            wake_at: survey_at,
        }
    }

    /// When [`Self::poll`] is due.
    #[inline]
    pub(crate) fn wake_at(&self) -> u64 {
        self.wake_at
    }

    /// Takes the place of [`Self::poll`] on a shard that stops.
    pub(crate) fn abandon(&mut self) {
        for log in std::mem::take(&mut self.logs).into_values() {
            log.close(&mut self.outputs);
        }
        self.wake_at = u64::MAX;
    }

    pub(crate) fn next_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn queue(&mut self, job: Job) {
        self.jobs.queue(job);
        self.wake_at = 0;
    }

    /// Follows the settings of a partition that this shard leads. Returns whether its epoch must wait for [`Output::Verified`].
    pub(crate) fn lead(
        &mut self,
        now: Now,
        topic: &Topic,
        id: PartitionId,
        epoch: LeaderEpoch,
        doubt: Option<Doubt>,
    ) -> bool {
        self.unfollow(id);
        if !topic.config.needs_tiering() {
            self.resign(id);
            return false;
        }
        let prefix = TopicPrefix {
            topic: topic.id,
            generation: topic.config.tier_state().generation,
        };
        if id.index == 0 {
            self.describe(prefix, topic.config.tier().is_enabled);
        }
        let term = topic
            .config
            .is_tiered()
            .then_some((prefix.partition(id.index), epoch));
        if self.logs.get(&id).map(RemoteLog::term) != term {
            self.close(id);
            if let Some(term) = term {
                let incarnation = *self.incarnation.get_or_insert(now.mono);
                self.logs
                    .insert(id, RemoteLog::new(now, term, incarnation, doubt, self.tuning));
                self.queue(Job::Log(id));
            }
        }
        self.logs
            .get_mut(&id)
            .is_some_and(|it| it.wait().doubt().is_some())
    }

    /// Has a control command wait briefly for [`Output::Verified`]. Returns whether it does.
    pub(crate) fn hold(&mut self, id: PartitionId, command: u64) -> bool {
        self.logs.get_mut(&id).is_some_and(|it| it.wait().hold(command))
    }

    pub(crate) fn directory(&self) -> u64 {
        self.directory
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
                self.purge(prefix.topic, prefix.generation, None);
            }
        }
        self.queue(Job::Describe(prefix.topic));
    }

    /// Its settings or its number of partitions have changed.
    pub(crate) fn on_topic_changed(&mut self, topic: &Topic) {
        if self.identity.on_topic(topic) {
            self.queue(Job::Identify);
        }
        self.describers
            .entry(topic.id)
            .and_modify(Describer::on_topic_changed);
    }

    fn stop_describing(&mut self, topic: TopicId) {
        self.describers.remove(&topic);
        self.jobs.abandon(Job::Describe(topic));
    }

    pub(crate) fn resign(&mut self, id: PartitionId) {
        self.unfollow(id);
        self.close(id);
        if id.index == 0 {
            self.stop_describing(id.topic);
        }
    }

    pub(crate) fn forget_topic(&mut self, topic: TopicId) {
        self.identity.forget_topic(topic);
        let [first, last] = [0, u32::MAX].map(|index| PartitionId { topic, index });
        for id in Vec::from_iter(self.logs.range(first..=last).map(|(id, _)| *id).chain([first])) {
            self.resign(id);
        }
    }

    fn close(&mut self, id: PartitionId) {
        if let Some(log) = self.logs.remove(&id) {
            log.close(&mut self.outputs);
            self.jobs.abandon(Job::Log(id));
            self.usage.remove(&id);
            self.sweeper.take_if(|it| *it == id);
            self.wake_at = 0;
        }
    }

    /// Deletes a topic's generations below this one.
    pub(crate) fn purge(&mut self, topic: TopicId, below: u32, command: Option<u64>) {
        self.purges
            .entry(topic)
            .or_insert_with(|| Purge::new(topic))
            .extend(below, command);
        self.queue(Job::Purge(topic));
    }

    /// A client waits until the manifest has the log's new start.
    pub(crate) fn hurry(&mut self, now: Now, id: PartitionId) {
        if let Some(log) = self.logs.get_mut(&id) {
            log.hurry(now);
            self.queue(Job::Log(id));
        }
    }

    /// The start in the manifest, if this shard keeps one for the partition.
    pub(crate) fn stored_start(&self, id: PartitionId) -> Option<Offset> {
        Some(Offset(self.logs.get(&id)?.accepted().map_or(0, |it| it.start)))
    }

    /// Of a tiered partition that this shard leads.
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
            Ok(manifest) => recorded.start.max(Offset(manifest.start)),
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
        self.wake_at = 0;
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
        self.wake_at = 0;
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
        if self.review_at <= env.now.mono {
            self.review(&env);
        }
        let tuning = env.metadata.tuning();
        for _ in 0..tuning.limit(Threshold::TierJobs) {
            let Some(job) = self.jobs.next() else { break };
            self.run(env, job, None);
        }
        tuning.count_if(Threshold::TierJobs, self.jobs.has_next());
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
            self.outputs
                .push_back(Output::Io(self.jobs.begin(purpose), Io::Bucket(at.download())));
        }
        let is_idle = self.is_idle();
        if is_idle {
            self.publish(&env);
        }
        self.wake_at = match self.jobs.has_next() {
            true => 0,
            false if is_idle => self
                .survey_at
                .min(self.identity.wake_at(&env))
                .max(self.review_at),
            false => self.review_at,
        };
    }

    fn is_idle(&self) -> bool {
        self.logs.is_empty()
            && self.followers.is_empty()
            && self.describers.is_empty()
            && self.purges.is_empty()
    }

    fn review(&mut self, env: &Env<'_>) {
        let extra = env
            .metadata
            .tuning()
            .multiples(Threshold::LogsPerReview, self.logs.len() + self.followers.len());
        self.review_at = env.now.after_ms(REVIEW_MS * (1 + extra));
        self.logs
            .values_mut()
            .for_each(|it| it.review_wait(env.now, &mut self.outputs));
        self.jobs.queue(Job::Identify);
        self.queue_dependents();
        self.purges.keys().for_each(|id| self.jobs.queue(Job::Purge(*id)));
        if self.survey_at <= env.now.mono {
            self.survey_at = env.now.after_ms(self.tuning.purge_ms);
            if env
                .metadata
                .brokers()
                .keys()
                .next()
                .is_none_or(|first| *first == env.metadata.node().node.0)
            {
                self.outputs.push_back(Output::Io(
                    self.jobs.begin(Purpose::Survey),
                    Io::Bucket(Op::Directories(String::new())),
                ));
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
            .for_each(|job| self.jobs.queue(job));
    }

    /// Gives a job its result, or else lets it begin what is due.
    fn run(&mut self, env: Env<'_>, job: Job, result: Option<Result<Outcome, TierError>>) -> Option<()> {
        let io = match job {
            Job::Identify => Io::Bucket(self.run_identity(&env, result)?),
            Job::Purge(id) => Io::Bucket(self.run_purge(&env, id, result)?),
            _ => self.run_in_context(env, job, result)?,
        };
        let is_upload =
            matches!(job, Job::Log(id) if self.logs.get(&id).is_some_and(RemoteLog::is_uploading));
        self.outputs
            .push_back(Output::Io(self.jobs.begin(Purpose::Job { job, is_upload }), io));
        Some(())
    }

    fn run_identity(&mut self, env: &Env<'_>, result: Option<Result<Outcome, TierError>>) -> Option<Op> {
        match result {
            Some(result) => {
                self.queue_dependents();
                self.identity.on_result(env, result.map(Outcome::into_reply))
            }
            None if self.is_idle() && self.identity.wake_at(env) == u64::MAX => None,
            None => self.identity.poll(env, self.tuning),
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
            None => purge.poll(env),
        };
        if let Some(commands) = purge.finished() {
            self.outputs.extend(commands.iter().copied().map(Output::Applied));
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
                self.usage.extend(measure(&env, id, log).map(|usage| (id, usage)));
                io.inspect(|_| self.last_served = id)
            }
            (Job::Identify | Job::Purge(_), _) => unreachable!("{job:?} has no context"),
        }
    }

    pub(crate) fn on_result(&mut self, env: Env<'_>, token: u64, result: Result<Outcome, TierError>) {
        self.wake_at = 0;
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
            Some(Purpose::Survey) => self.on_surveyed(&env, result),
            None => {}
        }
    }

    fn on_surveyed(&mut self, env: &Env<'_>, result: Result<Outcome, TierError>) {
        match result.map(Outcome::into_reply) {
            Ok(Reply::Names(names)) => {
                for id in names.iter().filter_map(|it| TopicId::parse(it)) {
                    match env.metadata.topic(id).map(|it| it.config.tier_state().generation) {
                        Some(0) => {}
                        generation => self.purge(id, generation.unwrap_or(0), None),
                    }
                }
            }
            Ok(reply) => unreachable!("{reply:?} to a listing"),
            Err(error) => {
                env.stats.remote_errors.add(1);
                tracing::warn!("tiered storage cannot list the bucket: {error}");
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
            Ok(Reply::Bytes(bytes, crc)) if crc == at.crc || Mutant::DownloadIsNotChecked.is_on() => {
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

    fn by_topic(&self) -> BTreeMap<TopicId, Usage> {
        let mut topics = BTreeMap::<TopicId, Usage>::new();
        self.usage
            .iter()
            .for_each(|(id, usage)| topics.entry(id.topic).or_default().add(*usage));
        for (id, describer) in &self.describers {
            topics.entry(*id).or_insert(Usage {
                failing_partitions: describer.backoff().has_failed().into(),
                ..Usage::default()
            });
        }
        topics
    }

    /// What fails at present, with the next step, for the broker's list of problems.
    pub(crate) fn problem(&self, now: Now) -> Option<(Impact, String)> {
        // Only clients repeat a read, so its failure counts for half a minute.
        let earlier = Now {
            mono: now.mono.saturating_sub(30_000_000_000),
            ..now
        };
        let logs = self.logs.values().map(RemoteLog::backoffs);
        let uploads = logs
            .clone()
            .map(|[it, _]| it)
            .chain(self.describers.values().map(Describer::backoff));
        let deletions = logs
            .map(|[_, it]| it)
            .chain(self.purges.values().map(Purge::backoff));
        let all = uploads
            .map(|it| ("uploads to the bucket fail, so records stay on the disks", it))
            .chain([("the bucket cannot be used", self.identity.backoff())])
            .chain(
                self.followers
                    .values()
                    .map(|it| ("uploaded records stay on this broker's disks", it.backoff())),
            )
            .chain(
                Some(("records in the bucket cannot be read", &self.download_failures))
                    .filter(|(_, it)| !it.is_over(earlier)),
            )
            .chain(deletions.map(|it| ("deleted records stay in the bucket", it)));
        let (what, error) = all
            .filter_map(|(what, it)| Some((what, it.error()?)))
            .min_by_key(|(_, it)| Reverse(it.impact()))?;
        Some((error.impact(), format!("{what}: {error}")))
    }

    pub(crate) fn figures(&self) -> impl Iterator<Item = MetricValue> {
        self.by_topic()
            .into_iter()
            .flat_map(|(id, usage)| usage.figures(id))
    }

    fn publish(&self, env: &Env<'_>) {
        let (mut all, stats) = (Usage::default(), env.stats);
        self.by_topic().into_values().for_each(|usage| all.add(usage));
        stats.remote_bytes.set(all.remote_bytes);
        stats.remote_local_bytes.set(all.local_bytes);
        stats.remote_upload_lag_bytes.set(all.upload_lag_bytes);
        stats.remote_failing_partitions.set(all.failing_partitions);
        let cached = self.caches.indexes.bytes()
            + self.caches.chunks.bytes()
            + self.sweeper.map_or(0, |_| orphans::SWEEP_BYTES);
        stats
            .remote_memory_bytes
            .set(cached as u64 + self.jobs.uploads() as u64 * self.tuning.object_bytes);
    }
}

fn measure(env: &Env<'_>, id: PartitionId, log: &RemoteLog) -> Option<Usage> {
    let (view, span) = (env.store.view(id)?, env.store.remote_span(id)?);
    let uploaded = span.end.max(view.log_start);
    Some(Usage {
        local_bytes: env.store.bytes_between(id, view.log_start, view.log_end),
        remote_bytes: span.bytes,
        upload_lag_bytes: env.store.bytes_between(id, uploaded, view.high_watermark),
        failing_partitions: log.has_failed().into(),
    })
}
