//! Traffic and size by topic for `/metrics`, in a bounded number of series.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use ringfence_core::stats::ShardStats;
use ringfence_protocol::native::traffic::Counts;

const MAX_TOPICS: usize = 500;
/// The label of the sum of all further topics. No topic can have this name.
const OTHERS: &str = "(other)";

type Family = (&'static str, &'static str, fn(&Counts) -> u64);

const FAMILIES: [Family; 4] = [
    (
        "topic_produced_bytes",
        "Bytes of batches that clients sent",
        |it| it.bytes_in,
    ),
    (
        "topic_fetched_bytes",
        "Bytes of batches that consumers fetched",
        |it| it.bytes_out,
    ),
    ("topic_requests", "Produce and fetch requests", |it| it.requests),
    (
        "topic_errors",
        "Produce and fetch requests that failed in a partition",
        |it| it.errors,
    ),
];

#[derive(Debug)]
pub(super) struct TopicMetrics {
    shards: Vec<Arc<ShardStats>>,
    /// The topics with series of their own. One keeps them until it is deleted, so that counters never move.
    listed: Mutex<BTreeSet<String>>,
}

impl TopicMetrics {
    pub(super) fn new(shards: Vec<Arc<ShardStats>>) -> TopicMetrics {
        TopicMetrics {
            shards,
            listed: Mutex::default(),
        }
    }

    fn series(&self) -> BTreeMap<String, Counts> {
        let mut topics: BTreeMap<String, Counts> = BTreeMap::new();
        for shard in &self.shards {
            for (name, meter) in shard
                .topics
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .values()
            {
                *topics.entry(name.clone()).or_default() += meter.total();
            }
        }
        let mut listed = self.listed.lock().unwrap_or_else(PoisonError::into_inner);
        listed.retain(|name| topics.contains_key(name));
        let (mut topics, mut series) = (Vec::from_iter(topics), BTreeMap::new());
        topics.sort_by_key(|(_, counts)| std::cmp::Reverse(counts.bytes_in + counts.bytes_out));
        for (name, counts) in topics {
            let is_listed =
                listed.contains(&name) || (listed.len() < MAX_TOPICS && listed.insert(name.clone()));
            *series
                .entry(if is_listed { name } else { OTHERS.to_owned() })
                .or_default() += counts;
        }
        series
    }

    /// The largest topics, and the sum of the rest.
    fn sizes(&self) -> Vec<(String, u64)> {
        let mut topics: BTreeMap<String, u64> = BTreeMap::new();
        for shard in &self.shards {
            let sizes = Arc::clone(&shard.topic_sizes.lock().unwrap_or_else(PoisonError::into_inner));
            for (name, bytes) in sizes.values() {
                *topics.entry(name.clone()).or_default() += bytes;
            }
        }
        let mut topics = Vec::from_iter(topics);
        if topics.len() > MAX_TOPICS {
            topics.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
            let rest = topics.drain(MAX_TOPICS..).map(|(_, bytes)| bytes).sum();
            topics.push((OTHERS.to_owned(), rest));
        }
        topics
    }
}

impl Collector for TopicMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let series = self.series();
        for (name, help, value) in FAMILIES {
            let help = format!("{help}, by topic; beyond {MAX_TOPICS} topics, summed as {OTHERS}");
            let mut family = encoder.encode_descriptor(name, &help, None, MetricType::Counter)?;
            for (topic, counts) in &series {
                ConstCounter::new(value(counts))
                    .encode(family.encode_family(&[("topic", topic.as_str())])?)?;
            }
        }
        let help = format!(
            "Bytes of this broker's replicas, by topic; beyond the {MAX_TOPICS} largest, summed as {OTHERS}"
        );
        let mut family = encoder.encode_descriptor("topic_size_bytes", &help, None, MetricType::Gauge)?;
        for (topic, bytes) in self.sizes() {
            ConstGauge::new(bytes as i64).encode(family.encode_family(&[("topic", topic.as_str())])?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ringfence_core::stats::meter::{Count, Meter};
    use ringfence_engine::types::TopicId;

    use super::*;

    #[test]
    fn the_largest_topics_get_sizes_and_the_rest_is_summed() {
        let stats = Arc::new(ShardStats::default());
        let topic = |number: u64| {
            (
                TopicId(u128::from(number).to_be_bytes()),
                (number.to_string(), number),
            )
        };
        *stats.topic_sizes.lock().unwrap() = Arc::new((1..=MAX_TOPICS as u64 + 3).map(topic).collect());
        let sizes = BTreeMap::from_iter(TopicMetrics::new(vec![Arc::clone(&stats), stats]).sizes());
        assert_eq!((sizes.len(), sizes[OTHERS], sizes["4"]), (MAX_TOPICS + 1, 12, 8));
    }

    #[test]
    fn the_busiest_topics_get_series_and_the_rest_is_summed() {
        let stats = Arc::new(ShardStats::default());
        for number in 1..=MAX_TOPICS as u64 + 3 {
            let meter = Arc::new(Meter::default());
            meter.add(0, [(Count::BytesIn, number)]);
            stats.topics.lock().unwrap().insert(
                TopicId(u128::from(number).to_be_bytes()),
                (number.to_string(), meter),
            );
        }
        let series = TopicMetrics::new(vec![Arc::clone(&stats), stats]).series();
        assert_eq!(
            (series.len(), series[OTHERS].bytes_in, series["4"].bytes_in),
            (MAX_TOPICS + 1, 12, 8)
        );
    }
}
