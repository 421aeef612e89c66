//! Scenarios in which a data directory or the metadata store is restored to an older state at the worst moment.

use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::operator::Backup;
use super::{Cluster, MS, SECOND, environment, store};
use crate::Violation;

/// Longer than the clock skew, and than the part of a scenario before retention is meant to apply.
const RETENTION_MS: u64 = 60_000;

impl Cluster {
    /// Waits for a healthy cluster; returns the leader of the first partition, and the other nodes.
    pub(super) fn await_leader(&mut self) -> Result<(NodeId, Vec<NodeId>), Violation> {
        self.healed = true;
        self.expect("all replicas are in sync", |cluster| cluster.has_in_sync(3))?;
        let load = self.rng.between(100, 1_500) * MS;
        self.run_for(load)?;
        let at = PartitionId {
            topic: self.topic,
            index: 0,
        };
        let leader = self
            .record(at)
            .and_then(|record| record.leader)
            .unwrap_or(NodeId(1));
        Ok((
            leader,
            self.nodes().into_iter().filter(|node| *node != leader).collect(),
        ))
    }

    pub(super) fn await_idle_clients(&mut self) -> Result<(), Violation> {
        self.expect("the clients are done", |cluster| {
            cluster.clients.unfinished().is_none()
        })
    }

    pub(super) fn restore_fork(&mut self) -> Result<(), Violation> {
        let (last, others) = self.await_leader()?;
        self.isolated.insert(last);
        for node in &others {
            self.network.fail_link(*node, last);
            self.network.fail_link(last, *node);
        }
        self.run_for(200 * MS)?;
        let snapshot = self.snapshot(last, Crash::Kill);
        self.expect("the others go on", |cluster| cluster.has_in_sync(2))?;
        self.run_for(3 * SECOND)?;
        self.isolated.clear();
        self.network.heal(self.now);
        self.restore_last(last, &others, snapshot)
    }

    pub(super) fn restore_start(&mut self) -> Result<(), Violation> {
        let (last, others) = self.await_leader()?;
        self.clients.finish();
        self.await_idle_clients()?;
        let snapshot = self.snapshot(last, Crash::Kill);
        self.clients.only_delete();
        self.run_for(5 * SECOND)?;
        self.restore_last(last, &others, snapshot)
    }

    /// Shrinks the ISR to `last` while all replicas are equal, then restarts `last` first, from a snapshot.
    fn restore_last(
        &mut self,
        last: NodeId,
        others: &[NodeId],
        snapshot: Option<Backup>,
    ) -> Result<(), Violation> {
        self.clients.finish();
        self.expect("all replicas are in sync", |cluster| cluster.has_in_sync(3))?;
        self.await_idle_clients()?;
        others.iter().for_each(|node| self.crash(*node, Crash::Kill));
        self.expect("one replica is left", |cluster| cluster.has_in_sync(1))?;
        self.crash(last, Crash::Kill);
        self.count("restored directory");
        self.put_back(last, snapshot.expect("it was running"));
        self.start(last);
        self.clients.resume();
        // The others return within the grace period.
        self.run_for(2 * SECOND)?;
        others.iter().for_each(|node| self.start(*node));
        self.run_for(3 * SECOND)
    }

    pub(super) fn lose_host_unnoticed(&mut self) -> Result<(), Violation> {
        let (lost, others) = self.await_leader()?;
        self.crash(others[0], Crash::Kill);
        self.expect("two replicas are left", |cluster| cluster.has_in_sync(2))?;
        self.run_for(SECOND)?;
        self.crash(lost, Crash::Power);
        self.run_for(100 * MS)?;
        self.crash(others[1], Crash::Kill);
        others.iter().for_each(|node| self.start(*node));
        self.run_for(3 * SECOND)?;
        self.count("wiped disk");
        self.wipe(lost);
        self.start(lost);
        self.expect("the intact replica is elected", |cluster| {
            let mut records = cluster.topics().into_iter().flat_map(|topic| topic.partitions);
            records.all(|record| record.leader.is_some_and(|leader| leader != lost))
        })
    }

    pub(super) fn lose_store_under_load(&mut self) -> Result<(), Violation> {
        self.await_leader()?;
        let empty = store::Backup::default();
        self.expect("the brokers have the metadata", |cluster| {
            cluster.may_restore_store(&empty)
        })?;
        store::restore(&mut environment::Clients(self), empty)?;
        self.await_isr(3)
    }

    pub(super) fn restore_retention(&mut self) -> Result<(), Violation> {
        let (last, others) = self.await_leader()?;
        self.set_retention(Some(RETENTION_MS))?;
        let backup = self.back_up_store();
        // Change the metadata after the backup, so that the other brokers notice the restore too.
        self.set_retention(Some(RETENTION_MS + 1))?;
        self.run_for(3 * SECOND)?;
        others.iter().for_each(|node| self.crash(*node, Crash::Kill));
        self.set_retention(None)?;
        self.crash(last, Crash::Kill);
        self.run_for(2 * RETENTION_MS * MS)?;
        others.iter().for_each(|node| self.start(*node));
        store::restore(&mut environment::Clients(self), backup)?;
        self.run_for(15 * SECOND)?;
        self.start(last);
        self.run_for(15 * SECOND)
    }

    /// Changes `retention.ms`, and gives the running brokers time to learn of it.
    pub(super) fn set_retention(&mut self, ms: Option<u64>) -> Result<(), Violation> {
        while self
            .topics()
            .iter()
            .any(|topic| topic.settings.retention_ms != ms)
        {
            self.alter(&[(
                "retention.ms",
                ms.map_or_else(|| "-1".to_owned(), |ms| ms.to_string()),
            )]);
            self.run_for(500 * MS)?;
        }
        Ok(())
    }
}
