//! A client that produces at a fixed rate. Unlike the Kafka load, it follows leaders and has a client id of its own.

use std::collections::hash_map::{Entry, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{io, thread};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ProduceRequest, RequestHeader};
use kafka_protocol::protocol::{Encodable, HeaderVersion, Request};
use ringfence_harness::kafka::{Client, PRODUCE_VERSION, decode, produce_request, text};

use crate::batches::batch;
use crate::kafka_load::admin::{Admin, check};
use crate::latency::Latencies;
use crate::subject::Outcome;

const PRODUCERS: u32 = 16;
/// Between the batches of one producer.
const INTERVAL: Duration = Duration::from_millis(40);
const BATCH_BYTES: usize = 8 << 10;
const RETRY_BACKOFF: Duration = Duration::from_millis(5);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn description() -> String {
    let rate = f64::from(PRODUCERS) / INTERVAL.as_secs_f64();
    format!(
        "{rate} batches/s of {BATCH_BYTES} B with acks=all; latency from the intended send time, retries included"
    )
}

pub(super) struct Steady(Vec<Producer>);

impl Steady {
    /// Returns once connections are open and partitions have their files.
    pub(super) fn warmed_up(admin: &Admin, topic: &str) -> Outcome<Steady> {
        let producers = (0..PRODUCERS).map(|index| Producer::new(admin, topic, index));
        let mut steady = Steady(producers.collect::<io::Result<_>>()?);
        steady.measure(Duration::from_secs(2))?;
        Ok(steady)
    }

    pub(super) fn measure(&mut self, length: Duration) -> Outcome<Latencies> {
        Ok(self.during(|| thread::sleep(length))?.0)
    }

    /// The latencies of the batches that are due while `work` runs, and its result.
    pub(super) fn during<T>(&mut self, work: impl FnOnce() -> T) -> Outcome<(Latencies, T)> {
        thread::scope(|scope| {
            // Also dropped by a panic, which would otherwise wait for the producers for ever.
            let (working, start) = (Arc::new(()), Instant::now());
            let threads = Vec::from_iter(self.0.iter_mut().zip(0..).map(|(producer, index)| {
                let working = Arc::downgrade(&working);
                scope.spawn(move || producer.run(start + INTERVAL * index / PRODUCERS, &working))
            }));
            let result = work();
            drop(working);
            let mut latencies = Latencies::new();
            for thread in threads {
                latencies.add(&thread.join().map_err(|_| "a producer panicked")??);
            }
            Ok((latencies, result))
        })
    }
}

struct Producer {
    admin: Admin,
    topic: String,
    /// By partition.
    leaders: Vec<Option<SocketAddr>>,
    connections: HashMap<SocketAddr, Client>,
    partition: usize,
}

impl Producer {
    fn new(admin: &Admin, topic: &str, index: u32) -> io::Result<Producer> {
        let leaders = leaders(admin, topic)?;
        Ok(Producer {
            admin: admin.clone(),
            topic: topic.to_owned(),
            partition: leaders.len() * index as usize / PRODUCERS as usize,
            leaders,
            connections: HashMap::new(),
        })
    }

    /// Batches that are overdue at the end are still sent, or a late stall would go unseen.
    fn run(&mut self, mut due: Instant, working: &Weak<()>) -> io::Result<Latencies> {
        let records = batch(BATCH_BYTES, 1 << 10, 0);
        let (mut latencies, mut end) = (Latencies::new(), None);
        while end.is_none_or(|end| due < end) {
            self.partition = (self.partition + 1) % self.leaders.len();
            let frame = frame(&produce_request(&self.topic, self.partition as i32, &records))?;
            thread::sleep(due.saturating_duration_since(Instant::now()));
            self.deliver(&frame)?;
            latencies.record(due.elapsed());
            due += INTERVAL;
            end = end.or((working.strong_count() == 0).then(Instant::now));
        }
        Ok(latencies)
    }

    fn deliver(&mut self, frame: &[u8]) -> io::Result<()> {
        let (deadline, mut backoff) = (Instant::now() + DELIVERY_TIMEOUT, Duration::ZERO);
        loop {
            let code = self.send(frame)?;
            let is_retriable = ResponseError::try_from_code(code).is_some_and(|error| error.is_retriable());
            if !is_retriable || Instant::now() > deadline {
                return check("Produce", code);
            }
            // Kafka's clients also go to a new leader at once.
            thread::sleep(std::mem::replace(&mut backoff, RETRY_BACKOFF));
            self.leaders = leaders(&self.admin, &self.topic)?;
        }
    }

    /// Returns the error code.
    fn send(&mut self, frame: &[u8]) -> io::Result<i16> {
        let Some(leader) = self.leaders[self.partition] else {
            return Ok(ResponseError::LeaderNotAvailable.code());
        };
        let client = match self.connections.entry(leader) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(missing) => missing.insert(Client::connect(leader)?),
        };
        let (_, response) = decode::<ProduceRequest>(PRODUCE_VERSION, &client.exchange(frame)?)?;
        Ok(response.responses[0].partition_responses[0].error_code)
    }
}

fn leaders(admin: &Admin, topic: &str) -> io::Result<Vec<Option<SocketAddr>>> {
    let mut metadata = admin.metadata(&[topic])?;
    let mut found = metadata.topics.remove(0);
    check("Metadata", found.error_code)?;
    found.partitions.sort_by_key(|it| it.partition_index);
    let leaders = found.partitions.iter().map(|partition| {
        let broker = metadata
            .brokers
            .iter()
            .find(|it| it.node_id == partition.leader_id)?;
        format!("{}:{}", broker.host, broker.port).parse().ok()
    });
    Ok(leaders.collect())
}

fn frame(request: &ProduceRequest) -> io::Result<Vec<u8>> {
    let header = RequestHeader::default()
        .with_request_api_key(ProduceRequest::KEY)
        .with_request_api_version(PRODUCE_VERSION)
        .with_client_id(Some(text("steady")));
    let mut body = Vec::new();
    header
        .encode(&mut body, ProduceRequest::header_version(PRODUCE_VERSION))
        .and_then(|()| request.encode(&mut body, PRODUCE_VERSION))
        .map_err(io::Error::other)?;
    Ok([&(body.len() as u32).to_be_bytes()[..], &body].concat())
}
