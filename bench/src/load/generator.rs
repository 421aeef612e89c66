//! Drives all connections of a load from one pinned thread.
//!
//! The loop sleeps in the kernel until a socket is ready or a batch is due. It never spins: that keeps the kernel's
//! own threads, which complete synced writes, from the core.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{PartitionId, ShardId};
use ringfence_protocol::native::Acks;
use rustix::event::{Timespec, poll};
use rustix::io::Errno;
use thiserror::Error;

use super::schedule::{Length, Pace, Schedule};
use super::wire::{Answer, Wire};
use crate::latency::Latencies;

/// A refused batch is sent again this much later.
const RETRY_AFTER: Duration = Duration::from_millis(1);

/// The longest sleep.
const LONGEST_SLEEP: Duration = Duration::from_millis(100);

/// A batch without its acknowledgement for this long ends the run.
const STALLED: Duration = Duration::from_secs(60);

/// What to send.
#[derive(Debug, Clone)]
pub(crate) struct Load {
    /// Native address of the broker.
    pub(crate) address: SocketAddr,
    /// Partitions and their shards; every producer goes through all of them in turn.
    pub(crate) targets: Vec<(PartitionId, ShardId)>,
    /// Producers, each with a connection to every shard it needs.
    pub(crate) producers: usize,
    /// When batches leave.
    pub(crate) pace: Pace,
    /// When the run is over.
    pub(crate) length: Length,
    /// Acknowledgement asked for.
    pub(crate) acks: Acks,
    /// The batch, as often as needed.
    pub(crate) batch: BufSlice,
    /// Whether `address` is that of the Kafka listener.
    pub(crate) kafka: bool,
}

/// What came of it.
#[derive(Debug, Clone)]
pub(crate) struct Sent {
    /// Acknowledged batches (sent ones with `acks=0`).
    pub(crate) batches: u64,
    /// Bytes of them.
    pub(crate) bytes: u64,
    /// Batches refused with a retriable error and sent again.
    pub(crate) retries: u64,
    /// From the first due batch to the last answer.
    pub(crate) elapsed: Duration,
    /// From due time (or sending, in a window) to acknowledgement.
    pub(crate) latencies: Latencies,
    /// When the run began.
    pub(crate) start: Instant,
}

impl Sent {
    /// Bytes per second / 10^6.
    #[must_use]
    pub(crate) fn mb_per_s(&self) -> f64 {
        self.bytes as f64 / self.elapsed.as_secs_f64() / 1e6
    }
}

/// Why a load ended early.
#[derive(Debug, Error)]
pub(crate) enum LoadError {
    #[error("a connection of the load failed: {0}")]
    Connection(#[from] io::Error),
    #[error("the broker refused a batch for good: {0}")]
    Refused(ringfence_protocol::error::WireError),
    #[error("a batch was not acknowledged within {STALLED:?}")]
    Stalled,
    #[error("there is no partition to send to")]
    NoTargets,
}

/// A refused batch on its way back.
struct Retry {
    due: Instant,
    wire: usize,
    target: usize,
    since: Instant,
}

/// The connections of a run and what came of it so far.
pub(super) struct Generator<'a> {
    load: &'a Load,
    /// One row per producer; the index of a shard's connection in `wires`.
    routes: Vec<Vec<Option<usize>>>,
    wires: Vec<Wire>,
    retries: VecDeque<Retry>,
    sent: Sent,
}

impl Generator<'_> {
    pub(super) fn connect(load: &Load) -> Result<Generator<'_>, LoadError> {
        let shards = load
            .targets
            .iter()
            .map(|(_, shard)| usize::from(shard.0) + 1)
            .max();
        let shards = shards.ok_or(LoadError::NoTargets)?;
        let mut wires = Vec::new();
        let mut routes = vec![vec![None; shards]; load.producers];
        for row in &mut routes {
            for (_, shard) in &load.targets {
                let slot = &mut row[usize::from(shard.0)];
                if slot.is_none() {
                    *slot = Some(wires.len());
                    wires.push(if load.kafka {
                        Wire::kafka(load.address, load.acks)?
                    } else {
                        Wire::connect(load.address, *shard, load.acks)?
                    });
                }
            }
        }
        Ok(Generator {
            load,
            routes,
            wires,
            retries: VecDeque::new(),
            sent: Sent {
                batches: 0,
                bytes: 0,
                retries: 0,
                elapsed: Duration::ZERO,
                latencies: Latencies::new(),
                start: Instant::now(),
            },
        })
    }

    /// At a fixed rate, the first batch is due `delay` after `start`.
    pub(super) fn run(mut self, start: Instant, delay: Duration) -> Result<Sent, LoadError> {
        let load = self.load;
        self.sent.start = start;
        let mut schedule =
            Schedule::new(load.pace, load.length, load.batch.len() as u64, start).delayed(delay);
        let mut scratch = vec![0; 256 << 10];
        let mut answers = Vec::new();
        let mut last_answer = self.sent.start;
        loop {
            let now = Instant::now();
            self.issue(&mut schedule, now);
            for index in 0..self.wires.len() {
                let wire = &mut self.wires[index];
                wire.flush()?;
                wire.poll(&mut scratch, &mut answers)?;
                if !answers.is_empty() {
                    last_answer = Instant::now();
                    self.take(index, &mut answers, last_answer)?;
                }
            }
            if schedule.finished(now) && self.idle() {
                self.sent.elapsed = last_answer.max(now) - self.sent.start;
                return Ok(self.sent);
            }
            if self.wires.iter().any(|wire| wire.stalled(now, STALLED)) {
                return Err(LoadError::Stalled);
            }
            self.wait(&schedule)?;
        }
    }

    /// Sleeps until a socket is ready or something is nearly due.
    fn wait(&self, schedule: &Schedule) -> io::Result<()> {
        let retry = self.retries.front().map(|retry| retry.due);
        let now = Instant::now();
        let due = schedule.due().filter(|_| !schedule.finished(now));
        let until = due.into_iter().chain(retry).min();
        let sleep = until.map_or(LONGEST_SLEEP, |until| {
            until.saturating_duration_since(now).min(LONGEST_SLEEP)
        });
        if sleep.is_zero() {
            return Ok(());
        }
        let mut interests: Vec<_> = self.wires.iter().map(Wire::interest).collect();
        let timeout = Timespec {
            tv_sec: 0,
            tv_nsec: sleep.as_nanos() as i64,
        };
        match poll(&mut interests, Some(&timeout)) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn idle(&self) -> bool {
        self.retries.is_empty()
            && self
                .wires
                .iter()
                .all(|wire| wire.in_flight() == 0 && wire.unsent() == 0)
    }

    /// Queues what is due: retries first, then new batches.
    fn issue(&mut self, schedule: &mut Schedule, now: Instant) {
        while self.retries.front().is_some_and(|retry| retry.due <= now) {
            let Some(retry) = self.retries.pop_front() else {
                break;
            };
            self.push(retry.wire, retry.target, retry.since);
        }
        match self.load.pace {
            Pace::PerSecond(_) => {
                while let Some((number, due)) = schedule.next(now) {
                    self.send(number, due);
                }
            }
            Pace::Window(window) => {
                // A batch that waits to be sent again keeps its place in the window, or refusals would multiply.
                let out: usize = self
                    .wires
                    .iter()
                    .map(|wire| wire.in_flight().max(wire.unsent()))
                    .sum();
                let room = (window * self.wires.len()).saturating_sub(out + self.retries.len());
                // At most one window's worth per turn, so that answers are read in between.
                for _ in 0..room {
                    let Some((number, due)) = schedule.next(now) else {
                        return;
                    };
                    self.send(number, due);
                }
            }
        }
    }

    /// Batch `number` goes to producer `number % producers`, who takes the partitions in turn.
    fn send(&mut self, number: u64, since: Instant) {
        let target = (number % self.load.targets.len() as u64) as usize;
        let producer = (number % self.load.producers as u64) as usize;
        let shard = self.load.targets[target].1;
        let wire = self.routes[producer][usize::from(shard.0)];
        self.push(
            wire.expect("connect made a route to the shard of every target"),
            target,
            since,
        );
        if self.load.acks == Acks::None {
            self.count(since, since);
        }
    }

    fn push(&mut self, wire: usize, target: usize, since: Instant) {
        let partition = self.load.targets[target].0;
        self.wires[wire].push(target, partition, &self.load.batch, since);
    }

    fn take(&mut self, wire: usize, answers: &mut Vec<Answer>, now: Instant) -> Result<(), LoadError> {
        for Answer { pending, error } in answers.drain(..) {
            match error {
                None => self.count(pending.since, now),
                Some(error) if !error.retriable() => return Err(LoadError::Refused(error)),
                Some(_) if now > pending.since + STALLED => return Err(LoadError::Stalled),
                Some(_) => {
                    self.sent.retries += 1;
                    self.retries.push_back(Retry {
                        due: now + RETRY_AFTER,
                        wire,
                        target: pending.target,
                        since: pending.since,
                    });
                }
            }
        }
        Ok(())
    }

    fn count(&mut self, since: Instant, now: Instant) {
        let bytes = self.load.batch.len() as u64;
        self.sent.batches += 1;
        self.sent.bytes += bytes;
        self.sent.latencies.record(now.saturating_duration_since(since));
    }
}
