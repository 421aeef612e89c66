//! Settings from environment variables.
//!
//! Only those with our prefix take effect: Kafka's may be meant for a client or another broker on the host. But one that has no effect,
//! although it is about keeping or protecting records, refuses the start.

use std::ffi::OsString;

use super::security::is_overridable;
use super::{Config, ConfigError, KEYS, Key, Layer, Source, foreign, units};

/// Prefix of environment variables: `log.dirs` is `RINGFENCE_LOG_DIRS`.
pub const ENV_PREFIX: &str = "RINGFENCE_";
/// Those of Bitnami's image, and of Apache's and Confluent's.
const KAFKA_PREFIXES: [&str; 2] = ["KAFKA_CFG_", "KAFKA_"];

/// Variables with our prefix that are not broker settings.
const OTHERS: [&str; 4] = ["BOOTSTRAP", "COMMAND_CONFIG", "CONFIG", "LOG"];

/// The names of flags, and similar guesses, each with its setting.
const GUESSES: [(&str, &str); 7] = [
    ("data", "log.dirs"),
    ("data.dir", "log.dirs"),
    ("data.dirs", "log.dirs"),
    ("journal.dir", "log.journal.dir"),
    ("metadata", "metadata.store"),
    ("metadata.dir", "metadata.log.dir"),
    ("etcd.endpoints", "metadata.store"),
];

/// A name with one of these parts is about retention, directories or replication.
const VITAL: [&str; 18] = [
    "retention",
    "cleanup",
    "log.cleaner.",
    "log.roll.",
    "log.segment.",
    "timestamp.type",
    "expiration",
    "delete.",
    "remote.storage.",
    "log.dir",
    "journal.dir",
    "metadata.store",
    "replication.factor",
    "insync",
    "unclean",
    "durability",
    "broker.rack",
    "cluster.copy.",
];

/// The security settings that clients do not have too.
const OF_BROKERS_ONLY: [&str; 15] = [
    "allow.everyone.",
    "alter.config.policy",
    "authorizer.",
    "connections.max.reauth",
    "create.topic.policy",
    "delegation.token.",
    "listener.name.",
    "listener.security.",
    "principal.builder.",
    "sasl.enabled.",
    "sasl.oauthbearer.expected.",
    "security.inter.broker.",
    "ssl.client.auth",
    "ssl.principal.",
    "super.user",
];

fn is_vital(key: &str) -> bool {
    key == "listeners" || VITAL.iter().any(|part| key.contains(part)) || is_brokers_security(key)
}

fn is_brokers_security(key: &str) -> bool {
    OF_BROKERS_ONLY.iter().any(|prefix| key.starts_with(prefix))
}

/// What becomes of a variable.
enum Use {
    /// It is treated as this key of the file would be.
    Entry(String),
    /// It has no effect, and refuses the start. This is the setting that it evidently means.
    Stray(Option<String>),
}

struct Stray {
    variable: String,
    value: String,
    meant: Option<String>,
}

impl Stray {
    /// Whether its setting is given the same value: by our variable, or as when a script passes this one to a flag.
    fn is_met(&self, ours: &Layer, config: &Config) -> bool {
        let Some(key) = self.meant.as_deref() else {
            return false;
        };
        let spellings = ours
            .entries
            .iter()
            .filter(|(name, _)| foreign::canonical(name) == key);
        let twin = spellings.max().map(|(_, value)| value.as_str());
        let actual = config.given.get(key).map(String::as_str);
        let mut values = twin.into_iter().chain(actual.or_else(|| find(key)?.default));
        let plain = |value: &str| units::normalize(key, value.trim());
        values.any(|value| plain(value) == plain(&self.value))
    }

    /// Without the value, which may be a secret.
    fn refusal(&self) -> String {
        let advice = match &self.meant {
            Some(key) => format!("rename it to {}", variable_of(key)),
            None => "find its setting with `ringfence serve --help`".to_owned(),
        };
        format!(
            "the variable {} has no effect here; {advice}, or unset it",
            self.variable
        )
    }
}

/// The variables of a process, as far as they concern a broker.
pub struct Environment {
    layer: Layer,
    strays: Vec<Stray>,
}

impl Environment {
    /// Whether a broker may read or refuse a variable of this name.
    pub fn may_use(variable: &str) -> bool {
        KAFKA_PREFIXES
            .iter()
            .chain([&ENV_PREFIX])
            .any(|prefix| variable.starts_with(prefix))
    }

    pub fn read(variables: impl Iterator<Item = (OsString, OsString)>) -> Result<Environment, ConfigError> {
        let (mut entries, mut strays) = (Vec::new(), Vec::new());
        for (variable, value) in variables {
            let variable = variable.to_string_lossy().into_owned();
            // An unset variable in a template expands to an empty one.
            let is_void = value.is_empty() && !variable.starts_with(ENV_PREFIX);
            let Some(used) = use_of(&variable).filter(|_| !is_void) else {
                continue;
            };
            let value = value
                .into_string()
                .map_err(|_| ConfigError::Contradiction(format!("the value of {variable} is not UTF-8")))?;
            match used {
                Use::Entry(key) => {
                    // The image's `RINGFENCE_LOG_DIRS` would win over it.
                    strays.extend((key == "log.dir").then(|| Stray {
                        variable,
                        value: value.clone(),
                        meant: Some("log.dirs".to_owned()),
                    }));
                    entries.push((key, value));
                }
                Use::Stray(meant) => strays.push(Stray {
                    variable,
                    value,
                    meant,
                }),
            }
        }
        strays.sort_by(|a, b| a.variable.cmp(&b.variable));
        let from = Source::Environment;
        Ok(Environment {
            layer: Layer { from, entries },
            strays,
        })
    }

    /// The settings of a broker with this environment. All that is refused is named at once.
    pub fn settings(self, file: Option<Layer>, flags: Layer) -> Result<Config, ConfigError> {
        let layers: Vec<Layer> = file.into_iter().chain([self.layer.clone(), flags]).collect();
        let config = Config::reporting(&layers, usize::MAX)?;
        let unmet = self.strays.iter().filter(|it| !it.is_met(&self.layer, &config));
        let refusals: Vec<String> = unmet.map(Stray::refusal).collect();
        if refusals.is_empty() {
            return Ok(config);
        }
        Err(ConfigError::Contradiction(refusals.join("\n  ")))
    }
}

#[cfg(test)]
impl Layer {
    pub(super) fn from_env(variables: impl Iterator<Item = (String, String)>) -> Layer {
        let variables = variables.map(|(name, value)| (name.into(), value.into()));
        Environment::read(variables).unwrap().layer
    }
}

fn find(key: &str) -> Option<&'static Key> {
    Key::find(foreign::canonical(key))
}

fn dotted(name: &str) -> String {
    name.to_ascii_lowercase().replace('_', ".")
}

fn variable_of(key: &str) -> String {
    format!(
        "{ENV_PREFIX}{}",
        key.to_ascii_uppercase().replace('-', "___").replace('.', "_")
    )
}

/// `None` if it is left alone.
fn use_of(variable: &str) -> Option<Use> {
    if is_service_link(variable) {
        return None;
    }
    match variable.strip_prefix(ENV_PREFIX) {
        Some(name) => use_of_ours(variable, name),
        None => use_of_kafkas(
            variable,
            KAFKA_PREFIXES.iter().find_map(|it| variable.strip_prefix(it))?,
        ),
    }
}

fn use_of_ours(variable: &str, name: &str) -> Option<Use> {
    let key = listener_override(name).unwrap_or_else(|| dotted(name));
    if find(&key).is_some() || foreign::is_of_kafka(&key) || foreign::is_security(&key) {
        return Some(Use::Entry(key));
    }
    if OTHERS.contains(&name) {
        return None;
    }
    if let Some((_, meant)) = GUESSES.iter().find(|(guess, _)| *guess == key) {
        return Some(Use::Stray(Some((*meant).to_owned())));
    }
    let nearest = foreign::nearest(&key, KEYS.iter().map(|key| key.name));
    let misspelt = nearest.filter(|known| foreign::is_typo(&key, known));
    if misspelt.is_some_and(foreign::is_security) {
        return Some(Use::Entry(key));
    }
    if is_vital(&key) || misspelt.is_some_and(is_vital) {
        // Advice to rename days to milliseconds would delete records.
        let unit = key.rsplit('.').next()?;
        let has_unit = |known: &&str| known.rsplit('.').next().is_some_and(|it| it.starts_with(unit));
        return Some(Use::Stray(nearest.filter(has_unit).map(str::to_owned)));
    }
    if let Some(nearest) = nearest {
        tracing::warn!("{variable} is not a setting and has no effect (did you mean '{nearest}'?)");
    }
    None
}

fn use_of_kafkas(variable: &str, name: &str) -> Option<Use> {
    if let Some(key) = listener_override(name) {
        return Some(Use::Stray(Some(key)));
    }
    let key = dotted(name);
    match find(&key) {
        Some(known) if is_vital(known.name) => Some(Use::Stray(Some(known.name.to_owned()))),
        Some(known) => {
            tracing::warn!(
                "{variable} has no effect here; for this broker, rename it to {}",
                variable_of(known.name)
            );
            None
        }
        // These never have an effect, but some refuse the start.
        None => (foreign::is_of_kafka(&key) || is_brokers_security(&key)).then_some(Use::Entry(key)),
    }
}

/// The listener's name may hold `_`, which Kafka's image writes as `__`, and `-`, which it writes as `___`.
fn listener_override(name: &str) -> Option<String> {
    let name = name.to_ascii_lowercase();
    let rest = name.strip_prefix("listener_name_")?;
    KEYS.iter()
        .filter(|key| is_overridable(key.name))
        .find_map(|key| {
            let listener = rest
                .strip_suffix(&key.name.replace('.', "_"))?
                .strip_suffix('_')?;
            let listener = listener
                .strip_suffix("_oauthbearer")
                .unwrap_or(listener)
                .replace("___", "-")
                .replace("__", "_");
            Some(format!("listener.name.{listener}.{}", key.name))
        })
}

/// Kubernetes adds such variables for each service, which may be called `ringfence-ssl`.
fn is_service_link(name: &str) -> bool {
    name.ends_with("SERVICE_HOST") || name.split('_').any(|word| word == "PORT")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str) -> impl Iterator<Item = (&str, &str)> {
        text.split_whitespace().map(|it| it.split_once('=').unwrap())
    }

    /// In the container image.
    fn read(variables: &str, flags: &str) -> Result<Config, String> {
        let image = pairs("RINGFENCE_LOG_DIRS=/var/lib/ringfence");
        let variables = image
            .chain(pairs(variables))
            .map(|(name, value)| (name.into(), value.into()));
        let flags = pairs(flags).map(|(key, value)| (key.into(), value.into()));
        let environment = Environment::read(variables).unwrap();
        let settings = environment.settings(None, Layer::flags(flags.collect()));
        settings.map_err(|error| error.to_string())
    }

    #[test]
    fn a_vital_variable_without_effect_is_refused_and_works_once_it_is_renamed() {
        for (variable, value, ours) in [
            ("KAFKA_LOG_RETENTION_HOURS", "-1", "LOG_RETENTION_HOURS"),
            ("KAFKA_CFG_LOG_RETENTION_MS", "-1", "LOG_RETENTION_MS"),
            ("KAFKA_LOG_CLEANUP_POLICY", "compact", "LOG_CLEANUP_POLICY"),
            (
                "KAFKA_OFFSETS_RETENTION_MINUTES",
                "99999",
                "OFFSETS_RETENTION_MINUTES",
            ),
            ("KAFKA_DELETE_TOPIC_ENABLE", "false", "DELETE_TOPIC_ENABLE"),
            ("KAFKA_LOG_DIRS", "/data", "LOG_DIRS"),
            ("KAFKA_METADATA_LOG_DIR", "/meta", "METADATA_LOG_DIR"),
            (
                "KAFKA_DEFAULT_REPLICATION_FACTOR",
                "3",
                "DEFAULT_REPLICATION_FACTOR",
            ),
            ("KAFKA_MIN_INSYNC_REPLICAS", "2", "MIN_INSYNC_REPLICAS"),
            ("KAFKA_LISTENERS", "PLAINTEXT://127.0.0.1:1", "LISTENERS"),
            (
                "KAFKA_AUTHORIZER_CLASS_NAME",
                "StandardAuthorizer",
                "AUTHORIZER_CLASS_NAME",
            ),
            ("RINGFENCE_DATA_DIR", "/data", "LOG_DIRS"),
            ("RINGFENCE_LOG_DIR", "/data", "LOG_DIRS"),
            ("RINGFENCE_JOURNAL_DIR", "/fast", "LOG_JOURNAL_DIR"),
            ("RINGFENCE_METADATA", "etcd://localhost:1", "METADATA_STORE"),
            ("RINGFENCE_LOG_RETENTION_HOUR", "-1", "LOG_RETENTION_HOURS"),
            ("RINGFENCE_LOG_RETENTON_MS", "-1", "LOG_RETENTION_MS"),
            ("RINGFENCE_RETENTION_MS", "-1", "LOG_RETENTION_MS"),
        ] {
            let error = read(&format!("{variable}={value}"), "").unwrap_err();
            assert!(
                error.contains(variable) && error.contains(&format!("to {ENV_PREFIX}{ours},")),
                "{error}"
            );
            let renamed = format!("{ENV_PREFIX}{ours}={value}");
            assert_eq!(read(&renamed, "").unwrap().given[&dotted(ours)], value);
            read(&format!("{renamed} {variable}={value}"), "").unwrap();
        }
    }

    #[test]
    fn a_vital_variable_without_a_counterpart_is_refused_too() {
        for (variable, part) in [
            ("KAFKA_LOG_CLEANER_ENABLE=false", "compaction"),
            ("KAFKA_PROCESS_ROLES=controller", "etcd"),
            ("RINGFENCE_LOG_RETENTION_DAYS=30", "find its setting"),
            ("KAFKA_PRINCIPAL_BUILDER_CLASS=com.example.Own", "not supported"),
            (
                "KAFKA_LISTENER_NAME_OUT_PLAIN_SASL_JAAS_CONFIG=a",
                "not supported",
            ),
            (
                "KAFKA_LISTENER_NAME_OUT_SSL_CLIENT_AUTH=required",
                "to RINGFENCE_LISTENER_NAME_OUT_SSL_CLIENT_AUTH",
            ),
            ("RINGFENCE_REPLICATION_FACTOR=3", "RINGFENCE_REPLICATION_FACTOR"),
        ] {
            let error = read(variable, "").unwrap_err();
            assert!(error.contains(part), "{error}");
        }
        let of_cluster = read("KAFKA_CONTROLLER_QUORUM_VOTERS=1@a:1,2@b:1", "").unwrap();
        assert!(crate::settings::durability::refusal(&of_cluster).is_some());
    }

    #[test]
    fn the_variables_of_clients_services_and_scripts_are_harmless() {
        let variables = "KAFKA_PORT=tcp://10.0.0.1:9092 KAFKA_PORT_9092_TCP_ADDR=a KAFKA_SERVICE_HOST=a KAFKA_SERVICE_PORT=1 \
            KAFKA_AUTHORIZER_SERVICE_HOST=a RINGFENCE_RETENTION_PORT=1 KAFKA_BOOTSTRAP=a KAFKA_BOOTSTRAP_SERVERS=a KAFKA_HEAP_OPTS=a \
            KAFKA_SECURITY_PROTOCOL=SSL KAFKA_SASL_JAAS_CONFIG=a KAFKA_SASL_PASSWORD=a KAFKA_SSL_TRUSTSTORE_LOCATION=a \
            KAFKA_COMPRESSION_TYPE=lz4 KAFKA_METADATA_MAX_AGE_MS=1 KAFKA_LISTENER_CONCURRENCY=2 KAFKA_REPLICATION_FACTOR=3 \
            KAFKA_LOG_RETENTION_MS= KAFKA_LOG_RETENTION_HOURS=168 RINGFENCE_VERSION=1 RINGFENCE_NODE_IP=a RINGFENCE_LOG_FILE=a";
        assert_eq!(read(variables, "").unwrap().given, read("", "").unwrap().given);
        read("RINGFENCE_DATA_DIR=/data", "log.dirs=/data").unwrap();
        read("KAFKA_LOG_DIRS=/var/lib/ringfence", "log.dirs=/data").unwrap();
    }
}
