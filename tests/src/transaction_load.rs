//! The transactional workload in rounds, with a check of its whole history after each.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ringfence_harness::transactions::{Checker, Counts, Event, Router, Workers, Workload};

use crate::process::{PATIENCE, wait_until};

const PRODUCERS: u32 = 4;

#[derive(Debug, Default)]
struct History {
    events: Vec<Event>,
    checker: Checker,
}

impl History {
    fn push(&mut self, event: Event) {
        let line = self.events.len() as u64;
        self.checker.take(line, &event).expect("an event of the workload");
        self.events.push(event);
    }
}

/// Transactions on one topic.
#[derive(Debug)]
pub struct TransactionLoad {
    workload: Workload,
    history: Arc<Mutex<History>>,
    workers: Vec<Workers>,
    /// Numbers of producers and readers that were used. With new ones, only its timeout ends an abandoned transaction.
    clients: u32,
}

impl TransactionLoad {
    /// For an empty topic.
    #[must_use]
    pub fn new(router: Router, topic: &str, partitions: u32, seed: u64) -> TransactionLoad {
        let history = Arc::<Mutex<History>>::default();
        let shared = Arc::clone(&history);
        let log = move |event| shared.lock().expect("no worker panics").push(event);
        let mut workload = Workload::new(router, topic, partitions, log);
        workload.seed = seed;
        // Segments roll, and some batches bypass the journal.
        workload.record_bytes = 40_000;
        workload.timeout = Duration::from_secs(2);
        TransactionLoad {
            workload,
            history,
            workers: Vec::new(),
            clients: 0,
        }
    }

    /// Starts producers and a reader, and waits for some commits.
    pub fn start(&mut self) {
        let (first, before) = (self.clients, self.counts().committed);
        self.clients += PRODUCERS;
        self.workers
            .push(self.workload.start_producers(first..self.clients));
        self.workers.push(self.workload.start_readers(first..first + 1));
        wait_until("ten commits", || self.counts().committed >= before + 10);
    }

    /// Begins no more transactions. Requests in flight are still retried.
    pub fn stop(&self) {
        self.workers.iter().for_each(Workers::stop);
    }

    /// The transactions so far.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.history().checker.transactions()
    }

    /// Ends the round, and reads the whole topic.
    ///
    /// # Panics
    /// On a violation, with the events that prove it.
    pub fn check(&mut self) {
        for workers in self.workers.drain(..) {
            workers.join().expect("every producer gets an epoch");
        }
        self.workload
            .drain(self.clients, PATIENCE)
            .expect("the topic is served");
        self.clients += 1;
        let history = self.history();
        let violations = history.checker.violations();
        let lines = violations.iter().flat_map(|it| &it.lines);
        let proof = Vec::from_iter(lines.map(|line| format!("{line}: {}", history.events[*line as usize])));
        assert!(violations.is_empty(), "{violations:?}\n{}", proof.join("\n"));
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("no worker panics")
    }
}
