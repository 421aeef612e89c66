//! Clients: for each partition a writer that tries again until its records are acknowledged, and a reader.

use std::collections::HashMap;

use ringfence_broker::error::WireError;
use ringfence_broker::metadata::records::PartitionRecord;
use ringfence_broker::native::{
    Acks, Api, ClusterId, FetchPartition, FetchRequest, Frame, Header, HelloRequest, Isolation, ProduceBatch,
    ProduceRequest, Request, Response, Role,
};
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId};

use super::network::Arrival;
use super::{Cluster, MS, SECOND};
use crate::batch::{self, Producer};
use crate::sim::Violation;

/// Who gets no answer for so long asks somebody else.
const TIMEOUT_NS: u64 = 2 * SECOND;
const MAX_FRAME: usize = 1 << 30;
/// More than are ever written to a topic.
const RECORDS: u64 = 1 << 24;

/// A batch that is not acknowledged yet.
#[derive(Debug, Clone)]
struct Batch {
    /// Numbers of its records, which are their values, too.
    first: u64,
    count: u64,
    bytes: Vec<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Writer,
    Reader,
}

#[derive(Debug)]
struct Client {
    kind: Kind,
    partition: PartitionId,
    /// Its connection, and to whom.
    wire: Option<(u64, u32)>,
    inbox: Vec<u8>,
    correlation: u64,
    /// The answer it waits for, until when.
    asked: Option<(u64, u64)>,
    /// When it does something next.
    next_at: u64,
    sequence: i32,
    written: u64,
    batch: Option<Batch>,
    /// Next offset to read.
    next: u64,
}

/// All clients.
#[derive(Debug)]
pub(super) struct Clients {
    rng: Rng,
    all: Vec<Client>,
    by_wire: HashMap<u64, usize>,
    /// The latest leader epochs that they heard of.
    epochs: HashMap<PartitionId, u32>,
    /// Nothing new is written any more.
    finishing: bool,
}

impl Clients {
    /// A writer and a reader of each partition; `first` is the number of the first record.
    pub(super) fn new(rng: Rng, partitions: &[PartitionId], first: u64, _plan: super::Plan) -> Clients {
        let kinds = [Kind::Writer, Kind::Reader];
        let all = partitions.iter().flat_map(|partition| {
            kinds.map(|kind| Client {
                kind,
                partition: *partition,
                wire: None,
                inbox: Vec::new(),
                correlation: 0,
                asked: None,
                next_at: 0,
                sequence: 0,
                written: first,
                batch: None,
                next: 0,
            })
        });
        Clients {
            rng,
            all: all.collect(),
            by_wire: HashMap::new(),
            epochs: HashMap::new(),
            finishing: false,
        }
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        let due = |client: &Client| client.asked.map_or(client.next_at, |(_, until)| until);
        let works = |client: &&Client| !self.is_done(client);
        self.all.iter().filter(works).map(due).min()
    }

    fn is_done(&self, client: &Client) -> bool {
        self.finishing && client.kind == Kind::Writer && client.batch.is_none()
    }

    pub(super) fn finish(&mut self) {
        self.finishing = true;
    }

    /// Takes that back.
    pub(super) fn go_on(&mut self) {
        self.finishing = false;
    }

    /// A writer that still has something to say.
    pub(super) fn unfinished(&self) -> Option<String> {
        let busy = self
            .all
            .iter()
            .find(|client| client.kind == Kind::Writer && client.batch.is_some())?;
        let batch = busy.batch.as_ref()?;
        Some(format!(
            "record {} of {} is not acknowledged",
            batch.first, busy.partition
        ))
    }
}

/// The value of a record by its number, of a length that depends on it.
fn value(number: u64) -> Vec<u8> {
    let len = 8 + (number * 2_654_435_761 % 1500) as usize;
    let mut value = number.to_be_bytes().to_vec();
    value.resize(len, number as u8);
    value
}

/// The number in a record's value; `None` when the value is not what was written.
pub(super) fn number(found: &[u8]) -> Option<u64> {
    let number = u64::from_be_bytes(*found.first_chunk()?);
    (value(number) == found).then_some(number)
}

impl Cluster {
    /// The clients' topic was deleted, and nothing that it held is promised any more. They go on with another of the same name, whose
    /// records have other numbers.
    pub(super) fn begin_again(&mut self) {
        (0..self.clients.all.len()).for_each(|at| self.hang_up(at));
        self.topic.0[0] += 1;
        self.first += RECORDS;
        let topic = self.topic;
        let partitions = (0..self.wanted.partitions).map(|index| PartitionId { topic, index });
        let partitions: Vec<PartitionId> = partitions.collect();
        let rng = self.clients.rng.fork();
        self.clients = Clients {
            finishing: self.clients.finishing,
            ..Clients::new(rng, &partitions, self.first, self.plan)
        };
    }

    pub(super) fn drive_clients(&mut self) -> Result<(), Violation> {
        for at in 0..self.clients.all.len() {
            let client = &self.clients.all[at];
            if self.clients.is_done(client) {
                continue;
            }
            match client.asked {
                Some((_, until)) if until <= self.now => self.hang_up(at),
                None if client.next_at <= self.now => self.ask(at),
                _ => {}
            }
        }
        Ok(())
    }

    /// Gives a connection up; the same is asked elsewhere.
    fn hang_up(&mut self, at: usize) {
        let pause = self.clients.rng.between(5, 60) * MS;
        let client = &mut self.clients.all[at];
        client.asked = None;
        client.inbox.clear();
        client.next_at = self.now + pause;
        if let Some((wire, _)) = client.wire.take() {
            self.clients.by_wire.remove(&wire);
            self.network.close_from_client(self.now, wire);
        }
    }

    /// The record of a partition as brokers tell clients, which forget no later epoch when the store does.
    fn told(&mut self, partition: PartitionId) -> Option<PartitionRecord> {
        let record = self.record(partition)?;
        let latest = self.clients.epochs.entry(partition).or_default();
        *latest = record.leader_epoch.max(*latest);
        (record.leader_epoch >= *latest).then_some(record)
    }

    /// The node that a client believes to lead; sometimes it is wrong.
    fn believed(&mut self, partition: PartitionId) -> Option<u32> {
        let known = self.told(partition).and_then(|record| record.leader);
        let nodes: Vec<u32> = self.hosts.keys().copied().collect();
        let node = match self.clients.rng.odds(1, 12) {
            true => *self.clients.rng.pick(&nodes),
            false => known?,
        };
        self.is_up(node).then_some(node)
    }

    fn ask(&mut self, at: usize) {
        let partition = self.clients.all[at].partition;
        if self.clients.all[at].wire.is_none() {
            let Some(node) = self.believed(partition) else {
                self.clients.all[at].next_at = self.now + 20 * MS;
                return;
            };
            let conn = self.incoming_conn(node);
            let wire = self.network.dial((node, conn));
            self.clients.by_wire.insert(wire, at);
            self.clients.all[at].wire = Some((wire, node));
            self.accept(node, conn, 0);
            let hello = Request::Hello(HelloRequest {
                role: Role::Client,
                cluster: ClusterId([0; 16]),
                node: None,
                generation: 0,
                shard: None,
                software: "simulated".to_owned(),
            });
            self.send_request(at, &hello);
        }
        let request = match self.clients.all[at].kind {
            // As a client that follows the metadata: a deposed leader refuses what names a later epoch.
            Kind::Writer => {
                self.told(partition);
                let epoch = self.clients.epochs.get(&partition).copied().map(LeaderEpoch);
                self.clients.next_batch(at, epoch)
            }
            Kind::Reader => self.clients.next_fetch(at),
        };
        self.send_request(at, &request);
        let client = &mut self.clients.all[at];
        client.asked = Some((client.correlation, self.now + TIMEOUT_NS));
    }

    fn send_request(&mut self, at: usize, request: &Request<BufSlice>) {
        let client = &mut self.clients.all[at];
        client.correlation += 1;
        let bytes = request.encode(client.correlation).into_vec();
        if let Some((wire, _)) = client.wire {
            self.network.send_from_client(self.now, wire, bytes);
        }
    }

    pub(super) fn on_arrival(&mut self, (wire, bytes): Arrival) -> Result<(), Violation> {
        let Some(at) = self.clients.by_wire.get(&wire).copied() else {
            return Ok(());
        };
        let Some(bytes) = bytes else {
            self.hang_up(at);
            return Ok(());
        };
        self.clients.all[at].inbox.extend(bytes);
        loop {
            let client = &mut self.clients.all[at];
            let header = match Header::peek(&client.inbox, MAX_FRAME) {
                Ok(Some(header)) if header.frame_len() <= client.inbox.len() => header,
                _ => return Ok(()),
            };
            let frame: Vec<u8> = client.inbox.drain(..header.frame_len()).collect();
            if client.asked.is_none_or(|(asked, _)| asked != header.correlation) {
                continue;
            }
            let api = match client.kind {
                Kind::Writer => Api::Produce,
                Kind::Reader => Api::Fetch,
            };
            let frame = Frame::open(BufSlice::copy_of(&frame), MAX_FRAME);
            let response = frame.ok().and_then(|frame| Response::decode(api, &frame).ok());
            client.asked = None;
            match response {
                Some(response) => self.on_response(at, response)?,
                None => return Err(Violation("an answer cannot be read".to_owned())),
            }
        }
    }

    fn on_response(&mut self, at: usize, response: Response<BufSlice>) -> Result<(), Violation> {
        let pause = self.clients.rng.between(0, 30) * MS;
        let from = self.clients.all[at].wire.map_or(0, |(_, node)| node);
        let partition = self.clients.all[at].partition;
        let error = match response {
            Response::Produce(answer) => {
                let part = &answer.partitions[0];
                if part.error.is_none() {
                    let client = &mut self.clients.all[at];
                    let batch = client.batch.take().expect("it waits for this answer");
                    client.sequence += batch.count as i32;
                    client.next_at = self.now + pause;
                    self.summary.acknowledged += batch.count;
                    let base = part.base_offset.map_or(0, |base| base.0);
                    tracing::debug!(us = self.now / 1000, from, %partition, base, first = batch.first, "acknowledged");
                    return self.judge.acknowledged(partition, base, batch.first, batch.count);
                }
                if let Some(WireError::OutOfOrderSequenceNumber | WireError::UnknownProducerId) = part.error {
                    let batch = self.clients.all[at].batch.as_ref();
                    let first = batch.map_or(0, |batch| batch.first);
                    return Err(Violation(format!(
                        "{partition}: record {first} at node {from}: {}",
                        part.message
                    )));
                }
                part.error
            }
            Response::Fetch(mut answer) => {
                let part = answer.partitions.remove(0);
                if part.error.is_none() {
                    self.judge.answered(from, &part)?;
                    let bytes: Vec<u8> = part.records.iter().flat_map(|piece| piece.to_vec()).collect();
                    let records = batch::records(&bytes);
                    let client = &mut self.clients.all[at];
                    client.next_at = self.now + pause;
                    let first = client.next;
                    let fresh = records.iter().filter(|record| record.offset as u64 >= first);
                    let fresh: Vec<_> = fresh.cloned().collect();
                    client.next += fresh.len() as u64;
                    self.summary.consumed += fresh.len() as u64;
                    return self.judge.consumed(partition, first, &fresh);
                }
                part.error
            }
            Response::Refused(refusal) => refusal.error,
            other => return Err(Violation(format!("{other:?} is no answer to a client"))),
        };
        match error {
            Some(error) if error.retriable() => {
                self.hang_up(at);
                Ok(())
            }
            // A leader that does not know yet what is committed, or a reader that came back from a zombie.
            Some(WireError::OffsetOutOfRange) if self.clients.all[at].kind == Kind::Reader => {
                // Or retention was faster.
                let life = self.hosts.get(&from).and_then(|host| host.life.as_ref());
                let view = life.and_then(|life| life.view(partition));
                let client = &mut self.clients.all[at];
                client.next = client.next.max(view.map_or(0, |view| view.log_start.0));
                self.hang_up(at);
                Ok(())
            }
            // Who has the others' copy may be down.
            Some(WireError::DamagedRange) if self.rotting.is_some() => {
                self.hang_up(at);
                Ok(())
            }
            other => Err(Violation(format!(
                "{partition}: {:?} gets {other:?} from node {from}",
                self.clients.all[at].kind
            ))),
        }
    }
}

impl Clients {
    fn next_batch(&mut self, at: usize, epoch: Option<LeaderEpoch>) -> Request<BufSlice> {
        let client = &mut self.all[at];
        if client.batch.is_none() {
            let (first, count) = (client.written, self.rng.between(1, 4));
            let values: Vec<Vec<u8>> = (first..first + count).map(value).collect();
            let values: Vec<&[u8]> = values.iter().map(Vec::as_slice).collect();
            let producer = Producer {
                id: 100 + i64::from(client.partition.index),
                epoch: 0,
                sequence: client.sequence,
            };
            client.written += count;
            client.batch = Some(Batch {
                first,
                count,
                bytes: batch::build(&values, 1_700_000_000_000, producer),
            });
        }
        let bytes = client.batch.as_ref().map_or(&[][..], |batch| &batch.bytes);
        Request::Produce(ProduceRequest {
            acks: Acks::All,
            timeout_ms: 1_000,
            batches: vec![ProduceBatch {
                partition: client.partition,
                epoch,
                records: BufSlice::copy_of(bytes),
            }],
        })
    }

    fn next_fetch(&mut self, at: usize) -> Request<BufSlice> {
        let client = &self.all[at];
        Request::Fetch(FetchRequest {
            max_wait_ms: 300,
            min_bytes: 1,
            max_bytes: 200_000,
            isolation: Isolation::Uncommitted,
            replica: None,
            generation: 0,
            partitions: vec![FetchPartition {
                partition: client.partition,
                epoch: None,
                offset: Offset(client.next),
                max_bytes: 200_000,
                last_fetched_epoch: None,
                durable_end: None,
            }],
        })
    }
}
