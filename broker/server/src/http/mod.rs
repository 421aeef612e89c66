//! Admin HTTP: `/metrics`, `/livez`, `/readyz` and the console, served on the control thread.

mod controller;
mod disk_space;
mod encoding;
mod faults;
mod group_lag;
mod guard;
mod hosts;
mod in_sync;
mod isr_changes;
mod metadata;
mod problems;
mod request_latency;
mod server;
mod shard_metrics;
mod site;
mod standby;
#[cfg(test)]
mod tests;
mod topic_metrics;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use ringfence_core::host::space::DiskSpace;
use ringfence_core::stats::ShardStats;
use ringfence_engine::types::ShardId;
use ringfence_protocol::broker_report::BrokerReport;
use ringfence_protocol::health::Impact;
use ringfence_protocol::native::Fields;

use crate::tls::Gateway;
use controller::ControllerCollector;
pub(crate) use controller::ControllerStatus;
use disk_space::SpaceMetrics;
use group_lag::GroupLags;
pub(crate) use guard::Guard;
use in_sync::IsrMembership;
use metadata::MetadataHealth;
pub(crate) use metadata::{Blocker, Blockers};
use problems::Problems;
pub(crate) use server::serve;
use shard_metrics::ShardMetrics;
pub(crate) use site::Site;
pub use standby::{EarlyProbes, Standby};

const TEXT: &str = "text/plain; charset=utf-8";
/// A shard whose event loop has not run for this long is stuck.
const STUCK_AFTER: Duration = Duration::from_secs(10);

/// The state behind `/livez`, `/readyz` and `/metrics`.
#[derive(Debug)]
pub(crate) struct Health {
    /// Why the node is not ready; empty when it is.
    not_ready: std::cell::RefCell<String>,
    stats: Vec<Arc<ShardStats>>,
    space: Arc<DiskSpace>,
    registry: Registry,
    group_lags: GroupLags,
    started_ms: i64,
    pub(crate) controller: Arc<ControllerStatus>,
    pub(crate) metadata: MetadataHealth,
    pub(crate) isr: IsrMembership,
    pub(crate) problems: Arc<Problems>,
}

/// Whether the shard's event loop has stopped turning.
fn is_stuck(stats: &ShardStats) -> bool {
    let (now, turned_at) = (ringfence_engine::io::uring::now().mono, stats.turned_at.get());
    turned_at > 0 && now.saturating_sub(turned_at) > STUCK_AFTER.as_nanos() as u64
}

impl Health {
    /// The node starts as not ready.
    pub(crate) fn new(stats: Vec<Arc<ShardStats>>, space: Arc<DiskSpace>, gateway: Arc<Gateway>) -> Health {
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
        registry.register_collector(Box::new(topic_metrics::TopicMetrics::new(stats.clone())));
        let controller = Arc::new(ControllerStatus::new(stats.clone()));
        registry.register_collector(Box::new(ControllerCollector(Arc::clone(&controller))));
        let metadata = MetadataHealth::default();
        registry.register_collector(Box::new(metadata.clone()));
        let group_lags = GroupLags::default();
        registry.register_collector(Box::new(group_lags.clone()));
        let problems = Arc::new(Problems::new(
            stats.clone(),
            Arc::clone(&space),
            metadata.clone(),
            gateway,
        ));
        registry.register_collector(Box::new(Arc::clone(&problems)));
        Health {
            problems,
            group_lags,
            started_ms: ringfence_engine::io::uring::now().wall_ms,
            not_ready: std::cell::RefCell::new("starting".to_owned()),
            stats,
            space,
            registry,
            controller,
            metadata,
            isr: IsrMembership::default(),
        }
    }

    pub(crate) fn ready(&self) {
        self.not_ready.borrow_mut().clear();
    }

    pub(crate) fn not_ready(&self, why: impl Into<String>) {
        *self.not_ready.borrow_mut() = why.into();
    }

    /// The shards whose event loop is stuck.
    fn stuck(&self) -> impl Iterator<Item = ShardId> {
        let shards = (0..).map(ShardId).zip(&self.stats);
        shards
            .filter(|(_, stats)| is_stuck(stats))
            .map(|(shard, _)| shard)
    }

    /// A stuck shard for which the process should be restarted. A restart would not free a hung drive, and would stop the others.
    fn dead_shard(&self) -> Option<ShardId> {
        let drives = self.space.drive_count();
        let (owners, others): (Vec<_>, Vec<_>) = self
            .stuck()
            .partition(|shard| self.stats[usize::from(shard.0)].connection_shards.get() == 0);
        let has_working_drive = (0..drives).any(|drive| owners.iter().all(|shard| shard.0 % drives != drive));
        others
            .first()
            .or(owners.first().filter(|_| !has_working_drive))
            .copied()
    }

    pub(crate) fn shard_stats(&self) -> &[Arc<ShardStats>] {
        &self.stats
    }

    /// The owners whose disk is stalled or unreadable, or whose event loop is stuck.
    pub(crate) fn stalled_shards(&self) -> impl Iterator<Item = ShardId> {
        let shards = (0u16..)
            .zip(&self.stats)
            .filter(|(_, stats)| stats.connection_shards.get() == 0);
        let stalled = shards.filter(|(shard, stats)| {
            stats.stalled_since.get() > 0
                || stats.shard_blocked.get() > 0
                || is_stuck(stats)
                || self.space.is_unreadable(ShardId(*shard))
        });
        stalled.map(|(shard, _)| ShardId(shard))
    }

    /// The problems and the unclean elections, for this broker's report.
    pub(crate) fn report(&self) -> BrokerReport {
        let (mut unclean_elections, mut known_since_ms) = (Vec::new(), self.started_ms);
        for (elections, since_ms) in self.stats.iter().map(|it| it.events.unclean_elections()) {
            unclean_elections.extend(elections);
            known_since_ms = known_since_ms.max(since_ms);
        }
        BrokerReport {
            problems: self.problems.list(),
            held: self.problems.held().iter().map(Fields::of).collect(),
            unclean_elections,
            unclean_known_since_ms: Some(known_since_ms),
            ..BrokerReport::default()
        }
    }

    pub(crate) fn with_collector(mut self, collector: impl Collector) -> Health {
        self.registry.register_collector(Box::new(collector));
        self
    }

    pub(crate) fn measure_group_lag(
        &self,
        client: impl Fn() -> ringfence_client::groups::GroupClient + Send + 'static,
        interval: Duration,
    ) -> std::io::Result<()> {
        self.group_lags.start(client, interval, self.stats.clone())
    }

    fn readiness(&self) -> (u16, String) {
        match (self.not_ready.borrow().as_str(), self.stuck().next()) {
            ("", None) => match self.problems.for_probe(&[Impact::Unready]) {
                lines if lines.is_empty() => (200, "ok\n".to_owned()),
                lines => (503, lines),
            },
            ("", Some(shard)) => (503, format!("shard {shard} is unresponsive\n")),
            (why, _) => (503, format!("{why}\n")),
        }
    }

    /// Whether a rolling restart may go on. Without a controller the ISRs here may be stale, and the next broker could
    /// not hand over its partitions.
    fn in_sync(&self) -> (u16, String) {
        match (
            self.readiness(),
            self.isr.lagging(&self.stats) + &self.problems.for_probe(&[Impact::StopsRollout]),
        ) {
            ((200, _), lines) if !lines.is_empty() => (503, lines),
            (readiness, _) => readiness,
        }
    }

    fn page(&self, path: &str) -> (u16, &'static str, String) {
        match path {
            "/livez" => match self.dead_shard() {
                None => (200, TEXT, "ok\n".to_owned()),
                Some(shard) => (503, TEXT, format!("shard {shard} is unresponsive\n")),
            },
            "/readyz" => {
                let (status, text) = self.readiness();
                let others = self.problems.for_probe(&[Impact::Critical, Impact::StopsRollout]);
                (status, TEXT, text + &others)
            }
            "/readyz/in-sync" => {
                let (status, text) = self.in_sync();
                (status, TEXT, text)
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
                "pages: / /api/v1/ /metrics /livez /readyz /readyz/in-sync\n".to_owned(),
            ),
        }
    }
}
