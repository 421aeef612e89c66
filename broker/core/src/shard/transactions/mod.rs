//! A shard's part in transactions: the coordinator, the gates of its partitions, and the calls between them.
//!
//! [`ShardTransactions`] only reads the rest of the shard, and returns [`Action`]s. The shard carries out each with all
//! its consequences before the next, so that no marker can overtake an admitted batch.

mod calls;
mod gate;
mod inquiries;
mod markers;

use ringfence_engine::formats::batch::marker::Marker;
use ringfence_engine::store::Store;

use super::partition::Partition;
use super::partitions::Partitions;
use super::produce::PartRef;
use super::session::Authority;
use crate::coordinator::{LogOperation, Term, Ticket};
use crate::group::{GroupCoordinator, GroupResponse, GroupResult};
use crate::mailbox::step::Outbox;
use crate::metadata_cache::MetadataCache;
use crate::shard::peers::Peers;
use crate::transaction::{
    Admissions, HeldResponses, Inquiries, OpenTransaction, Participation, ProducerLog, StuckOffsets,
    TransactionCall, TransactionCoordinator, TransactionRequest, TransactionResult, Verdict,
};
use crate::util::table::Table;
use crate::{GroupError, LeaderEpoch, Now, PartitionId, ShardId};
use calls::{Outgoing, Purpose};
pub(super) use gate::{GatedWrite, HeldWrite, for_group};
pub(super) use inquiries::open_in;

/// What the shard has to do.
#[derive(Debug)]
pub(super) enum Action {
    Respond(Ticket, TransactionResult),
    RespondToCommit(Ticket, GroupResult),
    /// A call to a partition on this broker. [`ShardTransactions::on_result`] takes the result with this token.
    Call(u64, TransactionCall),
    /// Likewise, for a producer id that names this partition.
    RequestProducerId(u64, PartitionId),
    Log(Term, LogOperation),
    /// A gate's decisions, in order.
    Verdicts(Participation, Vec<Verdict<GatedWrite>>),
    /// Ends the wait of a batch's acknowledgement.
    Release {
        part: PartRef,
        is_registered: bool,
    },
    /// With `is_final`, consumers need not wait until the marker is replicated.
    WriteMarker {
        ticket: Ticket,
        key: Participation,
        marker: Marker,
        is_final: bool,
    },
}

/// What transactions see of their shard.
pub(super) struct Context<'a> {
    pub(super) now: Now,
    pub(super) shard: ShardId,
    pub(super) is_stopping: bool,
    pub(super) authority: Authority<'a>,
    pub(super) metadata: &'a MetadataCache,
    pub(super) partitions: &'a Partitions,
    pub(super) store: &'a Store,
    pub(super) groups: &'a GroupCoordinator,
    pub(super) peers: &'a mut Peers,
    pub(super) out: &'a mut Outbox,
}

impl Context<'_> {
    fn undisputed_epoch(&self, at: PartitionId, expected: Option<LeaderEpoch>) -> Option<LeaderEpoch> {
        Some(
            self.authority
                .undisputed_leader(self.partitions, at, expected)?
                .epoch(),
        )
    }

    fn producer_log(&self, key: Participation) -> ProducerLog {
        let (partition, producer_id) = (key.partition, key.producer_id);
        let known = self.store.participant(partition, producer_id);
        let leader = self.partitions.get(&partition).and_then(Partition::leader);
        let open = known.and_then(|known| {
            Some(OpenTransaction {
                epoch: known.open_epoch,
                is_replicated: known.open_since? < leader?.high_watermark(),
            })
        });
        ProducerLog {
            producer_epoch: known.map_or(-1, |it| it.epoch),
            coordinator_epoch: known.map_or(-1, |it| it.coordinator_epoch),
            open,
            is_changing: !self.store.is_participant_current(partition, producer_id)
                || self.groups.is_writing_for(partition, producer_id),
        }
    }
}

#[derive(Debug)]
pub(super) struct ShardTransactions {
    coordinator: TransactionCoordinator,
    admissions: Admissions<GatedWrite>,
    held_commits: HeldResponses<Ticket, GroupResponse>,
    inquiries: Inquiries,
    stuck_offsets: StuckOffsets,
    calls: Table<Outgoing>,
}

impl ShardTransactions {
    pub(super) fn direct_clock(&mut self, now: Now, offset_ms: i64) {
        self.coordinator.direct_clock(now, offset_ms);
    }

    pub(super) fn new(coordinator: TransactionCoordinator) -> ShardTransactions {
        ShardTransactions {
            coordinator,
            admissions: Admissions::new(),
            held_commits: HeldResponses::new(),
            inquiries: Inquiries::default(),
            stuck_offsets: StuckOffsets::default(),
            calls: Table::default(),
        }
    }

    pub(super) fn coordinator(&self) -> &TransactionCoordinator {
        &self.coordinator
    }

    pub(super) fn coordinator_mut(&mut self) -> &mut TransactionCoordinator {
        &mut self.coordinator
    }

    /// Takes a request for the coordinator or for a partition's leader. Its ticket gets exactly one response.
    pub(super) fn on_call(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        call: TransactionCall,
    ) -> Option<Action> {
        let refuse = |error: GroupError| Some(Action::Respond(ticket, Err(error)));
        if let TransactionRequest::Marker(request) = &call.request {
            return self
                .on_marker_request(cx, ticket, call.partition, request)
                .unwrap_or_else(refuse);
        }
        if cx.undisputed_epoch(call.partition, None).is_none() {
            return refuse(GroupError::NOT_COORDINATOR);
        }
        self.coordinator.handle(cx.now, cx.metadata, ticket, call);
        None
    }
}
