//! A change of several logs, and the checks that a write gets on the caller's thread.

use std::sync::Arc;

use foldhash::HashMap;
use smallvec::SmallVec;

use super::driver::Commands;
use super::operation::{Ack, ChangeKind};
use super::{Batch, EngineError, LogHandle, Pending};
use crate::error::AppendError;
use crate::journal::MAX_RECORDS;
use crate::store::write::{Append, Part, RECORD_BYTES};
use crate::types::{Offset, PartitionId};

/// Appends and values for any logs of one engine. [`Engine::write`](super::Engine::write) makes all of them durable with one
/// sync, or none of them.
///
/// ```
/// use ringfence_engine::{Batch, Engine, Offset, WriteBatch};
///
/// # let dir = tempfile::tempdir()?;
/// let engine = Engine::open(&dir)?;
/// let (from, to) = (engine.log(1).wait()?, engine.log(2).wait()?);
/// let mut transfer = WriteBatch::new();
/// transfer.append(&from, Batch::of_values([&b"-10"[..]])?).set_value(&from, "90");
/// transfer.append(&to, Batch::of_values([&b"+10"[..]])?).set_value(&to, "10");
/// assert_eq!(engine.write(transfer).wait()?, [Offset(0), Offset(0)]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Default)]
pub struct WriteBatch {
    parts: SmallVec<Part, 1>,
    /// Of each part, by its position in `engines` and its log.
    positions: HashMap<(usize, PartitionId), usize>,
    /// Each append's part, and its position there.
    appends: Vec<(usize, usize)>,
    /// The engines that its handles belong to.
    engines: SmallVec<Arc<Commands>, 1>,
}

impl WriteBatch {
    /// An empty write.
    #[must_use]
    pub fn new() -> WriteBatch {
        WriteBatch::default()
    }

    /// Adds an append, like [`LogHandle::append_batch`].
    pub fn append(&mut self, log: &LogHandle, batch: Batch) -> &mut WriteBatch {
        self.add(log, batch, None)
    }

    /// Adds an append that fails the write unless its first record gets `offset`.
    pub fn append_at(&mut self, log: &LogHandle, offset: Offset, batch: Batch) -> &mut WriteBatch {
        self.add(log, batch, Some(offset))
    }

    /// Adds a value, like [`LogHandle::set_value`].
    pub fn set_value(&mut self, log: &LogHandle, value: impl AsRef<[u8]>) -> &mut WriteBatch {
        let part = self.part_of(log);
        self.parts[part].value = Some(value.as_ref().into());
        self
    }

    fn add(&mut self, log: &LogHandle, batch: Batch, base: Option<Offset>) -> &mut WriteBatch {
        let (part, batch) = (self.part_of(log), batch.0.bytes);
        self.appends.push((part, self.parts[part].appends.len()));
        self.parts[part].appends.push(Append { batch, base });
        self
    }

    fn part_of(&mut self, log: &LogHandle) -> usize {
        let engine = self.position_of(log.commands()).unwrap_or_else(|| {
            self.engines.push(Arc::clone(log.commands()));
            self.engines.len() - 1
        });
        *self.positions.entry((engine, log.id())).or_insert_with(|| {
            self.parts.push(Part::new(log.id()));
            self.parts.len() - 1
        })
    }

    fn position_of(&self, engine: &Arc<Commands>) -> Option<usize> {
        self.engines.iter().position(|it| Arc::ptr_eq(it, engine))
    }

    pub(super) fn submit(self, commands: &Arc<Commands>) -> Pending<Vec<Offset>> {
        if self.parts.is_empty() {
            return commands.at_once(Vec::new());
        }
        let Some(own) = self.position_of(commands) else {
            return Pending::of(Err(EngineError::OtherEngine));
        };
        let is_own = |(at, part): &(usize, &Part)| {
            self.engines.len() == 1 || self.positions.get(&(own, part.partition)) == Some(at)
        };
        let own_parts = self.parts.iter().enumerate().filter(is_own);
        let logs = own_parts.map(|(_, part)| part.partition).collect();
        let records: usize = self.parts.iter().map(Part::records).sum();
        let size = self.parts.iter().map(Part::bytes).sum::<usize>() + records * RECORD_BYTES;
        let kind = if self.engines.len() > 1 {
            ChangeKind::Refused(EngineError::OtherEngine)
        } else if records > MAX_RECORDS {
            ChangeKind::Refused(EngineError::TooManyChanges(MAX_RECORDS))
        } else {
            checked(self.parts, size, commands)
        };
        commands.change(logs, kind, |reply| Ack::Offsets(reply, self.appends, Vec::new()))
    }
}

/// A write that counts with `size` against the limit.
pub(super) fn checked(parts: SmallVec<Part, 1>, size: usize, commands: &Commands) -> ChangeKind {
    let max = commands.max_batch_bytes;
    if size <= max {
        ChangeKind::Write(parts)
    } else {
        ChangeKind::Refused(AppendError::TooLarge { size, max }.into())
    }
}
