//! Keys that are not ours: Kafka's synonyms, its settings that do not apply here, and misspellings.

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
];

/// Our name of a setting that has several in Kafka.
pub(super) fn canonical(key: &str) -> &str {
    match key {
        "broker.id" => "node.id",
        "log.dir" => "log.dirs",
        "log.segment.delete.delay.ms" => "file.delete.delay.ms",
        other => other,
    }
}

/// Whether this is a setting of Kafka that can be ignored. The error says why it must not be.
pub(super) fn is_ignorable(key: &str, value: &str) -> Result<bool, String> {
    let refusal = match key {
        "sasl.mechanism.inter.broker.protocol" | "ssl.endpoint.identification.algorithm" => return Ok(true),
        "log.cleanup.policy" if value != "delete" => {
            "the default is always delete, which would remove records that you expect to keep; set cleanup.policy per topic"
        }
        "process.roles" if !value.contains("broker") => {
            "there are no dedicated controllers; run etcd on this host instead"
        }
        _ if SECURITY.iter().any(|prefix| key.starts_with(prefix)) => {
            "this security setting is not supported; remove it, or see `ringfence serve --help` for those that are"
        }
        _ => {
            let mut known = include_str!("kafka_keys.txt").lines();
            return Ok(known.any(|known| {
                known
                    .strip_suffix('*')
                    .map_or(key == known, |prefix| key.starts_with(prefix))
            }));
        }
    };
    Err(refusal.to_owned())
}

/// ` (did you mean 'KEY'?)`, or nothing when no key is near.
pub(super) fn suggestion<'a>(typed: &str, known: impl Iterator<Item = &'a str>) -> String {
    let typed: String = typed
        .chars()
        .take(100)
        .collect::<String>()
        .to_lowercase()
        .replace(['_', '-'], ".");
    let nearest = known.map(|key| (strsim::osa_distance(&typed, key), key)).min();
    nearest
        .filter(|(distance, _)| *distance <= typed.len().div_ceil(3))
        .map_or_else(String::new, |(_, key)| format!(" (did you mean '{key}'?)"))
}
