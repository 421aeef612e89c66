//! Why a partition is not copied.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stop {
    Diverged,
    MissedTombstones,
    MissedRecords,
    Recreated,
    Deleted,
    /// The source's leader has an earlier epoch than the copy's last batch.
    OlderSource,
    /// A batch is damaged, too large or in an old format, or the source refuses the fetch.
    Unreadable,
    Refused,
}

impl Stop {
    /// Whether it lasts until the topic is copied again, because its evidence can vanish. The others are checked again and again.
    pub fn is_final(self) -> bool {
        matches!(self, Stop::Diverged | Stop::MissedTombstones)
    }

    /// Whether the source may have other records at the copy's offsets, so that its groups' offsets do not apply.
    pub fn may_reuse_offsets(self) -> bool {
        matches!(self, Stop::Diverged | Stop::OlderSource)
    }

    pub fn cause(self) -> &'static str {
        match self {
            Stop::Diverged => "the source has lost or replaced records that the copy has",
            Stop::MissedTombstones => {
                "the copy was behind for longer than delete.retention.ms, so compaction at the source may have removed a tombstone"
            }
            Stop::MissedRecords => "the source has deleted records before they were copied",
            Stop::Recreated => "the source's topic was deleted and created again",
            Stop::Deleted => "the source no longer has the topic",
            Stop::OlderSource => {
                "the source has an earlier leader epoch than the copy, as after a restore from a backup"
            }
            Stop::Unreadable => "the next records cannot be read from the source",
            Stop::Refused => "this cluster refuses the next records",
        }
    }

    pub fn advice(self) -> &'static str {
        match self {
            Stop::MissedTombstones => {
                "raise delete.retention.ms at the source above the time that a whole copy takes, and then copy it again with `ringfence mirror resync`; or keep it as it is with `ringfence mirror promote --force`"
            }
            Stop::Diverged | Stop::MissedRecords | Stop::Recreated | Stop::OlderSource => {
                "copy it again with `ringfence mirror resync`, or keep it as it is with `ringfence mirror promote --force`"
            }
            Stop::Deleted => {
                "keep the copy with `ringfence mirror promote --force`, or remove it with `ringfence topics delete`"
            }
            Stop::Unreadable | Stop::Refused => {
                "copying resumes once the error is fixed that `ringfence mirror run` has reported"
            }
        }
    }
}
