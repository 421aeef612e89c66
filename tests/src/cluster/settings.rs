//! The settings of simulated brokers. They differ from node to node, and now and then a restart changes them.

use ringfence_broker::config::{Config, Layer};
use ringfence_broker::native::{CreateTopic, ReplicaEnd, Setting};
use ringfence_engine::io::rng::Rng;

use super::{KEPT, Plan, Scenario};

/// What one broker is started with.
#[derive(Clone)]
pub(super) struct NodeSettings {
    pub(super) shards: u16,
    pub(super) config: Config,
    pub(super) journal_file_bytes: u64,
    /// What its heartbeats report of them.
    pub(super) profile: Vec<ReplicaEnd>,
}

/// Draws what brokers differ in. It has its own generator, so a plain run draws the same faults as it always has.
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

    pub(super) fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    pub(super) fn settings(&mut self) -> NodeSettings {
        let seed = self.plan.seed as usize;
        let flags = [
            ("log.dirs", "unused"),
            ("replica.lag.time.max.ms", "700"),
            ("num.replica.fetchers", ["1", "1", "2"][seed % 3]),
            ("leader.replication.throttled.rate", ["0", "100000"][seed % 2]),
        ];
        let flags = flags.map(|(key, value)| (key.to_owned(), value.to_owned()));
        NodeSettings {
            shards: if self.plan.plain {
                1
            } else {
                *self.rng.pick(&[1, 2, 2, 3])
            },
            journal_file_bytes: 129 * 4096,
            profile: Vec::new(),
            config: Config::from_layers(&[Layer::flags(flags.to_vec())]).expect("good settings"),
        }
    }

    /// An operator may change a broker's settings before it starts.
    pub(super) fn reconfigure(&mut self, settings: &mut NodeSettings) {
        if self.rng.odds(1, 4) {
            *settings = self.settings();
        }
    }
}

/// The clients' topic.
pub(super) fn topic(rng: &mut Rng, plan: Plan) -> CreateTopic {
    let least = *rng.pick(&["1", "2", "2"]);
    let copies = match (plan.seed % 7, least) {
        _ if plan.scenario.is_some() => 3,
        (0, "1") => 1,
        (0 | 3, _) => 2,
        _ => 3,
    };
    let own = plan.scenario.map_or(
        [("min.insync.replicas", least), ("durability", "sync")],
        Scenario::topic,
    );
    let kept = match plan.retains() {
        true => KEPT,
        false => "-1",
    };
    let pairs = own.into_iter().chain([
        ("segment.bytes", "60000"),
        ("retention.ms", "-1"),
        ("retention.bytes", kept),
    ]);
    let settings = pairs.map(|(key, value)| Setting {
        key: key.to_owned(),
        value: value.to_owned(),
    });
    CreateTopic {
        name: "simulated".to_owned(),
        partitions: 2,
        replication_factor: copies,
        assignment: Vec::new(),
        settings: settings.collect(),
        validate_only: false,
    }
}
