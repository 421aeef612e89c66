//! The shared result of a batch, and the memory budget that the batch uses until it completes.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Instant;

use ringfence_engine::types::Offset;
use tokio::sync::Notify;

use crate::ClientError;

/// The memory budget for all batches of a producer.
#[derive(Debug)]
pub(super) struct BatchMemory {
    limit: usize,
    used: Cell<usize>,
    unsettled: Cell<usize>,
    totals: RefCell<Totals>,
    /// The first failure that no flush has reported.
    failure: RefCell<Option<ClientError>>,
    changed: Notify,
}

/// A producer's record counts.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Totals {
    /// Records submitted.
    pub records: u64,
    /// Records acknowledged (with acks 0: sent).
    pub acknowledged: u64,
    /// Records that failed.
    pub failed: u64,
    /// The error of the first failed record.
    pub first_error: Option<ClientError>,
}

impl BatchMemory {
    pub(super) fn new(limit: usize) -> BatchMemory {
        BatchMemory {
            limit,
            used: Cell::new(0),
            unsettled: Cell::new(0),
            totals: RefCell::default(),
            failure: RefCell::default(),
            changed: Notify::new(),
        }
    }

    pub(super) fn totals(&self) -> Totals {
        self.totals.borrow().clone()
    }

    pub(super) fn take_failure(&self) -> Option<ClientError> {
        self.failure.take()
    }

    /// Waits until less than the limit is used.
    pub(super) async fn room(&self) {
        self.wait_until(|budget| budget.used.get() < budget.limit).await;
    }

    /// Waits until every batch is settled.
    pub(super) async fn all_settled(&self) {
        self.wait_until(|budget| budget.unsettled.get() == 0).await;
    }

    async fn wait_until(&self, enough: impl Fn(&BatchMemory) -> bool) {
        loop {
            let changed = self.changed.notified();
            if enough(self) {
                return;
            }
            changed.await;
        }
    }
}

/// The result of one batch.
#[derive(Debug)]
pub(super) struct Receipt {
    budget: Rc<BatchMemory>,
    bytes: Cell<usize>,
    records: Cell<u32>,
    result: RefCell<Option<Result<Option<Offset>, ClientError>>>,
    settled_at: Cell<Option<Instant>>,
    settled: Notify,
}

impl Receipt {
    pub(super) fn new(budget: &Rc<BatchMemory>) -> Rc<Receipt> {
        budget.unsettled.set(budget.unsettled.get() + 1);
        Rc::new(Receipt {
            budget: Rc::clone(budget),
            bytes: Cell::new(0),
            records: Cell::new(0),
            result: RefCell::default(),
            settled_at: Cell::default(),
            settled: Notify::new(),
        })
    }

    /// Accounts for `records` and `bytes` added to the batch.
    pub(super) fn grow(&self, records: u32, bytes: usize) {
        self.records.set(self.records.get() + records);
        self.budget.totals.borrow_mut().records += u64::from(records);
        self.bytes.set(self.bytes.get() + bytes);
        self.budget.used.set(self.budget.used.get() + bytes);
    }

    /// Sets the result. Later calls are ignored.
    pub(super) fn settle(&self, result: Result<Option<Offset>, ClientError>) {
        if self.result.borrow().is_some() {
            return;
        }
        self.count(&result);
        *self.result.borrow_mut() = Some(result);
        self.settled_at.set(Some(Instant::now()));
        let budget = &self.budget;
        budget.used.set(budget.used.get() - self.bytes.get());
        budget.unsettled.set(budget.unsettled.get() - 1);
        budget.changed.notify_waiters();
        self.settled.notify_waiters();
    }

    fn count(&self, result: &Result<Option<Offset>, ClientError>) {
        let records = u64::from(self.records.get());
        let mut totals = self.budget.totals.borrow_mut();
        match result {
            Ok(_) => totals.acknowledged += records,
            Err(error) => {
                totals.failed += records;
                totals.first_error.get_or_insert_with(|| error.clone());
                self.budget
                    .failure
                    .borrow_mut()
                    .get_or_insert_with(|| error.clone());
            }
        }
    }

    /// Waits for the result: the base offset, and the time of completion.
    pub(super) async fn wait(&self) -> (Result<Option<Offset>, ClientError>, Instant) {
        loop {
            let settled = self.settled.notified();
            if let (Some(result), Some(at)) = (self.result.borrow().clone(), self.settled_at.get()) {
                return (result, at);
            }
            settled.await;
        }
    }
}
