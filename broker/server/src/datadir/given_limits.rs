//! Stores the [limits](ringfence_core::settings::kept) that a broker's configuration last gave.

use std::io;
use std::path::{Path, PathBuf};

use ringfence_core::metadata::records::{decode, encode};
use ringfence_core::settings::Config;
use ringfence_core::settings::kept::GivenLimits;

use super::{DataDirError, io_error, read_if_present, replace};

const FILE: &str = "given-limits.json";
const DAMAGED: &str = "it is damaged, so a retention that is no longer given would go unnoticed; set log.retention.ms, or delete the file to accept the default";

#[derive(Debug)]
pub struct GivenLimitsFile {
    home: PathBuf,
    /// `None` if the file is damaged.
    stored: Option<GivenLimits>,
}

impl GivenLimitsFile {
    /// There is no file until a limit is given. A damaged one matters only if `read` gives no retention.
    pub fn open(home: &Path, read: &Config) -> Result<GivenLimitsFile, DataDirError> {
        let path = home.join(FILE);
        let stored = match read_if_present(&path)?.map(|bytes| decode(FILE, &bytes)) {
            None => Some(GivenLimits::default()),
            Some(Err(_)) if !read.topic_defaults.has_chosen_retention => {
                return Err(io_error("cannot use", &path)(io::Error::other(DAMAGED)));
            }
            Some(decoded) => decoded.ok(),
        };
        Ok(GivenLimitsFile {
            home: home.to_owned(),
            stored,
        })
    }

    /// The stored limits, after they have taken `read`.
    pub fn limits(&self, read: &Config) -> GivenLimits {
        let mut limits = self.stored.clone().unwrap_or_default();
        limits.read(read);
        limits
    }

    /// A failure is only logged, because a broker must start on a full disk.
    pub(crate) fn save(&mut self, limits: &GivenLimits) {
        let bytes = encode(limits);
        if self.stored.as_ref().is_some_and(|stored| encode(stored) == bytes) {
            return;
        }
        match replace(&self.home, FILE, &bytes) {
            Ok(()) => self.stored = Some(limits.clone()),
            Err(error) => {
                tracing::warn!(%error, "cannot record the retention of the configuration; a start without it would not be noticed");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ringfence_core::settings::Layer;

    use super::*;

    fn config(key: &str, value: &str) -> Config {
        let entries = [("log.dirs", "d"), (key, value)].map(|(key, value)| (key.into(), value.into()));
        Config::from_layers(&[Layer::flags(entries.into())]).unwrap()
    }

    #[test]
    fn limits_are_read_back_and_damage_stops_only_a_start_that_needs_them() {
        let home = tempfile::tempdir().unwrap();
        let (given, lost) = (config("log.retention.ms", "-1"), config("node.id", "1"));
        std::fs::write(home.path().join(FILE), "{").unwrap();
        let refusal = GivenLimitsFile::open(home.path(), &lost).unwrap_err();
        assert!(refusal.to_string().contains(DAMAGED), "{refusal}");
        let mut file = GivenLimitsFile::open(home.path(), &given).unwrap();
        file.save(&file.limits(&given));
        let limits = GivenLimitsFile::open(home.path(), &lost).unwrap().limits(&lost);
        assert_eq!(limits.over(&lost).topic_defaults.retention_ms, None);
    }
}
