//! A change of one or more logs, and the checks that decide whether all of it can be applied.

use foldhash::HashMap;
use smallvec::SmallVec;

use super::storage::{
    Bounds, Claim, Demand, ENTRY_BYTES, EPOCH_BYTES, Edit, Index, LOG_BYTES, Log, LogNumber,
    SMALL_VALUE_BYTES, SPAN_BYTES, Size, Storage,
};
use super::{Batch, EngineError};
use crate::canary::Canary;
use crate::error::{AppendError, CommandError, FenceReason};
use crate::formats::batch;
use crate::io::buf::BufSlice;
use crate::types::Offset;

/// Leaves room for more records than a disk can hold.
const MAX_OFFSET: Offset = Offset(1 << 62);

#[derive(Debug)]
pub(super) enum Operation {
    /// With the offset that its first record must get.
    Append(BufSlice, Option<Offset>),
    /// A batch whose record is the value, and that value.
    SetLargeValue(BufSlice, Box<[u8]>),
    Edit(Edit),
}

impl Operation {
    pub(super) fn set_value(value: &[u8]) -> Result<Operation, EngineError> {
        Ok(match value.len() {
            ..=SMALL_VALUE_BYTES => Operation::Edit(Edit::SetValue(value.into())),
            _ => Operation::SetLargeValue(Batch::of_values([value])?.0.bytes, value.into()),
        })
    }

    /// Stands for an invalid operation in a change that is refused, and so names its log.
    pub(super) fn placeholder() -> Operation {
        Operation::Edit(Edit::Trim(Offset(0)))
    }

    /// The bytes of its batch or value.
    pub(super) fn bytes(&self) -> Option<usize> {
        match self {
            Operation::Append(batch, _) => Some(batch.len()),
            Operation::SetLargeValue(_, value) => Some(value.len()),
            Operation::Edit(Edit::SetValue(value)) => Some(value.len()),
            Operation::Edit(_) => None,
        }
    }

    fn check(&self, bounds: &Bounds) -> Result<(), EngineError> {
        let (log_start, log_end) = (bounds.start, bounds.end);
        match *self {
            Operation::Append(_, Some(base))
                if base != log_end && !Canary::ExpectedOffsetIsIgnored.is_on() =>
            {
                Err(AppendError::NotNext { base, log_end }.into())
            }
            Operation::Edit(Edit::Truncate(asked)) if asked > log_end => Err(CommandError::OutOfRange {
                asked,
                log_start,
                log_end,
            }
            .into()),
            Operation::Edit(Edit::Trim(offset) | Edit::Reset(offset)) if offset >= MAX_OFFSET => {
                Err(EngineError::OffsetTooLarge)
            }
            Operation::Edit(Edit::StartEpoch(epoch)) if i32::try_from(epoch.0).is_err() => {
                Err(EngineError::EpochTooLarge)
            }
            Operation::Edit(Edit::StartEpoch(asked)) if asked < bounds.epoch() => {
                let current = bounds.epoch();
                Err(CommandError::StaleEpoch { asked, current }.into())
            }
            _ => Ok(()),
        }
    }

    /// The bounds afterwards. `None` if it deletes the log.
    fn after(&self, mut bounds: Bounds) -> Option<Bounds> {
        match self {
            Operation::Append(batch, _) => {
                bounds.end = (bounds.end)
                    .plus(batch::peek(batch).map_or(0, |it| it.next_offset().0 - it.base_offset.0));
            }
            Operation::Edit(Edit::Delete) => return None,
            Operation::Edit(edit) => bounds.apply(edit),
            Operation::SetLargeValue(..) => {}
        }
        Some(bounds)
    }

    fn add_to(&self, demand: &mut Demand, log: Option<&Log>) {
        let (small_value, large_value) = log.map(Log::value_bytes).unwrap_or_default();
        let (body, value, snapshot, grows) = match self {
            Operation::Append(batch, _) => (batch.len(), 0, SPAN_BYTES, true),
            Operation::SetLargeValue(batch, _) => (batch.len(), 0, 0, batch.len() > large_value),
            Operation::Edit(Edit::SetValue(it)) => {
                (0, it.len(), it.len().saturating_sub(small_value) as u64, false)
            }
            Operation::Edit(Edit::Create) => (0, 0, LOG_BYTES + EPOCH_BYTES, false),
            Operation::Edit(Edit::StartEpoch(_)) => (0, 0, EPOCH_BYTES, false),
            Operation::Edit(Edit::Append { .. }) => (0, 0, SPAN_BYTES, false),
            Operation::Edit(_) => (0, 0, 0, false),
        };
        demand.size.body += body;
        demand.size.directory += ENTRY_BYTES + value;
        demand.snapshot_bytes += snapshot;
        if grows {
            demand.claim = Claim::Growth;
        }
    }

    /// Returns the offset of an append.
    fn apply(self, log: LogNumber, storage: &mut Storage) -> Option<Offset> {
        match self {
            Operation::Append(batch, _) => return Some(storage.append(log, &batch)),
            Operation::SetLargeValue(batch, value) => storage.set_large_value(log, &batch, value),
            Operation::Edit(edit) => storage.edit(log, edit, &[]),
        }
        None
    }
}

/// Operations that share a frame, in their order.
#[derive(Debug, Default)]
pub(super) struct Change {
    steps: SmallVec<(LogNumber, Operation), 1>,
}

impl Change {
    pub(super) fn of(log: LogNumber, operation: Operation) -> Change {
        let steps = SmallVec::from([(log, operation)]);
        Change { steps }
    }

    pub(super) fn push(&mut self, log: LogNumber, operation: Operation) {
        self.steps.push((log, operation));
    }

    pub(super) fn len(&self) -> usize {
        self.steps.len()
    }

    /// One for each operation.
    pub(super) fn logs(&self) -> impl Iterator<Item = LogNumber> {
        self.steps.iter().map(|(log, _)| *log)
    }

    /// The sizes of its batches and values.
    pub(super) fn sizes(&self) -> impl Iterator<Item = usize> {
        self.steps.iter().filter_map(|(_, it)| it.bytes())
    }

    /// Why the state of one of its logs rules it out.
    pub(super) fn lasting_refusal(&self, index: &Index) -> Option<EngineError> {
        self.steps
            .iter()
            .find_map(|(number, it)| find(index, *number, it).err())
    }

    /// What it needs, if each operation is valid after the earlier ones.
    pub(super) fn check(&self, index: &Index) -> Result<Demand, EngineError> {
        let mut demand = Demand {
            size: Size::default(),
            claim: Claim::Upkeep,
            snapshot_bytes: 0,
        };
        let mut changed = HashMap::<LogNumber, Option<Bounds>>::default();
        let needs_epochs =
            (self.steps.iter()).any(|(_, it)| matches!(it, Operation::Edit(Edit::StartEpoch(_))));
        let copy = if needs_epochs { Bounds::clone } else { Bounds::without_epochs };
        for (at, (number, operation)) in self.steps.iter().enumerate() {
            let log = find(index, *number, operation)?;
            operation.add_to(&mut demand, log);
            let Some(log) = log else { continue };
            if self.steps.len() == 1 {
                operation.check(log.bounds())?;
                break;
            }
            changed.reserve(if at == 0 { self.steps.len() / 2 } else { 0 });
            let bounds = changed.entry(*number).or_insert_with(|| Some(copy(log.bounds())));
            let before = bounds.take().ok_or(EngineError::Deleted(number.0))?;
            operation.check(&before)?;
            *bounds = (at + 1 < self.steps.len())
                .then(|| operation.after(before))
                .flatten();
        }
        Ok(demand)
    }

    /// Applies a change that was admitted. It reports the offset of each append.
    pub(super) fn apply(self, storage: &mut Storage, mut on_append: impl FnMut(Offset)) {
        for (log, operation) in self.steps {
            operation.apply(log, storage).into_iter().for_each(&mut on_append);
        }
    }
}

/// The log of an operation. Only its creation needs none.
fn find<'a>(
    index: &'a Index,
    number: LogNumber,
    operation: &Operation,
) -> Result<Option<&'a Log>, EngineError> {
    match (index.log(number), operation) {
        (None, Operation::Edit(Edit::Create)) => Ok(None),
        (None, _) => Err(EngineError::Deleted(number.0)),
        (Some(log), Operation::Edit(Edit::Delete)) => Ok(Some(log)),
        (Some(log), _) if log.is_fenced() => Err(FenceReason::Damaged.into()),
        (Some(log), _) => Ok(Some(log)),
    }
}
