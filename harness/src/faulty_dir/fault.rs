//! What goes wrong, where and how often; and the requests that are held back.

use std::fmt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use crate::process::PATIENCE;

/// Kinds of requests that faults tell apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Bytes out of a file.
    Read,
    /// Bytes into a file.
    Write,
    /// fsync, fdatasync, and the second half of a write to a file opened with O_DSYNC.
    Sync,
    /// fallocate.
    Allocate,
    /// Opening a file with O_DIRECT.
    DirectOpen,
}

/// What happens instead of what was asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// It fails with this errno and does nothing.
    Fail(i32),
    /// About half of the bytes move, and the answer says so.
    Short,
    /// One bit is wrong.
    FlipBit,
    /// Nothing happens, and the answer says it did.
    Lost,
    /// It waits until [`Board::clear`], then happens.
    Stall,
}

/// One thing that goes wrong.
#[derive(Debug, Clone)]
pub struct Fault {
    /// Which requests.
    pub operation: Operation,
    /// On files whose path holds this.
    pub path: String,
    /// What becomes of them.
    pub effect: Effect,
    /// So many pass first, and between two that are hit.
    pub pass: u64,
    /// How many are hit.
    pub times: u64,
    waited: u64,
}

impl Fault {
    /// From now on, all of them.
    #[must_use]
    pub fn always(operation: Operation, path: &str, effect: Effect) -> Fault {
        Fault {
            operation,
            path: path.into(),
            effect,
            pass: 0,
            times: u64::MAX,
            waited: 0,
        }
    }

    /// The next one only.
    #[must_use]
    pub fn once(operation: Operation, path: &str, effect: Effect) -> Fault {
        let mut fault = Fault::always(operation, path, effect);
        fault.times = 1;
        fault
    }

    /// One in `count`.
    #[must_use]
    pub fn one_in(mut self, count: u64) -> Fault {
        self.pass = count.saturating_sub(1);
        self
    }

    fn strikes(&mut self, operation: Operation, path: &str) -> bool {
        if operation != self.operation || self.times == 0 || !path.contains(&self.path) {
            return false;
        }
        self.waited += 1;
        if self.waited <= self.pass {
            return false;
        }
        self.waited = 0;
        self.times -= 1;
        true
    }
}

/// Takes all faults down when dropped: a process cannot die while requests of it are held back.
#[derive(Debug)]
pub struct Thaw(pub Arc<Board>);

impl Drop for Thaw {
    fn drop(&mut self) {
        self.0.clear();
    }
}

type Held = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct State {
    faults: Vec<Fault>,
    hits: u64,
    held: Vec<Held>,
}

/// Where faults are put up and taken down while the file system works.
#[derive(Default)]
pub struct Board {
    state: Mutex<State>,
    struck: Condvar,
}

impl fmt::Debug for Board {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state();
        f.debug_struct("Board")
            .field("faults", &state.faults)
            .field("hits", &state.hits)
            .finish()
    }
}

impl Board {
    /// Puts up a fault. Where several match, the first decides.
    pub fn add(&self, fault: Fault) {
        self.state().faults.push(fault);
    }

    /// Takes all faults down and lets go what was held back, in order.
    pub fn clear(&self) {
        let held = {
            let mut state = self.state();
            state.faults.clear();
            std::mem::take(&mut state.held)
        };
        for request in held {
            request();
        }
    }

    /// How many requests were hit.
    #[must_use]
    pub fn hits(&self) -> u64 {
        self.state().hits
    }

    /// Waits until `count` requests were hit.
    ///
    /// # Panics
    /// When the time is up.
    pub fn wait_for_hits(&self, count: u64) {
        let wait = |state| {
            self.struck
                .wait_timeout_while(state, PATIENCE, |state: &mut State| state.hits < count)
        };
        let (state, _) = wait(self.state()).unwrap_or_else(PoisonError::into_inner);
        assert!(
            state.hits >= count,
            "{} of {count} faults struck in {PATIENCE:?}",
            state.hits
        );
    }

    /// What happens to a request.
    pub(super) fn verdict(&self, operation: Operation, path: &str) -> Option<Effect> {
        let mut state = self.state();
        let fault = state
            .faults
            .iter_mut()
            .find_map(|fault| fault.strikes(operation, path).then_some(fault.effect))?;
        state.hits += 1;
        self.struck.notify_all();
        Some(fault)
    }

    /// Keeps a request until the faults are taken down.
    pub(super) fn hold(&self, request: Held) {
        self.state().held.push(request);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
