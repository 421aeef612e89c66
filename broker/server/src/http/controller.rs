//! The status and metrics of the controller on this node.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use ringfence_core::controller::{self, ElectionCause};
use ringfence_core::metadata::view::UNRECONCILED;
use ringfence_core::stats::{Histogram, Kind, MetricCell, ShardStats};
use ringfence_engine::types::PartitionId;
use ringfence_protocol::timeline::Change;

use super::encoding::{encode_histogram, encode_value};

/// State and metrics of the controller on this node.
#[derive(Debug, Default)]
pub(crate) struct ControllerStatus {
    /// `Some` while this node is the active controller.
    metrics: Mutex<Option<controller::ControllerMetrics>>,
    /// Length of the controller's event queue.
    pub(crate) queue: MetricCell,
    /// Processing time per event.
    pub(crate) event_time: Histogram,
    /// Time from the controller election to the first decision.
    pub(crate) take_over_ms: MetricCell,
    /// Brokers that the controller has not heard from since the metadata was restored.
    pub(crate) unreconciled: MetricCell,
    pub(crate) overloaded: MetricCell,
    shards: Vec<Arc<ShardStats>>,
}

impl ControllerStatus {
    pub(super) fn new(shards: Vec<Arc<ShardStats>>) -> ControllerStatus {
        ControllerStatus {
            shards,
            ..ControllerStatus::default()
        }
    }

    /// Adds each controller decision to the event history of the shard that owns its partition.
    pub(crate) fn record(&self, time_ms: i64, decisions: Vec<(PartitionId, Change)>) {
        let owners = self
            .shards
            .iter()
            .filter(|it| it.connection_shards.get() == 0)
            .count() as u16;
        for (partition, change) in decisions {
            if let Some(stats) = self.shards.get(usize::from(partition.shard(owners).0)) {
                stats.events.decided(partition, Change { time_ms, ..change });
            }
        }
    }

    /// Whether this node is the controller and has loaded the metadata.
    pub(crate) fn is_active(&self) -> bool {
        self.metrics.lock().is_ok_and(|metrics| metrics.is_some())
    }

    /// Publishes the controller's metrics; `None` when this node is no longer the controller.
    pub(crate) fn publish(&self, metrics: Option<controller::ControllerMetrics>) {
        if metrics.is_none() {
            self.queue.set(0);
            self.take_over_ms.set(0);
            self.unreconciled.set(0);
            self.overloaded.set(0);
        }
        // A panicking reader cannot leave the metrics inconsistent.
        *self.metrics.lock().unwrap_or_else(PoisonError::into_inner) = metrics;
    }
}

/// Exports the controller's metrics. `controller_active` shows whether this node is the controller.
#[derive(Debug)]
pub(super) struct ControllerCollector(pub(super) Arc<ControllerStatus>);

impl ControllerCollector {
    /// Name, help text, kind and value of each metric without labels.
    fn rows(
        &self,
        metrics: Option<controller::ControllerMetrics>,
    ) -> [(&'static str, &'static str, Kind, u64); 11] {
        let active = u64::from(metrics.is_some());
        let counts = metrics.unwrap_or_default();
        let gauge = |name, help, value| (name, help, Kind::Gauge, value);
        let counter = |name, help, value| (name, help, Kind::Counter, value);
        [
            gauge("controller_active", "Whether this node is the controller", active),
            gauge(
                "controller_queue_length",
                "Events in the controller's queue",
                self.0.queue.get(),
            ),
            gauge(
                "controller_take_over_ms",
                "Time from the controller election to the first decision",
                self.0.take_over_ms.get(),
            ),
            counter(
                "controller_illegal_transitions",
                "Illegal state transitions that were refused; indicates a controller bug",
                counts.illegal_transitions,
            ),
            counter(
                "controller_lost_brokers",
                "Brokers that this controller declared dead",
                counts.lost_brokers,
            ),
            counter(
                "controller_returned_brokers",
                "Brokers that this controller declared dead but that were still running",
                counts.returned_brokers,
            ),
            gauge(
                "offline_partitions",
                "Partitions without a leader, reported by the controller",
                counts.offline_partitions,
            ),
            gauge(
                UNRECONCILED,
                "Brokers not heard since etcd was restored; retention and compaction wait for them",
                self.0.unreconciled.get(),
            ),
            gauge(
                "cluster_overloaded",
                "1 while slow brokers are not evicted, because the slowness comes from load",
                self.0.overloaded.get(),
            ),
            gauge(
                "deletions_pending",
                "Deleted topics whose files a broker still has",
                counts.deletions_pending,
            ),
            gauge(
                "controller_commits_in_flight",
                "Metadata transactions in flight",
                counts.commits_in_flight,
            ),
        ]
    }
}

impl Collector for ControllerCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let metrics = *self.0.metrics.lock().map_err(|_| fmt::Error)?;
        let counts = metrics.unwrap_or_default();
        for (name, help, kind, value) in self.rows(metrics) {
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
        for cause in ElectionCause::ALL {
            let count = ConstCounter::new(counts.elections_for(cause));
            count.encode(family.encode_family(&[("kind", cause.name())])?)?;
        }
        let help = "Time that the controller takes to process an event";
        let out = encoder.encode_descriptor("controller_event_seconds", help, None, MetricType::Histogram)?;
        encode_histogram(std::iter::once(&self.0.event_time), out)
    }
}
