//! The operations that both protocols share, independent of API numbers and encodings.

use ringfence_engine::io::ConnId;
use ringfence_protocol::native::ProtocolVersion;
use ringfence_protocol::native::replication::ReadReplicaRequest;
use ringfence_protocol::native::{
    self, Acks, Api, EpochEnd, EpochLookup, FetchPartition, Inspected, Inspection, Isolation, OffsetFound,
    OffsetLookup, ProduceBatch, ProducerAssigned, RecordDeletion, RecordsDeleted, Refusal, RepairCommand,
    Repaired,
};

use super::gather::Gathered;
use crate::coordinator::{Producer, Term};
use crate::group::{GroupCall, GroupResponse, GroupResult};
use crate::listener::call::Seq;
use crate::metadata::topic::command::{AdminCommand, TopicCommand};
use crate::security::broker_settings::SettingsChange;
use crate::share::{ShareCall, ShareResult};
use crate::transaction::{TransactionCall, TransactionResponse, TransactionResult};
use crate::work::{FetchResult, ProduceResult, ProducersResult, Writer};
use crate::{BufSlice, GroupError, MonoTime, NodeId, PartitionId, WireError};

#[derive(Debug)]
pub(crate) enum Operation {
    Produce(Produce),
    Fetch(Fetch),
    ReadReplica(ReadReplicaRequest),
    EpochEnd(Vec<EpochLookup>),
    ListOffsets(Isolation, Vec<OffsetLookup>),
    Inspect(Inspect),
    Repair(Vec<RepairCommand>),
    /// With a timeout in milliseconds; 0 is the default.
    DeleteRecords(Vec<RecordDeletion>, u32),
    DescribeProducers(Vec<PartitionId>),
    InitProducer,
    /// A producer id that names this partition of the transactions topic.
    TransactionalProducerId {
        index: u32,
        partitions: u32,
    },
    /// Served by the control thread, which may forward it to the controller in the native protocol. It tries that until
    /// this monotonic deadline, if the client has named one.
    Admin(Box<AdminCommand>, Option<MonoTime>),
    /// With its name and replication factor.
    CreateInternalTopic(&'static str, u16),
    Group(Box<GroupCall>),
    Transaction(Box<TransactionCall>),
    Share(Box<ShareCall>),
    /// Marks the offsets topic, once all brokers support them.
    EnableShareGroups,
    /// Served by the control thread.
    AlterSettings(Box<SettingsChange>),
}

impl From<AdminCommand> for Operation {
    fn from(command: AdminCommand) -> Operation {
        Operation::Admin(Box::new(command), None)
    }
}

impl From<TopicCommand> for Operation {
    fn from(command: TopicCommand) -> Operation {
        AdminCommand::Topic(command).into()
    }
}

#[derive(Debug)]
pub(crate) struct Produce {
    pub(super) writer: Writer,
    pub(super) acks: Acks,
    pub(super) timeout_ms: u32,
    /// Each with its position, as their owners take them.
    pub(super) batches: Vec<(u32, ProduceBatch<BufSlice>)>,
}

/// Pairs each item with its position.
pub(super) fn numbered<T>(items: Vec<T>) -> Vec<(u32, T)> {
    (0..).zip(items).collect()
}

/// A consumer's fetch.
#[derive(Debug)]
pub(crate) struct Fetch {
    pub(super) max_wait_ms: u32,
    pub(super) min_bytes: u32,
    pub(super) max_bytes: u32,
    /// Whether the consumer accepts batches in which compaction has left gaps.
    pub(super) reads_sparse_batches: bool,
    /// The brokers in the consumer's rack.
    pub(super) nearby: Option<std::sync::Arc<[NodeId]>>,
    pub(super) isolation: Isolation,
    pub(super) partitions: Vec<FetchPartition>,
}

#[derive(Debug)]
pub(crate) struct Inspect {
    pub(super) inspection: Inspection,
    /// Only scrubs that began at this time or later count.
    pub(super) since_ms: i64,
    pub(super) partitions: Vec<PartitionId>,
}

/// A list has one item for each item of the operation, in the same order.
#[derive(Debug)]
pub(crate) enum OperationResult {
    /// Any operation may be refused as a whole.
    Refused(Refusal),
    Produce(Gathered<ProduceResult>),
    Fetch(Gathered<FetchResult>),
    EpochEnd(Vec<EpochEnd>),
    ListOffsets(Vec<OffsetFound>),
    Inspect(Vec<Inspected>),
    Repair(Vec<Repaired>),
    DeleteRecords(Vec<RecordsDeleted>),
    Producers(Vec<ProducersResult>),
    InitProducer(ProducerAssigned),
    /// The control thread's response, unless that is a refusal.
    Admin(Box<native::Response<BufSlice>>),
    Group(Box<GroupResult>),
    Transaction(Box<TransactionResult>),
    Share(Box<ShareResult>),
}

impl OperationResult {
    pub(super) fn refused(error: WireError) -> OperationResult {
        OperationResult::Refused(Refusal::of(error))
    }

    pub(super) fn into_admin(self) -> Result<native::Response<BufSlice>, Refusal> {
        match self {
            OperationResult::Admin(response) => Ok(*response),
            OperationResult::Refused(refusal) => Err(refusal),
            _ => Err(Refusal::of(WireError::UnknownServerError)),
        }
    }

    pub(super) fn into_transaction(self) -> TransactionResult {
        match self {
            OperationResult::Transaction(result) => *result,
            OperationResult::InitProducer(assigned) => Ok(TransactionResponse::Producer(Producer {
                id: assigned.producer_id,
                epoch: assigned.producer_epoch,
            })),
            // The group coordinator writes the markers of its own log.
            other => other.into_group().map(|_| TransactionResponse::Done),
        }
    }

    /// Replaces a group's large response with a retriable error.
    pub(super) fn without_large_response(mut self) -> OperationResult {
        if let OperationResult::Group(result) = &mut self
            && let Ok(response) = &**result
            && let Some(error) = response.refusal_if_large()
        {
            **result = Err(error);
        }
        self
    }

    pub(super) fn into_group(self) -> GroupResult {
        match self {
            OperationResult::Group(result) => (*result).map(GroupResponse::into_plain),
            // The shard is stopping.
            _ => Err(GroupError::NOT_COORDINATOR),
        }
    }
}

/// A native request that awaits its response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NativeCall {
    pub(super) conn: ConnId,
    pub(super) seq: Seq,
    pub(super) api: Api,
    pub(super) protocol: ProtocolVersion,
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
    /// A Kafka produce, or a fetch without a session.
    KafkaDraft {
        conn: ConnId,
        request: u64,
    },
    /// `acks=0`: there is no response. An error closes the connection, which is the producer's only signal.
    Unacknowledged {
        conn: ConnId,
        seq: Seq,
        refused: Option<WireError>,
    },
    FetchSession(ConnId),
    Coordinator(Term),
    /// A call of this shard about a transaction, with its token.
    Shard(u64),
    /// The same from another broker.
    Peer(NativeCall),
    /// Like these two, for a share group.
    ShareIo(u64),
    SharePeer(NativeCall),
}

impl ReplyTo {
    pub(super) fn conn(&self) -> Option<ConnId> {
        match *self {
            ReplyTo::Native(call) | ReplyTo::Peer(call) | ReplyTo::SharePeer(call) => Some(call.conn),
            ReplyTo::Kafka { conn, .. } | ReplyTo::Unacknowledged { conn, .. } => Some(conn),
            ReplyTo::KafkaDraft { conn, .. } | ReplyTo::FetchSession(conn) => Some(conn),
            ReplyTo::Coordinator(_) | ReplyTo::Shard(_) | ReplyTo::ShareIo(_) => None,
        }
    }
}
