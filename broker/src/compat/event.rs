//! The released items of `event`: the inputs and outputs of a [`Shard`](super::shard::Shard).

use std::ops::Range;
use std::sync::Arc;

use ringfence_engine::error::{CommandError, FenceReason};
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::{Completion, NetEvent, NetOp, Socket};
use ringfence_engine::store;
use ringfence_engine::types::{LeaderEpoch, PartitionId, ShardId, TopicId};

use super::metadata::catalog::Topic;
use super::native::{
    Acks, BrokerInfo, EpochEnd, EpochQuestion, FetchPartition, FetchedPartition, Inspected, Inspection,
    NodeId, OffsetFound, OffsetQuestion, PartitionProducers, PartitionStanding, ProduceBatch,
    ProducedPartition, RecordsCut, RecordsDeleted, RepairOrder, Repaired, ReplicaEnd, Request, Response,
    ShardStanding,
};
pub use crate::core::call::CallRef;
use crate::core::in_doubt::InDoubt;
use crate::core::message::Message;
pub use crate::core::message::{Handover, Peer};
use crate::core::metadata::fenced::RegisteredBrokers;
use crate::core::wire::{IsrRequest, LogReport, LogRequest, v1};
use crate::core::{command, event, work};
use crate::protocol::native::InSync;

/// Converts a field between its released and its internal type. Most are the same.
trait Convert<T> {
    fn convert(self) -> T;
}

impl<T> Convert<T> for T {
    fn convert(self) -> T {
        self
    }
}

/// These released fields have the form of protocol version 1.
macro_rules! conversions {
    ($($value:ident: $from:ty => $to:ty = $body:expr;)*) => {$(
        impl Convert<$to> for $from {
            fn convert(self) -> $to {
                let $value = self;
                $body
            }
        }
    )*};
}

conversions! {
    asked: Vec<PartitionId> => Vec<LogRequest> = v1::decode_log_requests(&asked);
    requests: Vec<LogRequest> => Vec<PartitionId> = v1::encode_log_requests(&requests);
    ends: Vec<ReplicaEnd> => Vec<LogReport> = v1::decode_logs(&ends);
    reports: Vec<LogReport> => Vec<ReplicaEnd> = v1::encode_logs(&reports);
    brokers: Vec<BrokerInfo> => RegisteredBrokers = v1::decode_brokers(brokers);
    brokers: RegisteredBrokers => Vec<BrokerInfo> = v1::encode_brokers(brokers);
    isr: Vec<(u32, u64)> => IsrRequest =
        v1::decode_isr(isr.into_iter().map(|it| InSync { node: NodeId(it.0), generation: it.1 }).collect());
    request: IsrRequest => Vec<(u32, u64)> =
        v1::encode_isr(request).into_iter().map(|it| (it.node.0, it.generation)).collect();
}

impl Convert<Vec<(u32, ProducedPartition)>> for Vec<(u32, work::ProduceResult)> {
    fn convert(self) -> Vec<(u32, ProducedPartition)> {
        let parts = self.into_iter();
        parts.map(|(index, part)| (index, into_released(part))).collect()
    }
}

impl Convert<Vec<(u32, work::ProduceResult)>> for Vec<(u32, ProducedPartition)> {
    fn convert(self) -> Vec<(u32, work::ProduceResult)> {
        let result = |part: ProducedPartition| work::ProduceResult {
            partition: part.partition,
            error: part.error,
            base_offset: part.base_offset,
            log_append_time: part.log_append_time,
            log_start: part.log_start,
            details: work::ErrorDetails::of(part.message),
            not_admitted: None,
            in_doubt: None,
        };
        self.into_iter()
            .map(|(index, part)| (index, result(part)))
            .collect()
    }
}

impl<T, X> Convert<Vec<(u32, T)>> for Vec<(u32, work::Extended<T, X>)> {
    fn convert(self) -> Vec<(u32, T)> {
        self.into_iter()
            .map(|(index, part)| (index, part.native))
            .collect()
    }
}

impl<T, X: Default> Convert<Vec<(u32, work::Extended<T, X>)>> for Vec<(u32, T)> {
    fn convert(self) -> Vec<(u32, work::Extended<T, X>)> {
        self.into_iter()
            .map(|(index, part)| (index, part.into()))
            .collect()
    }
}

/// The released result has no field for [`InDoubt`], so it gets an error that leaves the outcome open in both protocols.
fn into_released(mut part: work::ProduceResult) -> ProducedPartition {
    part.error = part.in_doubt.map(InDoubt::in_kafka).or(part.error);
    part.into_native()
}

/// Whether the released form of a result would lack something about transactions.
fn concerns_transactions(result: &work::WorkResult) -> bool {
    match result {
        work::WorkResult::Produce(parts) => parts.iter().any(|(_, part)| part.not_admitted.is_some()),
        work::WorkResult::Fetch(parts) => parts
            .iter()
            .any(|(_, part)| part.extra != work::Stability::default()),
        work::WorkResult::Producers(parts) => parts.iter().any(|(_, part)| !part.extra.is_empty()),
        _ => false,
    }
}

/// Defines a frozen enum whose variants each equal one of an internal enum, and the conversions in both directions.
/// Tuple fields need names for the patterns. A field after `;` exists only in the internal variant, and gets its default.
macro_rules! mirror {
    ($(#[$doc:meta])* pub enum $name:ident = $module:ident::$internal:ident {$(
        $(#[$variant_doc:meta])* $variant:ident
        $(($($item:ident: $item_type:ty),*))?
        $({$($(#[$field_doc:meta])* $field:ident: $field_type:ty),* $(,)? $(; $added:ident)?})?
        = $target:ident,
    )*}) => {
        $(#[$doc])*
        #[derive(Debug)]
        pub enum $name {$(
            $(#[$variant_doc])* $variant $(($($item_type),*))? $({$($(#[$field_doc])* $field: $field_type),*})?,
        )*}

        impl $name {
            fn into_internal(self) -> $module::$internal {
                match self {$(
                    Self::$variant $(($($item),*))? $({$($field),*})? =>
                        $module::$internal::$target $(($($item.convert()),*))? $({$($field: $field.convert()),* $(, $added: Default::default())?})?,
                )*}
            }

            /// Gives back a value that has no released form.
            fn from_internal(value: $module::$internal) -> Result<Self, $module::$internal> {
                match value {
                    $($module::$internal::$target $(($($item),*))? $({$($field),* $(, $added: _)?})? =>
                        Ok(Self::$variant $(($($item.convert()),*))? $({$($field: $field.convert()),*})?),)*
                    #[allow(unreachable_patterns, reason = "the internal enum may grow")]
                    other => Err(other),
                }
            }
        }
    };
}

/// An input to a shard.
#[derive(Debug)]
pub enum Event<'a> {
    /// A network event.
    Net(NetEvent<'a>),
    /// A disk operation completed.
    Disk(Completion),
    /// A message arrived.
    Mail {
        /// The sender.
        from: Peer,
        /// The message.
        mail: Mail,
    },
    /// Time has passed; the shard checks its deadlines.
    Tick,
}

impl<'a> Event<'a> {
    pub(super) fn into_internal(self) -> event::Event<'a> {
        match self {
            Event::Net(event) => event::Event::Net(event),
            Event::Disk(completion) => event::Event::Disk(completion),
            Event::Mail { from, mail } => event::Event::Message {
                from,
                message: mail.into_internal(),
            },
            Event::Tick => event::Event::Tick,
        }
    }
}

/// What the driver must do after a step.
#[derive(Debug, Default)]
pub struct Outbox {
    /// The store's disk operations, in order. The store's events are consumed within the step.
    pub disk: store::Outbox,
    /// Operations on connections, in order.
    pub net: Vec<NetOp>,
    /// Messages, in order per peer.
    pub mail: Vec<(Peer, Mail)>,
}

/// A message between the threads of the process.
#[derive(Debug)]
pub enum Mail {
    /// A connection changes shards.
    Connection(Box<Handover>),
    /// Home to owner: a part of a request.
    Work(Box<Work>),
    /// Home to owner: stop waiting and respond with what is available.
    Hurry(CallRef),
    /// Owner to home: the response to `Work`.
    Done(Box<WorkDone>),
    /// Control thread to shard: a command.
    Order(Order),
    /// Shard to control thread: an event or request.
    News(News),
}

impl Mail {
    pub(super) fn into_internal(self) -> Message {
        match self {
            Mail::Connection(handover) => Message::Handover(handover),
            Mail::Work(work) => {
                let (call, deadline, kind) = (work.call, work.deadline, work.kind.into_internal());
                Message::Work(Box::new(work::Work { call, deadline, kind }))
            }
            Mail::Hurry(call) => Message::CompleteNow(call),
            Mail::Done(done) => {
                let (call, result) = (done.call, done.result.into_internal());
                Message::WorkDone(Box::new(work::WorkDone {
                    call,
                    result,
                    times: None,
                }))
            }
            Mail::Order(order) => Message::Command(order.into_internal()),
            Mail::News(news) => Message::ShardEvent(news.into_internal()),
        }
    }

    /// Gives back a message that has no released form.
    pub(super) fn from_internal(message: Message) -> Result<Mail, Message> {
        match message {
            Message::Handover(handover) => Ok(Mail::Connection(handover)),
            Message::Work(mut work) => match WorkKind::from_internal(work.kind) {
                Ok(kind) => Ok(Mail::Work(Box::new(Work {
                    call: work.call,
                    deadline: work.deadline,
                    kind,
                }))),
                Err(kind) => {
                    work.kind = kind;
                    Err(Message::Work(work))
                }
            },
            Message::CompleteNow(call) => Ok(Mail::Hurry(call)),
            Message::WorkDone(done) if concerns_transactions(&done.result) => Err(Message::WorkDone(done)),
            Message::WorkDone(mut done) => match WorkResult::from_internal(done.result) {
                Ok(result) => Ok(Mail::Done(Box::new(WorkDone {
                    call: done.call,
                    result,
                }))),
                Err(result) => {
                    done.result = result;
                    Err(Message::WorkDone(done))
                }
            },
            Message::Command(command) => Order::from_internal(command)
                .map(Mail::Order)
                .map_err(Message::Command),
            Message::ShardEvent(event) => News::from_internal(event)
                .map(Mail::News)
                .map_err(Message::ShardEvent),
            other => Err(other),
        }
    }
}

/// The part of a request that one owning shard executes. Each item is paired with its index in the request.
#[derive(Debug)]
pub struct Work {
    /// The request that this is a part of.
    pub call: CallRef,
    /// The deadline for any wait, in monotonic nanoseconds.
    pub deadline: u64,
    /// The operation.
    pub kind: WorkKind,
}

/// The response to [`Work`].
#[derive(Debug)]
pub struct WorkDone {
    /// The request that the work was a part of.
    pub call: CallRef,
    /// The results.
    pub result: WorkResult,
}

mirror! {
    /// Kinds of work.
    pub enum WorkKind = work::WorkKind {
        /// Append batches.
        Produce { acks: Acks, batches: Vec<(u32, ProduceBatch<BufSlice>)> } = Produce,
        /// Read ranges. `min_bytes` counts the bytes of this work's partitions.
        Fetch {
            min_bytes: usize,
            max_bytes: usize,
            parts: Vec<(u32, FetchPartition)>,
        } = Fetch,
        /// Read committed records to repair another replica, even if this one is not the leader. The result is that of a
        /// fetch.
        Lend(index: u32, part: FetchPartition) = RepairRead,
        /// Look up the end offsets of leader epochs.
        EpochEnd(parts: Vec<(u32, EpochQuestion)>) = EpochEnd,
        /// Look up offsets by timestamp.
        ListOffsets(parts: Vec<(u32, OffsetQuestion)>) = ListOffsets,
        /// Report the damage of partitions. Only scrubs that began at `since_ms` or later count.
        Inspect {
            inspection: Inspection,
            since_ms: i64,
            parts: Vec<(u32, PartitionId)>,
        } = Inspect,
        /// Give up damaged ranges, accepting the loss.
        Repair(parts: Vec<(u32, RepairOrder)>) = Repair,
        /// Delete records by advancing the log start.
        DeleteRecords(parts: Vec<(u32, RecordsCut)>) = DeleteRecords,
        /// Describe the producers of partitions.
        Producers(parts: Vec<(u32, PartitionId)>) = Producers,
    }
}

mirror! {
    /// Results by kind of work; each item of the work has exactly one.
    pub enum WorkResult = work::WorkResult {
        /// Of [`WorkKind::Produce`].
        Produce(parts: Vec<(u32, ProducedPartition)>) = Produce,
        /// Of [`WorkKind::Fetch`].
        Fetch(parts: Vec<(u32, FetchedPartition<BufSlice>)>) = Fetch,
        /// Of [`WorkKind::EpochEnd`].
        EpochEnd(parts: Vec<(u32, EpochEnd)>) = EpochEnd,
        /// Of [`WorkKind::ListOffsets`].
        ListOffsets(parts: Vec<(u32, OffsetFound)>) = ListOffsets,
        /// Of [`WorkKind::Inspect`].
        Inspect(parts: Vec<(u32, Inspected)>) = Inspect,
        /// Of [`WorkKind::Repair`].
        Repair(parts: Vec<(u32, Repaired)>) = Repair,
        /// Of [`WorkKind::DeleteRecords`].
        DeleteRecords(parts: Vec<(u32, RecordsDeleted)>) = DeleteRecords,
        /// Of [`WorkKind::Producers`].
        Producers(parts: Vec<(u32, PartitionProducers)>) = Producers,
    }
}

mirror! {
    /// A command from the control thread to a shard.
    pub enum Order = command::ControlCommand {
        /// Add or update these topics in the catalog, create this shard's missing partitions, lead them from `epoch` on,
        /// and apply changed settings. The shard responds with [`News::Ordered`] once every new epoch is durable.
        Topics { token: u64, epoch: LeaderEpoch, topics: Vec<Arc<Topic>> } = Topics,
        /// Delete those of these partitions that this shard owns. With `forget`, the topic itself is deleted. The shard
        /// responds with [`News::Ordered`] once every deletion is durable.
        Drop { token: u64, topic: TopicId, partitions: Vec<u32>, forget: bool } = Drop,
        /// Report the log ends of those of these replicas that this shard owns, with [`News::Ends`].
        Ends(partitions: Vec<PartitionId>) = ReportLogEnds,
        /// The brokers of the cluster, including this one, and the controller.
        Brokers { brokers: Vec<BrokerInfo>, controller: NodeId } = Brokers,
        /// The cluster's replication throttle for replicas outside the ISR, in bytes per second for the whole broker. With
        /// 0, the broker's own setting applies.
        Throttle(rate: u64) = Throttle,
        /// The broker's controller session lasts until this monotonic time, in nanoseconds. After that, the controller may
        /// elect other leaders. The first such command precedes listening, and tells the shard that it is part of a
        /// cluster.
        InSession { until: u64 } = InSession,
        /// The response to [`News::Dial`]; `socket` is `None` if the connection failed.
        Dialed { node: u32, shard: ShardId, socket: Option<Socket> } = Dialed,
        /// Producer ids for this shard alone. Their allocation is already durable.
        ProducerIds(ids: Range<i64>) = ProducerIds,
        /// No producer ids are available now, so waiting requests are refused.
        NoProducerIds = NoProducerIds,
        /// The response to [`News::Admin`].
        Answer { call: u64, response: Box<Response<BufSlice>> } = AdminResponse,
        /// Report the status of the shard and its partitions, with [`News::Report`].
        Report { token: u64 } = Report,
        /// Controlled shutdown has begun: replicate only what is required. Otherwise a replica that has left the ISR would
        /// stay caught up, and its new leader would propose adding it back just as the broker stops. Acknowledgements would
        /// then wait for that replica until the controller responds.
        Leave = ControlledShutdown,
        /// Finish the work in progress, then stop the store.
        Stop = Stop,
    }
}

mirror! {
    /// An event or request from a shard to the control thread.
    pub enum News = command::ShardEvent {
        /// A client request that the control thread serves.
        Admin { call: u64, request: Box<Request<BufSlice>>; deadline } = AdminRequest,
        /// A command has completed, except for the partitions in `failed`.
        Ordered { token: u64, failed: Vec<(PartitionId, CommandError)> } = CommandDone,
        /// The shard needs a connection to `shard` of broker `node`, which leads partitions that it follows.
        Dial { node: u32, shard: ShardId } = Dial,
        /// Asks the controller to change the ISR that the partition has at `partition_epoch`. A leader proposes a new ISR;
        /// a follower sends an empty one to remove itself.
        AlterIsr {
            partition: PartitionId,
            leader_epoch: LeaderEpoch,
            partition_epoch: u32,
            /// The proposed members, each with the boot generation in which it reported its progress; 0 if the leader knows
            /// it only from the stored ISR.
            isr: Vec<(u32, u64)>,
        } = AlterIsr,
        /// The response to [`Order::Ends`].
        Ends(ends: Vec<ReplicaEnd>) = LogEnds,
        /// The shard needs producer ids.
        ProducerIdsWanted = ProducerIdsWanted,
        /// The response to [`Order::Report`].
        Report { token: u64, shard: ShardStanding, partitions: Vec<PartitionStanding> } = Report,
        /// The shard is fenced and accepts no more writes.
        Fenced(reason: FenceReason) = Fenced,
        /// These partitions accept no records, because recovery found them damaged or a write to their files failed.
        Suspect(partitions: Vec<PartitionId>) = ReplicasFailed,
        /// An operator has accepted this partition's data loss, so it accepts records again.
        Sound(partition: PartitionId) = ReplicaRepaired,
    }
}
