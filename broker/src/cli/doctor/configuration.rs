//! The broker that `doctor` checks: its settings as `serve` reads them, and its directories.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ringfence_core::settings::{Config, ConfigError, Layer};
use ringfence_engine::io::probe::Finding;

use super::Doctor;
use crate::cli::serve::read_settings;
use crate::cli::warnings;

/// Runs a step of the broker's start. Its warnings and its error become findings.
pub(super) fn checked<T, E: ToString>(
    findings: &mut Vec<Finding>,
    step: impl FnOnce() -> Result<T, E>,
) -> Option<T> {
    let (result, warnings) = warnings::collect(step);
    for warning in warnings {
        if findings.iter().all(|known| known.found != warning) {
            findings.push(Finding::warn("configuration", warning, ""));
        }
    }
    result
        .map_err(|error| findings.push(Finding::fail("configuration", error, "")))
        .ok()
}

pub(super) fn read(doctor: &Doctor) -> Result<Config, ConfigError> {
    let read = |data_dir: Option<&Path>| {
        let flags = [
            ("log.dirs", data_dir),
            ("log.journal.dir", doctor.journal_dir.as_deref()),
        ];
        let flags = flags
            .into_iter()
            .filter_map(|(key, dir)| Some((key.to_owned(), dir?.display().to_string())));
        read_settings(doctor.config.as_deref(), Layer::flags(flags.collect()))
    };
    match read(doctor.data_dir.as_deref()) {
        Err(ConfigError::Missing { key: "log.dirs", .. }) => {
            if doctor.config.is_some() {
                tracing::warn!(
                    "log.dirs is not set, so the current directory is checked; name the broker's with --data-dir"
                );
            }
            read(Some(Path::new(".")))
        }
        result => result,
    }
}

/// The directory to probe for a setting: `dir`, or the one in which a first start would create it.
pub(super) fn existing(key: &str, dir: &Path) -> Result<PathBuf, String> {
    let is_there = |path: &&Path| {
        !path
            .symlink_metadata()
            .is_err_and(|error| error.kind() == ErrorKind::NotFound)
    };
    let nearest = dir.ancestors().find(is_there).unwrap_or(Path::new("."));
    if !nearest.is_dir() {
        return Err(format!(
            "{key}: {} is not a directory that this user can reach; name another",
            nearest.display()
        ));
    }
    if nearest != dir {
        tracing::warn!(
            "{key}: {} does not exist, so {} is checked; mount its drive or create it",
            dir.display(),
            nearest.display()
        );
    }
    Ok(nearest.to_owned())
}
