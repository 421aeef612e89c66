//! Limits that are lowered at a restart, below the size of batches that are already stored.

use std::collections::BTreeMap;

use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::Workload;
use crate::Violation;
use crate::cluster::settings::NodeSettings;
use crate::cluster::{Cluster, SECOND};

/// Journal file sizes that admit batches of 120 KiB and of 24 KiB.
const LARGE_BLOCKS: u64 = 257;
const SMALL_BLOCKS: u64 = 65;
/// The factor by which producers enlarge their batches during the drill.
const SCALE: u64 = 18;

pub(in crate::cluster) struct Limits {
    is_generous: bool,
    /// The settings for the next start of each node that runs with generous limits.
    lowered: BTreeMap<NodeId, NodeSettings>,
}

fn resize_journal(settings: &mut NodeSettings, blocks: u64) {
    settings.journal_file_bytes = blocks * 4096;
}

impl Limits {
    pub(super) fn new(is_generous: bool) -> Limits {
        Limits {
            is_generous,
            lowered: BTreeMap::new(),
        }
    }

    /// Adjusts the settings of a node that is about to start. Returns whether its journals must be resized.
    pub(in crate::cluster) fn apply(&mut self, node: NodeId, settings: &mut NodeSettings) -> bool {
        if self.is_generous {
            resize_journal(settings, SMALL_BLOCKS);
            self.lowered.insert(node, settings.clone());
            resize_journal(settings, LARGE_BLOCKS);
            settings.config.limits.max_request_bytes = 1 << 20;
            return true;
        }
        self.lowered
            .remove(&node)
            .map(|lowered| *settings = lowered)
            .is_some()
    }
}

/// Writes large batches, then makes a replica with a small journal copy them. Later restarts lower the other nodes'
/// limits.
pub(super) fn drill(workload: &mut impl Workload, at: PartitionId) -> Result<(), Violation> {
    workload.expect("the topic is in sync", |cluster| cluster.is_whole(at))?;
    let cluster = workload.cluster();
    cluster.count("lowered limits");
    cluster.judge.extra_records = SCALE - 1;
    cluster.run_for(SECOND / 4)?;
    cluster.judge.extra_records = 0;
    cluster.clients.finish();
    workload.expect("the large batches are acknowledged", |cluster| {
        cluster.clients.unfinished().is_none()
            && cluster.has_in_sync(cluster.wanted.replication_factor.into())
    })?;
    let cluster = workload.cluster();
    cluster.environment.limits.is_generous = false;
    let replicas = cluster.record(at).map_or(Vec::new(), |record| record.replicas);
    let (node, end) = (
        *cluster.environment.rng.pick(&replicas),
        cluster.judge.deletions.get(at).end(),
    );
    cluster.crash(node, Crash::Kill);
    if replicas.len() > 1 {
        cluster.wipe(node);
    }
    cluster.start(node);
    let has_copied = |cluster: &Cluster| {
        let view = cluster.hosts[&node]
            .process
            .as_ref()
            .and_then(|process| process.view(at));
        let is_in_sync = cluster.has_in_sync(replicas.len()) && cluster.control.is_live(&cluster.info(node));
        is_in_sync && view.is_some_and(|view| view.durable_end.0 >= end)
    };
    workload.expect(
        "a replica with lower limits has copied the stored batches",
        has_copied,
    )?;
    let cluster = workload.cluster();
    cluster.data_lost.clear();
    cluster.clients.resume();
    Ok(())
}
