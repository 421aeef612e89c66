//! Settings that ask for more durability than the broker gives. The start, the list of problems and `doctor` take them from here.

use ringfence_protocol::connection::security::list;
use ringfence_protocol::topic_name::OFFSETS_TOPIC;

use super::goal::{DEFAULT_FACTOR, Factors, MIN_ISR, OFFSETS_FACTOR};
use super::min_isr::MinIsrDefault;
use super::{Config, Durability};

const QUORUMS: [&str; 3] = [
    "controller.quorum.voters",
    "controller.quorum.bootstrap.servers",
    "zookeeper.connect",
];
const ROLES: &str = "process.roles";
const INTERNAL_FACTORS: [&str; 2] = [
    "transaction.state.log.replication.factor",
    "share.coordinator.state.topic.replication.factor",
];
const INTERNAL_MIN_ISRS: [&str; 2] = [
    "transaction.state.log.min.isr",
    "share.coordinator.state.topic.min.isr",
];
const FLUSHES: [&str; 2] = ["log.flush.interval.messages", "log.flush.interval.ms"];

/// Whether this setting of Kafka is read here, although it has no effect.
pub(super) fn is_request(key: &str) -> bool {
    [
        &QUORUMS[..],
        &[ROLES],
        &INTERNAL_FACTORS,
        &INTERNAL_MIN_ISRS,
        &FLUSHES,
    ]
    .iter()
    .any(|keys| keys.contains(&key))
}

/// Why a new broker must not start: its file is that of a Kafka cluster, but it would run alone.
pub fn refusal(config: &Config) -> Option<String> {
    let quorum = |least| {
        QUORUMS
            .into_iter()
            .find(|key| items(config, key).count() >= least)
    };
    let key = quorum(2).or_else(|| quorum(1).and(first_above(config, &[DEFAULT_FACTOR, MIN_ISR], 1)))?;
    runs_alone(config, key)
}

/// Each request that is not met, with the next step.
pub fn unmet(config: &Config) -> Vec<String> {
    let replicas = if config.is_clustered() {
        of_internal_topics(config)
    } else {
        refusal(config).or_else(|| of_single_node(config))
    };
    replicas.into_iter().chain(of_syncs(config)).collect()
}

fn of_single_node(config: &Config) -> Option<String> {
    let keys = [
        &[DEFAULT_FACTOR, MIN_ISR, OFFSETS_FACTOR][..],
        &INTERNAL_FACTORS,
        &INTERNAL_MIN_ISRS,
    ]
    .concat();
    let lacks_controller = items(config, ROLES).eq(["broker"]);
    runs_alone(
        config,
        first_above(config, &keys, 1).or(lacks_controller.then_some(ROLES))?,
    )
}

/// `None` in a cluster, and for a broker that runs alone on purpose.
fn runs_alone(config: &Config, key: &str) -> Option<String> {
    (!config.is_clustered() && !config.given.contains_key("metadata.store")).then(|| {
        format!(
            "{key} asks for a cluster, but without etcd this broker is a single node and keeps one copy of each record; set \
             metadata.store=etcd://HOST:PORT on all brokers, or metadata.store=embedded to run alone on purpose"
        )
    })
}

fn of_internal_topics(config: &Config) -> Option<String> {
    let factor = Factors::new(config).goal(OFFSETS_TOPIC).replicas;
    let default = MinIsrDefault {
        replicas: config.topic_defaults.min_insync_replicas,
        is_stored: false,
    };
    let min_isr = default.for_factor(OFFSETS_TOPIC, factor);
    let key = first_above(config, &INTERNAL_FACTORS, factor.into())
        .or_else(|| first_above(config, &INTERNAL_MIN_ISRS, min_isr))?;
    Some(format!(
        "{key} has no effect, and internal topics get only {factor} replica(s) and a minimum ISR of {min_isr}; raise \
         {OFFSETS_FACTOR} and {MIN_ISR}, or remove it"
    ))
}

fn of_syncs(config: &Config) -> Option<String> {
    let key = FLUSHES
        .into_iter()
        .find(|key| number(config, key).is_some_and(|it| it < i64::MAX))?;
    (config.topic_defaults.durability == Durability::Memory).then(|| {
        format!("{key} has no effect, and log.durability=memory acknowledges records before they are synced; remove one of them")
    })
}

fn items<'a>(config: &'a Config, key: &str) -> impl Iterator<Item = &'a str> {
    list(config.given.get(key).map_or("", String::as_str))
}

fn number(config: &Config, key: &str) -> Option<i64> {
    config.given.get(key)?.parse().ok()
}

fn first_above(config: &Config, keys: &[&'static str], limit: u32) -> Option<&'static str> {
    keys.iter()
        .copied()
        .find(|key| number(config, key) > Some(limit.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Layer;

    #[test]
    fn an_unmet_request_is_named_and_the_file_of_a_cluster_is_refused() {
        for (settings, is_unmet, is_refused) in [
            ("controller.quorum.voters=1@a:1,2@b:1", true, true),
            ("controller.quorum.bootstrap.servers=a:1,b:1", true, true),
            ("zookeeper.connect=a:1,b:1/kafka", true, true),
            ("default.replication.factor=3 zookeeper.connect=a:1", true, true),
            ("min.insync.replicas=2 controller.quorum.voters=1@a:1", true, true),
            ("min.insync.replicas=2 controller.quorum.voters=", true, false),
            ("transaction.state.log.min.isr=2", true, false),
            ("process.roles=broker", true, false),
            (
                "process.roles=broker,controller controller.quorum.voters=1@a:1",
                false,
                false,
            ),
            ("zookeeper.connect=a:1,b:1 metadata.store=embedded", false, false),
            ("zookeeper.connect=a:1,b:1 ETCD", false, false),
            ("transaction.state.log.replication.factor=3 ETCD", false, false),
            ("transaction.state.log.replication.factor=5 ETCD", true, false),
            ("share.coordinator.state.topic.min.isr=2 ETCD", false, false),
            ("share.coordinator.state.topic.min.isr=3 ETCD", true, false),
            ("log.flush.interval.messages=1", false, false),
            ("log.flush.interval.messages=1 log.durability=memory", true, false),
        ] {
            let all = settings.replace("ETCD", "metadata.store=etcd://127.0.0.1:1") + " log.dirs=d";
            let pairs: Vec<_> = all.split(' ').map(|it| it.split_once('=').unwrap()).collect();
            let flags = pairs.iter().map(|&(key, value)| (key.into(), value.into()));
            let config = Config::from_layers(&[Layer::flags(flags.collect())]).unwrap();
            let found = unmet(&config);
            assert_eq!(found.len(), usize::from(is_unmet), "{settings}");
            assert!(found.iter().all(|it| it.starts_with(pairs[0].0)), "{found:?}");
            assert_eq!(refusal(&config).is_some(), is_refused, "{settings}");
        }
    }
}
