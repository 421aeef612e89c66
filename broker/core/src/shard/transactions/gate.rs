//! Holds a producer's writes until it is admitted, and their acknowledgements until it is registered.

use ringfence_engine::formats::transactions::Participant;
use ringfence_engine::store::validation::Validated;
use ringfence_protocol::native::transaction::AdmissionRequest;

use super::{Action, Context, Purpose, ShardTransactions};
use crate::coordinator::Ticket;
use crate::group::{GroupCall, GroupResult};
use crate::shard::partition::Partition;
use crate::shard::partitions::Partitions;
use crate::shard::produce::PartRef;
use crate::transaction::{Applicant, Participation, TransactionRequest};
use crate::{GroupError, Now};

const INSIDE_TRANSACTION: GroupError = GroupError::INVALID_TXN_STATE
    .because("the batch is not transactional, but its producer has an open transaction; end that first");

/// A write that waits for its producer's admission.
#[derive(Debug)]
pub(in crate::shard) enum GatedWrite {
    /// With the token of its append.
    Batch(u64, Box<Validated>),
    Offsets(Ticket, Box<GroupCall>),
}

/// A write whose acknowledgement waits for its registration.
#[derive(Debug)]
pub(in crate::shard) enum HeldWrite {
    Batch(PartRef),
    Offsets(Ticket),
}

/// A client must not take the transaction coordinator's trouble for a move of its group.
pub(in crate::shard) fn for_group(error: GroupError) -> GroupError {
    if error.is_transient() { GroupError::LOAD_IN_PROGRESS } else { error }
}

impl ShardTransactions {
    /// Checks a batch that is not transactional against its producer's transactions. It would survive their abort.
    #[inline]
    pub(in crate::shard) fn check_outside_transaction(
        &self,
        key: Participation,
        producer_epoch: i16,
        known: Option<&Participant>,
    ) -> Result<(), GroupError> {
        if let Some(known) = known {
            GroupError::INVALID_PRODUCER_EPOCH.unless(producer_epoch >= known.epoch)?;
            INSIDE_TRANSACTION.unless(known.open_since.is_none())?;
        }
        // The transaction's first batch may still wait in the store.
        INSIDE_TRANSACTION.unless(!self.admissions.is_open(key))
    }

    pub(in crate::shard) fn submit(
        &mut self,
        key: Participation,
        applicant: Applicant<GatedWrite>,
    ) -> Action {
        Action::Verdicts(key, self.admissions.submit(key, applicant))
    }

    pub(in crate::shard) fn request_admission(
        &mut self,
        cx: &mut Context<'_>,
        key: Participation,
        request: AdmissionRequest,
    ) -> Option<Action> {
        self.call_coordinator(cx, Purpose::Admission(key), TransactionRequest::Admit(request))
    }

    /// Registers a write that proceeds meanwhile.
    pub(in crate::shard) fn register(
        &mut self,
        cx: &mut Context<'_>,
        key: Participation,
        write: HeldWrite,
        request: AdmissionRequest,
    ) -> Option<Action> {
        if let HeldWrite::Offsets(ticket) = write {
            self.held_commits.hold(ticket);
        }
        let purpose = Purpose::Registration(key, request.producer_epoch, write);
        self.call_coordinator(cx, purpose, TransactionRequest::Admit(request))
    }

    pub(super) fn release(&mut self, write: &HeldWrite, is_registered: bool) -> Option<Action> {
        match *write {
            HeldWrite::Batch(part) => Some(Action::Release { part, is_registered }),
            HeldWrite::Offsets(ticket) => {
                let result = self.held_commits.on_registration(ticket, is_registered)?;
                Some(Action::RespondToCommit(ticket, result))
            }
        }
    }

    /// Returns a response of the group coordinator, unless it has to wait for a registration.
    pub(in crate::shard) fn on_group_response(
        &mut self,
        ticket: Ticket,
        result: GroupResult,
    ) -> Option<GroupResult> {
        self.held_commits.on_response(ticket, result)
    }

    /// Removes the gates that are no longer needed.
    pub(in crate::shard) fn sweep(&mut self, now: Now, partitions: &Partitions) {
        self.admissions.sweep(now, |key| {
            let leader = partitions.get(&key.partition).and_then(Partition::leader);
            leader.is_some_and(|leader| leader.epoch() == key.leader_epoch)
        });
    }
}
