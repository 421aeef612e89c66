//! Tiered storage: leaders copy their committed records to a bucket, and serve them from there once the local copy is deleted.
//!
//! The store's log start remains the local one, so replication knows nothing of the bucket. See `docs/internals/tiering.md`.

mod bucket;
mod cache;
mod context;
mod describer;
mod jobs;
mod manifest;
#[cfg(any(test, feature = "sim"))]
pub(crate) mod memory;
#[cfg(test)]
mod model;
mod orphans;
mod policy;
mod purge;
mod reader;
pub(crate) mod register;
mod remote_log;
mod upload;
mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfence_engine::types::{LeaderEpoch, Now, Offset, PartitionId, TopicId};

pub(crate) use self::bucket::{LISTING_KEYS, Op, Prefix, Reply, TierError, TopicPrefix};
pub(crate) use self::cache::Miss;
use self::cache::{Cache, Location};
use self::context::{Backoff, Outputs};
pub(crate) use self::context::{Deletion, Env, Io, Outcome, Output, Phase};
use self::describer::Describer;
use self::jobs::{Job, Jobs, Purpose};

pub(crate) use self::manifest::{Descriptor, Entry, Index, Manifest};
use self::purge::Purge;
use self::reader::{Caches, Reader, RemoteRead};
use self::remote_log::{Context, RemoteLog};
pub(crate) use self::usage::Usage;
use crate::canary::Mutant;
use crate::core::metadata::topic::Topic;
use crate::core::tuning::{Threshold, TierTuning};
use crate::protocol::native::{MetricValue, TIMESTAMP_EARLIEST, TIMESTAMP_LATEST, TIMESTAMP_NEWEST};
use crate::settings::tier::TierConfig;

/// Kafka's special timestamps in ListOffsets.
pub(crate) const EARLIEST_LOCAL: i64 = -4;
pub(crate) const LATEST_TIERED: i64 = -5;
pub(crate) const EARLIEST_PENDING_UPLOAD: i64 = -6;

const REVIEW_MS: u64 = 250;

#[derive(Debug)]
pub(crate) struct Tier {
    tuning: TierTuning,
    incarnation: Option<u64>,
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
    pub(crate) fn new(config: &TierConfig, mut tuning: TierTuning, is_first_shard: bool) -> Tier {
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
            logs: BTreeMap::new(),
            describers: BTreeMap::new(),
            purges: BTreeMap::new(),
            jobs: Jobs::new(half / tuning.object_bytes as usize),
            caches: Caches {
                indexes: Cache::new(half / 8),
                chunks: Cache::new(half - half / 8),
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
        may_lack_records: bool,
    ) -> bool {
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
            if let Some((prefix, epoch)) = term {
                let incarnation = *self.incarnation.get_or_insert(now.mono);
                self.logs
                    .insert(id, RemoteLog::new(prefix, epoch, incarnation, may_lack_records));
                self.queue(Job::Log(id));
            }
        }
        self.logs.get(&id).is_some_and(RemoteLog::is_unverified)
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
    pub(crate) fn on_topic_changed(&mut self, topic: TopicId) {
        self.describers
            .entry(topic)
            .and_modify(Describer::on_topic_changed);
    }

    fn stop_describing(&mut self, topic: TopicId) {
        self.describers.remove(&topic);
        self.jobs.abandon(Job::Describe(topic));
    }

    pub(crate) fn resign(&mut self, id: PartitionId) {
        self.close(id);
        if id.index == 0 {
            self.stop_describing(id.topic);
        }
    }

    pub(crate) fn forget_topic(&mut self, topic: TopicId) {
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

    /// Returns false if the partition is not tiered. Otherwise [`Output::Deleted`] follows, unless the deadline passes.
    pub(crate) fn delete(&mut self, now: Now, id: PartitionId, deletion: Deletion) -> bool {
        let Some(log) = self
            .logs
            .get_mut(&id)
            .filter(|_| !Mutant::DeletionSkipsBucket.is_on())
        else {
            return false;
        };
        log.delete(now, deletion);
        self.queue(Job::Log(id));
        true
    }

    /// Of a tiered partition that this shard leads.
    pub(crate) fn manifest(&self, id: PartitionId) -> Result<&Manifest, Miss> {
        self.logs.get(&id).ok_or(Miss::Failed)?.manifest()
    }

    /// The first offset of a tiered partition that clients can read.
    pub(crate) fn start(&self, id: PartitionId, local_start: Offset) -> Result<Offset, Miss> {
        match local_start {
            Offset(0) => Ok(local_start),
            _ => self.manifest(id).map(|it| {
                if it.entries.is_empty() {
                    local_start
                } else {
                    local_start.min(Offset(it.start))
                }
            }),
        }
    }

    pub(crate) fn epoch_at(&self, id: PartitionId, offset: Offset) -> Option<LeaderEpoch> {
        self.manifest(id).ok()?.epoch_at(offset.0)
    }

    pub(crate) fn epoch_end(&self, id: PartitionId, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        self.manifest(id).ok()?.epoch_end(epoch)
    }

    fn reader(&mut self, now: Now, id: PartitionId) -> Result<Reader<'_>, Miss> {
        // It may want downloads.
        self.wake_at = 0;
        self.logs
            .get(&id)
            .ok_or(Miss::Failed)?
            .reader(now, &mut self.caches)
    }

    pub(crate) fn read(
        &mut self,
        now: Now,
        id: PartitionId,
        offsets: std::ops::Range<Offset>,
        max_bytes: usize,
    ) -> Result<RemoteRead, Miss> {
        let read = self
            .reader(now, id)?
            .read(offsets.start, max_bytes, offsets.end)?;
        self.wake_starved();
        Ok(read)
    }

    /// The offset and timestamp for ListOffsets, or `None` if the local log decides.
    pub(crate) fn look_up(
        &mut self,
        now: Now,
        id: PartitionId,
        timestamp: i64,
        local_start: Offset,
    ) -> Result<Option<(Offset, i64)>, Miss> {
        let offset = match timestamp {
            TIMESTAMP_LATEST | EARLIEST_LOCAL => None,
            LATEST_TIERED => self.manifest(id)?.entries.last().map(|it| Offset(it.next - 1)),
            EARLIEST_PENDING_UPLOAD => self.manifest(id)?.entries.last().map(|it| Offset(it.next)),
            TIMESTAMP_EARLIEST => Some(self.start(id, local_start)?),
            _ if self.start(id, local_start)? == local_start || timestamp == TIMESTAMP_NEWEST => None,
            _ => return self.reader(now, id)?.find_time(timestamp, local_start),
        };
        Ok(offset.map(|offset| (offset, -1)))
    }

    /// The largest timestamp in the objects that begin below the local start.
    pub(crate) fn max_timestamp(&self, id: PartitionId, local_start: Offset) -> Option<i64> {
        let entries = self
            .manifest(id)
            .ok()?
            .entries
            .iter()
            .filter(|it| it.first < local_start.0);
        entries.map(|it| it.max_timestamp).max().filter(|it| *it >= 0)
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
        let is_idle = self.logs.is_empty() && self.describers.is_empty() && self.purges.is_empty();
        if is_idle {
            self.publish(&env);
        }
        self.wake_at = match self.jobs.has_next() {
            true => 0,
            false if is_idle => self.survey_at.max(self.review_at),
            false => self.review_at,
        };
    }

    fn review(&mut self, env: &Env<'_>) {
        let extra = env
            .metadata
            .tuning()
            .multiples(Threshold::LogsPerReview, self.logs.len());
        self.review_at = env.now.after_ms(REVIEW_MS * (1 + extra));
        self.logs.keys().for_each(|id| self.jobs.queue(Job::Log(*id)));
        self.describers
            .keys()
            .for_each(|id| self.jobs.queue(Job::Describe(*id)));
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

    /// Gives a job its result, or else lets it begin what is due.
    fn run(&mut self, env: Env<'_>, job: Job, result: Option<Result<Outcome, TierError>>) -> Option<()> {
        let (io, is_upload) = match job {
            Job::Log(id) => self.run_log(env, id, result)?,
            Job::Describe(id) => {
                let describer = self.describers.get_mut(&id)?;
                let op = match result {
                    Some(result) => {
                        describer.on_result(&env, result.map(Outcome::into_reply), &mut self.outputs)
                    }
                    None => describer.poll(&env, self.tuning),
                };
                (Io::Bucket(op?), false)
            }
            Job::Purge(id) => {
                let purge = self.purges.get_mut(&id)?;
                let op = match result {
                    Some(result) => purge.on_result(&env, self.tuning, result.map(Outcome::into_reply)),
                    None => purge.poll(&env),
                };
                if let Some(commands) = purge.finished() {
                    self.outputs.extend(commands.iter().map(|it| Output::Purged(*it)));
                    self.purges.remove(&id);
                }
                (Io::Bucket(op?), false)
            }
        };
        self.outputs
            .push_back(Output::Io(self.jobs.begin(Purpose::Job { job, is_upload }), io));
        Some(())
    }

    fn run_log(
        &mut self,
        env: Env<'_>,
        id: PartitionId,
        result: Option<Result<Outcome, TierError>>,
    ) -> Option<(Io, bool)> {
        let log = self.logs.get_mut(&id)?;
        let mut cx = Context {
            env,
            tuning: self.tuning,
            caches: &mut self.caches,
            outputs: &mut self.outputs,
            may_upload: self.jobs.may_upload(),
        };
        let io = match result {
            Some(result) => log.on_result(&mut cx, result),
            None => log.poll(&mut cx),
        };
        if log.take_awaits_room() {
            self.jobs.await_room(Job::Log(id));
        }
        self.usage.extend(measure(&env, id, log).map(|usage| (id, usage)));
        Some((io?, log.is_uploading()))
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
        self.download_failures
            .on_failure(env, at.prefix.id().topic, "read", &error);
        None
    }

    fn by_topic(&self) -> BTreeMap<TopicId, Usage> {
        let mut topics = BTreeMap::<TopicId, Usage>::new();
        self.usage
            .iter()
            .for_each(|(id, usage)| topics.entry(id.topic).or_default().add(*usage));
        for (id, describer) in &self.describers {
            topics.entry(*id).or_insert(Usage {
                failing_partitions: describer.has_failed().into(),
                ..Usage::default()
            });
        }
        topics
    }

    /// What fails at present, with the next step, for the broker's list of problems.
    pub(crate) fn problem(&self, now: Now) -> Option<String> {
        // Only clients repeat a read, so its failure counts for half a minute.
        let earlier = Now {
            mono: now.mono.saturating_sub(30_000_000_000),
            ..now
        };
        let what = if self.logs.values().any(RemoteLog::has_failed)
            || self.describers.values().any(Describer::has_failed)
        {
            "uploads to the bucket fail, so records stay on the disks"
        } else if !self.download_failures.is_over(earlier) {
            "records in the bucket cannot be read"
        } else {
            return None;
        };
        Some(format!("{what}; see the broker's log"))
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
        let cached = self.caches.indexes.bytes() + self.caches.chunks.bytes();
        stats
            .remote_memory_bytes
            .set(cached as u64 + self.jobs.uploads() as u64 * self.tuning.object_bytes);
    }
}

fn measure(env: &Env<'_>, id: PartitionId, log: &RemoteLog) -> Option<Usage> {
    let (view, manifest) = (env.store.view(id)?, log.manifest().ok());
    let uploaded = Offset(manifest.map_or(0, Manifest::end)).max(view.log_start);
    Some(Usage {
        local_bytes: env.store.bytes_between(id, view.log_start, view.log_end),
        remote_bytes: manifest.map_or(0, Manifest::bytes),
        upload_lag_bytes: env.store.bytes_between(id, uploaded, view.high_watermark),
        failing_partitions: log.has_failed().into(),
    })
}
