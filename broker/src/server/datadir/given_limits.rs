//! Stores the [limits](crate::settings::kept) that a broker's configuration last gave.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{DataDirError, io_error, read_if_present, replace};
use crate::core::metadata::records::{decode, encode};
use crate::settings::kept::GivenLimits;
use crate::settings::live::Overrides;

const FILE: &str = "given-limits.json";
const DAMAGED: &str = "it is damaged; start with the broker's configuration file, or delete it to accept the retention that is given now";

#[derive(Serialize, Deserialize)]
struct Record {
    limits: Overrides,
}

#[derive(Debug)]
pub(crate) struct GivenLimitsFile {
    home: PathBuf,
    /// `None` if the file is damaged.
    stored: Option<Overrides>,
}

impl GivenLimitsFile {
    /// There is no file until a limit is given. A damaged one matters only if it `is_needed`, for want of a configuration file.
    pub(crate) fn open(home: &Path, is_needed: bool) -> Result<GivenLimitsFile, DataDirError> {
        let path = home.join(FILE);
        let stored = match read_if_present(&path)?.map(|bytes| decode::<Record>(FILE, &bytes)) {
            None => Some(Overrides::new()),
            Some(Err(_)) if is_needed => {
                return Err(io_error("cannot use", &path)(io::Error::other(DAMAGED)));
            }
            Some(decoded) => decoded.ok().map(|it| it.limits),
        };
        Ok(GivenLimitsFile {
            home: home.to_owned(),
            stored,
        })
    }

    pub(crate) fn limits(&self) -> GivenLimits {
        GivenLimits::new(self.stored.clone().unwrap_or_default())
    }

    /// A failure is only logged, because a broker must start on a full disk.
    pub(crate) fn save(&mut self, limits: &GivenLimits) {
        if self.stored.as_ref() == Some(limits.last()) {
            return;
        }
        let record = Record {
            limits: limits.last().clone(),
        };
        match replace(&self.home, FILE, &encode(&record)) {
            Ok(()) => self.stored = Some(record.limits),
            Err(error) => {
                tracing::warn!(%error, "cannot record the retention of the configuration; a start without it would not be noticed");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read_back_and_damage_stops_only_a_start_that_needs_them() {
        let home = tempfile::tempdir().unwrap();
        let given = Overrides::from([("log.retention.ms".to_owned(), "-1".to_owned())]);
        std::fs::write(home.path().join(FILE), "{").unwrap();
        let refusal = GivenLimitsFile::open(home.path(), true).unwrap_err();
        assert!(refusal.to_string().contains(DAMAGED), "{refusal}");
        let mut file = GivenLimitsFile::open(home.path(), false).unwrap();
        file.save(&GivenLimits::new(given.clone()));
        assert_eq!(
            *GivenLimitsFile::open(home.path(), true).unwrap().limits().last(),
            given
        );
    }
}
