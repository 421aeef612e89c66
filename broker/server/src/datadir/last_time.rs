//! Stores the time of a running broker, by which its next start [recognizes a wrong clock](ringfence_core::host::clock).

use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use ringfence_core::host::clock::RecordedTime;
use ringfence_core::metadata::records::{decode, encode};

use super::{METADATA, replace};

const FILE: &str = "clock.json";

#[derive(Debug, Clone)]
pub struct LastTimeFile {
    home: PathBuf,
}

impl LastTimeFile {
    pub fn new(home: &Path) -> LastTimeFile {
        LastTimeFile {
            home: home.to_owned(),
        }
    }

    /// `None` for a new directory. Without a readable record, as after 0.6.0, the last change of the metadata stands in. So call this
    /// before the metadata is opened.
    pub fn read(&self) -> Option<RecordedTime> {
        self.recorded().or_else(|| {
            let changed = self.home.join(METADATA).metadata().ok()?.modified().ok()?;
            let time_ms = changed.duration_since(UNIX_EPOCH).ok()?.as_millis();
            i64::try_from(time_ms).ok().map(RecordedTime::at)
        })
    }

    fn recorded(&self) -> Option<RecordedTime> {
        let bytes = std::fs::read(self.home.join(FILE)).ok()?;
        decode(FILE, &bytes).ok()
    }

    /// A failure is only logged, because a broker must run on a full disk. The next start then sees a longer gap.
    pub(crate) fn write(&self, time: &RecordedTime) {
        if let Err(error) = replace(&self.home, FILE, &encode(time)) {
            tracing::warn!(%error, "cannot record the time; after the next start, retention may lag for a while");
        }
    }

    /// Reads the time, and records it if it was only a stand-in, which this start is about to change.
    pub(crate) fn open(&self) -> Option<RecordedTime> {
        self.recorded()
            .or_else(|| self.read().inspect(|time| self.write(time)))
    }
}
