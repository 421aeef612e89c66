//! Keeps all writers but a mirror out of a copy, and a mirror out of all other topics.

use std::cell::Cell;

use ringfence_engine::error::AppendError;
use ringfence_engine::store::AppendRequest;
use ringfence_engine::store::validation::Checked;

use super::refusal::{self, Refusal};
use super::{Batches, Context};
use crate::shard::partition::Partition;
use crate::{Canary, PartitionId, WireError};

const READ_ONLY: &str =
    "the topic is a read-only copy; write to its source, or make it writable with `ringfence mirror promote`";
const NO_COPY: &str = "the topic is no copy, or has been promoted";
const HAS_TAIL: &str = "clients may have written to the copy; see `ringfence mirror status`";
const BUSY: &str = "an earlier import is still waiting; retry";
/// An import of this size is a part of a backlog, which yields the drive to producers.
const BACKLOG_BYTES: usize = 256 << 10;

#[inline]
pub(super) fn refuse_copy(cx: &Context<'_>, at: PartitionId) -> Result<(), Refusal> {
    if cx
        .metadata
        .topic(at.topic)
        .is_some_and(|it| it.settings.is_read_only)
    {
        Err(refusal::because(at, WireError::InvalidTopic, READ_ONLY))
    } else {
        Ok(())
    }
}

fn admit_import(cx: &Context<'_>, at: PartitionId) -> Result<(), Refusal> {
    let refuse = |message| Err(refusal::because(at, WireError::InvalidTopic, message));
    match cx.metadata.topic(at.topic).and_then(|it| it.state.mark.as_ref()) {
        None => refuse(NO_COPY),
        Some(mark) if mark.tail(at.index).is_some() => refuse(HAS_TAIL),
        Some(_) => Ok(()),
    }
}

/// The batches of an import for one partition. Either the first continues the log, or none is taken, so that two mirrors
/// never mix what they have fetched at different times.
#[derive(Debug, Default)]
pub(super) struct Run {
    is_backlog: bool,
    /// The partition of the last batch, and whether its run was admitted.
    current: Cell<Option<(PartitionId, bool)>>,
}

impl Run {
    #[cold]
    pub(super) fn of(batches: &Batches) -> Run {
        let bytes: usize = batches.iter().map(|(_, it)| it.records.len()).sum();
        Run {
            is_backlog: bytes >= BACKLOG_BYTES,
            current: Cell::new(None),
        }
    }

    pub(super) fn is_backlog(&self) -> bool {
        self.is_backlog
    }

    /// The store checks that each batch continues the log.
    #[inline(never)]
    pub(super) fn check<'a>(
        &self,
        cx: &Context<'_>,
        state: &Partition,
        request: &'a AppendRequest,
    ) -> Result<Checked<'a>, Refusal> {
        let at = request.partition;
        let is_admitted = self
            .current
            .get()
            .filter(|(last, _)| *last == at)
            .map(|(_, it)| it);
        self.current.set(Some((at, is_admitted == Some(true))));
        admit_import(cx, at)?;
        let by_store = |error: AppendError| refusal::by_store(cx, at, &error);
        if Canary::ImportIgnoresLogEnd.is_on() {
            return Checked::from_coordinator(request).map_err(|it| by_store(it.into()));
        }
        let checked = Checked::imported(request).map_err(|it| by_store(it.into()))?;
        let (base, end) = (
            checked.header().base_offset,
            cx.store.view(at).map(|it| it.log_end),
        );
        match (is_admitted, end) {
            (Some(true), _) => {}
            (None, _) if state.pending > 0 => return Err(refusal::because(at, WireError::Overloaded, BUSY)),
            (None, Some(log_end)) if log_end == base => self.current.set(Some((at, true))),
            (_, end) => {
                let log_end = end.unwrap_or_default();
                return Err(by_store(AppendError::NotNext { base, log_end }));
            }
        }
        Ok(checked)
    }
}
