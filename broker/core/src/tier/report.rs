//! What a shard's tiering tells operators: its problem, its figures and its metrics.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ringfence_engine::types::ShardId;
use ringfence_protocol::broker_report::{Restorable, TierUsage, TieredTopic};
use ringfence_protocol::health::Impact;
use ringfence_protocol::native::MetricValue;

use super::context::{Backoff, Env};
use super::describer::Describer;
use super::purge::Purge;
use super::remote_log::RemoteLog;
use super::{Tier, TierError, grace, orphans};
use crate::{MonoTime, Now, PartitionId, TopicId};

/// The metrics by which a broker's first shard reports its incarnation id, and whether a copy of its cluster holds the bucket.
pub const INCARNATION: &str = "tier_incarnation";
pub const DISPLACED: &str = "tier_displaced";
/// Its [`Place`](super::claim::Place), and the checksum of its bucket's address.
pub const PLACE: &str = "tier_place";
pub const LOCATION: &str = "tier_location";
/// Its [`CopyTag`](crate::settings::tier::CopyTag), if it has one.
pub const COPY: &str = "tier_copy";
const UPLOADS_FAIL: &str = "uploads to the bucket fail, so records stay on the disks";
const IF_FULL: &str = ". If the bucket is full, free the objects of deleted records: set remote.storage.delete.delay.ms=0 on a topic, and run `ringfence topics purge` for a deleted one";

impl Tier {
    fn by_topic(&self) -> BTreeMap<TopicId, TierUsage> {
        let mut topics = BTreeMap::<TopicId, TierUsage>::new();
        self.usage
            .iter()
            .for_each(|(id, usage)| topics.entry(id.topic).or_default().add(*usage));
        for (id, describer) in &self.describers {
            topics.entry(*id).or_insert(TierUsage {
                failing_partitions: describer.backoff().has_failed().into(),
                ..TierUsage::default()
            });
        }
        for (id, purge) in self
            .purges
            .iter()
            .filter(|(_, it)| self.is_searcher && it.pending_bytes() > 0)
        {
            topics.entry(*id).or_default().pending_deletion_bytes += purge.pending_bytes();
        }
        topics
    }

    /// The jobs whose last attempt has failed, each with what that means.
    fn failures(&self, now: Now) -> impl Iterator<Item = (&'static str, &TierError)> {
        // Only clients repeat a read, so its failure counts for half a minute.
        let earlier = Now {
            mono: now.mono.saturating_sub(30_000_000_000),
            ..now
        };
        let logs = self.logs.values().map(RemoteLog::backoffs);
        let describers = self.describers.values().map(Describer::backoff);
        let uploads = logs.clone().map(|[it, _]| it).chain(describers);
        let deletions = logs
            .map(|[_, it]| it)
            .chain(self.purges.values().map(Purge::backoff));
        let followers = self.followers.values().map(|it| it.backoff());
        let reads = Some(&self.download_failures).filter(|it| !it.is_over(earlier));
        let all = uploads
            .map(|it| (UPLOADS_FAIL, it))
            .chain(
                self.identity
                    .backoffs()
                    .map(|it| ("the bucket cannot be used", it)),
            )
            .chain(followers.map(|it| ("uploaded records stay on this broker's disks", it)))
            .chain(reads.map(|it| ("records in the bucket cannot be read", it)))
            .chain(deletions.map(|it| ("deleted records stay in the bucket", it)));
        all.filter_map(|(what, it): (_, &Backoff)| Some((what, it.error()?)))
    }

    /// What fails at present, with the next step, for the broker's list of problems.
    pub(crate) fn problem(&self, now: Now) -> Option<(Impact, String)> {
        let displacement = self.identity.displacement();
        let damage = self.logs.values().find_map(RemoteLog::damage);
        let stray = self.purges.values().find_map(Purge::stray);
        // It explains the failures of single jobs.
        let lost_claim = self.identity.backoffs()[0].error();
        let findings = [
            (
                "the bucket cannot be used",
                lost_claim.filter(|it| **it == TierError::Unclaimed),
            ),
            ("this cluster does not hold the bucket", displacement.as_ref()),
            ("retention waits, and so may leaders", self.rollback.problem()),
            ("records in the bucket cannot be read", damage.as_ref()),
        ];
        let (what, error) = findings
            .into_iter()
            .filter_map(|(what, it)| Some((what, it?)))
            .chain(self.failures(now))
            .chain(
                stray
                    .iter()
                    .map(|it| ("records in the bucket are not served", it)),
            )
            .min_by_key(|(_, it)| Reverse(it.impact()))?;
        let may_be_full = what == UPLOADS_FAIL
            && matches!(error, TierError::Bucket(_))
            && self.usage.values().any(|it| it.grace_ms > Some(0));
        let advice = if may_be_full { IF_FULL } else { "" };
        Some((error.impact(), format!("{what}: {error}{advice}")))
    }

    pub(crate) fn figures(&self) -> impl Iterator<Item = MetricValue> {
        let own = [
            (INCARNATION, self.identity.claimant().incarnation()),
            (PLACE, self.identity.claimant().place().0.into()),
            (LOCATION, self.location.into()),
            (DISPLACED, self.identity.displacement().is_some().into()),
        ];
        let has_bucket = self.search_at != MonoTime::MAX;
        let copy = self.identity.claimant().copy().map(|it| (COPY, it.0.into()));
        let own = own.into_iter().chain(copy).filter(move |_| has_bucket);
        own.map(|(name, value)| MetricValue {
            name: name.to_owned(),
            value,
        })
    }

    pub(crate) fn tiered_topics(&self, shard: ShardId) -> Vec<TieredTopic> {
        let topics = self.by_topic().into_iter();
        topics
            .map(|(topic, usage)| TieredTopic { shard, topic, usage })
            .collect()
    }

    pub(crate) fn restorable(&self) -> Vec<Restorable> {
        let searched = self.purges.values().filter(|_| self.is_searcher);
        searched.flat_map(Purge::restorable).collect()
    }

    pub(super) fn publish(&self, env: &Env<'_>) {
        let (mut all, stats) = (TierUsage::default(), env.stats);
        self.by_topic().into_values().for_each(|usage| all.add(usage));
        stats.remote_bytes.set(all.remote_bytes);
        stats.remote_local_bytes.set(all.local_bytes);
        stats.remote_upload_lag_bytes.set(all.upload_lag_bytes);
        stats
            .remote_pending_deletion_bytes
            .set(all.pending_deletion_bytes);
        stats.remote_failing_partitions.set(all.failing_partitions);
        let cached = self.caches.indexes.bytes()
            + self.caches.chunks.bytes()
            + self.sweeper.map_or(0, |_| orphans::SWEEP_BYTES);
        stats
            .remote_memory_bytes
            .set(cached as u64 + self.jobs.uploads() as u64 * self.tuning.object_bytes);
    }
}

pub(super) fn measure(env: &Env<'_>, id: PartitionId, log: &RemoteLog) -> Option<TierUsage> {
    let (view, span) = (env.store.view(id)?, env.store.remote_span(id)?);
    let uploaded = span.end.max(view.log_start);
    Some(TierUsage {
        local_bytes: env.store.bytes_between(id, view.log_start, view.log_end),
        remote_bytes: span.bytes,
        upload_lag_bytes: env.store.bytes_between(id, uploaded, view.high_watermark),
        failing_partitions: log.has_failed().into(),
        pending_deletion_bytes: log.pending_bytes(),
        grace_ms: Some(grace::of_topic(env.metadata, env.metadata.topic(id.topic)?)),
    })
}
