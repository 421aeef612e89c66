//! What topics hold in the bucket, as a shard reports it.

use ringfence_protocol::native::{ClusterInfo, MetricValue};
use serde::Serialize;

use crate::TopicId;

/// Of the partitions that a shard leads, or of a whole topic.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct Usage {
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

/// The figures by which a broker's first shard reports its incarnation id, and whether a copy of its cluster holds the bucket.
pub const INCARNATION: &str = "tier_incarnation";
pub const DISPLACED: &str = "tier_displaced";
/// Its [`Place`](super::claim::Place), and the checksum of its bucket's address.
pub const PLACE: &str = "tier_place";
pub const LOCATION: &str = "tier_location";
/// Its [`CopyTag`](crate::settings::tier::CopyTag), if it has one.
pub const COPY: &str = "tier_copy";
const GRACE: &str = "tier_grace_ms";

impl Usage {
    fn fields(&mut self) -> [(&'static str, &mut u64); 5] {
        [
            ("tier_local_bytes", &mut self.local_bytes),
            ("tier_remote_bytes", &mut self.remote_bytes),
            ("tier_upload_lag_bytes", &mut self.upload_lag_bytes),
            ("tier_failing_partitions", &mut self.failing_partitions),
            ("tier_pending_deletion_bytes", &mut self.pending_deletion_bytes),
        ]
    }

    pub(super) fn add(&mut self, mut other: Usage) {
        std::iter::zip(self.fields(), other.fields()).for_each(|((_, own), (_, more))| *own += *more);
        self.grace_ms = self.grace_ms.into_iter().chain(other.grace_ms).min();
    }

    pub(super) fn figures(mut self, topic: TopicId) -> impl Iterator<Item = MetricValue> {
        let sums = self.fields().map(|(name, value)| (name, *value));
        let grace = self.grace_ms.map(|it| (GRACE, it));
        sums.into_iter()
            .chain(grace)
            .map(move |(name, value)| MetricValue {
                name: format!("{name}/{topic}"),
                value,
            })
    }

    /// `None` unless a leader reports the topic as tiered, or the bucket still has its records.
    pub fn of(cluster: &ClusterInfo, topic: TopicId) -> Option<Usage> {
        let (mut usage, suffix) = (None::<Usage>, format!("/{topic}"));
        for figure in cluster.shards.iter().flat_map(|shard| &shard.figures) {
            if let Some(name) = figure.name.strip_suffix(&suffix) {
                let mut part = Usage {
                    grace_ms: (name == GRACE).then_some(figure.value),
                    ..Usage::default()
                };
                let fields = part.fields().into_iter().filter(|(own, _)| *own == name);
                fields.for_each(|(_, field)| *field = figure.value);
                usage.get_or_insert_default().add(part);
            }
        }
        usage
    }
}
