//! Why a broker's settings are refused.

use thiserror::Error;

use super::{KEYS, Source, foreign};

/// Why the settings cannot be used. The message names the key, the value and what is allowed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ConfigError {
    /// No such key.
    #[error("unknown setting '{key}' in the {from}{}; `ringfence serve --help` lists the known ones", foreign::suggestion(key, KEYS.iter().map(|key| key.name)))]
    UnknownKey { key: String, from: Source },
    /// The value does not fit the key.
    #[error("setting '{key}' = '{value}' ({from}): {reason}")]
    BadValue {
        key: String,
        value: String,
        from: Source,
        reason: String,
    },
    /// A key without default is not set.
    #[error("setting '{key}' is required: {hint}")]
    Missing { key: &'static str, hint: &'static str },
    /// Two settings contradict each other.
    #[error("{0}")]
    Contradiction(String),
    /// The file cannot be read.
    #[error("the configuration file {path} cannot be read: {reason}")]
    Unreadable { path: String, reason: String },
    /// The file is not TOML.
    #[error("the configuration file is not valid TOML: {0}")]
    Syntax(String),
}
