//! What the library's calls do to a log, in the plainest terms.

use crate::embedded::{Batch, EngineError, LogHandle};
use crate::error::ReadError;
use crate::types::Offset;

use super::node::Node;

/// A record or a value, which its bytes name.
pub(super) type Id = u64;

pub(super) fn bytes_of(id: Id, len: usize) -> Vec<u8> {
    id.to_be_bytes().repeat(len.div_ceil(8))
}

pub(super) fn batch_of(ids: &[Id], len: usize) -> Batch {
    let values: Vec<_> = ids.iter().map(|id| bytes_of(*id, len)).collect();
    Batch::of_values(values.iter().map(Vec::as_slice)).unwrap()
}

pub(super) fn id_of(bytes: &[u8]) -> Id {
    assert!(bytes.chunks(8).all(|it| it == &bytes[..8]));
    u64::from_be_bytes(bytes[..8].try_into().unwrap())
}

#[derive(Debug, Clone)]
pub(super) enum Step {
    Append(Option<u64>, Vec<Id>),
    SetValue(Id),
    StartEpoch(u32),
    Truncate(u64),
    Trim(u64),
    Reset(u64),
    Delete,
    Open,
    /// It is too large.
    Invalid,
}

#[derive(Debug, Clone, Default)]
pub(super) struct State {
    pub(super) exists: bool,
    pub(super) start: u64,
    /// Each with its epoch.
    pub(super) records: Vec<(Id, u32)>,
    pub(super) epoch: u32,
    /// The epoch of the record before the start.
    trimmed_epoch: u32,
    pub(super) value: Option<Id>,
}

impl State {
    pub(super) fn end(&self) -> u64 {
        self.start + self.records.len() as u64
    }

    fn restart(&mut self, start: u64, epoch: u32) {
        self.records.clear();
        (self.start, self.epoch) = (start, epoch);
        self.trimmed_epoch = if start == 0 { 0 } else { epoch };
    }

    /// Returns whether the step is valid. If not, it changes nothing.
    pub(super) fn apply(&mut self, step: &Step) -> bool {
        match *step {
            Step::Open => self.exists = true,
            _ if !self.exists => return false,
            Step::Append(base, ref ids) if base.is_none_or(|it| it == self.end()) => {
                self.records.extend(ids.iter().map(|id| (*id, self.epoch)));
            }
            Step::SetValue(id) => self.value = Some(id),
            Step::StartEpoch(epoch) if epoch >= self.epoch => self.epoch = epoch,
            Step::Truncate(offset) if offset < self.start => self.restart(offset, 0),
            Step::Truncate(offset) if offset <= self.end() => {
                self.records.truncate((offset - self.start) as usize);
                self.epoch = self.records.last().map_or(self.trimmed_epoch, |it| it.1);
            }
            Step::Trim(offset) if offset <= self.end() => {
                let gone = self
                    .records
                    .drain(..offset.saturating_sub(self.start) as usize)
                    .next_back();
                self.trimmed_epoch = gone.map_or(self.trimmed_epoch, |it| it.1);
                self.start = self.start.max(offset);
            }
            Step::Trim(offset) | Step::Reset(offset) => self.restart(offset, self.epoch),
            Step::Delete => *self = State::default(),
            Step::Append(..) | Step::StartEpoch(_) | Step::Truncate(_) | Step::Invalid => return false,
        }
        true
    }

    /// Whether nothing but the epoch of deleted records may differ.
    pub(super) fn matches(&self, found: Option<&Found>) -> bool {
        found.map_or(!self.exists, |found| {
            let records = self.records.iter().zip(&found.records);
            self.exists
                && (self.start, self.epoch) == (found.start, found.epoch)
                && found.value.is_none_or(|it| it == self.value)
                && self.records.len() == found.records.len()
                && records
                    .into_iter()
                    .all(|(own, found)| found.is_none_or(|it| it == own.0))
        })
    }
}

/// A log as it reads.
#[derive(Debug)]
pub(super) struct Found {
    start: u64,
    /// `None` where it is damaged.
    pub(super) records: Vec<Option<Id>>,
    epoch: u32,
    /// `None` if it is damaged.
    pub(super) value: Option<Option<Id>>,
}

impl Found {
    pub(super) fn read(node: &mut Node, log: &LogHandle) -> Found {
        let (status, mut records) = (node.wait(log.status()), Vec::new());
        while let at = status.start.0 + records.len() as u64
            && at < status.end.0
        {
            match node.result(log.read(Offset(at), 1 << 20)) {
                Ok(read) => {
                    assert!(!read.is_empty());
                    records.extend(read.records().map(|it| Some(id_of(it.unwrap().value.unwrap()))));
                }
                Err(EngineError::Read(ReadError::Damaged { to, .. })) => {
                    records.resize((to.0.clamp(at + 1, status.end.0) - status.start.0) as usize, None);
                }
                Err(error) => panic!("cannot read at {at}: {error}"),
            }
        }
        Found {
            start: status.start.0,
            records,
            epoch: status.epoch.0,
            value: match node.result(log.value()) {
                Err(EngineError::ValueLost(_)) => None,
                value => Some(value.unwrap().as_deref().map(id_of)),
            },
        }
    }
}
