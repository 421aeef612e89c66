//! Health of the metadata stores and the cluster's ability to fail over, for `/readyz` and `/metrics`.
//!
//! A cluster that cannot fail over still serves its clients, and all its brokers see the same cause. They therefore
//! report the cause but stay ready.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use ringfence_core::metadata::MetadataError;
use ringfence_core::stats::Kind;

use super::encoding::encode_value;
use crate::store::etcd::DatabaseSize;

/// Why the partitions of a broker that fails now would get no new leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Blocker {
    EtcdUnavailable,
    EtcdNoQuorum,
    EtcdDenied,
    EtcdFull,
    MetadataLost,
    NoController,
}

impl Blocker {
    const ALL: [Blocker; 6] = [
        Blocker::EtcdUnavailable,
        Blocker::EtcdNoQuorum,
        Blocker::EtcdDenied,
        Blocker::EtcdFull,
        Blocker::MetadataLost,
        Blocker::NoController,
    ];

    fn label(self) -> &'static str {
        match self {
            Blocker::EtcdUnavailable => "etcd_unavailable",
            Blocker::EtcdNoQuorum => "etcd_no_quorum",
            Blocker::EtcdDenied => "etcd_denied",
            Blocker::EtcdFull => "etcd_full",
            Blocker::MetadataLost => "metadata_lost",
            Blocker::NoController => "no_controller",
        }
    }

    fn advice(self) -> &'static str {
        match self {
            Blocker::EtcdUnavailable => "check that etcd runs and can be reached",
            Blocker::EtcdNoQuorum => "bring back a majority of etcd's members",
            Blocker::EtcdDenied => {
                "check the etcd.* settings and that the user may read and write the prefix"
            }
            Blocker::EtcdFull => "run etcdctl compact, defrag and alarm disarm",
            Blocker::MetadataLost => {
                "restore etcd from a backup, or restart a broker with --recover-metadata"
            }
            Blocker::NoController => "check etcd, the control ports and the brokers' logs",
        }
    }
}

/// Blockers, each with what was observed.
pub(crate) type Blockers = BTreeMap<Blocker, String>;

#[derive(Debug, Default)]
struct State {
    local_failure: Option<MetadataError>,
    /// `None` on a single node.
    blockers: Option<Blockers>,
    etcd_size: Option<DatabaseSize>,
    compactions: u64,
}

/// The latest observations; clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct MetadataHealth(Arc<Mutex<State>>);

impl MetadataHealth {
    pub(crate) fn set_local_failure(&self, failure: Option<MetadataError>) {
        self.state().local_failure = failure;
    }

    /// Replaces the blockers and logs what changed.
    pub(crate) fn set_blockers(&self, blockers: Blockers) {
        let mut state = self.state();
        let known = state.blockers.get_or_insert_default();
        for (blocker, detail) in blockers.iter().filter(|(new, _)| !known.contains_key(new)) {
            tracing::warn!(
                reason = blocker.label(),
                detail,
                "the cluster cannot fail over: {}",
                blocker.advice()
            );
        }
        if blockers.is_empty() && !known.is_empty() {
            tracing::info!("the cluster can fail over again");
        }
        *known = blockers;
    }

    pub(crate) fn set_etcd_size(&self, size: Option<DatabaseSize>) {
        self.state().etcd_size = size;
    }

    pub(crate) fn count_compaction(&self) {
        self.state().compactions += 1;
    }

    /// Why the node's own store has failed.
    pub(super) fn local_failure(&self) -> Option<String> {
        let line = |error| format!("{error}; it recovers by itself once the data directory takes writes");
        self.state().local_failure.clone().map(line)
    }

    /// Each blocker with its cause and the next step.
    pub(super) fn blockers(&self) -> Vec<String> {
        let line = |(blocker, detail): (&Blocker, &String)| {
            format!(
                "cannot fail over ({}): {detail}; {}",
                blocker.label(),
                blocker.advice()
            )
        };
        self.state().blockers.iter().flatten().map(line).collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Each field is valid on its own.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Collector for MetadataHealth {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let state = self.state();
        let size = state.etcd_size;
        let gauges = [
            (
                "metadata_store_failed",
                "1 while this broker's local metadata file cannot be written",
                Some(u64::from(state.local_failure.is_some())),
            ),
            (
                "etcd_db_bytes",
                "Size of etcd's database file, which its quota applies to",
                size.map(|size| size.allocated),
            ),
            (
                "etcd_db_in_use_bytes",
                "Size of etcd's database without free pages",
                size.map(|size| size.in_use),
            ),
            (
                "etcd_quota_bytes",
                "Quota of etcd's database",
                size.and_then(|size| size.quota),
            ),
        ];
        for (name, help, value) in gauges {
            let Some(value) = value else { continue };
            let out = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            encode_value(Kind::Gauge, value, out)?;
        }
        let Some(blockers) = &state.blockers else {
            return Ok(());
        };
        let help = "Compactions of etcd by this node";
        let out = encoder.encode_descriptor("etcd_compactions", help, None, MetricType::Counter)?;
        encode_value(Kind::Counter, state.compactions, out)?;
        let help = "Whether the cluster cannot fail over, as this node sees it, by reason";
        let mut family = encoder.encode_descriptor("failover_blocked", help, None, MetricType::Gauge)?;
        for blocker in Blocker::ALL {
            let (labels, blocked) = ([("reason", blocker.label())], blockers.contains_key(&blocker));
            encode_value(Kind::Gauge, u64::from(blocked), family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}
