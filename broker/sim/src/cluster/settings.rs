//! The settings of simulated brokers. They differ from node to node, and now and then a restart changes them.

use std::collections::BTreeMap;

use ringfence_core::settings::kept::GivenLimits;
use ringfence_core::settings::live::{LiveSettings, StoredSettings};
use ringfence_core::settings::{Config, Layer};
use ringfence_engine::config::StoreConfig;
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::ShardId;
use ringfence_protocol::native::{CreateTopic, NodeId, Setting};

use super::compaction::Profile;
use super::round_trips::Case;
use super::{Compaction, Plan, RETENTION_BYTES, Scenario};

/// Unusual settings, each of which one broker in three has. None may lose a record or keep a replica out of the ISR:
/// the controllers run with stock defaults, which take precedence.
const UNUSUAL: &[&[(&str, &str)]] = &[
    &[("num.replica.fetchers", "3")],
    &[("leader.replication.throttled.rate", "300000")],
    &[("fetch.max.bytes", "8192")],
    &[
        ("message.max.bytes", "2000"),
        // Just above the largest request of a client.
        ("socket.request.max.bytes", "10240"),
    ],
    &[("log.retention.bytes", "1")],
    &[("log.durability", "memory")],
    &[("unclean.leader.election.enable", "true")],
    &[("min.insync.replicas", "3")],
    &[("log.message.timestamp.before.max.ms", "1")],
];

/// A journal file of this size holds frames of the default size.
const LOAD_JOURNAL_BLOCKS: u64 = 1_025;

/// Replaces the tiny sizes that would hold up a [load](super::load).
pub(super) fn store_for_load(tiny: StoreConfig) -> StoreConfig {
    let stock = StoreConfig::new(tiny.node, tiny.shard);
    StoreConfig {
        frame_bytes: stock.frame_bytes,
        write_back_bytes: stock.write_back_bytes,
        checkpoint_bytes: 8 << 20,
        memory_bytes: 128 << 20,
        dirty_bytes: 96 << 20,
        ..tiny
    }
}

#[derive(Clone)]
pub(super) struct NodeSettings {
    /// Those that own partitions.
    pub(super) shards: u16,
    pub(super) connection_shards: u16,
    pub(super) config: Config,
    pub(super) journal_file_bytes: u64,
}

impl NodeSettings {
    /// The settings that apply, with those that are kept from earlier starts.
    pub(super) fn within(&self, limits: &GivenLimits) -> NodeSettings {
        let config = limits.over(&self.config);
        NodeSettings { config, ..*self }
    }

    pub(super) fn live(&self, node: NodeId) -> LiveSettings {
        let store = StoreConfig {
            journal_file_bytes: self.journal_file_bytes,
            ..StoreConfig::new(node.0, ShardId(0))
        };
        let config = Config {
            node_id: node,
            ..self.config.clone()
        };
        LiveSettings::new(config, StoredSettings::default(), store.max_batch_bytes(4096))
    }
}

/// Draws the differences between brokers. It has its own generator, so that it does not affect which faults a seed
/// draws.
pub(super) struct Variety {
    rng: Rng,
    plan: Plan,
}

impl Variety {
    pub(super) fn new(plan: Plan) -> Variety {
        Variety {
            rng: Rng::new(!plan.seed),
            plan,
        }
    }

    pub(super) fn settings(&mut self) -> NodeSettings {
        let seed = self.plan.seed as usize;
        let mut flags = BTreeMap::from([
            ("log.dirs", "unused"),
            ("replica.lag.time.max.ms", "700"),
            ("num.replica.fetchers", ["1", "1", "2"][seed % 3]),
            ("leader.replication.throttled.rate", ["0", "100000"][seed % 2]),
        ]);
        flags.extend(super::groups::SETTINGS);
        flags.extend(super::tiering::broker_settings(self.plan));
        flags.extend((!self.plan.evicts_slow_brokers()).then_some(("slow.broker.eviction.enable", "false")));
        flags.extend(self.plan.has_quorum().then_some(("log.commit.rule", "quorum")));
        flags.extend(super::crowd::settings(&self.plan).iter().copied());
        let (mut shards, mut journal_blocks) = (1, 129);
        if self.plan.has_load() {
            (shards, journal_blocks) = (
                Case::of(&self.plan)
                    .map(|it| it.owners)
                    .or(super::operations::owners(&self.plan))
                    .or(super::crowd::owners(&self.plan))
                    .or(super::silent_host::owners(&self.plan))
                    .unwrap_or(1),
                LOAD_JOURNAL_BLOCKS,
            );
            flags.remove("num.replica.fetchers");
            flags.remove("group.memory.bytes");
        } else if !self.plan.plain {
            shards = *self.rng.pick(match self.plan.scenario {
                Some(Scenario::ManyShards) => &[64, 64, 64, 24],
                Some(Scenario::Drives) => &[1, 1, 1, 2],
                _ if self.plan.has_server_layout => &[2, 2, 3, 4],
                _ => &[1, 2, 2, 3],
            });
            journal_blocks = *self.rng.pick(&[65, 129]);
            flags.extend(
                UNUSUAL
                    .iter()
                    .filter(|_| self.rng.odds(1, 3))
                    .flat_map(|odd| odd.iter().copied()),
            );
            // Scenarios are timed for the usual lag; a shorter one is within the delays of a healthy network.
            if !self.plan.is_scripted() {
                flags.insert(
                    "replica.lag.time.max.ms",
                    *self.rng.pick(&["700", "1000", "2000"]),
                );
            }
        }
        // Beside two replicas alone, the producers outrun the throttle.
        if matches!(
            self.plan.scenario,
            Some(
                Scenario::SlowBroker
                    | Scenario::QuorumFailover
                    | Scenario::Drives
                    | Scenario::ElectedInBackoff
                    | Scenario::Unchosen
            )
        ) {
            flags.insert("leader.replication.throttled.rate", "0");
        }
        if self.plan.compaction == Some(super::Compaction::UncleanCopy) {
            flags.insert("leader.replication.throttled.rate", "100000");
        }
        if super::conditions::Condition::of(&self.plan).is_some() || self.plan.has_load() {
            flags.remove("replica.lag.time.max.ms");
            flags.remove("leader.replication.throttled.rate");
        }
        let flags = flags
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value.to_owned()));
        let config = Config::from_layers(&[Layer::flags(flags.collect())]).expect("good settings");
        NodeSettings {
            shards: shards * self.plan.drives(),
            connection_shards: if self.plan.has_server_layout {
                *self.rng.pick(&[1, 2, 4])
            } else if self.plan.has_large_hosts() {
                *self.rng.pick(&[0, 1, 3])
            } else {
                super::crowd::connection_shards(&self.plan)
            },
            journal_file_bytes: journal_blocks * 4096,
            config,
        }
    }

    /// Sometimes changes a broker's settings before it starts, as an operator might.
    pub(super) fn reconfigure(&mut self, settings: &mut NodeSettings) {
        let is_fixed = matches!(
            self.plan.scenario,
            Some(Scenario::RebuiltHost | Scenario::LateDefaults | Scenario::Unchosen)
        ) || self.plan.compaction == Some(Compaction::DefaultPolicy);
        if self.rng.odds(1, 4) && !is_fixed {
            *settings = self.settings();
        }
    }
}

pub(super) fn topic(rng: &mut Rng, plan: Plan) -> CreateTopic {
    let min_isr = *rng.pick(&["1", "2", "2"]);
    let copies = match (plan.seed % 7, min_isr) {
        _ if plan.is_scripted() => super::conditions::Condition::of(&plan).map_or(3, |it| it.copies() as u16),
        (0, "1") => 1,
        (0 | 3, _) => 2,
        _ => 3,
    };
    let own = plan.scenario.map_or(
        [("min.insync.replicas", min_isr), ("durability", "sync")],
        Scenario::topic,
    );
    let kept = if plan.retains() { RETENTION_BYTES } else { "-1" };
    let pairs = own.into_iter().chain([
        ("segment.bytes", "60000"),
        ("retention.ms", "-1"),
        ("retention.bytes", kept),
    ]);
    // These are left to the brokers' defaults.
    let pairs = pairs.filter(|pair| !matches!(pair, ("durability", "sync") | ("retention.bytes", "-1")));
    let settings = pairs
        .chain(super::tiering::topic_settings(
            plan,
            ("local.retention.bytes", "5000"),
        ))
        .map(|(key, value)| Setting {
            key: key.to_owned(),
            value: value.to_owned(),
        });
    let mut topic = CreateTopic {
        name: "simulated".to_owned(),
        partitions: match plan.scenario {
            Some(Scenario::ManyShards) => 64,
            Some(Scenario::Balancing) => 8,
            Some(Scenario::Drives) => 3,
            Some(
                Scenario::FinishedMove
                | Scenario::CancelledMove
                | Scenario::RedirectedMove
                | Scenario::LateDrain
                | Scenario::LateDefaults,
            ) => 1,
            None if plan.compaction == Some(Compaction::UncleanCopy) => 1,
            _ => 2,
        },
        replication_factor: copies,
        assignment: Vec::new(),
        settings: settings.collect(),
        validate_only: false,
    };
    if let Some(profile) = Profile::of(plan) {
        profile.apply(plan, &mut topic);
    }
    topic
}
