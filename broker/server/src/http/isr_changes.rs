//! ISR changes per partition. Only recently changed partitions have a series, so that their number stays bounded.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use ringfence_core::stats::{Kind, ShardStats};
use ringfence_engine::io::uring::now;

use super::encoding::encode_value;

const WINDOW_MS: i64 = 600_000;
const MAX_SERIES: usize = 100;

#[derive(Debug)]
pub(super) struct IsrChanges(pub(super) Vec<Arc<ShardStats>>);

impl Collector for IsrChanges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let now_ms = now().wall_ms;
        let window_ms = now_ms - WINDOW_MS..=now_ms;
        let shards = self
            .0
            .iter()
            .flat_map(|stats| stats.events.isr_changes(&window_ms, MAX_SERIES));
        let mut partitions: Vec<_> = shards.collect();
        partitions.sort_by_key(|(.., count)| std::cmp::Reverse(*count));
        let help = "ISR changes that this broker's replica saw in the last 10 minutes, by topic and partition; the 100 highest";
        let mut family = encoder.encode_descriptor("partition_isr_changes", help, None, MetricType::Gauge)?;
        for (topic, partition, count) in partitions.into_iter().take(MAX_SERIES) {
            let labels = [("topic", topic), ("partition", partition.to_string())];
            encode_value(Kind::Gauge, count, family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}
