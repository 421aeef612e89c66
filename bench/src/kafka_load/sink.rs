//! The least that a broker with a journal must do: it acknowledges requests after one synced write for all that have
//! arrived, and writes as many bytes again to segments. It validates and indexes nothing, and cannot be read.

mod storage;

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::thread;

use ringfence_client::Credentials;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::uring::{IoEvent, Reactor, RingConfig};
use ringfence_engine::io::{ConnId, NetEvent, NetOp};
use ringfence_harness::batch::put;

use super::admin::Topic;
use super::endpoint::Endpoint;
use super::measurement::{Measurement, Produced};
use super::plan::{Plan, Producers};
use crate::subject::Outcome;
use storage::Storage;

/// How soon the server notices that the run has ended.
const TICK_NS: u64 = 50_000_000;
/// Sizes the segments for a run without a rate.
const SATURATED_BYTES_PER_SECOND: f64 = 1e9;

/// Runs the plan's producers against the server, which has one thread and stores each byte for all `replicas`.
pub(crate) fn measure(plan: &Plan<'_>, dir: &Path, replicas: usize) -> Outcome<Produced> {
    Ok(run(plan, dir, replicas)?.produce.expect("the plan has a topic"))
}

/// The same with the generator's usage.
pub(crate) fn run(plan: &Plan<'_>, dir: &Path, replicas: usize) -> Outcome<Measurement> {
    let producers = Producers {
        idempotent: false,
        width: plan.producers.width.max(1),
        ..plan.producers
    };
    // Half as much again covers the headers.
    let rate = producers.rate.map_or(SATURATED_BYTES_PER_SECOND, |rate| {
        1.5 * rate * (producers.batch_bytes * replicas) as f64
    });
    let dir = tempfile::tempdir_in(dir)?;
    let mut reactor = Reactor::new(&RingConfig::new(dir.path()))?;
    let storage = Storage::create(
        &mut reactor,
        ((rate * (plan.warm_up + plan.length).as_secs_f64()) as u64)
            .min(producers.max_bytes.unwrap_or(u64::MAX)),
    )?;
    let (_, address) = reactor.listen(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
    let endpoint = Endpoint::new(address, Credentials::default());
    let topic = Topic {
        name: "sink".into(),
        id: [0; 16],
        leaders: vec![(endpoint, (0..producers.width as i32).collect())],
    };
    let plan = Plan {
        topic: Some(&topic),
        producers,
        warm_up: plan.warm_up,
        length: plan.length,
        threads: plan.threads,
        ..Plan::default()
    };
    let server = Server {
        storage,
        replicas,
        responses: Responses::new(producers.width),
        connections: HashMap::new(),
        received: Vec::new(),
        syncing: Vec::new(),
    };
    thread::scope(|scope| -> Outcome<Measurement> {
        let clients = scope.spawn(|| plan.run());
        server.serve(reactor, || clients.is_finished())?;
        Ok(clients.join().expect("producers do not panic")?)
    })
}

/// Fields of zeros say "no error".
struct Responses {
    versions: BufSlice,
    produced: BufSlice,
}

impl Responses {
    fn new(width: usize) -> Responses {
        const PARTITION_BYTES: usize = 36;
        let frame = |bytes: usize| [(bytes as u32).to_be_bytes().to_vec(), vec![0; bytes]].concat();
        // One topic without a name.
        let mut produced = frame(18 + width * PARTITION_BYTES);
        put(&mut produced, 8, &1u32.to_be_bytes());
        put(&mut produced, 14, &(width as u32).to_be_bytes());
        Responses {
            versions: BufSlice::copy_of(&frame(10)),
            produced: BufSlice::copy_of(&produced),
        }
    }
}

/// Finds the ends of a connection's requests.
#[derive(Default)]
struct Framing {
    /// How much of the current request's length has arrived.
    length_bytes: u8,
    left: usize,
    completed: u64,
}

impl Framing {
    fn advance(&mut self, mut data: &[u8]) {
        while let Some((first, rest)) = data.split_first() {
            if self.length_bytes < 4 {
                self.left = self.left << 8 | usize::from(*first);
                self.length_bytes += 1;
                data = rest;
                continue;
            }
            let count = self.left.min(data.len());
            self.left -= count;
            data = &data[count..];
            if self.left == 0 {
                self.length_bytes = 0;
                self.completed += 1;
            }
        }
    }
}

struct Server {
    storage: Storage,
    replicas: usize,
    responses: Responses,
    connections: HashMap<ConnId, Framing>,
    /// Responses that wait for the next journal write, and for the one in flight.
    received: Vec<NetOp>,
    syncing: Vec<NetOp>,
}

impl Server {
    fn serve(mut self, mut reactor: Reactor, is_done: impl Fn() -> bool) -> Outcome<()> {
        while !is_done() || !self.storage.is_idle() {
            let (until, mut failure) = (reactor.now().mono + TICK_NS, None);
            reactor.turn(Some(until), &mut |event| match event {
                IoEvent::Net(NetEvent::Received { conn, data }) => self.on_received(conn, data),
                IoEvent::Disk(completion) => {
                    self.storage.on_written(completion.op);
                    failure = failure.or(completion.result.err());
                }
                _ => {}
            })?;
            if let Some(error) = failure {
                return Err(format!("the floor's server cannot write: {error}").into());
            }
            if !self.storage.is_syncing() {
                self.syncing
                    .drain(..)
                    .for_each(|response| reactor.submit_net(response));
                if !self.received.is_empty() {
                    std::mem::swap(&mut self.received, &mut self.syncing);
                    self.storage.sync(&mut reactor);
                }
            }
            self.storage.write_back(&mut reactor);
        }
        Ok(())
    }

    fn on_received(&mut self, conn: ConnId, data: &[u8]) {
        (0..self.replicas).for_each(|_| self.storage.append(data));
        let framing = self.connections.entry(conn).or_default();
        let first = framing.completed;
        framing.advance(data);
        // The generator sends ApiVersions, and then only Produce.
        let bufs: Vec<_> = (first..framing.completed)
            .map(|number| match number {
                0 => self.responses.versions.clone(),
                _ => self.responses.produced.clone(),
            })
            .collect();
        if !bufs.is_empty() {
            self.received.push(NetOp::Send { conn, bufs });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_complete_with_its_last_byte_wherever_the_stream_is_split() {
        let stream = [&300u32.to_be_bytes()[..], &[7; 300][..]].concat().repeat(2);
        for split in 0..=stream.len() {
            let mut framing = Framing::default();
            framing.advance(&stream[..split]);
            assert_eq!(framing.completed, split as u64 / 304);
            framing.advance(&stream[split..]);
            assert_eq!(framing.completed, 2);
        }
    }
}
