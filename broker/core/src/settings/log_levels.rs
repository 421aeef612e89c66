//! The value of `log.level`, which Kafka's tools see as a broker's loggers.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

pub(crate) const LOG_LEVEL: &str = "log.level";
pub(crate) const ROOT: &str = "root";
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// Kafka's tools change only loggers that are described.
const DESCRIBED: [&str; 10] = [
    ROOT,
    "ringfence_broker",
    "ringfence_core",
    "ringfence_core::controller",
    "ringfence_core::frontend",
    "ringfence_core::group",
    "ringfence_core::shard",
    "ringfence_core::transaction",
    "ringfence_engine",
    "ringfence_server",
];

fn check_name(logger: &str) -> Result<(), String> {
    if logger.is_empty()
        || !logger
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_:".contains(c))
    {
        return Err(format!(
            "there is no logger {logger:?}; name {ROOT}, or a module such as ringfence_engine"
        ));
    }
    Ok(())
}

/// Levels by module path.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogLevels(BTreeMap<String, &'static str>);

impl LogLevels {
    pub(crate) fn set(&mut self, logger: &str, level: &str) -> Result<(), String> {
        let level = level.trim().to_lowercase().replace("fatal", "error");
        let level = LEVELS.into_iter().find(|known| *known == level);
        let level = level.ok_or_else(|| format!("a level is one of {}", LEVELS.join(", ")))?;
        check_name(logger)?;
        self.0.insert(logger.to_owned(), level);
        Ok(())
    }

    pub(crate) fn unset(&mut self, logger: &str) -> Result<(), String> {
        check_name(logger)?;
        self.0.remove(logger);
        Ok(())
    }

    fn level(&self, logger: &str) -> &'static str {
        let nearest = self
            .0
            .iter()
            .rfind(|(module, _)| logger.starts_with(*module))
            .map(|(_, level)| level);
        nearest.or(self.0.get(ROOT)).unwrap_or(&"info")
    }

    /// The effective level of each logger, spelled as in Kafka.
    pub(crate) fn describe(&self) -> BTreeMap<&str, String> {
        let loggers = DESCRIBED.into_iter().chain(self.0.keys().map(String::as_str));
        loggers
            .map(|logger| (logger, self.level(logger).to_uppercase()))
            .collect()
    }
}

impl FromStr for LogLevels {
    type Err = String;

    fn from_str(text: &str) -> Result<LogLevels, String> {
        let mut levels = LogLevels::default();
        for (logger, level) in text
            .split(',')
            .map(|item| item.split_once('=').unwrap_or((ROOT, item)))
        {
            levels.set(logger.trim(), level)?;
        }
        Ok(levels)
    }
}

/// Also a valid filter of the `tracing` crate.
impl fmt::Display for LogLevels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.level(ROOT))?;
        let mut modules = self.0.iter().filter(|(module, _)| *module != ROOT);
        modules.try_for_each(|(module, level)| write!(f, ",{module}={level}"))
    }
}
