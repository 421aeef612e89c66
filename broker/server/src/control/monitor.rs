//! Checks in the background that the cluster could fail over, and compacts etcd while this node is the controller.
//!
//! A healthy cluster writes nothing to etcd, so without a probe the first sign of trouble would be a failed failover.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringfence_core::metadata::{MetadataError, Version};
use ringfence_core::metadata_cache::NodeInfo;
use ringfence_core::settings::etcd::CompactionMode;
use ringfence_protocol::native::ClusterId;

use super::entry::cluster;
use crate::http::{Blocker, Blockers, Health};
use crate::store::etcd::{Compactor, Etcd, Failure, FailureKind};

/// The delay between two probes; each costs etcd one log entry.
const INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Monitor {
    store: Etcd,
    cluster: ClusterId,
    health: Rc<Health>,
    /// When a controller last answered this broker's heartbeat.
    last_response_at: Rc<Cell<Instant>>,
    session: Duration,
    mode: CompactionMode,
    /// While this node is the controller.
    compactor: Option<Compactor>,
}

impl Monitor {
    pub(super) fn new(
        store: &Etcd,
        node: &NodeInfo,
        health: &Rc<Health>,
        last_response_at: &Rc<Cell<Instant>>,
        session: Duration,
    ) -> Monitor {
        Monitor {
            store: store.clone(),
            cluster: node.cluster,
            health: Rc::clone(health),
            last_response_at: Rc::clone(last_response_at),
            session,
            mode: node.config.etcd_compaction,
            compactor: None,
        }
    }

    /// Runs for as long as the thread lives.
    pub(super) async fn run(mut self) {
        loop {
            let probe = self.store.probe_write().await;
            let etcd = match &probe {
                Ok(_) => self.check_records().await,
                Err(failure) => Some((blocker(failure), failure.to_string())),
            };
            // An etcd without this cluster's records must not be compacted.
            let revision = probe.ok().filter(|_| etcd.is_none());
            let blockers: Blockers = etcd.into_iter().chain(self.check_controller()).collect();
            self.health.metadata.set_blockers(blockers);
            let size = self.store.size().await.ok().flatten();
            self.health.metadata.set_etcd_size(size);
            if let Some(revision) = revision {
                self.compact(revision, size.map(|size| size.in_use)).await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn check_records(&self) -> Option<(Blocker, String)> {
        Some(match cluster(&self.store).await {
            Ok(found) if found == Some(self.cluster) => return None,
            Ok(_) => (
                Blocker::MetadataLost,
                format!("etcd has no records of cluster {}", self.cluster),
            ),
            Err(error @ MetadataError::Damaged { .. }) => (Blocker::MetadataLost, error.to_string()),
            Err(error) => (Blocker::EtcdUnavailable, error.to_string()),
        })
    }

    /// Judges by heartbeat responses, not by the controller key: its holder may be unreachable, or keep failing to load
    /// the records.
    fn check_controller(&self) -> Option<(Blocker, String)> {
        let silence = self.last_response_at.get().elapsed();
        let detail = || format!("no controller has responded for {} s", silence.as_secs());
        (silence > self.session).then(|| (Blocker::NoController, detail()))
    }

    async fn compact(&mut self, revision: Version, in_use: Option<u64>) {
        match &mut self.compactor {
            _ if !self.health.controller.is_active() => self.compactor = None,
            // A new controller skips one round: etcd is busy with the failover.
            None => self.compactor = Some(Compactor::new(self.mode)),
            Some(compactor) => match compactor.step(&self.store, revision, in_use).await {
                Ok(true) => self.health.metadata.count_compaction(),
                Ok(false) => {}
                Err(error) => tracing::warn!(%error, "cannot compact etcd; will retry"),
            },
        }
    }
}

fn blocker(failure: &Failure) -> Blocker {
    match failure.kind {
        FailureKind::Unavailable => Blocker::EtcdUnavailable,
        FailureKind::NoQuorum => Blocker::EtcdNoQuorum,
        FailureKind::Denied => Blocker::EtcdDenied,
        FailureKind::Full => Blocker::EtcdFull,
    }
}
