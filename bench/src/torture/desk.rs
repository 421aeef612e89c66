//! What all tasks of a run share: the history, the clock, and when to stop.
//!
//! Everything runs in one thread, so the order of lines is the order of events as this process saw them. A history
//! that cannot be written ends the run: without it nothing can be proven.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io::BufWriter;
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use super::event::Event;
use super::history::History;
use super::summary::PROBLEM;

/// Counts for the progress line.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) sent: Cell<u64>,
    pub(super) acked: Cell<u64>,
    pub(super) unknown: Cell<u64>,
    pub(super) read: Cell<u64>,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Desk {
    history: RefCell<Option<History<BufWriter<File>>>>,
    start: Instant,
    /// Why the history cannot be written.
    broken: RefCell<Option<String>>,
    /// Records that may still be sent.
    left: Cell<u64>,
    stopped: Cell<bool>,
    over: Cell<bool>,
    changed: Notify,
    pub(super) seen: Seen,
}

impl Desk {
    pub(super) fn new(history: History<BufWriter<File>>, start: Instant, records: u64) -> Desk {
        Desk {
            history: RefCell::new(Some(history)),
            start,
            broken: RefCell::default(),
            left: Cell::new(records),
            stopped: Cell::new(false),
            over: Cell::new(false),
            changed: Notify::new(),
            seen: Seen::default(),
        }
    }

    /// Microseconds since the start.
    pub(super) fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Writes an event down.
    pub(super) fn log(&self, event: &Event) {
        let count = match event {
            Event::Sent { .. } => Some(&self.seen.sent),
            Event::Acked { .. } => Some(&self.seen.acked),
            Event::Unknown { .. } => Some(&self.seen.unknown),
            Event::Read { .. } => Some(&self.seen.read),
            _ => None,
        };
        if let Some(count) = count {
            count.set(count.get() + 1);
        }
        self.write(|history| history.push(event));
    }

    /// Hands what was written down to the kernel, so that a killed run leaves it behind.
    pub(super) fn flush(&self) {
        self.write(History::flush);
    }

    fn write(&self, how: impl FnOnce(&mut History<BufWriter<File>>) -> std::io::Result<()>) {
        if let Some(history) = self.history.borrow_mut().as_mut()
            && let Err(error) = how(history)
        {
            self.broken.borrow_mut().get_or_insert(error.to_string());
            self.stopped.set(true);
            self.changed.notify_waiters();
        }
    }

    /// Something worth knowing.
    pub(super) fn note(&self, text: impl Into<String>) {
        let (at, text) = (self.now(), text.into());
        self.log(&Event::Note { at, text });
    }

    /// Something that keeps the run from proving anything.
    pub(super) fn problem(&self, text: &str) {
        self.note(format!("{PROBLEM}{text}"));
    }

    /// Something was done to the broker.
    pub(super) fn mark(&self, text: &str) {
        let (at, text) = (self.now(), text.to_owned());
        self.log(&Event::Mark { at, text });
    }

    /// Takes one record out of those that may still be sent; stops the load with the last.
    pub(super) fn take_one(&self) -> bool {
        if self.stopped.get() {
            return false;
        }
        match self.left.get().checked_sub(1) {
            Some(left) => {
                self.left.set(left);
                true
            }
            None => {
                self.stop();
                false
            }
        }
    }

    /// No more is sent.
    pub(super) fn stop(&self) {
        if !self.stopped.replace(true) {
            self.log(&Event::Stopped { at: self.now() });
            self.changed.notify_waiters();
        }
    }

    /// Waits until no more is sent.
    pub(super) async fn until_stopped(&self) {
        self.until(&self.stopped).await;
    }

    /// Sleeps, unless the load stops first. Returns whether it goes on.
    pub(super) async fn sleep(&self, duration: Duration) -> bool {
        tokio::select! {
            () = tokio::time::sleep(duration) => !self.stopped.get(),
            () = self.until_stopped() => false,
        }
    }

    /// Whether consumers are done.
    pub(super) fn is_over(&self) -> bool {
        self.over.get()
    }

    /// Consumers are done.
    pub(super) fn set_over(&self) {
        self.over.set(true);
        self.changed.notify_waiters();
    }

    /// Waits until consumers are done.
    pub(super) async fn until_over(&self) {
        self.until(&self.over).await;
    }

    async fn until(&self, flag: &Cell<bool>) {
        loop {
            let changed = self.changed.notified();
            if flag.get() {
                return;
            }
            changed.await;
        }
    }

    /// Writes the end of the history.
    pub(super) fn end(&self) -> Result<(), String> {
        if let Some(cause) = self.broken.borrow().as_ref() {
            return Err(format!("the history cannot be written: {cause}"));
        }
        let history = self.history.borrow_mut().take();
        let ended = history.map_or(Ok(()), |history| history.end().map(drop));
        ended.map_err(|cause| format!("the history cannot be written: {cause}"))
    }
}
