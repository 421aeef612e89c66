//! Stores the time of a running broker, by which its next start [recognizes a wrong clock](ringfence_core::clock).

use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use ringfence_core::metadata::records::{decode, encode};
use serde::{Deserialize, Serialize};

use super::{METADATA, replace};

const FILE: &str = "clock.json";

#[derive(Serialize, Deserialize)]
struct Record {
    time_ms: i64,
}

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
    pub fn read(&self) -> Option<i64> {
        self.recorded().or_else(|| {
            let changed = self.home.join(METADATA).metadata().ok()?.modified().ok()?;
            let time_ms = changed.duration_since(UNIX_EPOCH).ok()?.as_millis();
            i64::try_from(time_ms).ok()
        })
    }

    fn recorded(&self) -> Option<i64> {
        let bytes = std::fs::read(self.home.join(FILE)).ok()?;
        decode::<Record>(FILE, &bytes).ok().map(|it| it.time_ms)
    }

    /// A failure is only logged, because a broker must run on a full disk. The next start then sees a longer gap.
    pub(crate) fn write(&self, time_ms: i64) {
        if let Err(error) = replace(&self.home, FILE, &encode(Record { time_ms })) {
            tracing::warn!(%error, "cannot record the time; the next start may doubt its clock");
        }
    }

    /// Reads the time, and records it if it was only a stand-in, which this start is about to change.
    pub(crate) fn open(&self) -> Option<i64> {
        self.recorded()
            .or_else(|| self.read().inspect(|ms| self.write(*ms)))
    }
}
