//! Turns the calls on logs into operations. Sans-IO.
//!
//! Most calls are one operation. The others are *procedures*, which hold back the later calls on their log until they end.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use foldhash::{HashMap, HashSet};

use super::operation::{Change, Key, Operation, Part};
use super::pending::Reply;
use super::rewrite::{self, Unfinished};
use super::sequencer::Sequencer;
use super::steps::{Steps, Submitted};
use super::{Batch, EngineError, LogHandle, value};
use crate::io::{DiskOp, OpId};
use crate::types::{Now, Offset};

pub(super) enum Call {
    /// On the log's records.
    Direct(Operation),
    Open(LogHandle, Reply<LogHandle>),
    Truncate(Offset, Reply<()>),
    Trim(Offset, Reply<()>),
    Reset(Offset, Reply<()>),
    Delete(Reply<()>),
    SetValue(Batch, Reply<()>),
    Value(Reply<Option<Vec<u8>>>),
}

impl Call {
    fn fail(self, error: EngineError) {
        match self {
            Call::Direct(operation) => operation.fail(error),
            Call::Open(_, reply) => reply.send(Err(error)),
            Call::Value(reply) => reply.send(Err(error)),
            Call::Truncate(_, reply)
            | Call::Trim(_, reply)
            | Call::Reset(_, reply)
            | Call::Delete(reply)
            | Call::SetValue(_, reply) => reply.send(Err(error)),
        }
    }
}

/// Which partitions of a log exist.
#[derive(Clone, Copy)]
struct Existing {
    records: bool,
    value: bool,
    rewrite: bool,
}

/// It may end with a call that has waited for it.
type Procedure = Pin<Box<dyn Future<Output = Option<Call>>>>;

struct Running {
    procedure: Procedure,
    waker: Waker,
    held: VecDeque<Call>,
}

/// The logs whose procedures can go on.
#[derive(Default, Clone)]
struct Woken(Arc<Mutex<Vec<u32>>>);

impl Woken {
    fn with<T>(&self, change: impl FnOnce(&mut Vec<u32>) -> T) -> T {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

struct Wakes(u32, Woken);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.1.with(|logs| logs.push(self.0));
    }
}

pub(super) struct Logs {
    sequencer: Sequencer,
    running: HashMap<u32, Running>,
    /// Logs with a saved rewrite.
    unfinished: HashSet<u32>,
    submitted: Submitted,
    woken: Woken,
}

impl Logs {
    pub(super) fn new(sequencer: Sequencer) -> Logs {
        Logs {
            unfinished: sequencer.logs_with(Part::Rewrite).into_iter().collect(),
            sequencer,
            running: HashMap::default(),
            submitted: Submitted::default(),
            woken: Woken::default(),
        }
    }

    pub(super) fn sequencer(&mut self) -> &mut Sequencer {
        &mut self.sequencer
    }

    pub(super) fn submit(&mut self, log: u32, call: Call) {
        if let Some(running) = self.running.get_mut(&log) {
            return running.held.push_back(call);
        }
        match call {
            Call::Direct(operation) if !self.unfinished.contains(&log) => {
                let part = Part::Records;
                self.sequencer.submit(Key { log, part }, operation);
            }
            call => self.begin(log, call),
        }
    }

    /// Ends a turn of the loop, and returns the disk operations to submit.
    pub(super) fn turn_end(&mut self, now: Now) -> std::vec::Drain<'_, (OpId, DiskOp)> {
        while !self.running.is_empty()
            && let Some(log) = self.woken.with(Vec::pop)
        {
            self.advance(log);
        }
        self.sequencer.turn_end(now)
    }

    pub(super) fn next_wake(&self) -> Option<u64> {
        match self.running.is_empty() || self.woken.with(|logs| logs.is_empty()) {
            true => self.sequencer.next_wake(),
            false => Some(0),
        }
    }

    /// Stops the store once every call has completed. Returns the outcome when it has stopped.
    pub(super) fn close(&mut self, now: Now) -> Option<Result<(), EngineError>> {
        self.running.is_empty().then(|| self.sequencer.close(now))?
    }

    fn begin(&mut self, log: u32, call: Call) {
        let has = |part| self.sequencer.has(Key { log, part });
        let existing = Existing {
            records: has(Part::Records),
            value: has(Part::Value),
            rewrite: has(Part::Rewrite),
        };
        let steps = Steps::new(log, self.submitted.clone());
        let running = Running {
            procedure: Box::pin(run(steps, existing, call)),
            waker: Arc::new(Wakes(log, self.woken.clone())).into(),
            held: VecDeque::new(),
        };
        running.waker.wake_by_ref();
        self.running.insert(log, running);
    }

    fn advance(&mut self, log: u32) {
        let Some(running) = self.running.get_mut(&log) else {
            return;
        };
        let mut context = Context::from_waker(&running.waker);
        let progress = running.procedure.as_mut().poll(&mut context);
        for (key, operation) in self.submitted.take() {
            self.sequencer.submit(key, operation);
        }
        if let Poll::Ready(first) = progress {
            let held = std::mem::take(&mut running.held);
            self.finish(log, first, held);
        }
    }

    fn finish(&mut self, log: u32, first: Option<Call>, mut held: VecDeque<Call>) {
        self.running.remove(&log);
        let part = Part::Rewrite;
        match self.sequencer.has(Key { log, part }) {
            true => self.unfinished.insert(log),
            false => self.unfinished.remove(&log),
        };
        first.into_iter().for_each(|call| held.push_front(call));
        while let Some(call) = held.pop_front() {
            self.submit(log, call);
            if let Some(running) = self.running.get_mut(&log) {
                running.held = held;
                return;
            }
        }
    }
}

async fn run(log: Steps, existing: Existing, call: Call) -> Option<Call> {
    match call {
        Call::Open(handle, reply) => reply.send(open(&log, existing).await.map(|()| handle)),
        Call::Delete(reply) => reply.send(delete(&log, existing).await),
        call if existing.rewrite && existing.records => return resume(&log, call).await,
        Call::Direct(operation) => log.submit(operation),
        Call::Truncate(offset, reply) => reply.send(rewrite::truncate(&log, offset).await),
        Call::Trim(offset, reply) => reply.send(rewrite::trim(&log, offset).await),
        Call::Reset(offset, reply) => reply.send(rewrite::reset(&log, offset).await),
        Call::SetValue(batch, reply) => reply.send(value::set(&log, batch).await),
        Call::Value(reply) => reply.send(value::get(&log, existing.value).await),
    }
    None
}

/// Returns the call if it can run now.
async fn resume(log: &Steps, call: Call) -> Option<Call> {
    match (rewrite::resume(log).await, call) {
        (Ok(()), call) => return Some(call),
        // The rewrite may lack the space that this frees.
        (Err(Unfinished { from, .. }), Call::Trim(offset, reply)) if offset <= from => {
            reply.send(log.change(Change::Trim(offset)).await);
        }
        (Err(Unfinished { error, .. }), call) => call.fail(error),
    }
    None
}

async fn open(log: &Steps, existing: Existing) -> Result<(), EngineError> {
    if !existing.records {
        // A crash has interrupted the deletion of an earlier log with this number.
        delete_other_parts(log, existing).await?;
    }
    log.open().await
}

/// The records go first, so that a crash never leaves them without their value.
async fn delete(log: &Steps, existing: Existing) -> Result<(), EngineError> {
    log.change(Change::Delete).await?;
    delete_other_parts(log, existing).await
}

async fn delete_other_parts(log: &Steps, existing: Existing) -> Result<(), EngineError> {
    for (part, exists) in [(Part::Value, existing.value), (Part::Rewrite, existing.rewrite)] {
        if exists {
            log.on(part).change(Change::Delete).await?;
        }
    }
    Ok(())
}
