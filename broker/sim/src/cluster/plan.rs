//! The parameters and the results of a run.

use std::collections::BTreeMap;

use ringfence_engine::io::rng::Rng;
use ringfence_engine::io::sim::{Latency, SimConfig};
use ringfence_protocol::native::NodeId;

use super::conditions::{Condition, bulk};
use super::round_trips::{self, Case};
use super::topology::Topology;
use super::{Compaction, Scenario, Transactions};

/// What to simulate.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Plan {
    /// Determines every random choice.
    pub seed: u64,
    /// Faults before the cluster is healed.
    pub faults: u64,
    /// One node's disk suffers bit rot.
    pub rots: bool,
    /// One shard per node, equal settings, and only native producers and consumers.
    pub plain: bool,
    /// Consumer groups instead of producers and consumers.
    pub groups: bool,
    /// With `groups`: transactional producers and `read_committed` consumers instead of members.
    pub transactions: Option<Transactions>,
    /// A compacted topic, and what happens to it.
    pub compaction: Option<Compaction>,
    /// A scripted timeline instead of random faults.
    pub scenario: Option<Scenario>,
    /// A deliberate bug of every node.
    #[cfg(feature = "canary")]
    pub canary: Option<Bug>,
    /// Whether the state machines check their own invariants; `None` leaves it to [`Plan::checks_invariants`].
    invariants: Option<bool>,
    pub(super) has_clock_drill: bool,
    has_sick_brokers: bool,
    has_quorum: bool,
    has_hosted_controller: bool,
    has_large_hosts: bool,
    slices_requests: bool,
    pub(super) has_small_thresholds: bool,
    /// Every broker has several owners and some connection shards.
    pub(super) has_server_layout: bool,
    is_wide: bool,
    pub(super) has_share_group: bool,
    has_tiering: bool,
    pub(super) has_mirror: bool,
    pub(super) variants: &'static [&'static str],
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
            transactions: None,
            compaction: None,
            scenario: None,
            #[cfg(feature = "canary")]
            canary: None,
            invariants: None,
            has_clock_drill: false,
            has_sick_brokers: false,
            has_quorum: false,
            has_hosted_controller: false,
            has_large_hosts: false,
            slices_requests: false,
            has_small_thresholds: false,
            has_server_layout: false,
            is_wide: false,
            has_share_group: false,
            has_tiering: false,
            has_mirror: false,
            variants: &[],
        }
    }

    setters! {
        with_seed(seed: u64);
        with_rot(rots: bool);
        with_plain(plain: bool);
        with_groups(groups: bool);
        with_transactions(transactions: Option<Transactions>);
        with_compaction(compaction: Option<Compaction>);
        with_scenario(scenario: Option<Scenario>);
    }

    #[cfg(feature = "canary")]
    setters! {
        with_canary(canary: Option<Bug>);
    }

    /// Names variants of the scenario, which the seed would otherwise choose. `variant.rs` lists them.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_variants(mut self, variants: &'static [&'static str]) -> Plan {
        self.variants = variants;
        self
    }

    /// Switches the state machines' checks of their own invariants on or off.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_invariants(mut self, is_on: bool) -> Plan {
        self.invariants = Some(is_on);
        self
    }

    /// Has a share group consume the records of transactional producers.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_share_group(mut self, is_on: bool) -> Plan {
        if is_on {
            (self.has_share_group, self.groups, self.transactions) = (true, true, Some(Transactions::Random));
        }
        self
    }

    /// Has two mirrors copy a model source into one more topic.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_mirror(mut self, is_on: bool) -> Plan {
        self.has_mirror = is_on;
        self
    }

    /// Moves the older records of the clients' topic to a bucket, which has faults of its own.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_tiering(mut self, is_on: bool) -> Plan {
        self.has_tiering = is_on;
        self
    }

    pub(super) fn is_tiered(&self) -> bool {
        self.has_tiering || self.scripts_bucket() || Case::of(self).is_some_and(Case::is_tiered)
    }

    /// Whether the bucket has only the faults that a scenario gives it.
    pub(super) fn scripts_bucket(&self) -> bool {
        matches!(
            self.scenario,
            Some(
                Scenario::Tiered
                    | Scenario::WrongBucket
                    | Scenario::StaleBucket
                    | Scenario::PausedUploads
                    | Scenario::FullBucket
                    | Scenario::RefusedDeletions
                    | Scenario::DeposedUploader
                    | Scenario::UnevenBatches
                    | Scenario::RestoredBesideBucket
                    | Scenario::CopiedCluster
                    | Scenario::RestoredTopic
                    | Scenario::MissedTrim
                    | Scenario::OutdatedRetention
            )
        )
    }

    /// Begins a run of random faults with wall clocks that race ahead on all nodes.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_clock_drill(mut self) -> Plan {
        self.has_clock_drill = true;
        self
    }

    /// Lets the seed decide whether random faults include slow and paused brokers (9 of 11), and whether they and some
    /// scenarios use quorum commit (6 of 11).
    #[doc(hidden)]
    #[must_use]
    pub fn with_sick_brokers(mut self) -> Plan {
        let is_random = self.is_random();
        self.has_sick_brokers = is_random && self.seed % 11 >= 2;
        let suits_quorum = matches!(
            self.scenario,
            Some(
                Scenario::Outage
                    | Scenario::LyingDisk
                    | Scenario::Unmounted
                    | Scenario::Restored
                    | Scenario::ResumedSnapshot
                    | Scenario::ResumedAlone
                    | Scenario::DamagedWinner
                    | Scenario::UnreadableWinner
                    | Scenario::PartialCopy
                    | Scenario::SharedDamage
                    | Scenario::UnreadableTail
                    | Scenario::Drives
            )
        );
        self.has_quorum = (is_random || suits_quorum) && self.seed % 11 >= 5;
        self
    }

    /// Lets the seed decide whether random faults meet a controller that runs on a broker (7 of 13).
    #[doc(hidden)]
    #[must_use]
    pub fn with_hosted_controller(mut self) -> Plan {
        self.has_hosted_controller = self.is_random() && self.seed % 13 >= 6;
        self
    }

    /// Lets the seed decide whether random faults meet connection shards, a shared write budget and ample space (12 of 17).
    #[doc(hidden)]
    #[must_use]
    pub fn with_large_hosts(mut self) -> Plan {
        self.has_large_hosts = (self.is_random() || self.scenario == Some(Scenario::Drives))
            && !self.plain
            && self.seed % 17 >= 5;
        self
    }

    /// Lets the seed decide whether a turn handles only one partition of a request (7 of 19).
    #[doc(hidden)]
    #[must_use]
    pub fn with_sliced_requests(mut self) -> Plan {
        self.slices_requests = self.is_random() && !self.plain && self.seed % 19 >= 12;
        self
    }

    /// Lets the seed decide, each on its own, whether random faults meet small thresholds (1 of 2), the shards of a real server
    /// (1 of 3), and several topics with requests that span them (1 of 3).
    #[doc(hidden)]
    #[must_use]
    pub fn with_scale(mut self) -> Plan {
        let mut rng = Rng::new(self.seed.rotate_left(37) ^ 0x5ca1e);
        if self.is_random() && !self.plain {
            [self.has_small_thresholds, self.has_server_layout, self.is_wide] =
                [2, 3, 3].map(|it| rng.odds(1, it));
        }
        self
    }

    pub(super) fn has_quorum(&self) -> bool {
        self.has_quorum || self.insists_on("quorum commit")
    }

    /// Whether stores free every deleted block. Otherwise the segments of a run are too small to get holes.
    pub(super) fn has_scarce_space(&self) -> bool {
        self.insists_on("scarce space") || (self.is_random() && !self.plain && self.seed % 23 >= 12)
    }

    pub(super) fn has_wide_produces(&self) -> bool {
        (self.is_wide && !self.groups && self.compaction.is_none())
            || self.scenario == Some(Scenario::SlicedWork)
    }

    /// With one, every fault of its replicas hits every group. With eight, several share a shard and its sweeps.
    pub(super) fn offsets_partitions(&self) -> u32 {
        match self.is_wide && self.transactions.is_none() {
            true if self.has_small_thresholds => 8,
            true => 2,
            false => 1,
        }
    }

    pub(super) fn slices_requests(&self) -> bool {
        self.slices_requests
    }

    pub(super) fn has_large_hosts(&self) -> bool {
        self.has_large_hosts || self.has_server_layout || self.scenario == Some(Scenario::ManyShards)
    }

    /// Whether even a few queued batches bypass the journal.
    pub(super) fn has_extents(&self) -> bool {
        self.insists_on("extents") || (self.is_random() && !self.plain && self.seed % 512 >= 256)
    }

    pub(super) fn hosts_controller(&self) -> bool {
        self.has_hosted_controller
            || matches!(
                self.scenario,
                Some(Scenario::DeposedController | Scenario::SilentHost)
            )
    }

    /// Whether sessions, heartbeats and the controller's lease take as long as on a server. Shorter ones save time.
    pub(super) fn has_default_timeouts(&self) -> bool {
        self.scenario == Some(Scenario::SilentHost)
    }

    /// Otherwise the brokers count as reached from their start.
    pub(super) fn reaches_peers(&self) -> bool {
        self.has_hosted_controller
            || matches!(self.scenario, Some(Scenario::OrdinaryDay | Scenario::SickInZones))
    }

    fn is_random(&self) -> bool {
        !self.is_scripted() && self.transactions.is_none_or(|it| it == Transactions::Random)
    }

    /// Whether a [load](super::load) runs, on equal brokers with default settings.
    pub(super) fn has_load(&self) -> bool {
        matches!(
            self.scenario,
            Some(
                Scenario::RoundTrips
                    | Scenario::UnevenBatches
                    | Scenario::Operations
                    | Scenario::Crowd
                    | Scenario::SilentHost
            )
        ) || Condition::of(self).is_some_and(|it| it.is_bulk)
    }

    /// Whether the controller's messages and writes take fixed times.
    pub(super) fn has_exact_control(&self) -> bool {
        matches!(self.scenario, Some(Scenario::Operations | Scenario::SilentHost))
    }

    pub(super) fn disk(&self) -> SimConfig {
        let latency = match self.scenario {
            Some(Scenario::RoundTrips | Scenario::Crowd | Scenario::SilentHost) => {
                round_trips::disk_latency()
            }
            Some(Scenario::Operations) => super::operations::disk_latency(self),
            _ if self.has_load() => bulk::disk_latency(),
            _ => Latency::default(),
        };
        SimConfig {
            latency,
            ..SimConfig::default()
        }
    }

    pub(super) fn topology(&self) -> Option<Topology> {
        match self.scenario {
            Some(Scenario::RoundTrips) => Some(round_trips::topology()),
            Some(Scenario::Crowd) => Some(super::crowd::topology()),
            Some(Scenario::Operations) => Some(super::operations::topology()),
            Some(Scenario::SilentHost) => Some(super::silent_host::topology(self)),
            _ => Condition::of(self).map(|it| it.topology()),
        }
    }

    /// Of each broker.
    pub(super) fn drives(&self) -> u16 {
        match self.scenario {
            Some(Scenario::Drives) => 2 + u16::from(self.has("three drives")),
            _ => 1,
        }
    }

    pub(super) fn evicts_slow_brokers(&self) -> bool {
        self.has_sick_brokers
            || Condition::of(self).is_some_and(|it| it.evicts)
            || matches!(
                self.scenario,
                Some(
                    Scenario::SlowBroker
                        | Scenario::IsolatedLeader
                        | Scenario::Drives
                        | Scenario::RoundTrips
                        | Scenario::SilentHost
                )
            )
            || super::operations::evicts_slow_brokers(self)
    }

    /// A canary is there to test the judges, so by default no invariant ends its run before they see the effect.
    pub(super) fn checks_invariants(&self) -> bool {
        #[cfg(feature = "canary")]
        if self.canary.is_some() {
            return self.invariants == Some(true);
        }
        self.invariants != Some(false)
    }

    /// Whether a script drives three nodes, instead of random faults.
    pub(super) fn is_scripted(&self) -> bool {
        self.scenario.is_some()
            || self
                .compaction
                .is_some_and(|compaction| compaction != Compaction::Random)
    }

    /// Whether an operator uses the balancer, and some consumers read from followers.
    pub(super) fn balances(&self) -> bool {
        match self.scenario {
            Some(scenario) => scenario == Scenario::Balancing,
            None => {
                self.seed % 4 == 3
                    && self.faults > 0
                    && !(self.plain || self.rots || self.groups)
                    && self.compaction.is_none()
            }
        }
    }

    /// One, two or three racks, where they matter.
    pub(super) fn rack(&self, node: NodeId) -> String {
        if let Some(condition) = Condition::of(self) {
            return format!("zone-{}", condition.zone(node));
        }
        if self.scenario == Some(Scenario::Operations) {
            return format!("rack-{node}");
        }
        match self.balances() {
            _ if self.scenario == Some(Scenario::SilentHost) => format!("zone-{node}"),
            true => format!("rack-{}", u64::from(node.0) % (1 + self.seed / 12 % 3)),
            false => String::new(),
        }
    }

    pub(super) fn has_rot(&self) -> bool {
        if let Some(scenario) = self.transactions.filter(|it| *it != Transactions::Random) {
            return scenario == Transactions::Repair;
        }
        match self.compaction {
            None | Some(Compaction::Random) => self.rots,
            Some(script) => matches!(
                script,
                Compaction::Damage | Compaction::Splice | Compaction::FailedSplice | Compaction::UncleanCopy
            ),
        }
    }

    /// Returns whether the topic has retention by size.
    pub(super) fn retains(&self) -> bool {
        // Cleaned replicas differ in size, so retention could take the only intact copy of a damaged range.
        let needs_copies = self.compaction.is_some() && self.rots;
        (!self.is_scripted() && !needs_copies && self.seed % 5 == 2)
            || self.scenario == Some(Scenario::PausedUploads)
    }
}

/// The canary of a run.
#[cfg(feature = "canary")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    Engine(ringfence_engine::canary::Canary),
    Broker(ringfence_core::testing::canary::Canary),
}

#[cfg(feature = "canary")]
impl Bug {
    /// Enables this bug, and no other, on the current thread.
    pub(super) fn set(bug: Option<Bug>) {
        let (engine, broker) = match bug {
            Some(Bug::Engine(canary)) => (Some(canary), None),
            Some(Bug::Broker(canary)) => (None, Some(canary)),
            None => (None, None),
        };
        ringfence_engine::canary::Canary::set(engine);
        ringfence_core::testing::canary::Canary::set(broker);
    }
}

/// The counters of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// Records acknowledged, and read by consumers.
    pub acknowledged: u64,
    pub consumed: u64,
    /// Logs that were truncated.
    pub cuts: u64,
    /// Replicas that refused appends and were resynced.
    pub renewed: u64,
    /// Damaged ranges that the node with bit rot has repaired from other replicas since its last start.
    pub restored: u64,
    /// Records below the partitions' final log starts.
    pub retired: u64,
    /// Replicas that were inspected during the run.
    pub inspected: u64,
    /// Faults by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Counters of the cleaners and of the resyncs, repairs and scans around them.
    pub cleaning: BTreeMap<&'static str, u64>,
    /// How often each threshold of the core was crossed. A 0 is listed if seeds of this mode have to cross that one.
    #[doc(hidden)]
    pub crossings: BTreeMap<&'static str, u64>,
    /// The case and the result of a scenario that times writes, as a line of text.
    #[doc(hidden)]
    pub round_trips: Option<String>,
    /// Simulated nanoseconds.
    pub simulated_ns: u64,
}
