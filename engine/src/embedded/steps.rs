//! Lets a call that takes several operations be written as an `async fn`, which [`Logs`](super::logs::Logs) runs.

use std::cell::RefCell;
use std::rc::Rc;

use super::operation::{Append, Change, Key, Operation, Part, Query, Scope, Span};
use super::pending::Reply;
use super::{Batch, EngineError, Fetched, LogStatus, Pending};
use crate::types::Offset;

/// The operations that have yet to be passed to the sequencer.
pub(super) type Submitted = Rc<RefCell<Vec<(Key, Operation)>>>;

/// Submits operations on one partition.
#[derive(Clone)]
pub(super) struct Steps {
    key: Key,
    submitted: Submitted,
}

impl Steps {
    pub(super) fn new(log: u32, submitted: Submitted) -> Steps {
        let part = Part::Records;
        Steps {
            key: Key { log, part },
            submitted,
        }
    }

    /// The same for another part of the log.
    pub(super) fn on(&self, part: Part) -> Steps {
        Steps {
            key: Key { part, ..self.key },
            submitted: Rc::clone(&self.submitted),
        }
    }

    pub(super) fn open(&self) -> Pending<()> {
        self.call(Operation::Open)
    }

    pub(super) fn append(&self, batch: Batch, expected: Option<Offset>) -> Pending<Offset> {
        self.call(|reply| {
            Operation::Append(Append {
                batch,
                expected,
                reply,
                _charge: None,
            })
        })
    }

    pub(super) fn change(&self, change: Change) -> Pending<()> {
        self.call(|reply| Operation::Change(change, reply))
    }

    /// The status after all earlier calls.
    pub(super) async fn settle(&self) -> Result<LogStatus, EngineError> {
        self.change(Change::Flush).await?;
        self.status().await
    }

    pub(super) fn status(&self) -> Pending<LogStatus> {
        self.call(|reply| Operation::Query(Query::Status(Scope::Durable, reply)))
    }

    /// Reads the rest of the batch that holds `offset`.
    pub(super) fn read_batch(&self, offset: Offset) -> Pending<Fetched> {
        let span = Span {
            offsets: offset..Offset(u64::MAX),
            max_bytes: 1,
            scope: Scope::Durable,
        };
        self.call(|reply| Operation::Query(Query::Read(span, reply)))
    }

    fn call<T>(&self, operation: impl FnOnce(Reply<T>) -> Operation) -> Pending<T> {
        let (reply, pending) = Pending::new();
        self.submit(operation(reply));
        pending
    }

    pub(super) fn submit(&self, operation: Operation) {
        self.submitted.borrow_mut().push((self.key, operation));
    }
}
