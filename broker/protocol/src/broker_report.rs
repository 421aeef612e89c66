//! All that a broker tells the commands and the console, besides its partitions and metrics.

use std::collections::BTreeMap;

use ringfence_engine::types::{ShardId, TopicId};
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};

use crate::health::Problem;
use crate::native::{ClusterInfo, Fields, NodeId};
use crate::slow_broker::SlowBroker;
use crate::unclean::UncleanElection;

/// The control thread and each shard fill in what they know, and [`BrokerReport::absorb`] joins that.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BrokerReport {
    pub node: NodeId,
    #[serde(deserialize_with = "known_problems")]
    pub problems: Vec<Problem>,
    /// The changes that it holds back, each as the core's `Held`.
    pub held: Vec<Fields>,
    pub unclean_elections: Vec<UncleanElection>,
    /// It has forgotten no unclean election from then on.
    pub unclean_known_since_ms: Option<i64>,
    /// The controller's verdict.
    pub slow_broker: Option<SlowBroker>,
    /// A follower has an entry for each shard that leads it.
    pub followers: Vec<FollowerLag>,
    pub tiered_topics: Vec<TieredTopic>,
    pub restorable: Vec<Restorable>,
}

impl BrokerReport {
    pub fn absorb(&mut self, part: BrokerReport) {
        self.problems.extend(part.problems);
        self.held.extend(part.held);
        self.unclean_elections.extend(part.unclean_elections);
        self.unclean_known_since_ms = self.unclean_known_since_ms.max(part.unclean_known_since_ms);
        self.slow_broker = self.slow_broker.or(part.slow_broker);
        self.followers.extend(part.followers);
        self.tiered_topics.extend(part.tiered_topics);
        self.restorable.extend(part.restorable);
    }
}

/// A later release may have further subjects.
fn known_problems<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<Problem>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Entry {
        Known(Problem),
        Later(IgnoredAny),
    }
    let known = |entry| match entry {
        Entry::Known(problem) => Some(problem),
        Entry::Later(_) => None,
    };
    Ok(Vec::deserialize(input)?.into_iter().filter_map(known).collect())
}

impl ClusterInfo {
    /// Each follower's lag over all leaders that report.
    pub fn followers(&self) -> BTreeMap<NodeId, FollowerLag> {
        let mut all = BTreeMap::new();
        for lag in self.reports.iter().flat_map(|it| &it.followers) {
            all.entry(lag.node)
                .and_modify(|it: &mut FollowerLag| it.add(lag))
                .or_insert(*lag);
        }
        all
    }

    /// With the broker that reports each.
    pub fn tiered_topics(&self) -> impl Iterator<Item = (NodeId, &TieredTopic)> {
        self.reports
            .iter()
            .flat_map(|report| report.tiered_topics.iter().map(|it| (report.node, it)))
    }

    /// `None` unless a leader reports the topic as tiered, or the bucket still has its records.
    pub fn tier_usage(&self, topic: TopicId) -> Option<TierUsage> {
        let mut sum = None::<TierUsage>;
        let own = self.tiered_topics().filter(|(_, it)| it.topic == topic);
        own.for_each(|(_, it)| sum.get_or_insert_default().add(it.usage));
        sum
    }

    /// By name.
    pub fn restorable(&self) -> Vec<Restorable> {
        let mut all: Vec<_> = self
            .reports
            .iter()
            .flat_map(|it| &it.restorable)
            .cloned()
            .collect();
        // It was just restored, or only its tiering has ended.
        all.retain(|it| self.topics.iter().all(|topic| topic.id != it.topic));
        all.sort_by_cached_key(|it| (it.name.clone(), it.address()));
        // Two brokers may search while one takes over.
        all.dedup_by_key(|it| it.address());
        all
    }
}

/// One follower's lag on the partitions that a shard leads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FollowerLag {
    /// The follower's node id.
    pub node: NodeId,
    /// The number of partitions on which the follower lags or is not fetching.
    pub partitions: u64,
    /// The largest lag on one partition, in records.
    pub max_records: u64,
    /// The largest lag on one partition, in bytes.
    pub max_bytes: u64,
    /// The longest time since the follower was caught up on a partition, in milliseconds.
    pub max_ms: u64,
    /// The total lag over all partitions, in bytes.
    pub bytes: u64,
}

/// Reads one metric of a [`FollowerLag`].
type ReadLag = fn(&FollowerLag) -> u64;

impl FollowerLag {
    /// The lag metrics: name, help text and accessor.
    pub const FIGURES: [(&str, &str, ReadLag); 5] = [
        (
            "follower_lagging_partitions",
            "Partitions led here on which the follower lags or is not fetching",
            |lag| lag.partitions,
        ),
        (
            "follower_max_lag_records",
            "The follower's largest lag on one partition, in records",
            |lag| lag.max_records,
        ),
        (
            "follower_max_lag_bytes",
            "The follower's largest lag on one partition, in bytes (estimated)",
            |lag| lag.max_bytes,
        ),
        (
            "follower_max_lag_ms",
            "The longest time since the follower was caught up on a partition",
            |lag| lag.max_ms,
        ),
        (
            "follower_lag_bytes",
            "The follower's total lag on partitions led here, in bytes (estimated)",
            |lag| lag.bytes,
        ),
    ];

    /// Merges in the same follower's lag on other partitions.
    pub fn add(&mut self, other: &FollowerLag) {
        self.partitions += other.partitions;
        self.max_records = self.max_records.max(other.max_records);
        self.max_bytes = self.max_bytes.max(other.max_bytes);
        self.max_ms = self.max_ms.max(other.max_ms);
        self.bytes += other.bytes;
    }
}

/// What one shard has of a topic in the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TieredTopic {
    pub shard: ShardId,
    pub topic: TopicId,
    pub usage: TierUsage,
}

/// Of the partitions that a shard leads, or of a whole topic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TierUsage {
    pub local_bytes: u64,
    pub remote_bytes: u64,
    /// Committed, and not uploaded yet.
    pub upload_lag_bytes: u64,
    pub failing_partitions: u64,
    /// Of deleted records that the bucket keeps for the grace period.
    pub pending_deletion_bytes: u64,
    /// The shortest that a leader reports.
    pub grace_ms: Option<u64>,
}

impl TierUsage {
    pub fn add(&mut self, other: TierUsage) {
        self.local_bytes += other.local_bytes;
        self.remote_bytes += other.remote_bytes;
        self.upload_lag_bytes += other.upload_lag_bytes;
        self.failing_partitions += other.failing_partitions;
        self.pending_deletion_bytes += other.pending_deletion_bytes;
        self.grace_ms = self.grace_ms.into_iter().chain(other.grace_ms).min();
    }
}

/// One generation of a deleted topic in its grace period. Only the bucket has its name, so the shard that searches it reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restorable {
    pub name: String,
    pub topic: TopicId,
    pub generation: u32,
    pub bytes: u64,
}

impl Restorable {
    /// Names it and no other in `topics restore`.
    pub fn address(&self) -> String {
        format!("{}/{}", self.topic, self.generation)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_a_later_release_adds_is_skipped() {
        let problem = |subject| json!({"subject": subject, "impact": "warning", "cause": "why"});
        let sent = json!({"node": 2, "later": [1], "problems": [problem("later"), problem("token_keys")]});
        let report: BrokerReport = Fields::of(&sent).parse().unwrap();
        let subjects: Vec<_> = report.problems.iter().map(|it| it.subject.label()).collect();
        assert_eq!((report.node, subjects), (NodeId(2), vec!["token_keys"]));
    }
}
