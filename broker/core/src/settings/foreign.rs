//! Keys that are not ours: Kafka's synonyms, its settings that do not apply here, and misspellings.

use ringfence_protocol::connection::security::list;
pub(super) use ringfence_protocol::connection::spelling::suggestion;
pub(super) use ringfence_protocol::connection::spelling::{is_typo, nearest};

use super::parse::{UNLIMITED, truth};
use super::{KEYS, Key};

/// Ignoring one of these would leave a broker more open than its configuration says.
const SECURITY: &[&str] = &[
    "ssl.",
    "sasl.",
    "security.",
    "delegation.token.",
    "listener.name.",
    "authorizer.",
    "principal.builder.",
    "connections.max.reauth",
    "create.topic.policy",
    "alter.config.policy",
    "allow.everyone.",
    "super.user",
    "listener.security.",
    "plaintext.allowed.",
    "admin.allowed.",
    "etcd.ssl.",
    "etcd.user",
    "etcd.pass",
    "tls.",
];

/// What Kafka can set for one listener apart from its security.
const LISTENER_LIMITS: [&str; 3] = [
    ".max.connections",
    ".max.connection.creation.rate",
    ".num.network.threads",
];

/// Systems beside Kafka that have security settings of their own.
const OTHER_SYSTEMS: [&str; 4] = ["zookeeper.", "confluent.", "remote.", "config.providers"];

pub(super) fn is_security(key: &str) -> bool {
    SECURITY.iter().any(|prefix| key.starts_with(prefix))
}

const KAFKAS_INITIAL_DELAY_MS: i64 = 30_000;

const KAFKA_KEYS: &str = include_str!("kafka_keys.txt");

/// Whether it is a security setting of Kafka with its default, which asks for nothing.
fn is_security_default(key: &str, value: &str) -> bool {
    KAFKA_KEYS
        .lines()
        .any(|line| line.split_once('=') == Some((key, value)))
}

/// Whether it only asks Kafka for what is built in here. Scopes grant no rights in either.
fn is_built_in_login(key: &str, value: &str) -> bool {
    let class = value
        .strip_prefix("org.apache.kafka.common.security.")
        .unwrap_or_default();
    let words: Vec<_> = class.trim_end_matches(';').split_whitespace().collect();
    is_security(key)
        && match words[..] {
            [
                "scram.ScramLoginModule" | "oauthbearer.OAuthBearerLoginModule",
                "required",
            ] => key.ends_with("sasl.jaas.config"),
            [class] if class.ends_with(".OAuthBearerValidatorCallbackHandler") => {
                key.ends_with("sasl.server.callback.handler.class")
            }
            _ => key.ends_with("sasl.oauthbearer.scope.claim.name"),
        }
}

/// Whether Kafka would replace a part of the value by asking one of these `config.providers`.
pub(super) fn has_placeholder(value: &str, providers: &str) -> bool {
    list(providers).any(|name| value.contains(&format!("${{{name}:")))
}

/// Whether it is one of Kafka's broker settings that have no effect here.
pub(super) fn is_of_kafka(key: &str) -> bool {
    KAFKA_KEYS.lines().any(|known| {
        known
            .strip_suffix('*')
            .map_or(key == known, |prefix| key.starts_with(prefix))
    })
}

/// In TOML, a line below `[log.cleaner]` belongs to that table.
fn is_misplaced_security(key: &str) -> bool {
    let mut endings = key.match_indices('.').map(|(at, _)| &key[at + 1..]);
    !OTHER_SYSTEMS.iter().any(|prefix| key.starts_with(prefix))
        && endings.any(|ending| is_security(ending) && KEYS.iter().any(|known| known.name == ending))
}

/// Kafka's other names for settings, each with ours. Tools look for them, so they are described too.
pub(super) const ALIASES: [(&str, &str); 2] = [
    ("broker.id", "node.id"),
    ("log.segment.delete.delay.ms", "file.delete.delay.ms"),
];

pub fn is_alias(key: &str) -> bool {
    canonical(key) != key
}

/// Our name of a setting that has several in Kafka.
pub(super) fn canonical(key: &str) -> &str {
    let mut aliases = ALIASES.into_iter().chain([("log.dir", "log.dirs")]);
    aliases
        .find(|(alias, _)| *alias == key)
        .map_or(key, |(_, ours)| ours)
}

/// Our value for one in Kafka's file that is out of our range. Warns if it means something else.
pub(super) fn substitute(key: &Key, value: &str) -> Option<String> {
    let (ours, why) = match (key.name, value.parse::<i64>()) {
        ("leader.replication.throttled.rate", Ok(i64::MAX)) | ("connections.max.reauth.ms", Ok(..0)) => {
            return key.default_value();
        }
        ("connections.max.idle.ms", Ok(..0)) => return Some(UNLIMITED.to_owned()),
        ("max.connections", Ok(0x7fff_ffff)) | ("queued.max.request.bytes", Ok(..=0)) => {
            (key.default_value()?, "there is always a limit")
        }
        ("replica.selector.class", _) if is_selector_plugin(value) => {
            ("LeaderSelector".to_owned(), "plugins are not supported")
        }
        ("ssl.enabled.protocols", _) => (without_old_tls(value)?, "older versions are not supported"),
        _ => (key.nearest(value)?, "that is the nearest supported value"),
    };
    tracing::warn!("{}={value} is taken as {ours}, because {why}", key.name);
    Some(ours)
}

/// `None` unless the list has both old and other versions.
fn without_old_tls(versions: &str) -> Option<String> {
    let (old, others): (Vec<_>, Vec<_>) = list(versions).partition(|it| ["TLSv1", "TLSv1.1"].contains(it));
    (!old.is_empty() && !others.is_empty()).then(|| others.join(","))
}

pub(super) fn is_selector_plugin(class: &str) -> bool {
    class
        .rsplit_once('.')
        .is_some_and(|(_, name)| !["LeaderSelector", "RackAwareReplicaSelector"].contains(&name))
}

/// Refuses a value with which Kafka would keep records that this broker, by ignoring it, would lose.
pub(super) fn check_keeps_nothing(key: &str, value: &str) -> Result<(), String> {
    const NO_CLEANER: &str = "compaction cannot be turned off, and would delete records; remove it, and to keep them set \
                              log.cleaner.min.compaction.lag.ms=9223372036854775807";
    let refusal = match (key, value.parse::<i64>()) {
        ("log.cleaner.enable", _) if !truth(value)? => NO_CLEANER,
        ("log.cleaner.threads", Ok(0)) => NO_CLEANER,
        ("log.initial.task.delay.ms", Ok(ms)) if ms > KAFKAS_INITIAL_DELAY_MS => {
            "retention would not wait for it; remove it, and set log.retention.check.interval.ms, which counts from the start"
        }
        ("log.message.timestamp.difference.max.ms", Ok(ms)) if ms < i64::MAX => {
            "records with old timestamps would be accepted, and could expire at once; replace it with \
             log.message.timestamp.before.max.ms and log.message.timestamp.after.max.ms"
        }
        _ => return Ok(()),
    };
    Err(refusal.to_owned())
}

/// Whether this is a setting of Kafka that can be ignored. The error says why it must not be.
pub(super) fn is_ignorable(key: &str, value: &str) -> Result<bool, String> {
    let refusal = match key {
        "sasl.mechanism.inter.broker.protocol" | "ssl.endpoint.identification.algorithm" => return Ok(true),
        _ if is_built_in_login(key, value) => return Ok(true),
        _ if key.ends_with("sasl.jaas.config") && is_security(key) => {
            "JAAS options are not supported; remove it, and create users with `ringfence users set`, or use the sasl.oauthbearer settings"
        }
        "process.roles" if !value.is_empty() && !value.contains("broker") => {
            "there are no dedicated controllers; run etcd on this host instead"
        }
        _ if is_security_default(key, value) => return Ok(true),
        _ if key.starts_with("listener.name.") && LISTENER_LIMITS.iter().any(|it| key.ends_with(it)) => {
            "a listener has no limits or threads of its own; remove it, and set max.connections or max.connections.per.ip for the whole broker"
        }
        _ if is_security(key) => {
            return Err(format!(
                "this security setting is not supported{}; remove it, or see `ringfence serve --help` for those that are",
                suggestion(
                    key,
                    KEYS.iter()
                        .map(|known| known.name)
                        .filter(|known| is_typo(key, known))
                )
            ));
        }
        _ if is_misplaced_security(key) => {
            "a security setting has no effect under this prefix; in TOML, move it above the first [table]"
        }
        _ => return check_keeps_nothing(key, value).map(|()| is_of_kafka(key)),
    };
    Err(refusal.to_owned())
}
