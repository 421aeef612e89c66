//! One run: producers, tail consumers and backlog readers, each on threads of their own.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ringfence_engine::io::threads::Policy;

use super::Compression;
use super::admin::Topic;
use super::consumer::{Consumers, Mode};
use super::measurement::{Distribution, Measurement, Period};
use super::producer::Sender;
use crate::latency::Latencies;
use crate::threads::{join, run_each};
use crate::timers::PreciseTimers;

/// The length of a run that ends by its bytes.
const UNLIMITED: Duration = Duration::from_secs(365 * 86_400);

/// When each batch, identified by partition and base offset, was due or arrived.
pub(super) type Timeline = Vec<((i32, i64), Instant)>;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Producers {
    /// In total; every leader gets at least one.
    pub(crate) connections: usize,
    pub(crate) in_flight: usize,
    pub(crate) record_bytes: usize,
    pub(crate) batch_bytes: usize,
    /// Batches per request, each for another partition: at least one, and at most as many as every leader has.
    pub(crate) width: usize,
    /// Batches per second; `None` saturates the broker.
    pub(crate) rate: Option<f64>,
    /// Replaces the plan's warm-up and length.
    pub(crate) bytes: Option<u64>,
    /// Ends a timed run early, so that it cannot fill the disk.
    pub(crate) max_bytes: Option<u64>,
    pub(crate) leader_acks: bool,
    pub(crate) keyed: bool,
    pub(crate) idempotent: bool,
    pub(crate) compression: Compression,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Backlog<'a> {
    pub(crate) topic: &'a Topic,
    pub(crate) readers: usize,
    pub(crate) once: bool,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Plan<'a> {
    /// Without it nothing is produced.
    pub(crate) topic: Option<&'a Topic>,
    pub(crate) producers: Producers,
    pub(crate) consumers: usize,
    pub(crate) backlog: Option<Backlog<'a>>,
    pub(crate) warm_up: Duration,
    pub(crate) length: Duration,
    /// The most threads for each kind of client; 0 means one.
    pub(crate) threads: usize,
    /// Whether the result keeps its histograms, which are large.
    pub(crate) is_mergeable: bool,
}

impl Plan<'_> {
    pub(crate) fn run(&self) -> io::Result<Measurement> {
        self.connect()?()
    }

    /// Opens all connections, and returns the run itself.
    pub(crate) fn connect(&self) -> io::Result<impl FnOnce() -> io::Result<Measurement>> {
        let followed = self.topic.filter(|_| self.consumers > 0);
        let senders = self
            .topic
            .map(|topic| Sender::connect(topic, self.producers, self.threads, followed.is_some()))
            .transpose()?;
        let tail = followed
            .map(|topic| Consumers::connect(topic, self.consumers, self.threads, Mode::Tail))
            .transpose()?;
        let readers = self
            .backlog
            .map(|backlog| {
                let mode = if backlog.once { Mode::Once } else { Mode::Wrap };
                Consumers::connect(backlog.topic, backlog.readers, self.threads, mode)
            })
            .transpose()?;
        Ok(move || {
            self.drive(
                senders.unwrap_or_default(),
                tail.unwrap_or_default(),
                readers.unwrap_or_default(),
            )
        })
    }

    fn drive(
        &self,
        senders: Vec<Sender>,
        tail: Vec<Consumers<'_>>,
        mut readers: Vec<Consumers<'_>>,
    ) -> io::Result<Measurement> {
        if !senders.is_empty() {
            readers.iter_mut().for_each(Consumers::give_way);
        }
        let _timers = PreciseTimers::enable();
        let (start, stop, done) = (Instant::now(), AtomicBool::new(false), AtomicBool::new(false));
        let window = self.window(start);
        thread::scope(|scope| {
            let tail = scope.spawn(|| Consumers::run_all(tail, &window, &done));
            let readers = scope.spawn(|| {
                // Readers are always busy. A producer that waits for their core would measure the client, not the broker.
                // A nice value is not enough: the kernel lets such a thread finish its time slice.
                if !readers.is_empty() {
                    Policy::Idle.apply()?;
                }
                Consumers::run_all(readers, &window, &done)
            });
            let sent = run_each(senders, |sender| sender.run(start, &window, &stop));
            let period = Period::of(window.start..Instant::now().min(window.end));
            done.store(self.topic.is_some(), Ordering::Relaxed);
            let (senders, usage) = sent?;
            let total = senders.into_iter().reduce(Sender::merge);
            let (produce, due) = total.map(|total| total.finish(self, period)).transpose()?.unzip();
            let (tail, readers) = (join(tail)?, join(readers)?);
            let due = due.filter(|_| tail.counts.is_some());
            Ok(Measurement {
                period: if produce.is_some() { period } else { readers.period },
                produce,
                end_to_end: due.map(|due| self.distribution(&end_to_end(due, &tail.arrivals))),
                consume: tail.counts,
                backlog: readers.counts,
                generator: usage.and(tail.usage).and(readers.usage),
            })
        })
    }

    pub(super) fn distribution(&self, latencies: &Latencies) -> Distribution {
        if self.is_mergeable {
            Distribution::mergeable(latencies)
        } else {
            Distribution::of(latencies)
        }
    }

    /// The time that is measured.
    fn window(&self, now: Instant) -> Range<Instant> {
        match self.producers.bytes {
            Some(_) => now..now + UNLIMITED,
            None => now + self.warm_up..now + self.warm_up + self.length,
        }
    }
}

/// Matching by offset afterwards keeps timestamps, and so a new checksum, out of every batch.
fn end_to_end(due: Timeline, arrived: &Timeline) -> Latencies {
    let due: HashMap<_, _> = due.into_iter().collect();
    let mut latencies = Latencies::new();
    for (batch, arrival) in arrived {
        if let Some(due) = due.get(batch) {
            latencies.record(*arrival - *due);
        }
    }
    latencies
}
