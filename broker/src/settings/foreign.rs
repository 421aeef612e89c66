//! Keys that are not ours: Kafka's synonyms, its settings that do not apply here, and misspellings.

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

/// Systems beside Kafka that have security settings of their own.
const OTHER_SYSTEMS: [&str; 4] = ["zookeeper.", "confluent.", "remote.", "config.providers"];

pub(super) fn is_security(key: &str) -> bool {
    SECURITY.iter().any(|prefix| key.starts_with(prefix))
}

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
    let words = Vec::from_iter(class.trim_end_matches(';').split_whitespace());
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
    super::security::list(providers).any(|name| value.contains(&format!("${{{name}:")))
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

/// Our name of a setting that has several in Kafka.
pub(super) fn canonical(key: &str) -> &str {
    match key {
        "broker.id" => "node.id",
        "log.dir" => "log.dirs",
        "log.segment.delete.delay.ms" => "file.delete.delay.ms",
        other => other,
    }
}

/// Our value for one of Kafka's that is out of our range. Warns if it means something else.
pub(super) fn substitute(key: &Key, value: &str) -> Option<&'static str> {
    let (ours, why) = match (key.name, value) {
        ("leader.replication.throttled.rate", "9223372036854775807") => return key.default,
        ("connections.max.idle.ms", "-1") => return Some("9223372036854775807"),
        ("max.connections", "2147483647") | ("queued.max.request.bytes", "-1") => {
            (key.default?, "there is always a limit")
        }
        ("replica.selector.class", class) if is_selector_plugin(class) => {
            ("LeaderSelector", "plugins are not supported")
        }
        _ => return None,
    };
    tracing::warn!("{}={value} is taken as {ours}, because {why}", key.name);
    Some(ours)
}

pub(super) fn is_selector_plugin(class: &str) -> bool {
    class
        .rsplit_once('.')
        .is_some_and(|(_, name)| !["LeaderSelector", "RackAwareReplicaSelector"].contains(&name))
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
        _ => return Ok(is_of_kafka(key)),
    };
    Err(refusal.to_owned())
}

/// Whether two keys differ by at most two edits.
pub(crate) fn is_typo(typed: &str, key: &str) -> bool {
    strsim::osa_distance(typed, key) <= 2
}

/// The known key of which `typed` may be a misspelling.
pub(super) fn nearest<'a>(typed: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let typed: String = typed
        .chars()
        .take(100)
        .collect::<String>()
        .to_lowercase()
        .replace(['_', '-'], ".");
    let (distance, key) = known.map(|key| (strsim::osa_distance(&typed, key), key)).min()?;
    (distance <= typed.len().div_ceil(3)).then_some(key)
}

/// ` (did you mean 'KEY'?)`, or nothing when no key is near.
pub(crate) fn suggestion<'a>(typed: &str, known: impl Iterator<Item = &'a str>) -> String {
    nearest(typed, known).map_or_else(String::new, |key| format!(" (did you mean '{key}'?)"))
}
