//! One run: producers on the calling thread, tail consumers and backlog readers on a thread each.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use super::Compression;
use super::admin::Topic;
use super::consumer::{Consumers, Mode};
use super::measurement::{Distribution, Measurement};
use super::producer::Sender;
use crate::latency::Latencies;
use crate::timers::PreciseTimers;

/// The length of a run that ends by its bytes.
const UNLIMITED: Duration = Duration::from_secs(365 * 86_400);
const LOWEST_PRIORITY: i32 = 19;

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
}

impl Plan<'_> {
    pub(crate) fn run(&self) -> io::Result<Measurement> {
        self.connect()?()
    }

    /// Opens all connections, and returns the run itself.
    pub(crate) fn connect(&self) -> io::Result<impl FnOnce() -> io::Result<Measurement>> {
        let followed = self.topic.filter(|_| self.consumers > 0);
        let sender = self
            .topic
            .map(|topic| Sender::connect(topic, self.producers, followed.is_some()))
            .transpose()?;
        let tail = followed
            .map(|topic| Consumers::connect(topic, self.consumers, Mode::Tail))
            .transpose()?;
        let readers = self
            .backlog
            .map(|backlog| {
                let mode = if backlog.once { Mode::Once } else { Mode::Wrap };
                Consumers::connect(backlog.topic, backlog.readers, mode)
            })
            .transpose()?;
        Ok(move || self.drive(sender, tail, readers))
    }

    fn drive(
        &self,
        sender: Option<Sender>,
        tail: Option<Consumers<'_>>,
        readers: Option<Consumers<'_>>,
    ) -> io::Result<Measurement> {
        let _timers = PreciseTimers::enable();
        let (window, done) = (self.window(), AtomicBool::new(false));
        thread::scope(|scope| {
            let tail = tail.map(|group| scope.spawn(|| group.run(&window, &done)));
            let readers = readers.map(|group| {
                scope.spawn(|| {
                    // This thread is always busy. A producer that waits for its core would measure the client, not the broker.
                    rustix::process::setpriority_process(None, LOWEST_PRIORITY)?;
                    group.run(&window, &done)
                })
            });
            let produced = sender.map(|sender| sender.run(&window));
            done.store(produced.is_some(), Ordering::Relaxed);
            let (produce, due) = produced.transpose()?.unzip();
            let (consume, arrived) = join(tail)?.unzip();
            Ok(Measurement {
                produce,
                consume,
                end_to_end: due.zip(arrived).map(|(due, arrived)| end_to_end(due, &arrived)),
                backlog: join(readers)?.map(|(read, _)| read),
            })
        })
    }

    /// The time that is measured.
    fn window(&self) -> Range<Instant> {
        let now = Instant::now();
        match self.producers.bytes {
            Some(_) => now..now + UNLIMITED,
            None => now + self.warm_up..now + self.warm_up + self.length,
        }
    }
}

/// Produces at the rate of `producers` until `is_done`. Returns when each request was due, and its latency.
pub(crate) fn produce_until(
    topic: &Topic,
    producers: Producers,
    is_done: impl Fn() -> bool,
) -> io::Result<Vec<(Instant, Duration)>> {
    let _timers = PreciseTimers::enable();
    let now = Instant::now();
    Sender::connect(topic, producers, false)?.run_until(&(now..now + UNLIMITED), is_done)
}

fn join<T>(thread: Option<ScopedJoinHandle<'_, io::Result<T>>>) -> io::Result<Option<T>> {
    thread
        .map(|thread| thread.join().expect("consumers do not panic"))
        .transpose()
}

/// Matching by offset afterwards keeps timestamps, and so a new checksum, out of every batch.
fn end_to_end(due: Timeline, arrived: &Timeline) -> Distribution {
    let due: HashMap<_, _> = due.into_iter().collect();
    let mut latencies = Latencies::new();
    for (batch, arrival) in arrived {
        if let Some(due) = due.get(batch) {
            latencies.record(*arrival - *due);
        }
    }
    Distribution::of(&latencies)
}
