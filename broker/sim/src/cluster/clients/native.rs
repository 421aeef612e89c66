//! The native protocol of simulated clients.

use std::collections::BTreeMap;

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId, ShardId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{
    Acks, FetchPartition, FetchRequest, FetchedPartition, Frame, Header, HelloRequest, Isolation,
    OffsetLookup, ProduceBatch, ProduceRequest, RecordDeletion, Request, Response, TIMESTAMP_EARLIEST,
};

use super::calls::{Append, Call, Codec, FETCH_WAIT_MS, Fetched, PRODUCE_TIMEOUT_MS, Position, Reply};

const MAX_FRAME: usize = 1 << 30;

pub(super) struct Native {
    correlation: u64,
    /// The requests of the call and their responses, by correlation id.
    awaited: BTreeMap<u64, Request<BufSlice>>,
    replies: BTreeMap<u64, Reply>,
}

impl Native {
    /// Returns the codec of a new connection, and the Hello to send first.
    pub(super) fn open(shard: Option<u16>) -> (Native, Vec<u8>) {
        let hello = Request::<BufSlice>::Hello(HelloRequest::of_client(shard.map(ShardId), "tests"));
        (
            Native {
                correlation: 1,
                awaited: BTreeMap::new(),
                replies: BTreeMap::new(),
            },
            hello.encode(1).into_vec(),
        )
    }
}

impl Codec for Native {
    fn encode(&mut self, call: Call) -> Vec<u8> {
        let mut bytes = Vec::new();
        for request in requests(call, self.correlation % 2) {
            self.correlation += 1;
            bytes.extend(request.encode(self.correlation).into_vec());
            self.awaited.insert(self.correlation, request);
        }
        bytes
    }

    fn decode(&mut self, inbox: &mut Vec<u8>) -> Result<Option<Reply>, String> {
        while let Some(header) = Header::peek(inbox, MAX_FRAME).map_err(|error| error.to_string())?
            && header.frame_len() <= inbox.len()
        {
            let bytes = BufSlice::copy_of(inbox.drain(..header.frame_len()).as_slice());
            if let Some(request) = self.awaited.remove(&header.correlation) {
                let frame = Frame::open(bytes, MAX_FRAME).map_err(|error| error.to_string())?;
                let response = Response::decode(request.api(), &frame).map_err(|error| error.to_string())?;
                self.replies
                    .insert(header.correlation, reply(&request, response)?);
            }
        }
        Ok(if self.awaited.is_empty() {
            Reply::join(std::mem::take(&mut self.replies).into_values())
        } else {
            None
        })
    }
}

fn produce(appends: &[Append]) -> Request<BufSlice> {
    let batch = |it: &Append| ProduceBatch {
        partition: it.partition,
        epoch: it.epoch.map(LeaderEpoch),
        records: BufSlice::copy_of(&it.batch),
    };
    Request::Produce(ProduceRequest {
        acks: Acks::All,
        timeout_ms: PRODUCE_TIMEOUT_MS,
        batches: appends.iter().map(batch).collect(),
    })
}

/// With `sparse` 1 a consumer gets compacted batches as they are stored; with 0 the broker rewrites them.
fn requests(call: Call, sparse: u64) -> Vec<Request<BufSlice>> {
    let request = match call {
        Call::Metadata => unreachable!("native clients take leaders from the controller's records"),
        Call::InitProducer => Request::InitProducer,
        Call::Produce(requests) => return requests.iter().map(|it| produce(it)).collect(),
        Call::Fetch {
            positions,
            min_bytes,
            max_bytes,
        } => {
            let part = |at: &Position| FetchPartition {
                partition: at.partition,
                epoch: at.epoch.map(LeaderEpoch),
                offset: Offset(at.offset),
                max_bytes,
                last_fetched_epoch: None,
                durable_end: None,
            };
            Request::Fetch(FetchRequest {
                max_wait_ms: FETCH_WAIT_MS,
                min_bytes,
                max_bytes,
                isolation: Isolation::Uncommitted,
                replica: None,
                generation: sparse,
                partitions: positions.iter().map(part).collect(),
            })
        }
        Call::LogStarts(partitions) => {
            let lookup = |partition| OffsetLookup {
                partition,
                current: None,
                timestamp: TIMESTAMP_EARLIEST,
            };
            Request::ListOffsets(partitions.into_iter().map(lookup).collect())
        }
        Call::DeleteRecords {
            partition, before, ..
        } => Request::DeleteRecords(vec![RecordDeletion {
            partition,
            before: before.map(Offset),
        }]),
    };
    vec![request]
}

fn number(offset: Option<Offset>) -> u64 {
    offset.map_or(0, |offset| offset.0)
}

fn reply(request: &Request<BufSlice>, response: Response<BufSlice>) -> Result<Reply, String> {
    let offset = |offset, error: Option<WireError>| error.map_or(Ok(number(offset)), Err);
    Ok(match response {
        Response::InitProducer(assigned) => Reply::ProducerId(assigned.producer_id),
        Response::Produce(response) => Reply::Produced(
            response
                .partitions
                .iter()
                .map(|it| offset(it.base_offset, it.error))
                .collect(),
        ),
        Response::Fetch(response) => Reply::Fetched(response.partitions.iter().map(fetched).collect()),
        Response::ListOffsets(parts) => {
            Reply::LogStarts(parts.iter().map(|it| offset(it.offset, it.error)).collect())
        }
        Response::DeleteRecords(parts) => Reply::Deleted(number(parts[0].log_start)).unless(parts[0].error),
        Response::Refused(refusal) => match (request, refusal.error.ok_or(refusal.message)?) {
            (Request::Produce(request), error) => Reply::Produced(vec![Err(error); request.batches.len()]),
            (_, error) => Reply::Failed(error),
        },
        other => return Err(format!("{other:?} is no response to a client")),
    })
}

fn fetched(part: &FetchedPartition<BufSlice>) -> (PartitionId, Result<Fetched, WireError>) {
    let pieces: Vec<&[u8]> = part.records.iter().map(|piece| &piece[..]).collect();
    let fetched = Fetched {
        epoch: part.epoch.map(|epoch| epoch.0),
        log_start: part.log_start.map_or(u64::MAX, |it| it.0),
        high_watermark: number(part.high_watermark),
        batches: pieces.concat(),
        has_gaps: false,
    };
    (part.partition, part.error.map_or(Ok(fetched), Err))
}
