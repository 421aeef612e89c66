//! The histograms of requests, summed over the shards. An API appears once it has been used, which keeps the page small.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use ringfence_core::stats::stages::STAGES;
use ringfence_core::stats::{Histogram, ShardStats};

use super::encoding::encode_histogram;

#[derive(Debug)]
pub(super) struct RequestLatencyMetrics(pub(super) Vec<Arc<ShardStats>>);

impl Collector for RequestLatencyMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut apis: BTreeMap<(&str, String), Vec<&Histogram>> = BTreeMap::new();
        for stats in &self.0 {
            for (protocol, api, histogram) in stats.request_latencies.used() {
                apis.entry((protocol, api)).or_default().push(histogram);
            }
        }
        let help = "Time from a complete request to its response, for each API that has been used";
        let mut family = encoder.encode_descriptor("request_seconds", help, None, MetricType::Histogram)?;
        for ((protocol, api), histograms) in apis {
            let labels = [("protocol", protocol), ("api", api.as_str())];
            encode_histogram(histograms.into_iter(), family.encode_family(&labels)?)?;
        }
        let help =
            "Time of a successful produce request in each stage: queue, journal, replication and response";
        let mut family =
            encoder.encode_descriptor("produce_stage_seconds", help, None, MetricType::Histogram)?;
        for (at, stage) in STAGES.into_iter().enumerate() {
            let histograms = self.0.iter().map(|stats| &stats.produce_stages.histograms()[at]);
            encode_histogram(histograms, family.encode_family(&[("stage", stage)])?)?;
        }
        Ok(())
    }
}
