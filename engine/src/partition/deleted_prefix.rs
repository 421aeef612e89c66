//! The beginning of a log's first segment, once its records are deleted and its blocks may have been freed.
//!
//! Nothing reads it. A scan that finds zeros there continues at its end. Snapshots store it as a lost range below the
//! log start.

use crate::partition::damage::{Cause, Damage};
use crate::partition::log::Log;
use crate::types::{Offset, Pos};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DeletedPrefix {
    pub(crate) segment: Offset,
    /// The position and the base offset of the first batch after it.
    pub(crate) end: Pos,
    pub(crate) next: Offset,
}

impl DeletedPrefix {
    pub(crate) fn as_damage(self) -> Damage {
        Damage {
            offsets: self.segment.0..self.next.0,
            segment: self.segment,
            bytes: 0..self.end.0,
            cause: Cause::Lost,
            since_ms: 0,
        }
    }
}

impl Log {
    /// The deleted prefix of the segment at `base`.
    pub(crate) fn deleted_prefix_of(&self, base: Offset) -> Option<DeletedPrefix> {
        self.deleted_prefix.filter(|prefix| prefix.segment == base)
    }

    /// The position and offset from which the segment at `base` can be read.
    pub(crate) fn readable_from(&self, base: Offset) -> (Pos, Offset) {
        self.deleted_prefix_of(base)
            .map_or((Pos(0), base), |prefix| (prefix.end, prefix.next))
    }

    pub(crate) fn set_deleted_prefix(&mut self, prefix: DeletedPrefix) {
        self.damage.retain(|damage| damage.offsets.end > prefix.next.0);
        self.deleted_prefix = Some(prefix);
    }

    /// Takes the prefix out of the ranges that a snapshot has restored.
    pub(super) fn restore_deleted_prefix(&mut self) {
        let is_prefix = |damage: &&Damage| {
            damage.cause == Cause::Lost
                && (damage.offsets.start, damage.bytes.start) == (damage.segment.0, 0)
                && damage.offsets.end <= self.log_start.0
                && !damage.bytes.is_empty()
        };
        if let Some(damage) = self.damage.iter().rfind(is_prefix) {
            self.set_deleted_prefix(DeletedPrefix {
                segment: damage.segment,
                end: Pos(damage.bytes.end),
                next: Offset(damage.offsets.end),
            });
        }
    }
}
