//! Checks the data that a power cut would leave on the disks of the replicas.

use ringfence_engine::io::sim::{Crash, SimDisk};
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::{Reading, Scan, files, metric};
use crate::Violation;
use crate::cluster::Cluster;
use crate::cluster::recovered::Recovered;

/// The scans of one node's replicas. A replica that bit rot has made unreadable has no scan.
type Scans = Vec<(PartitionId, Option<Scan>)>;

impl Cluster {
    /// Records the high watermarks. A cleaner needs disk I/O to act on a high watermark, so the judge always sees it
    /// first.
    pub(in crate::cluster) fn note_watermarks(&mut self) {
        let Some(keyed) = &mut self.judge.keyed else {
            return;
        };
        for (node, host) in &self.hosts {
            let Some(process) = host.process.as_ref().filter(|_| !keyed.stale.contains(node)) else {
                continue;
            };
            for (id, history) in &mut keyed.histories {
                history.commit(process.view(*id).map_or(0, |view| view.high_watermark.0));
            }
        }
    }

    /// Checks every running replica, in the ISR or not.
    pub(in crate::cluster) fn inspect_tables(&mut self) -> Result<(), Violation> {
        self.nodes()
            .into_iter()
            .try_for_each(|node| self.inspect_node(node).map(drop))
    }

    pub(super) fn inspect_node(&mut self, node: NodeId) -> Result<Scans, Violation> {
        let is_stale = self.keyed().stale.contains(&node);
        let host = &self.hosts[&node];
        let Some(process) = host
            .process
            .as_ref()
            .filter(|_| host.session.is_some() && !is_stale)
        else {
            return Ok(Vec::new());
        };
        let disk = process.disk.clone().crash(Crash::Power, self.now);
        let mut found = self.recover(node, disk)?;
        self.scan_replicas(node, &mut found)
    }

    pub(super) fn recover(&self, node: NodeId, mut disk: SimDisk) -> Result<Recovered, Violation> {
        disk.clear_faults();
        disk.set_capacity(None);
        Recovered::new(node, self.hosts[&node].settings.shards, disk)
    }

    pub(super) fn scan_replicas(&mut self, node: NodeId, found: &mut Recovered) -> Result<Scans, Violation> {
        let mut scans = Vec::new();
        for id in self.partitions() {
            let Some(record) = self.record(id).filter(|record| record.replicas.contains(&node)) else {
                continue;
            };
            let rots = self.rotting == Some(node);
            let log = match found.read_log(id, u64::MAX) {
                Ok(log) => log,
                Err(Violation(why)) if rots => {
                    tracing::debug!(
                        us = self.now / 1000,
                        node = node.0,
                        why,
                        "the judge cannot read a replica"
                    );
                    scans.push((id, None));
                    continue;
                }
                Err(Violation(why)) => return Err(Violation(format!("node {node} cannot read {why}"))),
            };
            let reading = Reading {
                requested_at: self.now,
                received_at: self.now,
                leader_epoch: None,
                server: None,
                has_gaps: false,
            };
            let mut scan = Scan::starting_at(log.start);
            scan.read(self.keyed(), id, &log.batches, reading)
                .map_err(|what| Violation(format!("{id}: on node {node} {what}")))?;
            let may_be_skipped = record.has_voters() && record.leader != Some(node);
            if record.isr.contains(&node) && !may_be_skipped && !self.data_lost.contains(&node) && !rots {
                self.check_start(id, node, log.starts())?;
                let committed = self.judge.committed(id);
                if scan.next < committed {
                    return Err(Violation(format!(
                        "{id}: node {node} is in the ISR and ends at {}, with {committed} committed",
                        scan.next
                    )));
                }
            }
            self.summary.inspected += 1;
            scans.push((id, Some(scan)));
        }
        Ok(scans)
    }

    /// Returns why the cluster is not completely cleaned yet, or `None` if it is.
    pub(super) fn uncleaned(&mut self) -> Result<Option<String>, Violation> {
        for node in self.nodes() {
            if let Some(what) = self.uncleaned_on(node)? {
                return Ok(Some(format!("node {node} {what}")));
            }
        }
        Ok(None)
    }

    pub(super) fn uncleaned_on(&mut self, node: NodeId) -> Result<Option<String>, Violation> {
        let scans = self.inspect_node(node)?;
        let host = &self.hosts[&node];
        let Some(process) = host.process.as_ref().filter(|_| host.session.is_some()) else {
            return Ok(Some("is not running".to_owned()));
        };
        let unfinished = scans.iter().find_map(|(id, scan)| match scan {
            None => Some(format!("cannot read {id}")),
            Some(Scan {
                obsolete: Some(offset),
                ..
            }) => Some(format!("keeps offset {offset} of {id}")),
            Some(_) => files::mid_swap(&process.disk, *id).map(|path| format!("keeps {path}")),
        });
        let is_blocked = metric(process, "cleaner_blocked_partitions") > 0;
        Ok(unfinished.or_else(|| is_blocked.then(|| "reports a blocked partition".to_owned())))
    }

    /// Cuts the power of all nodes, then checks that every replica holds the whole table and that all agree on the
    /// epochs.
    pub(super) fn compare_tables(&mut self) -> Result<(), Violation> {
        let mut replicas: Vec<(NodeId, PartitionId, Scan)> = Vec::new();
        self.rotting = None;
        for node in self.nodes() {
            self.crash(node, Crash::Power);
            let disk = self.hosts[&node].disk.clone().expect("it is down");
            let mut found = self.recover(node, disk)?;
            self.check_leftovers(node, &found)?;
            let scans = self.scan_replicas(node, &mut found)?.into_iter();
            replicas.extend(scans.filter_map(|(id, scan)| Some((node, id, scan?))));
        }
        for (node, id, scan) in &replicas {
            let end = self.keyed().history(*id).end();
            if scan.next != end {
                return Err(Violation(format!(
                    "{id}: node {node} ends at {} instead of {end}",
                    scan.next
                )));
            }
            for (other, _, theirs) in replicas.iter().filter(|(_, other, _)| other == id) {
                let differs = |(offset, epoch): &(&u64, &u32)| {
                    let found = theirs.epochs.range(..=**offset).next_back();
                    found.is_some_and(|(_, found)| found != *epoch)
                };
                if let Some((offset, _)) = scan.epochs.iter().find(differs) {
                    return Err(Violation(format!(
                        "{id}: nodes {node} and {other} have different leader epochs at {offset}"
                    )));
                }
            }
        }
        Ok(())
    }
}
