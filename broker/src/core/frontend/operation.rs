//! The operations that both protocols share, independent of API numbers and encodings.

use ringfence_engine::io::ConnId;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::PartitionId;

use crate::core::group::{GroupCall, GroupError, GroupResult, Term};
use crate::core::listener::Seq;
use crate::protocol::error::WireError;
use crate::protocol::native::{
    Api, EpochLookup, FetchPartition, FetchRequest, InspectRequest, OffsetLookup, ProduceRequest,
    RecordDeletion, Refusal, RepairCommand, Request, Response,
};

#[derive(Debug)]
pub(crate) enum Operation {
    Produce(ProduceRequest<BufSlice>),
    /// A consumer's fetch.
    Fetch(FetchRequest),
    /// A replica's fetch of records to repair its damaged copy.
    RepairFetch(FetchPartition),
    EpochEnd(Vec<EpochLookup>),
    ListOffsets(Vec<OffsetLookup>),
    Inspect(InspectRequest),
    Repair(Vec<RepairCommand>),
    /// With a timeout in milliseconds; 0 is the default.
    DeleteRecords(Vec<RecordDeletion>, u32),
    DescribeProducers(Vec<PartitionId>),
    InitProducer,
    /// Served by the control thread.
    Admin(Box<Request<BufSlice>>),
    /// With its replication factor.
    CreateOffsetsTopic(u16),
    Group(Box<GroupCall>),
}

#[derive(Debug)]
pub(crate) enum OperationResult {
    /// The result of an operation that both protocols have.
    Common(Response<BufSlice>),
    Group(Box<GroupResult>),
}

impl OperationResult {
    pub(super) fn refused(error: WireError) -> OperationResult {
        OperationResult::Common(Response::Refused(Refusal::of(error)))
    }

    pub(super) fn into_common(self) -> Response<BufSlice> {
        match self {
            OperationResult::Common(response) => response,
            OperationResult::Group(_) => Response::Refused(Refusal::of(WireError::UnknownServerError)),
        }
    }

    pub(super) fn into_group(self) -> GroupResult {
        match self {
            OperationResult::Group(result) => *result,
            // The shard is stopping.
            OperationResult::Common(_) => Err(GroupError::NOT_COORDINATOR),
        }
    }
}

/// A native request that awaits its response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NativeCall {
    pub(super) conn: ConnId,
    pub(super) seq: Seq,
    pub(super) api: Api,
    pub(super) correlation: u64,
}

/// The recipient of an operation's result.
#[derive(Debug, Clone, Copy)]
pub(super) enum ReplyTo {
    Native(NativeCall),
    /// A part of a Kafka request.
    Kafka {
        conn: ConnId,
        request: u64,
        part: u32,
    },
    /// `acks=0`: there is no response. An error closes the connection, which is the producer's only signal.
    Unacknowledged {
        conn: ConnId,
        seq: Seq,
        refused: Option<WireError>,
    },
    FetchSession(ConnId),
    Coordinator(Term),
}

impl ReplyTo {
    pub(super) fn conn(&self) -> Option<ConnId> {
        match *self {
            ReplyTo::Native(call) => Some(call.conn),
            ReplyTo::Kafka { conn, .. } | ReplyTo::Unacknowledged { conn, .. } => Some(conn),
            ReplyTo::FetchSession(conn) => Some(conn),
            ReplyTo::Coordinator(_) => None,
        }
    }
}
