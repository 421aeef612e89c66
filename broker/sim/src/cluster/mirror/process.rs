//! One partition in one mirror process: drives a [`Copier`] against the model source and the simulated brokers.

use ringfence_core::mirror::{Copier, Outcome, Position, Step};
use ringfence_engine::formats::batch;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::kafka::records::PartitionFetched;
use ringfence_protocol::native::{
    Acks, FetchPartition, FetchRequest, Frame, Header, HelloRequest, Isolation, OffsetLookup, ProduceBatch,
    ProduceRequest, READS_SPARSE_BATCHES, RecordDeletion, Request, Response, TIMESTAMP_EARLIEST,
    TIMESTAMP_LATEST, TIMESTAMP_RETAINED,
};

use super::source::Source;
use crate::Violation;
use crate::cluster::network::Arrival;
use crate::cluster::{Cluster, MS, SECOND};

const MAX_FRAME: usize = 1 << 30;
const TIMEOUT_NS: u64 = 2 * SECOND;
const CALL: u64 = 2;

/// One request at a time to a partition's leader, each on a new connection.
pub(super) struct Call {
    wire: u64,
    request: Request<BufSlice>,
    inbox: Vec<u8>,
    deadline: u64,
}

impl Call {
    pub(super) fn begin(cluster: &mut Cluster, at: PartitionId, request: Request<BufSlice>) -> Option<Call> {
        let node = cluster.record(at)?.leader.filter(|it| cluster.is_up(*it))?;
        let conn = cluster.incoming_conn(node, false);
        let wire = cluster.network.dial((node, conn));
        cluster.accept(node, conn, 0);
        let hello = Request::<BufSlice>::Hello(HelloRequest::of_client(None, "tests"));
        let bytes = [hello.encode(1).into_vec(), request.encode(CALL).into_vec()].concat();
        cluster.network.send_from_client(cluster.now, wire, bytes);
        Some(Call {
            wire,
            request,
            inbox: Vec::new(),
            deadline: cluster.now + TIMEOUT_NS,
        })
    }

    /// Once it has ended: its response, if there was one.
    pub(super) fn poll(
        &mut self,
        cluster: &mut Cluster,
        arrivals: &[Arrival],
    ) -> Option<Option<Response<BufSlice>>> {
        for (_, bytes) in arrivals.iter().filter(|(wire, _)| *wire == self.wire) {
            match bytes {
                Some(bytes) => self.inbox.extend(bytes),
                None => self.deadline = 0,
            }
        }
        let mut response = None;
        while let Some(header) = Header::peek(&self.inbox, MAX_FRAME).expect("a frame")
            && header.frame_len() <= self.inbox.len()
        {
            let frame = Frame::open(
                BufSlice::copy_of(self.inbox.drain(..header.frame_len()).as_slice()),
                MAX_FRAME,
            );
            response = (header.correlation == CALL)
                .then(|| Response::decode(self.request.api(), &frame.expect("a frame")).expect("a response"));
        }
        (response.is_some() || self.deadline <= cluster.now).then(|| {
            cluster.network.close_from_client(cluster.now, self.wire);
            response
        })
    }
}

pub(super) fn batches_of(partition: PartitionId, run: &[u8]) -> ProduceRequest<BufSlice> {
    let batches = batch::batches(run).flatten().map(|(_, bytes)| ProduceBatch {
        partition,
        epoch: None,
        records: BufSlice::copy_of(bytes),
    });
    ProduceRequest {
        acks: Acks::All,
        timeout_ms: 1_000,
        batches: batches.collect(),
    }
}

fn failed() -> Outcome {
    Outcome::Failed(String::new())
}

/// A fetch whose response is on its way.
struct Fetch {
    asked_ms: i64,
    arrives: u64,
    at: (Position, LeaderEpoch),
    response: PartitionFetched,
}

pub(super) struct Process {
    pub(super) copier: Copier,
    at: PartitionId,
    fetch: Option<Fetch>,
    call: Option<Call>,
    /// Of the copy that is being loaded.
    bounds: (Offset, Offset),
    /// It does nothing until then.
    pub(super) frozen_until: u64,
    /// Those of the copy when it was started.
    pub(super) tail_edits: u32,
}

impl Process {
    pub(super) fn new(at: PartitionId, (copier, tail_edits): (Copier, u32), frozen_until: u64) -> Process {
        Process {
            copier,
            at,
            fetch: None,
            call: None,
            bounds: Default::default(),
            frozen_until,
            tail_edits,
        }
    }

    /// Its last request may still arrive.
    pub(super) fn kill(self, cluster: &mut Cluster) {
        if let Some(call) = self.call {
            cluster.network.close_from_client(cluster.now, call.wire);
        }
    }

    pub(super) fn drive(
        &mut self,
        cluster: &mut Cluster,
        source: &Source,
        (arrivals, may_be_writable): (&[Arrival], bool),
        rng: &mut Rng,
    ) -> Result<(), Violation> {
        let now_ms = (cluster.now / MS).cast_signed();
        if let Some(response) = self.call.as_mut().and_then(|it| it.poll(cluster, arrivals)) {
            self.call = None;
            self.on_response(cluster, response, may_be_writable)?;
        }
        if cluster.now < self.frozen_until {
            return Ok(());
        }
        if let Some(fetch) = self.fetch.take_if(|it| it.arrives <= cluster.now) {
            self.copier
                .on_fetched((fetch.asked_ms, now_ms), fetch.at, &fetch.response);
        }
        if let Some(at) = self
            .copier
            .position(now_ms)
            .filter(|_| self.fetch.is_none() && self.copier.queued_bytes() < 4_000)
        {
            self.fetch = Some(Fetch {
                asked_ms: now_ms,
                arrives: cluster.now + rng.between(1, 120) * MS,
                at: (at, source.epoch()),
                response: source.fetch(at, *rng.pick(&[1, 700, 5_000, 50_000])),
            });
        }
        match self.copier.next_step(now_ms) {
            Some(Step::FindBounds) => {
                let (start, end) = (Offset(source.start), Offset(source.end));
                self.copier.on_step(now_ms, Outcome::Bounds { start, end });
            }
            Some(Step::Load) => {
                let (partition, current) = (self.at, None);
                let lookups = [TIMESTAMP_EARLIEST, TIMESTAMP_LATEST].map(|timestamp| OffsetLookup {
                    partition,
                    current,
                    timestamp,
                });
                self.send(cluster, Request::ListOffsets(lookups.into()));
            }
            Some(Step::FindRetained) => {
                let lookup = OffsetLookup {
                    partition: self.at,
                    current: None,
                    timestamp: TIMESTAMP_RETAINED,
                };
                self.send(cluster, Request::ListOffsets(vec![lookup]));
            }
            Some(Step::Import(run)) => self.send(cluster, Request::Import(batches_of(self.at, &run))),
            Some(Step::Trim(start)) => {
                let (partition, before) = (self.at, Some(start));
                self.send(
                    cluster,
                    Request::DeleteRecords(vec![RecordDeletion { partition, before }]),
                );
            }
            None => {}
        }
        Ok(())
    }

    fn send(&mut self, cluster: &mut Cluster, request: Request<BufSlice>) {
        self.call = Call::begin(cluster, self.at, request);
        if self.call.is_none() {
            self.copier.on_step((cluster.now / MS).cast_signed(), failed());
        }
    }

    fn on_response(
        &mut self,
        cluster: &mut Cluster,
        response: Option<Response<BufSlice>>,
        may_be_writable: bool,
    ) -> Result<(), Violation> {
        let (start, end) = self.bounds;
        let outcome = match response {
            Some(Response::ListOffsets(found)) if found.len() == 1 => {
                cluster.count("copy checked for expiry");
                Ok(Outcome::Retained(
                    found[0].offset.filter(|_| found[0].error.is_none()),
                ))
            }
            Some(Response::ListOffsets(found)) => match (
                found[0].offset.filter(|_| found[0].error.is_none()),
                found[1].offset.filter(|_| found[1].error.is_none()),
            ) {
                (Some(start), Some(end)) if start < end => {
                    self.bounds = (start, end);
                    self.send(cluster, self.last_batch());
                    return Ok(());
                }
                (Some(_), Some(end)) => Ok(Outcome::Loaded {
                    start: end,
                    end,
                    last: None,
                }),
                _ => Ok(failed()),
            },
            Some(Response::Fetch(response)) => {
                let last = response.partitions[0]
                    .records
                    .first()
                    .and_then(|it| batch::peek(it));
                Ok(last.map_or(failed(), |_| Outcome::Loaded { start, end, last }))
            }
            Some(Response::Produce(response)) => response
                .partitions
                .iter()
                .find_map(|it| it.error)
                .map_or(Ok(Outcome::Done), Err),
            Some(Response::DeleteRecords(done)) => done[0].error.map_or(Ok(Outcome::Done), Err),
            _ => Ok(failed()),
        };
        let outcome = outcome.or_else(|error| {
            if (error.retriable() && error != WireError::CorruptMessage)
                || error == WireError::OffsetOutOfRange
                || (error == WireError::InvalidTopic && may_be_writable)
            {
                Ok(failed())
            } else {
                Err(Violation(format!("{}: the mirror gets {error:?}", self.at)))
            }
        });
        self.copier.on_step((cluster.now / MS).cast_signed(), outcome?);
        Ok(())
    }

    fn last_batch(&self) -> Request<BufSlice> {
        Request::Fetch(FetchRequest {
            max_wait_ms: 100,
            min_bytes: 1,
            max_bytes: 1,
            isolation: Isolation::Uncommitted,
            replica: None,
            generation: READS_SPARSE_BATCHES,
            partitions: vec![FetchPartition {
                partition: self.at,
                epoch: None,
                offset: Offset(self.bounds.1.0 - 1),
                max_bytes: 1,
                last_fetched_epoch: None,
                durable_end: None,
            }],
        })
    }
}
