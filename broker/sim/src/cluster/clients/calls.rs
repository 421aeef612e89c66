//! Protocol-independent requests and responses of simulated clients.

use ringfence_engine::types::PartitionId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::NodeId;

pub(super) const PRODUCE_TIMEOUT_MS: u32 = 1_000;
pub(super) const FETCH_WAIT_MS: u32 = 300;

#[derive(Debug)]
pub(super) enum Call {
    Metadata,
    InitProducer,
    /// Requests that are sent together, without waiting for a response in between.
    Produce(Vec<Vec<Append>>),
    Fetch {
        positions: Vec<Position>,
        min_bytes: u32,
        max_bytes: u32,
    },
    LogStarts(Vec<PartitionId>),
    /// `None` deletes up to the high watermark.
    DeleteRecords {
        partition: PartitionId,
        before: Option<u64>,
        timeout_ms: u32,
    },
}

/// One batch of a produce.
#[derive(Debug)]
pub(super) struct Append {
    pub(super) partition: PartitionId,
    pub(super) epoch: Option<u32>,
    pub(super) batch: Vec<u8>,
}

/// Where a consumer reads next.
#[derive(Debug, Clone, Copy)]
pub(super) struct Position {
    pub(super) partition: PartitionId,
    pub(super) epoch: Option<u32>,
    pub(super) offset: u64,
}

/// A partition's leader, as a broker knows it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Leader {
    pub(super) partition: PartitionId,
    pub(super) node: NodeId,
    pub(super) epoch: u32,
}

/// One partition of a fetch response.
#[derive(Debug)]
pub(super) struct Fetched {
    pub(super) epoch: Option<u32>,
    /// `u64::MAX` if the broker does not know it.
    pub(super) log_start: u64,
    pub(super) high_watermark: u64,
    pub(super) batches: Vec<u8>,
    /// The protocol omits the batches that compaction has emptied.
    pub(super) has_gaps: bool,
}

#[derive(Debug)]
pub(super) enum Reply {
    Failed(WireError),
    Metadata(Vec<Leader>),
    ProducerId(i64),
    /// The base offset of each batch of the call, in its order.
    Produced(Vec<Result<u64, WireError>>),
    Fetched(Vec<(PartitionId, Result<Fetched, WireError>)>),
    /// In the order of the call.
    LogStarts(Vec<Result<u64, WireError>>),
    /// The low watermark.
    Deleted(u64),
}

impl Reply {
    pub(super) fn unless(self, error: Option<WireError>) -> Reply {
        error.map_or(self, Reply::Failed)
    }

    /// Joins the responses to the requests of one call.
    pub(super) fn join(replies: impl IntoIterator<Item = Reply>) -> Option<Reply> {
        replies.into_iter().reduce(|first, next| match (first, next) {
            (Reply::Produced(first), Reply::Produced(next)) => Reply::Produced([first, next].concat()),
            other => unreachable!("only produces are sent together, not {other:?}"),
        })
    }
}

/// One connection's side of a wire protocol, with one call in flight.
pub(super) trait Codec {
    fn encode(&mut self, call: Call) -> Vec<u8>;

    /// Takes the reply out of the received bytes once it is complete.
    fn decode(&mut self, inbox: &mut Vec<u8>) -> Result<Option<Reply>, String>;
}
