//! Compacted topics in a simulated cluster. Replicas clean on their own, so the judge compares the state per key instead of bytes.

mod failed_splice;
mod faults;
mod files;
mod history;
mod inspection;
mod outdated;
mod profile;
mod scan;
mod scenarios;
mod unclean_copy;

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::{PartitionId, ShardId, TopicId};

pub(super) use history::{History, Written};
pub(super) use profile::Profile;
pub(super) use scan::{Reading, Scan};
pub use scenarios::Compaction;

use ringfence_core::stats::{METRICS, TruncationKind};
use ringfence_protocol::native::{AlterTopic, NodeId, Request};

use super::{CONVERGENCE_NS, Cluster, MS, Plan, Process, SECOND, Summary, TOPIC};
use crate::Violation;

/// Keys of [`Summary::cleaning`] that must be nonzero over a large sample of runs. Otherwise the sample proves nothing.
pub const EXERCISED: &[&str] = &[REMOVED, PURGED, RESYNCS, REPAIRS, SCANS];

const REMOVED: &str = "cleaner_removed_records";
const PURGED: &str = "cleaner_purged_tombstones";
const REPAIRS: &str = "restored_ranges";
const RESYNCS: &str = "resyncs from empty";
const SCANS: &str = "scans by consumers";

/// The judge's state for compacted topics.
#[derive(Debug)]
pub(super) struct Keyed {
    pub(super) profile: Profile,
    histories: BTreeMap<PartitionId, History>,
    /// Whether `cleanup.policy` may include `compact` by now.
    is_compacted: bool,
    /// The shortest `delete.retention.ms` so far, in nanoseconds.
    pub(super) retention_ns: u64,
    /// Nodes that may still hold records that an unclean election discarded.
    stale: BTreeSet<NodeId>,
    /// When every replica was found to be completely cleaned.
    settled_at: Option<u64>,
    /// When the last complete scan of each partition began.
    scanned: BTreeMap<PartitionId, u64>,
    /// Which node repaired a damaged range, and when.
    repairs: BTreeSet<(NodeId, u64)>,
}

impl Keyed {
    pub(super) fn new(plan: Plan) -> Option<Keyed> {
        Profile::of(plan).map(|profile| Keyed {
            profile,
            histories: BTreeMap::new(),
            is_compacted: profile.keyless == 0,
            retention_ns: profile.retention_ms * MS,
            stale: BTreeSet::new(),
            settled_at: None,
            scanned: BTreeMap::new(),
            repairs: BTreeSet::new(),
        })
    }

    pub(super) fn history(&mut self, id: PartitionId) -> &mut History {
        self.histories.entry(id).or_default()
    }

    /// Returns the offset below which records may lack a key. Only the first topic gets its policy late.
    pub(super) fn keyless(&self, id: PartitionId) -> u64 {
        if id.topic == TOPIC { self.profile.keyless } else { 0 }
    }

    /// Records that a consumer's scan from the log start, begun at `began`, has reached the high watermark.
    pub(super) fn scan_ended(&mut self, id: PartitionId, began: u64, summary: &mut Summary) {
        self.scanned.insert(id, began);
        *summary.cleaning.entry(SCANS).or_default() += 1;
    }

    /// Whether the run only waits for consumers to read the cleaned logs.
    pub(super) fn is_settled(&self) -> bool {
        self.settled_at.is_some()
    }
}

/// Adds the metrics of an exiting process to the summary.
pub(super) fn add_totals(summary: &mut Summary, process: &Process) {
    for name in ["cleaner_passes", "cleaner_failures", REMOVED, PURGED, REPAIRS] {
        *summary.cleaning.entry(name).or_default() += metric(process, name);
    }
    let resyncs = process.total(|stats| stats.cuts[TruncationKind::BegunAnew as usize].get());
    *summary.cleaning.entry(RESYNCS).or_default() += resyncs;
}

fn metric(process: &Process, name: &str) -> u64 {
    let metric = METRICS.iter().find(|metric| metric.name == name);
    process.total(metric.expect("the broker has this metric").get)
}

impl Cluster {
    /// Runs the faults, heals the cluster, and checks every replica a last time.
    pub(super) fn run_compaction(&mut self, compaction: Compaction) -> Result<(), Violation> {
        self.play(compaction)?;
        self.heal();
        if let Some(node) = self.rotting {
            // Restart the node: its cache would hide damage that the judge finds on its disk.
            self.crash(node, Crash::Kill);
            self.start(node);
        }
        self.converge()?;
        self.settle()?;
        if let Some(node) = self.rotting {
            self.await_repair(node)?;
        }
        self.await_scans()?;
        self.compare_tables()
    }

    /// Tells the judge if a shard has just taken batches from another replica.
    pub(super) fn note_repair(&mut self, node: NodeId, shard: ShardId) {
        if self.judge.keyed.is_some()
            && self
                .process(node)
                .is_some_and(|process| process.has_repaired(shard))
        {
            let now = self.now;
            self.keyed().repairs.insert((node, now));
        }
    }

    fn keyed(&mut self) -> &mut Keyed {
        self.judge.keyed.as_mut().expect("this run compacts")
    }

    /// Changes topic settings. A controller failover may lose the request, so callers repeat it.
    pub(super) fn alter(&mut self, settings: &[(&str, String)]) {
        let request = Request::AlterTopic(AlterTopic {
            name: self.wanted.name.clone(),
            set: profile::settings(settings),
            unset: Vec::new(),
        });
        self.control
            .administer(self.now_at(NodeId(0)), request, TopicId::default());
        self.flush_controller();
    }

    /// Enables compaction on the existing topic, once all records without a key are acknowledged.
    fn set_policy_when_due(&mut self) {
        let profile = self.keyed().profile;
        let is_due = |id| self.judge.deletions.get(id).end() >= profile.keyless;
        if profile.keyless > 0 && self.partitions().into_iter().all(is_due) {
            self.keyed().is_compacted = true;
            self.alter(&profile.policy());
        }
    }

    /// With the producers stopped, waits until every replica has removed all that it may.
    fn settle(&mut self) -> Result<(), Violation> {
        let deadline = self.now + CONVERGENCE_NS;
        let keyed = self.keyed();
        let profile = keyed.profile.eager();
        (keyed.is_compacted, keyed.retention_ns) = (true, profile.retention_ms * MS);
        loop {
            self.alter(&profile.policy());
            self.run_for(2 * SECOND)?;
            match self.uncleaned()? {
                None => return Ok(()),
                Some(what) if self.now > deadline => {
                    return Err(Violation(format!(
                        "the healed cluster does not finish cleaning: {what}"
                    )));
                }
                Some(_) => {}
            }
        }
    }

    /// Runs for `duration`, of which the first half lets the settings and the metrics arrive.
    pub(super) fn expect_no_compaction(&mut self, duration: u64) -> Result<(), Violation> {
        let removed = |cluster: &Cluster| {
            let processes = cluster.hosts.values().filter_map(|host| host.process.as_ref());
            processes.map(|process| metric(process, REMOVED)).sum::<u64>()
        };
        self.run_for(duration / 2)?;
        let before = removed(self);
        self.run_for(duration / 2)?;
        match removed(self).saturating_sub(before) {
            0 => Ok(()),
            count => Err(Violation(format!(
                "{count} records are compacted away, though not all brokers have that policy"
            ))),
        }
    }

    /// Waits until consumers have read each cleaned partition from its start.
    fn await_scans(&mut self) -> Result<(), Violation> {
        let (now, partitions) = (self.now, self.partitions());
        self.keyed().settled_at = Some(now);
        let is_read = |cluster: &Cluster| {
            let began = |id| cluster.judge.keyed.as_ref()?.scanned.get(id).copied();
            partitions.iter().all(|id| began(id) >= Some(now))
        };
        self.expect("consumers read the cleaned logs to their ends", is_read)
    }

    /// Waits for a condition; a timeout is a violation.
    pub(super) fn expect(
        &mut self,
        what: &str,
        condition: impl Fn(&Cluster) -> bool,
    ) -> Result<(), Violation> {
        if self.wait(CONVERGENCE_NS, condition)? {
            Ok(())
        } else {
            Err(Violation(format!("timed out waiting until {what}")))
        }
    }
}
