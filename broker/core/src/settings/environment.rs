//! Settings from environment variables.

use std::ffi::OsString;

use super::security::is_overridable;
use super::{ConfigError, KEYS, Layer, Source, foreign};

/// Prefix of environment variables: `log.dirs` is `RINGFENCE_LOG_DIRS`.
pub const ENV_PREFIX: &str = "RINGFENCE_";

/// Variables with our prefix that are not broker settings.
const OTHERS: [&str; 4] = ["BOOTSTRAP", "COMMAND_CONFIG", "CONFIG", "LOG"];

impl Layer {
    /// Picks the settings out of environment variables. `RINGFENCE_LOG_SEGMENT_BYTES` is `log.segment.bytes`. Other
    /// variables with the prefix are left alone, unless they name a setting of Kafka or resemble a security setting.
    #[must_use]
    pub fn from_env(variables: impl Iterator<Item = (String, String)>) -> Layer {
        let entries = variables.filter_map(|(name, value)| Some((key_of(&name)?, value)));
        Layer {
            from: Source::Environment,
            entries: entries.collect(),
        }
    }

    /// Like [`Layer::from_env`], for variables that may not be UTF-8.
    pub fn from_os_env(variables: impl Iterator<Item = (OsString, OsString)>) -> Result<Layer, ConfigError> {
        let mut texts = Vec::new();
        for (name, value) in variables {
            let name = name.to_string_lossy().into_owned();
            match value.into_string() {
                Ok(value) => texts.push((name, value)),
                Err(_) if key_of(&name).is_none() => {}
                Err(_) => {
                    return Err(ConfigError::Contradiction(format!(
                        "the value of {name} is not UTF-8"
                    )));
                }
            }
        }
        Ok(Layer::from_env(texts.into_iter()))
    }
}

fn is_ours(key: &str) -> bool {
    KEYS.iter().any(|known| known.name == foreign::canonical(key))
}

fn dotted(name: &str) -> String {
    name.to_ascii_lowercase().replace('_', ".")
}

/// The key that a variable sets, or that is to be refused.
fn key_of(variable: &str) -> Option<String> {
    let Some(name) = variable.strip_prefix(ENV_PREFIX) else {
        let key = dotted(variable.strip_prefix("KAFKA_")?);
        if is_ours(&key) && foreign::is_security(&key) {
            tracing::warn!("{variable} has no effect here; begin its name with {ENV_PREFIX} instead");
        }
        return None;
    };
    let key = listener_override(name).unwrap_or_else(|| dotted(name));
    if is_ours(&key) {
        return Some(key);
    }
    if OTHERS.contains(&name) || is_service_link(name) {
        return None;
    }
    let nearest = foreign::nearest(&key, KEYS.iter().map(|key| key.name));
    let is_misspelt = |known| foreign::is_security(known) && foreign::is_typo(&key, known);
    if foreign::is_of_kafka(&key) || foreign::is_security(&key) || nearest.is_some_and(is_misspelt) {
        return Some(key);
    }
    if let Some(nearest) = nearest {
        tracing::warn!("{variable} is not a setting and has no effect (did you mean '{nearest}'?)");
    }
    None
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
