//! A tiered topic's figures, summed over the leaders that report.

use std::collections::BTreeSet;

use ringfence_client::ClusterView;
use ringfence_core::settings::tier::ENABLE;
use ringfence_engine::types::TopicId;
use ringfence_protocol::broker_report::TierUsage;
use ringfence_protocol::native::TopicSetting;
use serde::Serialize;

use crate::partition_state::leader_report;

/// A [`TierUsage`] that says what is unknown. A partial sum is a lower bound, and `None` in place of 0.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct TierSums {
    pub local_bytes: Option<u64>,
    pub remote_bytes: Option<u64>,
    pub upload_lag_bytes: Option<u64>,
    pub failing_partitions: Option<u64>,
    pub pending_deletion_bytes: Option<u64>,
    pub grace_ms: Option<u64>,
    pub is_partial: bool,
}

impl TierSums {
    /// `None` unless the topic is tiered, or the bucket still has its records. Without a look, all is unknown.
    pub fn of(view: Option<&ClusterView>, topic: TopicId, settings: &[TopicSetting]) -> Option<TierSums> {
        let is_tiered = settings.iter().any(|it| it.key == ENABLE && it.value == "true");
        let usage = view.and_then(|it| it.info.tier_usage(topic));
        let is_whole = usage.is_some() && view.is_some_and(|it| all_leaders_report(it, topic, is_tiered));
        (is_tiered || usage.is_some()).then(|| TierSums::new(usage.unwrap_or_default(), !is_whole))
    }

    fn new(usage: TierUsage, is_partial: bool) -> TierSums {
        let known = |sum: u64| (sum > 0 || !is_partial).then_some(sum);
        TierSums {
            local_bytes: known(usage.local_bytes),
            remote_bytes: known(usage.remote_bytes),
            upload_lag_bytes: known(usage.upload_lag_bytes),
            failing_partitions: known(usage.failing_partitions),
            pending_deletion_bytes: known(usage.pending_deletion_bytes),
            grace_ms: usage.grace_ms,
            is_partial,
        }
    }

    /// One of its sums as text.
    pub fn text<T: ToString>(&self, sum: Option<u64>, format: impl Fn(u64) -> T) -> String {
        match sum.map(|it| format(it).to_string()) {
            None => "unknown".to_owned(),
            Some(text) if self.is_partial => format!("at least {text}"),
            Some(text) => text,
        }
    }
}

/// A new leader responds before its shard has figures. Once the tiering has ended, it has none to report.
fn all_leaders_report(view: &ClusterView, topic: TopicId, is_tiered: bool) -> bool {
    // A shard may report zeros before it has measured a partition, but no grace period.
    let measured = view
        .info
        .tiered_topics()
        .filter(|(_, it)| it.topic == topic && it.usage.grace_ms.is_some());
    let reporting: BTreeSet<_> = measured.map(|(node, it)| (node, it.shard)).collect();
    let mut own = view
        .info
        .partitions
        .iter()
        .filter(|it| it.partition.topic == topic);
    own.all(|status| {
        let leader = status.leader.zip(leader_report(view, status));
        leader.is_some_and(|(node, report)| !is_tiered || reporting.contains(&(node, report.shard)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_sum_is_a_lower_bound_and_never_zero() {
        let usage = TierUsage {
            remote_bytes: 7,
            ..TierUsage::default()
        };
        for (is_partial, expected) in [(false, ["7", "0"]), (true, ["at least 7", "unknown"])] {
            let sums = TierSums::new(usage, is_partial);
            let shown = [sums.remote_bytes, sums.local_bytes].map(|sum| sums.text(sum, |it| it));
            assert_eq!(shown, expected);
        }
    }

    #[test]
    fn a_tiered_topic_without_reports_is_unknown() {
        let sums = |value: &str| {
            let setting = TopicSetting {
                key: ENABLE.to_owned(),
                value: value.to_owned(),
                own: true,
            };
            TierSums::of(None, TopicId([1; 16]), &[setting])
        };
        assert!(sums("true").is_some_and(|it| it.is_partial && it.local_bytes.is_none()));
        assert!(sums("false").is_none());
    }
}
