//! The shards' metrics, which are read without stopping the shards.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use ringfence_core::stats::{Kind, METRICS, Metric, MetricCell, ShardStats, TruncationKind};
use ringfence_engine::io::FileClass;
use ringfence_engine::io::fault::Effect;
use ringfence_protocol::broker_report::FollowerLag;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::Api;

use super::encoding::{encode_histogram, encode_value};

/// Exports the shards' metrics, summed or per shard.
#[derive(Debug)]
pub(super) struct ShardMetrics(pub(super) Vec<Arc<ShardStats>>);

impl ShardMetrics {
    fn total(&self, get: impl Fn(&ShardStats) -> u64) -> u64 {
        self.0.iter().map(|stats| get(stats)).sum()
    }

    /// Encodes a counter per label value. The n-th value labels the n-th item of `group`.
    fn by_label(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        name: &str,
        help: &str,
        (label, values): (&str, impl Iterator<Item = &'static str>),
        group: impl Fn(&ShardStats) -> &[MetricCell],
    ) -> fmt::Result {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (at, value) in values.enumerate() {
            let count = ConstCounter::new(self.total(|stats| group(stats)[at].get()));
            count.encode(family.encode_family(&[(label, value)])?)?;
        }
        Ok(())
    }

    fn faults(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Injected faults, by file class (none: directories and whole file systems) and effect";
        let mut family = encoder.encode_descriptor("fault_hits", help, None, MetricType::Counter)?;
        let classes = FileClass::ALL.iter().map(|class| class.name()).chain(["none"]);
        let pairs = classes.flat_map(|class| Effect::ALL.iter().map(move |effect| (class, effect.name())));
        for (at, (class, effect)) in pairs.enumerate() {
            let count = ConstCounter::new(self.total(|stats| stats.fault_hits[at].get()));
            count.encode(family.encode_family(&[("class", class), ("effect", effect)])?)?;
        }
        Ok(())
    }

    /// Encodes the lag of each follower broker, over all shards.
    fn followers(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let mut nodes: BTreeMap<u32, FollowerLag> = BTreeMap::new();
        for lag in self.0.iter().flat_map(|stats| stats.followers.get().to_vec()) {
            nodes.entry(lag.node.0).or_default().add(&lag);
        }
        for (name, help, read) in FollowerLag::FIGURES.iter().filter(|_| !nodes.is_empty()) {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (node, lag) in &nodes {
                let labels = [("node", node.to_string())];
                encode_value(Kind::Gauge, read(lag), family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }

    fn busiest_partitions(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Bytes produced and fetched per second, by shard, topic and partition; the 3 highest of each shard";
        let mut family =
            encoder.encode_descriptor("shard_partition_bytes_per_second", help, None, MetricType::Gauge)?;
        for (shard, stats) in self.0.iter().enumerate() {
            for it in stats.busiest_partitions() {
                let labels = [
                    ("shard", shard.to_string()),
                    ("topic", it.topic),
                    ("partition", it.partition.to_string()),
                ];
                encode_value(Kind::Gauge, it.bytes_per_second, family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }

    fn slow_broker(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "1 for the broker that the controller takes for slow, by its slow part: disk or link";
        let mut family = encoder.encode_descriptor("broker_slow", help, None, MetricType::Gauge)?;
        let Some(slow) = self.0.iter().find_map(|stats| stats.latencies().verdict) else {
            return Ok(());
        };
        let labels = [
            ("node", slow.node.to_string()),
            ("part", slow.part.name().to_owned()),
        ];
        encode_value(Kind::Gauge, 1, family.encode_family(&labels)?)
    }

    /// Encodes one metric, as a total or per shard.
    fn encode_metric(&self, encoder: &mut DescriptorEncoder<'_>, metric: &Metric) -> fmt::Result {
        let kind = match metric.kind {
            Kind::Counter => MetricType::Counter,
            Kind::Gauge => MetricType::Gauge,
        };
        let mut out = encoder.encode_descriptor(metric.name, metric.help, None, kind)?;
        if !metric.by_shard {
            return encode_value(metric.kind, self.total(metric.get), out);
        }
        for (shard, stats) in self.0.iter().enumerate() {
            let labels = [("shard", shard.to_string())];
            encode_value(metric.kind, (metric.get)(stats), out.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

impl Collector for ShardMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for metric in METRICS {
            self.encode_metric(&mut encoder, metric)?;
        }
        self.followers(&mut encoder)?;
        self.slow_broker(&mut encoder)?;
        self.busiest_partitions(&mut encoder)?;
        let apis = Api::LAYOUTS.iter().map(|api| api.name());
        self.by_label(
            &mut encoder,
            "requests",
            "Requests, by native API",
            ("api", apis),
            |stats| &stats.requests[..],
        )?;
        let errors = WireError::ALL.iter().map(|error| error.name());
        self.by_label(
            &mut encoder,
            "errors",
            "Errors sent, by code",
            ("error", errors),
            |stats| &stats.errors[..],
        )?;
        let causes = || ("cause", TruncationKind::ALL.iter().map(|cause| cause.name()));
        let help = "Log truncations, by cause";
        self.by_label(&mut encoder, "log_cuts", help, causes(), |stats| &stats.cuts[..])?;
        let help = "Bytes removed by log truncations, by cause";
        self.by_label(&mut encoder, "log_cut_bytes", help, causes(), |stats| {
            &stats.cut_bytes[..]
        })?;
        if self.total(|stats| stats.fault_injection.get()) > 0 {
            self.faults(&mut encoder)?;
        }
        let help = "Time from submission to completion of a journal write";
        let mut family =
            encoder.encode_descriptor("journal_write_seconds", help, None, MetricType::Histogram)?;
        for (shard, stats) in self.0.iter().enumerate() {
            let labels = [("shard", shard.to_string())];
            let out = family.encode_family(&labels)?;
            encode_histogram(std::iter::once(&stats.journal_write_latency), out)?;
        }
        let help = "Time from a complete produce request to its response";
        let out = encoder.encode_descriptor("produce_seconds", help, None, MetricType::Histogram)?;
        encode_histogram(self.0.iter().map(|stats| &stats.produce_latency), out)
    }
}
