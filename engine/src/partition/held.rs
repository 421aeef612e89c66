//! Journal records that wait in a log for its extents to be written.

use crate::io::buf::BufSlice;
use crate::journal::commit::Effect;
use crate::journal::{Body, ExtentPlace, RedoRecord, body_room};
use crate::types::{LogNo, Offset};

/// A record that may not enter the journal yet.
#[derive(Debug)]
pub(crate) struct Held {
    pub(crate) record: RedoRecord,
    pub(crate) body: Body,
    pub(crate) effect: Effect,
    /// Set while the batch is written directly to its segment, as an extent. The journal gets this form once that write
    /// is durable.
    pub(crate) direct: Option<DirectWrite>,
}

#[derive(Debug)]
pub(crate) struct DirectWrite {
    pub(crate) record: RedoRecord,
    /// The batch's header, and the bytes after its last whole block.
    pub(crate) rest: BufSlice,
    pub(crate) segment: Offset,
    pub(crate) place: ExtentPlace,
    pub(crate) written: bool,
    /// No frame can hold the batch, so the record has no body to fall back on.
    pub(crate) is_oversized: bool,
}

impl Held {
    pub(crate) fn is_ready(&self) -> bool {
        self.direct.as_ref().is_none_or(|direct| direct.written)
    }

    pub(crate) fn is_oversized(&self) -> bool {
        self.direct.as_ref().is_some_and(|direct| direct.is_oversized)
    }

    /// The journal space reserved for the record, in bytes.
    pub(crate) fn room(&self) -> u64 {
        let oversized = self.direct.as_ref().filter(|direct| direct.is_oversized);
        let body = oversized.map_or(self.body.bytes(), |direct| direct.rest.len());
        (self.record.dir_bytes() + body_room(body)) as u64
    }

    /// The command that waits for the record.
    pub(crate) fn command(&self) -> Option<(LogNo, u64)> {
        self.effect.command()
    }
}
