//! What a run is asked to simulate, and what it reports.

use std::collections::BTreeMap;

use super::{Compaction, Scenario};

/// What to simulate.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    /// Decides everything else.
    pub seed: u64,
    /// Faults before the cluster is healed.
    pub faults: u64,
    /// Records rot on the disk of one node.
    pub rots: bool,
    /// One shard per node, equal settings, and only native producers and consumers.
    pub plain: bool,
    /// Consumer groups instead of producers and consumers.
    pub groups: bool,
    /// A compacted topic, and what happens to it.
    pub compaction: Option<Compaction>,
    /// A scripted timeline instead of random faults.
    pub scenario: Option<Scenario>,
    /// A deliberate bug of every node.
    #[cfg(feature = "canary")]
    pub canary: Option<Canary>,
}

impl Plan {
    /// A run without deliberate bugs.
    #[must_use]
    pub const fn new(seed: u64, faults: u64) -> Plan {
        Plan {
            seed,
            faults,
            rots: false,
            plain: false,
            groups: false,
            compaction: None,
            scenario: None,
            #[cfg(feature = "canary")]
            canary: None,
        }
    }

    /// Whether a script drives three nodes, instead of random faults.
    pub(super) fn is_scripted(&self) -> bool {
        self.scenario.is_some()
            || self
                .compaction
                .is_some_and(|compaction| compaction != Compaction::Random)
    }

    /// Whether the disk of one node rots.
    pub(super) fn has_rot(&self) -> bool {
        match self.compaction {
            None | Some(Compaction::Random) => self.rots,
            Some(script) => matches!(script, Compaction::Damage | Compaction::Splice),
        }
    }

    /// Whether the oldest records go by retention.
    pub(super) fn retains(&self) -> bool {
        // Cleaned replicas differ in size, so retention could take the only intact copy of a damaged range.
        let needs_copies = self.compaction.is_some() && self.rots;
        !self.is_scripted() && !needs_copies && self.seed % 5 == 2
    }
}

/// A deliberate bug, of the store or of replication.
#[cfg(feature = "canary")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Canary {
    /// Of the store.
    Store(ringfence_engine::canary::Canary),
    /// Of the engine.
    Engine(ringfence_engine::canary::Mutant),
    /// Of the replicas.
    Replica(ringfence_broker::canary::Canary),
    /// Of the broker.
    Mutant(ringfence_broker::canary::Mutant),
}

#[cfg(feature = "canary")]
impl Canary {
    /// Gives all code on this thread the bug, and no other. A store gets its own through its settings.
    pub(super) fn set(canary: Option<Canary>) {
        let (mut engine, mut replica, mut broker) = (None, None, None);
        match canary {
            Some(Canary::Engine(mutant)) => engine = Some(mutant),
            Some(Canary::Replica(canary)) => replica = Some(canary),
            Some(Canary::Mutant(mutant)) => broker = Some(mutant),
            Some(Canary::Store(_)) | None => {}
        }
        ringfence_engine::canary::Mutant::set(engine);
        ringfence_broker::canary::set(replica);
        ringfence_broker::canary::Mutant::set(broker);
    }
}

/// What happened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Summary {
    /// Records acknowledged, and read by consumers.
    pub acknowledged: u64,
    pub consumed: u64,
    /// Logs that were truncated.
    pub cuts: u64,
    /// Replicas that refused appends and were resynced.
    pub renewed: u64,
    /// Damaged ranges repaired from other replicas since the last start of the node whose disk rots.
    pub restored: u64,
    /// Records below the log start of the partitions in the end.
    pub retired: u64,
    /// Replicas that were inspected during the run.
    pub inspected: u64,
    /// Faults by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// What the cleaners did, and what followed from it.
    pub cleaning: BTreeMap<&'static str, u64>,
    /// Simulated nanoseconds.
    pub simulated_ns: u64,
}
