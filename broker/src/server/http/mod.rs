//! Admin HTTP: `/metrics`, `/livez`, `/readyz` and the console, served on the control thread.
//!
//! Metrics are read from the shards' [`ShardStats`] without stopping them.

mod group_lag;
mod guard;
mod hosts;
mod isr_changes;
mod metadata;
mod request_latency;
mod server;
mod site;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use ringfence_engine::io::FileClass;
use ringfence_engine::io::fault::Effect;
use ringfence_engine::store::Shortage;
use ringfence_engine::types::{PartitionId, ShardId};

use crate::core::controller::{self, ElectionCause};
use crate::core::space::DiskSpace;
use crate::core::stats::{
    BOUNDS, FollowerLag, Histogram, Kind, METRICS, Metric, MetricCell, ShardStats, TruncationKind,
};
use crate::core::timeline::Change;
use crate::protocol::error::WireError;
use crate::protocol::native::Api;
use group_lag::GroupLags;
pub(crate) use guard::Guard;
use metadata::MetadataHealth;
pub(crate) use metadata::{Blocker, Blockers};
pub(crate) use server::serve;
pub(crate) use site::Site;

const TEXT: &str = "text/plain; charset=utf-8";
/// A shard whose event loop has not run for this long is stuck.
const STUCK_AFTER: Duration = Duration::from_secs(10);

/// State and metrics of the controller on this node.
#[derive(Debug, Default)]
pub(crate) struct ControllerStatus {
    /// `Some` while this node is the active controller.
    figures: Mutex<Option<controller::ControllerMetrics>>,
    /// Length of the controller's event queue.
    pub(crate) queue: MetricCell,
    /// Processing time per event.
    pub(crate) event_time: Histogram,
    /// Time from the controller election to the first decision.
    pub(crate) take_over_ms: MetricCell,
    /// Brokers that the controller has not heard from since the metadata was restored.
    pub(crate) unreconciled: MetricCell,
    shards: Vec<Arc<ShardStats>>,
}

impl ControllerStatus {
    /// Adds each controller decision to the event history of the shard that owns its partition.
    pub(crate) fn record(&self, time_ms: i64, decisions: Vec<(PartitionId, Change)>) {
        for (partition, change) in decisions {
            if let Some(stats) = self
                .shards
                .get(usize::from(partition.shard(self.shards.len() as u16).0))
            {
                stats
                    .private()
                    .events
                    .decided(partition, Change { time_ms, ..change });
            }
        }
    }

    /// Whether this node is the controller and has loaded the metadata.
    pub(crate) fn is_active(&self) -> bool {
        self.figures.lock().is_ok_and(|figures| figures.is_some())
    }

    /// Publishes the controller's metrics; `None` when this node is no longer the controller.
    pub(crate) fn publish(&self, figures: Option<controller::ControllerMetrics>) {
        if figures.is_none() {
            self.queue.set(0);
            self.take_over_ms.set(0);
            self.unreconciled.set(0);
        }
        // A panicking reader cannot leave the metrics inconsistent.
        *self.figures.lock().unwrap_or_else(PoisonError::into_inner) = figures;
    }
}

/// The state behind `/livez`, `/readyz` and `/metrics`.
#[derive(Debug)]
pub(crate) struct Health {
    /// Why the node is not ready; empty when it is.
    not_ready: std::cell::RefCell<String>,
    stats: Vec<Arc<ShardStats>>,
    space: Arc<DiskSpace>,
    registry: Registry,
    group_lags: GroupLags,
    pub(crate) controller: Arc<ControllerStatus>,
    pub(crate) metadata: MetadataHealth,
}

impl Health {
    /// The node starts as not ready.
    pub(crate) fn new(stats: Vec<Arc<ShardStats>>, space: Arc<DiskSpace>) -> Health {
        let mut registry = Registry::with_prefix("ringfence");
        registry.register(
            "build",
            "Version of this program",
            Info::new([("version", env!("CARGO_PKG_VERSION"))]),
        );
        registry.register_collector(Box::new(ShardMetrics(stats.clone())));
        registry.register_collector(Box::new(SpaceMetrics(Arc::clone(&space))));
        registry.register_collector(Box::new(isr_changes::IsrChanges(stats.clone())));
        registry.register_collector(Box::new(request_latency::RequestLatencyMetrics(stats.clone())));
        let controller = Arc::new(ControllerStatus {
            shards: stats.clone(),
            ..ControllerStatus::default()
        });
        registry.register_collector(Box::new(ControllerCollector(Arc::clone(&controller))));
        let metadata = MetadataHealth::default();
        registry.register_collector(Box::new(metadata.clone()));
        let group_lags = GroupLags::default();
        registry.register_collector(Box::new(group_lags.clone()));
        Health {
            group_lags,
            not_ready: std::cell::RefCell::new("starting".to_owned()),
            stats,
            space,
            registry,
            controller,
            metadata,
        }
    }

    pub(crate) fn ready(&self) {
        self.not_ready.borrow_mut().clear();
    }

    pub(crate) fn not_ready(&self, why: impl Into<String>) {
        *self.not_ready.borrow_mut() = why.into();
    }

    /// Returns a shard whose event loop is stuck.
    fn stuck(&self) -> Option<usize> {
        let now = ringfence_engine::io::uring::now().mono;
        let limit = STUCK_AFTER.as_nanos() as u64;
        self.stats
            .iter()
            .position(|stats| now.saturating_sub(stats.turned_at.get()) > limit && stats.turned_at.get() > 0)
    }

    /// The shards that a heartbeat reports as impaired: their disk is stalled, or they lack a resource.
    pub(crate) fn impaired_shards(&self) -> impl Iterator<Item = ShardId> {
        let shards = (0u16..).zip(&self.stats);
        let stalled = shards.filter(|(_, stats)| stats.stalled_since.get() > 0);
        let exhausted = controller::exhaustion::report(self.stats.iter().map(Arc::as_ref));
        stalled.map(|(shard, _)| ShardId(shard)).chain(exhausted)
    }

    /// A line for each shard whose disk is stalled.
    fn stalled(&self) -> String {
        let now = ringfence_engine::io::uring::now().mono;
        let line = |(shard, stats): (usize, &Arc<ShardStats>)| {
            let since = Some(stats.stalled_since.get()).filter(|since| *since > 0)?;
            let seconds = now.saturating_sub(since) as f64 / 1e9;
            let error = WireError::DiskStalled.name();
            Some(format!(
                "shard {shard} refuses new records ({error}): its disk has been stalled for {seconds:.1} s\n"
            ))
        };
        self.stats.iter().enumerate().filter_map(line).collect()
    }

    /// A line for each shard that lacks a resource. The node stays ready: it still serves reads, and deletions that
    /// free space.
    fn shortages(&self) -> String {
        let line = |(shard, stats): (usize, &Arc<ShardStats>)| {
            let shortage = stats.shortage()?;
            let error = match shortage {
                Shortage::Space | Shortage::JournalSpace => WireError::DiskFull,
                Shortage::Descriptors => WireError::Overloaded,
                _ => WireError::StorageError,
            };
            let (error, cause) = (error.name(), self.space.explain(shortage));
            Some(format!("shard {shard} refuses new records ({error}): {cause}\n"))
        };
        self.stats.iter().enumerate().filter_map(line).collect()
    }

    pub(crate) fn with_collector(mut self, collector: impl Collector) -> Health {
        self.registry.register_collector(Box::new(collector));
        self
    }

    pub(crate) fn measure_group_lag(
        &self,
        client: impl Fn() -> crate::client::groups::GroupClient + Send + 'static,
        interval: Duration,
    ) -> std::io::Result<()> {
        self.group_lags.start(client, interval, self.stats.clone())
    }

    fn readiness(&self) -> (u16, String) {
        match (self.not_ready.borrow().as_str(), self.stuck()) {
            ("", None) => match self.stalled() + &self.metadata.local_failure() {
                lines if lines.is_empty() => (200, "ok\n".to_owned()),
                lines => (503, lines),
            },
            ("", Some(shard)) => (503, format!("shard {shard} is unresponsive\n")),
            (why, _) => (503, format!("{why}\n")),
        }
    }

    fn page(&self, path: &str) -> (u16, &'static str, String) {
        match path {
            "/livez" => match self.stuck() {
                None => (200, TEXT, "ok\n".to_owned()),
                Some(shard) => (503, TEXT, format!("shard {shard} is unresponsive\n")),
            },
            "/readyz" => {
                let (status, text) = self.readiness();
                (status, TEXT, text + &self.shortages() + &self.metadata.warnings())
            }
            "/metrics" => {
                let mut text = String::new();
                match encode(&mut text, &self.registry) {
                    Ok(()) => (
                        200,
                        "application/openmetrics-text; version=1.0.0; charset=utf-8",
                        text,
                    ),
                    Err(fmt::Error) => (500, TEXT, "the metrics cannot be written\n".to_owned()),
                }
            }
            _ => (
                404,
                TEXT,
                "pages: / /api/v1/ /metrics /livez /readyz\n".to_owned(),
            ),
        }
    }
}

/// Exports the shards' metrics, summed or per shard.
#[derive(Debug)]
struct ShardMetrics(Vec<Arc<ShardStats>>);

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
            nodes.entry(lag.node).or_default().add(&lag);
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

fn encode_value(kind: Kind, value: u64, out: MetricEncoder<'_>) -> fmt::Result {
    match kind {
        Kind::Counter => ConstCounter::new(value).encode(out),
        Kind::Gauge => ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(out),
    }
}

fn encode_histogram<'a>(
    histograms: impl Iterator<Item = &'a Histogram>,
    mut out: MetricEncoder<'_>,
) -> fmt::Result {
    let (mut counts, mut sum) = ([0u64; BOUNDS.len() + 1], 0u64);
    for (part, nanos) in histograms.map(Histogram::read) {
        counts.iter_mut().zip(part).for_each(|(total, n)| *total += n);
        sum += nanos;
    }
    let bounds = BOUNDS.iter().map(|nanos| *nanos as f64 / 1e9);
    let buckets: Vec<(f64, u64)> = bounds.chain([f64::INFINITY]).zip(counts).collect();
    out.encode_histogram::<NoLabelSet>(sum as f64 / 1e9, counts.iter().sum(), &buckets, None)
}

impl Collector for ShardMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for metric in METRICS {
            self.encode_metric(&mut encoder, metric)?;
        }
        self.followers(&mut encoder)?;
        let apis = Api::ALL.iter().map(|api| api.name());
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

/// The name of a metric that `ringfence cluster` shows too.
pub(crate) const UNRECONCILED: &str = "metadata_unreconciled_brokers";

/// Exports the controller's metrics. `controller_active` shows whether this node is the controller.
#[derive(Debug)]
struct ControllerCollector(Arc<ControllerStatus>);

impl ControllerCollector {
    /// Name, help text, kind and value of each metric without labels.
    fn rows(
        &self,
        figures: Option<controller::ControllerMetrics>,
    ) -> [(&'static str, &'static str, Kind, u64); 10] {
        let active = u64::from(figures.is_some());
        let counts = figures.unwrap_or_default();
        [
            (
                "controller_active",
                "Whether this node is the controller",
                Kind::Gauge,
                active,
            ),
            (
                "controller_queue_length",
                "Events in the controller's queue",
                Kind::Gauge,
                self.0.queue.get(),
            ),
            (
                "controller_take_over_ms",
                "Time from the controller election to the first decision",
                Kind::Gauge,
                self.0.take_over_ms.get(),
            ),
            (
                "controller_illegal_transitions",
                "Illegal state transitions that were refused; indicates a controller bug",
                Kind::Counter,
                counts.illegal_transitions,
            ),
            (
                "controller_lost_brokers",
                "Brokers that this controller declared dead",
                Kind::Counter,
                counts.lost_brokers,
            ),
            (
                "controller_returned_brokers",
                "Brokers that this controller declared dead but that were still running",
                Kind::Counter,
                counts.returned_brokers,
            ),
            (
                "offline_partitions",
                "Partitions without a leader, reported by the controller",
                Kind::Gauge,
                counts.offline_partitions,
            ),
            (
                UNRECONCILED,
                "Brokers not heard since etcd was restored; retention and compaction wait for them",
                Kind::Gauge,
                self.0.unreconciled.get(),
            ),
            (
                "deletions_pending",
                "Deleted topics whose files a broker still has",
                Kind::Gauge,
                counts.deletions_pending,
            ),
            (
                "controller_commits_in_flight",
                "Metadata transactions in flight",
                Kind::Gauge,
                counts.commits_in_flight,
            ),
        ]
    }
}

/// Exports the total and free space of the data directory's file systems.
#[derive(Debug)]
struct SpaceMetrics(Arc<DiskSpace>);

impl Collector for SpaceMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (prefix, what, usage) in [
            ("disk", "the segments", &self.0.segments),
            ("journal_disk", "the journal", &self.0.journal),
        ] {
            let Some((total, free)) = usage.get() else {
                continue;
            };
            for (name, which, bytes) in [("total", "Total", total), ("free", "Usable", free)] {
                let name = format!("{prefix}_{name}_bytes");
                let help = format!("{which} bytes of the file system that holds {what}");
                encode_value(
                    Kind::Gauge,
                    bytes,
                    encoder.encode_descriptor(&name, &help, None, MetricType::Gauge)?,
                )?;
            }
        }
        Ok(())
    }
}

impl Collector for ControllerCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let figures = *self.0.figures.lock().map_err(|_| fmt::Error)?;
        let counts = figures.unwrap_or_default();
        for (name, help, kind, value) in self.rows(figures) {
            let metric = match kind {
                Kind::Counter => MetricType::Counter,
                Kind::Gauge => MetricType::Gauge,
            };
            encode_value(kind, value, encoder.encode_descriptor(name, help, None, metric)?)?;
        }
        let help =
            "Partition leader elections by this controller, by kind; unclean ones may have lost records";
        let mut family =
            encoder.encode_descriptor("controller_elections", help, None, MetricType::Counter)?;
        for occasion in ElectionCause::ALL {
            let count = ConstCounter::new(counts.elections_for(occasion));
            count.encode(family.encode_family(&[("kind", occasion.name())])?)?;
        }
        let help = "Time that the controller takes to process an event";
        let out = encoder.encode_descriptor("controller_event_seconds", help, None, MetricType::Histogram)?;
        encode_histogram(std::iter::once(&self.0.event_time), out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_summed_over_shards() {
        let stats: Vec<Arc<ShardStats>> = (0..2).map(|_| Arc::default()).collect();
        stats[0].connections.set(3);
        stats[1].connections.set(4);
        stats[0].received_bytes.add(10);
        stats[1].error(WireError::DiskFull);
        stats[1].journal_write_latency.record(20_000);
        stats[1].disk_stalled.set(1);
        let health = Health::new(stats, Arc::default());
        let (status, _, text) = health.page("/metrics");
        assert_eq!(status, 200);
        for line in [
            "ringfence_connections 7",
            "ringfence_received_bytes_total 10",
            "ringfence_errors_total{error=\"DISK_FULL\"} 1",
            "ringfence_requests_total{api=\"Produce\"} 0",
            "ringfence_journal_write_seconds_count{shard=\"0\"} 0",
            "ringfence_journal_write_seconds_count{shard=\"1\"} 1",
            "ringfence_journal_write_seconds_bucket{le=\"+Inf\",shard=\"1\"} 1",
            "ringfence_produce_seconds_count 0",
            "ringfence_disk_stalls_total{shard=\"0\"} 0",
            "ringfence_disk_stalled{shard=\"1\"} 1",
        ] {
            assert!(
                text.lines().any(|found| found == line),
                "{line} is missing in\n{text}"
            );
        }
        assert!(text.ends_with("# EOF\n"));
    }

    #[test]
    fn followers_are_told_by_node_over_all_shards() {
        let stats: Vec<Arc<ShardStats>> = (0..2).map(|_| Arc::default()).collect();
        let lag = |node, max_ms, bytes| FollowerLag {
            node,
            partitions: 1,
            max_ms,
            bytes,
            ..FollowerLag::default()
        };
        stats[0].followers.set([lag(2, 30, 100), lag(3, 0, 0)]);
        stats[1].followers.set([lag(2, 20, 50)]);
        let text = Health::new(stats, Arc::default()).page("/metrics").2;
        for line in [
            "ringfence_follower_lag_bytes{node=\"2\"} 150",
            "ringfence_follower_max_lag_ms{node=\"2\"} 30",
            "ringfence_follower_lagging_partitions{node=\"3\"} 1",
        ] {
            assert!(
                text.lines().any(|found| found == line),
                "{line} is missing in\n{text}"
            );
        }
    }

    #[test]
    fn the_controller_tells_what_it_does_while_it_is_here() {
        let health = Health::new(Vec::new(), Arc::default());
        let check = |lines: &[&str]| {
            let text = health.page("/metrics").2;
            for line in lines {
                assert!(
                    text.lines().any(|found| found == *line),
                    "{line} is missing in\n{text}"
                );
            }
        };
        check(&[
            "ringfence_controller_active 0",
            "ringfence_controller_queue_length 0",
        ]);
        let mut figures = controller::ControllerMetrics {
            offline_partitions: 4,
            illegal_transitions: 1,
            returned_brokers: 2,
            ..controller::ControllerMetrics::default()
        };
        figures.elections[ElectionCause::ControlledShutdown as usize] = 7;
        health.controller.publish(Some(figures));
        health.controller.queue.set(3);
        health.controller.event_time.record(20_000);
        check(&[
            "ringfence_controller_active 1",
            "ringfence_controller_queue_length 3",
            "ringfence_controller_elections_total{kind=\"controlled-shutdown\"} 7",
            "ringfence_controller_elections_total{kind=\"offline\"} 0",
            "ringfence_controller_returned_brokers_total 2",
            "ringfence_controller_event_seconds_count 1",
            "ringfence_controller_illegal_transitions_total 1",
            "ringfence_offline_partitions 4",
        ]);
        health.controller.publish(None);
        check(&[
            "ringfence_controller_active 0",
            "ringfence_controller_queue_length 0",
        ]);
    }

    #[test]
    fn faults_are_told_by_class_and_effect_when_there_is_a_plan() {
        use ringfence_engine::io::uring::Injector;

        let stats: Vec<Arc<ShardStats>> = (0..2).map(|_| Arc::default()).collect();
        let text = Health::new(stats.clone(), Arc::default()).page("/metrics").2;
        assert!(text.contains("ringfence_fault_injection 0") && !text.contains("ringfence_fault_hits"));
        stats
            .iter()
            .for_each(|stats| stats.publish_faults(&Injector::new(0, 1)));
        let columns = Effect::ALL.len();
        let row = |class| FileClass::ALL.iter().position(|known| *known == class).unwrap();
        let stall = Effect::ALL
            .iter()
            .position(|effect| *effect == Effect::Stall)
            .unwrap();
        stats[0].fault_hits[row(FileClass::Index) * columns + stall].set(3);
        stats[1].fault_hits[row(FileClass::Index) * columns + stall].set(4);
        stats[1].fault_hits[FileClass::ALL.len() * columns].set(1);
        let text = Health::new(stats, Arc::default()).page("/metrics").2;
        for line in [
            "ringfence_fault_injection 2",
            "ringfence_fault_hits_total{class=\"index\",effect=\"stall\"} 7",
            "ringfence_fault_hits_total{class=\"none\",effect=\"torn-write\"} 1",
            "ringfence_fault_hits_total{class=\"journal\",effect=\"eio\"} 0",
        ] {
            assert!(
                text.lines().any(|found| found == line),
                "{line} is missing in\n{text}"
            );
        }
    }

    #[test]
    fn readiness_says_why_not() {
        let health = Health::new(Vec::new(), Arc::default());
        assert_eq!(health.page("/readyz").0, 503);
        health.ready();
        assert_eq!(health.page("/readyz").0, 200);
        health.not_ready("shard 1 is fenced");
        assert_eq!(health.page("/readyz").2, "shard 1 is fenced\n");
        assert_eq!(health.page("/livez").0, 200);
        assert_eq!(health.page("/nope").0, 404);
    }

    #[test]
    fn a_disk_that_hangs_is_told_by_shard_until_it_answers() {
        let stats: Vec<Arc<ShardStats>> = (0..2).map(|_| Arc::default()).collect();
        let health = Health::new(stats.clone(), Arc::default());
        health.ready();
        stats[1].stalled_since.set(1);
        let (status, _, why) = health.page("/readyz");
        assert_eq!((status, why.lines().count()), (503, 1));
        assert!(why.contains("shard 1") && why.contains("DISK_STALLED"), "{why}");
        assert_eq!(health.page("/livez").0, 200);
        stats[1].stalled_since.set(0);
        assert_eq!(health.page("/readyz").2, "ok\n");
        // The node stays ready for readers, but the page shows the shortage.
        stats[0].set_shortage(Some(Shortage::Space));
        let (status, _, why) = health.page("/readyz");
        assert_eq!(status, 200);
        assert!(why.contains("shard 0") && why.contains("DISK_FULL"), "{why}");
    }
}
