//! The native protocol of simulated clients.

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId, ShardId};

use super::calls::{Call, Codec, FETCH_WAIT_MS, Fetched, PRODUCE_TIMEOUT_MS, Position, Reply};
use crate::client::client_hello;
use crate::protocol::error::WireError;
use crate::protocol::native::{
    Acks, Api, FetchPartition, FetchRequest, FetchedPartition, Frame, Header, Isolation, OffsetLookup,
    ProduceBatch, ProduceRequest, RecordDeletion, Request, Response, TIMESTAMP_EARLIEST,
};

const MAX_FRAME: usize = 1 << 30;

pub(super) struct Native {
    correlation: u64,
    api: Api,
}

impl Native {
    /// Returns the codec of a new connection, and the Hello to send first.
    pub(super) fn open(shard: Option<u16>) -> (Native, Vec<u8>) {
        let hello = Request::<BufSlice>::Hello(client_hello(shard.map(ShardId), "tests"));
        (
            Native {
                correlation: 1,
                api: Api::Hello,
            },
            hello.encode(1).into_vec(),
        )
    }
}

impl Codec for Native {
    fn encode(&mut self, call: Call) -> Vec<u8> {
        let request = request(call, self.correlation % 2);
        self.correlation += 1;
        self.api = request.api();
        request.encode(self.correlation).into_vec()
    }

    fn decode(&mut self, inbox: &mut Vec<u8>) -> Result<Option<Reply>, String> {
        while let Some(header) = Header::peek(inbox, MAX_FRAME).map_err(|error| error.to_string())?
            && header.frame_len() <= inbox.len()
        {
            let bytes = BufSlice::copy_of(inbox.drain(..header.frame_len()).as_slice());
            if header.correlation == self.correlation && self.api != Api::Hello {
                let frame = Frame::open(bytes, MAX_FRAME).map_err(|error| error.to_string())?;
                let response = Response::decode(self.api, &frame).map_err(|error| error.to_string())?;
                return reply(response).map(Some);
            }
        }
        Ok(None)
    }
}

/// With `sparse` 1 a consumer gets compacted batches as they are stored; with 0 the broker rewrites them.
fn request(call: Call, sparse: u64) -> Request<BufSlice> {
    match call {
        Call::Metadata => unreachable!("native clients take leaders from the controller's records"),
        Call::InitProducer => Request::InitProducer,
        Call::Produce {
            partition,
            epoch,
            batch,
        } => Request::Produce(ProduceRequest {
            acks: Acks::All,
            timeout_ms: PRODUCE_TIMEOUT_MS,
            batches: vec![ProduceBatch {
                partition,
                epoch: epoch.map(LeaderEpoch),
                records: BufSlice::copy_of(&batch),
            }],
        }),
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
        Call::LogStart(partition) => Request::ListOffsets(vec![OffsetLookup {
            partition,
            current: None,
            timestamp: TIMESTAMP_EARLIEST,
        }]),
        Call::DeleteRecords {
            partition, before, ..
        } => Request::DeleteRecords(vec![RecordDeletion {
            partition,
            before: before.map(Offset),
        }]),
    }
}

fn number(offset: Option<Offset>) -> u64 {
    offset.map_or(0, |offset| offset.0)
}

fn reply(response: Response<BufSlice>) -> Result<Reply, String> {
    Ok(match response {
        Response::InitProducer(assigned) => Reply::ProducerId(assigned.producer_id),
        Response::Produce(response) => {
            let part = &response.partitions[0];
            Reply::Produced(number(part.base_offset)).unless(part.error)
        }
        Response::Fetch(response) => Reply::Fetched(response.partitions.iter().map(fetched).collect()),
        Response::ListOffsets(parts) => Reply::LogStart(number(parts[0].offset)).unless(parts[0].error),
        Response::DeleteRecords(parts) => Reply::Deleted(number(parts[0].log_start)).unless(parts[0].error),
        Response::Refused(refusal) => Reply::Failed(refusal.error.ok_or(refusal.message)?),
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
