//! Drives a set of consumers from one thread. They read batch headers only.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ringfence_harness::kafka::{EARLIEST, LATEST, encode, fetch_request};

use super::admin::Topic;
use super::measurement::{Consumed, Period};
use super::messages::{FETCH_VERSION, batches, fetched};
use super::plan::Timeline;
use super::poller::Poller;
use super::stream::{Stream, TIMEOUT, timed_out};
use crate::interrupt;
use crate::threads::{GeneratorUsage, Share, run_each};

/// The Java consumer's defaults.
const MAX_WAIT_MS: i32 = 500;
const MAX_BYTES: i32 = 50 << 20;
/// How soon idle consumers notice that the run has ended.
const TICK: Duration = Duration::from_millis(20);
/// Just long enough for the thread to leave its core.
const GIVE_WAY: Duration = Duration::from_micros(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Follows the end of the log.
    Tail,
    /// Reads from the start to the end.
    Once,
    /// Starts again at the end.
    Wrap,
}

/// The result of all threads.
pub(super) struct Reads {
    /// `None` without consumers.
    pub(super) counts: Option<Consumed>,
    pub(super) arrivals: Timeline,
    pub(super) usage: GeneratorUsage,
    pub(super) period: Period,
}

struct Connection {
    stream: Stream,
    positions: BTreeMap<i32, i64>,
    fetches: usize,
}

pub(super) struct Consumers<'a> {
    topic: &'a Topic,
    mode: Mode,
    gives_way: bool,
    starts: BTreeMap<i32, i64>,
    connections: Vec<Connection>,
    poller: Poller,
    counts: Consumed,
    timeline: Timeline,
}

impl<'a> Consumers<'a> {
    /// Divides the partitions as a group would; surplus consumers read a partition that another reads too.
    pub(super) fn connect(
        topic: &'a Topic,
        count: usize,
        threads: usize,
        mode: Mode,
    ) -> io::Result<Vec<Consumers<'a>>> {
        let starts = topic.offsets(if mode == Mode::Tail { LATEST } else { EARLIEST })?;
        Share::split(count, threads)
            .map(|share| Consumers::connect_share(topic, share, starts.clone(), mode))
            .collect()
    }

    fn connect_share(
        topic: &'a Topic,
        share: Share,
        starts: BTreeMap<i32, i64>,
        mode: Mode,
    ) -> io::Result<Consumers<'a>> {
        let shares = share.total.min(starts.len());
        let mut connections = Vec::new();
        for consumer in share.items {
            for (leader, partitions) in &topic.leaders {
                let mut positions = starts.clone();
                positions.retain(|partition, _| {
                    *partition as usize % shares == consumer % shares && partitions.contains(partition)
                });
                if !positions.is_empty() {
                    connections.push(Connection {
                        stream: Stream::connect(leader)?,
                        positions,
                        fetches: 0,
                    });
                }
            }
        }
        let poller = Poller::new(connections.iter().map(|connection| &connection.stream))?;
        Ok(Consumers {
            topic,
            mode,
            gives_way: false,
            starts,
            connections,
            poller,
            counts: Consumed::default(),
            timeline: Vec::new(),
        })
    }

    /// Pauses after each response. The kernel's workers, which complete a broker's writes, are in another scheduling group, and
    /// preempt not even an idle thread of this one.
    pub(super) fn give_way(&mut self) {
        self.gives_way = true;
    }

    /// Runs each group on a thread. `done` says that the producers have finished.
    pub(super) fn run_all(
        groups: Vec<Consumers<'_>>,
        window: &Range<Instant>,
        done: &AtomicBool,
    ) -> io::Result<Reads> {
        // A single pass could end within the warm-up, so all of it counts.
        let is_single_pass = groups.iter().any(|group| group.mode == Mode::Once);
        let start = if is_single_pass { Instant::now() } else { window.start };
        let (groups, usage) = run_each(groups, |group| group.run(start..window.end, done))?;
        let period = Period::of(start..Instant::now().min(window.end));
        let bytes = groups.iter().map(|group| group.counts.bytes).sum();
        let wraps = groups.iter().map(|group| group.counts.wraps).sum();
        Ok(Reads {
            counts: (!groups.is_empty()).then_some(Consumed {
                bytes,
                wraps,
                mb_per_s: period.rate(bytes) / 1e6,
            }),
            arrivals: groups.into_iter().flat_map(|group| group.timeline).collect(),
            usage,
            period,
        })
    }

    fn run(mut self, window: Range<Instant>, done: &AtomicBool) -> io::Result<Consumers<'a>> {
        (0..self.connections.len()).try_for_each(|index| self.fetch(index))?;
        while !done.load(Ordering::Relaxed)
            && self.positions().next().is_some()
            && (self.mode == Mode::Tail || Instant::now() < window.end)
        {
            self.turn(&window)?;
        }
        if self.mode == Mode::Tail {
            self.drain(&window)?;
        }
        Ok(self)
    }

    fn positions(&self) -> impl Iterator<Item = (&i32, &i64)> {
        self.connections
            .iter()
            .flat_map(|connection| &connection.positions)
    }

    /// Reads to the end, so that the slowest batches are measured too.
    fn drain(&mut self, window: &Range<Instant>) -> io::Result<()> {
        let (ends, deadline) = (self.topic.offsets(LATEST)?, Instant::now() + TIMEOUT);
        while self
            .positions()
            .any(|(partition, offset)| Some(offset) < ends.get(partition))
        {
            if Instant::now() > deadline {
                return Err(timed_out());
            }
            self.turn(window)?;
        }
        Ok(())
    }

    fn turn(&mut self, window: &Range<Instant>) -> io::Result<()> {
        interrupt::check()?;
        for index in self.poller.wait(Instant::now() + TICK)? {
            let stream = &mut self.connections[index].stream;
            stream.flush()?;
            self.poller.update(index, stream)?;
            if self.receive(index, window)? {
                self.fetch(index)?;
                if self.gives_way {
                    std::thread::sleep(GIVE_WAY);
                }
            }
        }
        Ok(())
    }

    fn fetch(&mut self, index: usize) -> io::Result<()> {
        let connection = &mut self.connections[index];
        let mut positions = Vec::from_iter(connection.positions.clone());
        // A full response must not always leave out the same partitions.
        let Some(first) = connection.fetches.checked_rem(positions.len()) else {
            return Ok(());
        };
        positions.rotate_left(first);
        connection.fetches += 1;
        let request = fetch_request(&self.topic.name, &positions)
            .with_min_bytes(1)
            .with_max_wait_ms(MAX_WAIT_MS)
            .with_max_bytes(MAX_BYTES);
        connection
            .stream
            .send(encode(0, FETCH_VERSION, &request)?, Arc::default())?;
        self.poller.update(index, &connection.stream)
    }

    /// Whether a whole response has arrived.
    fn receive(&mut self, index: usize, window: &Range<Instant>) -> io::Result<bool> {
        let Connection {
            stream, positions, ..
        } = &mut self.connections[index];
        let mut complete = false;
        stream.receive(|response| {
            complete = true;
            let now = Instant::now();
            fetched(response, |partition, high_watermark, records| {
                let Some(position) = positions.get_mut(&partition) else {
                    return;
                };
                for (offsets, size) in batches(records) {
                    *position = offsets.end;
                    self.counts.bytes += if window.contains(&now) { size as u64 } else { 0 };
                    if self.mode == Mode::Tail {
                        self.timeline.push(((partition, offsets.start), now));
                    }
                }
                match (self.mode, *position >= high_watermark) {
                    (Mode::Once, true) => _ = positions.remove(&partition),
                    (Mode::Wrap, true) if !records.is_empty() => {
                        *position = self.starts[&partition];
                        self.counts.wraps += 1;
                    }
                    _ => {}
                }
            })
        })?;
        Ok(complete)
    }
}
