//! Drives a share of the producer connections from one thread.

use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::ApiKey;
use ringfence_harness::batch::Producer;

use super::admin::{Topic, check, producer_id};
use super::endpoint::Endpoint;
use super::measurement::{Period, Produced};
use super::messages::{BatchResult, Template, produced};
use super::plan::{Plan, Producers, Timeline};
use super::poller::Poller;
use super::stream::{Stream, TIMEOUT, timed_out};
use super::versions;
use crate::interrupt;
use crate::latency::Latencies;
use crate::threads::Share;

/// How soon a waiting thread notices that the run was stopped.
const TICK: Duration = Duration::from_millis(100);

struct Connection {
    stream: Stream,
    version: i16,
    /// The leader's partitions, each with its next sequence number.
    partitions: Vec<(i32, i32)>,
    turn: usize,
    identity: Option<(i64, i16)>,
    /// The intended send time of each request in flight.
    pending: VecDeque<Instant>,
}

impl Connection {
    fn open(leader: &Endpoint, partitions: &[i32], turn: usize, idempotent: bool) -> io::Result<Connection> {
        let mut stream = Stream::connect(leader)?;
        // The round trip also keeps many connections from overflowing the broker's accept queue.
        let version = versions::negotiate(&mut stream, ApiKey::Produce, versions::PRODUCE)?;
        Ok(Connection {
            identity: idempotent.then(|| producer_id(&mut stream)).transpose()?,
            stream,
            version,
            partitions: partitions.iter().map(|partition| (*partition, 0)).collect(),
            turn,
            pending: VecDeque::new(),
        })
    }

    fn send(&mut self, template: &mut Template, is_hashed: bool, due: Instant) -> io::Result<()> {
        if is_hashed {
            self.turn = BuildHasherDefault::<DefaultHasher>::new().hash_one(self.turn) as usize;
        }
        let records = template.records;
        let head = template.head(|| {
            self.turn = self.turn.wrapping_add(1);
            let index = self.turn % self.partitions.len();
            let (partition, sequence) = self.partitions[index];
            self.partitions[index].1 = sequence.wrapping_add(records) & i32::MAX;
            (
                partition,
                self.identity.map(|(id, epoch)| Producer { id, epoch, sequence }),
            )
        });
        self.pending.push_back(due);
        self.stream.send(head, template.payload.clone())
    }
}

pub(super) struct Sender {
    options: Producers,
    template: Template,
    connections: Vec<Connection>,
    poller: Poller,
    /// A connection's index, once for each further request that it may have in flight.
    slots: VecDeque<usize>,
    next_due: Instant,
    /// The threads take turns, or an even rate would arrive in bursts.
    stagger: Duration,
    bytes_left: u64,
    last_activity: Instant,
    counts: Produced,
    last_error: i16,
    latencies: Latencies,
    timeline: Option<Timeline>,
    /// Intended send time and latency of each request.
    requests: Option<Vec<(Instant, Duration)>>,
}

impl Sender {
    /// One sender for each thread that gets a connection.
    pub(super) fn connect(
        topic: &Topic,
        mut options: Producers,
        threads: usize,
        timeline: bool,
    ) -> io::Result<Vec<Sender>> {
        let led = topic.leaders.iter().map(|(_, partitions)| partitions.len());
        options.width = led.fold(options.width, usize::min).max(1);
        Share::split(options.connections.max(topic.leaders.len()), threads)
            .map(|share| Sender::connect_share(topic, options, &share, timeline))
            .collect()
    }

    fn connect_share(topic: &Topic, options: Producers, share: &Share, timeline: bool) -> io::Result<Sender> {
        let stagger = options
            .rate
            .map_or(0.0, |rate| (share.thread * options.width) as f64 / rate);
        let connections = share.items.clone().map(|index| {
            let (leader, partitions) = &topic.leaders[index % topic.leaders.len()];
            Connection::open(
                leader,
                partitions,
                index * partitions.len() / share.total,
                options.idempotent,
            )
        });
        let connections = connections.collect::<io::Result<Vec<_>>>()?;
        let version = connections
            .iter()
            .map(|connection| connection.version)
            .fold(i16::MAX, i16::min);
        let template = Template::new(&topic.name, &options, version)?;
        let request_bytes = (options.width * template.batch.len()) as u64;
        Ok(Sender {
            options: Producers {
                rate: options.rate.map(|rate| share.of_rate(rate)),
                ..options
            },
            template,
            poller: Poller::new(connections.iter().map(|connection| &connection.stream))?,
            connections,
            slots: (0..options.in_flight)
                .flat_map(|_| 0..share.items.len())
                .collect(),
            next_due: Instant::now(),
            stagger: Duration::from_secs_f64(stagger),
            bytes_left: options
                .bytes
                .or(options.max_bytes)
                .map_or(u64::MAX, |bytes| share.of_bytes(bytes, request_bytes)),
            last_activity: Instant::now(),
            counts: Produced::default(),
            last_error: 0,
            latencies: Latencies::new(),
            timeline: timeline.then(Vec::new),
            requests: None,
        })
    }

    /// A thread that fails, or uses up its share of `max_bytes`, ends the run for all through `stop`.
    pub(super) fn run(
        mut self,
        start: Instant,
        window: &Range<Instant>,
        stop: &AtomicBool,
    ) -> io::Result<Sender> {
        let sent = [start..window.start, window.clone()]
            .into_iter()
            .try_for_each(|phase| self.send_during(phase, window, stop));
        if sent.is_err() || (self.bytes_left == 0 && self.options.bytes.is_none()) {
            stop.store(true, Ordering::Relaxed);
        }
        sent?;
        let end = Instant::now().min(window.end);
        while self.is_waiting() {
            self.receive(Instant::now() + TIMEOUT, window)?;
        }
        self.count_unsent(end);
        Ok(self)
    }

    /// Adds the results of another thread.
    pub(super) fn merge(mut self, other: Sender) -> Sender {
        self.counts.batches += other.counts.batches;
        self.counts.errors += other.counts.errors;
        self.counts.unsent += other.counts.unsent;
        self.latencies.add(&other.latencies);
        if other.last_error != 0 {
            self.last_error = other.last_error;
        }
        if let Some((timeline, more)) = self.timeline.as_mut().zip(other.timeline) {
            timeline.extend(more);
        }
        self
    }

    pub(super) fn finish(self, plan: &Plan<'_>, period: Period) -> io::Result<(Produced, Timeline)> {
        if self.counts.batches == 0 {
            check("Produce", self.last_error)?;
        }
        let rate = period.rate(self.counts.batches);
        let result = Produced {
            offered_per_s: plan.producers.rate,
            batches_per_s: rate,
            records_per_s: rate * f64::from(self.template.records),
            mb_per_s: rate * self.template.batch.len() as f64 / 1e6,
            latency: plan.distribution(&self.latencies),
            ..self.counts
        };
        Ok((result, self.timeline.unwrap_or_default()))
    }

    fn is_waiting(&self) -> bool {
        self.slots.len() < self.connections.len() * self.options.in_flight
    }

    /// Each phase has its own schedule, so arrears of the warm-up are not measured.
    fn send_during(
        &mut self,
        phase: Range<Instant>,
        window: &Range<Instant>,
        stop: &AtomicBool,
    ) -> io::Result<()> {
        self.next_due = phase.start + self.stagger;
        while self.bytes_left > 0 && Instant::now() < phase.end && !stop.load(Ordering::Relaxed) {
            interrupt::check()?;
            self.send_due()?;
            let wake = if self.slots.is_empty() { phase.end } else { self.next_due.min(phase.end) };
            self.receive(wake.min(Instant::now() + TICK), window)?;
        }
        Ok(())
    }

    fn send_due(&mut self) -> io::Result<()> {
        let now = Instant::now();
        while self.bytes_left > 0
            && self.next_due <= now
            && let Some(index) = self.slots.pop_front()
        {
            let due = self.take_due().unwrap_or_else(Instant::now);
            let connection = &mut self.connections[index];
            connection.send(
                &mut self.template,
                self.options.keyed && self.options.width == 1,
                due,
            )?;
            self.poller.update(index, &connection.stream)?;
            self.bytes_left = self
                .bytes_left
                .saturating_sub((self.options.width * self.template.batch.len()) as u64);
            self.last_activity = now;
        }
        Ok(())
    }

    /// Advances the schedule of an open loop.
    fn take_due(&mut self) -> Option<Instant> {
        let due = self.next_due;
        self.next_due += Duration::from_secs_f64(self.options.width as f64 / self.options.rate?);
        Some(due)
    }

    /// Leaving out batches that never got a slot would hide a stall at the end of the run.
    fn count_unsent(&mut self, end: Instant) {
        let now = Instant::now();
        while self.bytes_left > 0
            && let Some(due) = self.take_due().filter(|due| *due < end)
        {
            self.latencies.record(now - due);
            self.counts.unsent += self.options.width as u64;
        }
    }

    fn receive(&mut self, deadline: Instant, window: &Range<Instant>) -> io::Result<()> {
        let width = self.options.width;
        let mut results = Vec::with_capacity(width);
        for index in self.poller.wait(deadline.min(Instant::now() + TIMEOUT))? {
            let stream = &mut self.connections[index].stream;
            stream.receive(|response| produced(response, self.template.version, width, &mut results))?;
            self.last_activity = Instant::now();
            stream.flush()?;
            self.poller.update(index, stream)?;
            for request in results.chunks(width) {
                self.complete(index, request, window)?;
            }
            results.clear();
        }
        if self.is_waiting() && self.last_activity.elapsed() > TIMEOUT {
            Err(timed_out())
        } else {
            Ok(())
        }
    }

    fn note_error(&mut self, code: i16) -> io::Result<()> {
        let Some(error) = ResponseError::try_from_code(code) else {
            return Ok(());
        };
        self.last_error = code;
        // Nothing is retried, so an idempotent producer would go on with a gap in its sequence.
        if error.is_retriable() && !self.options.idempotent {
            Ok(())
        } else {
            check("Produce", code)
        }
    }

    fn complete(&mut self, index: usize, results: &[BatchResult], window: &Range<Instant>) -> io::Result<()> {
        let request = self.connections[index].pending.pop_front();
        let due = request.ok_or_else(|| io::Error::other("the broker sent a response without a request"))?;
        self.slots.push_back(index);
        let now = self.last_activity;
        let acknowledged = || results.iter().filter(|result| result.error == 0);
        let count = acknowledged().count();
        if window.contains(&now) {
            self.counts.batches += count as u64;
        }
        if count < results.len() {
            self.counts.errors += 1;
            return results
                .iter()
                .try_for_each(|result| self.note_error(result.error));
        }
        if window.start <= self.options.rate.map_or(now, |_| due) {
            self.latencies.record(now - due);
            if let Some(requests) = &mut self.requests {
                requests.push((due, now - due));
            }
            if let Some(timeline) = &mut self.timeline {
                timeline.extend(acknowledged().map(|result| ((result.partition, result.offset), due)));
            }
        }
        Ok(())
    }
}
