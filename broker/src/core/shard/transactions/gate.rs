//! Holds a producer's writes until it is admitted, and their acknowledgements until it is registered.

use ringfence_engine::transactions::Participant;
use ringfence_engine::types::Now;
use ringfence_engine::validation::Validated;

use super::Purpose;
use crate::core::coordinator::Ticket;
use crate::core::event::Outbox;
use crate::core::group::GroupCall;
use crate::core::shard::Shard;
use crate::core::shard::produce::PartRef;
use crate::core::transaction::{Admissions, Applicant, Participation, TransactionRequest, Verdict};
use crate::protocol::group_error::GroupError;
use crate::protocol::native::transaction::AdmissionRequest;

const INSIDE_TRANSACTION: GroupError = GroupError::INVALID_TXN_STATE
    .because("the batch is not transactional, but its producer has an open transaction; end that first");

/// A write that waits for its producer's admission.
#[derive(Debug)]
pub(in crate::core::shard) enum GatedWrite {
    /// With the token of its append.
    Batch(u64, Box<Validated>),
    Offsets(Ticket, Box<GroupCall>),
}

/// A write whose acknowledgement waits for its registration.
#[derive(Debug)]
pub(in crate::core::shard) enum HeldWrite {
    Batch(PartRef),
    Offsets(Ticket),
}

/// A client must not take the transaction coordinator's trouble for a move of its group.
fn for_group(error: GroupError) -> GroupError {
    if error.is_transient() {
        GroupError::LOAD_IN_PROGRESS
    } else {
        error
    }
}

/// Checks a batch that is not transactional against its producer's transactions. It would survive their abort.
#[inline]
pub(in crate::core::shard) fn check_outside_transaction(
    admissions: &Admissions<GatedWrite>,
    key: Participation,
    producer_epoch: i16,
    known: Option<&Participant>,
) -> Result<(), GroupError> {
    if let Some(known) = known {
        GroupError::INVALID_PRODUCER_EPOCH.unless(producer_epoch >= known.epoch)?;
        INSIDE_TRANSACTION.unless(known.open_since.is_none())?;
    }
    // The transaction's first batch may still wait in the store.
    INSIDE_TRANSACTION.unless(!admissions.is_open(key))
}

impl Shard {
    pub(in crate::core::shard) fn seek_admission(
        &mut self,
        now: Now,
        key: Participation,
        applicant: Applicant<GatedWrite>,
        out: &mut Outbox,
    ) {
        let verdicts = self.admissions.submit(key, applicant);
        self.apply_verdicts(now, key, verdicts, out);
    }

    pub(super) fn apply_verdicts(
        &mut self,
        now: Now,
        key: Participation,
        verdicts: Vec<Verdict<GatedWrite>>,
        out: &mut Outbox,
    ) {
        for verdict in verdicts {
            match verdict {
                Verdict::Proceed(write, registration) => {
                    if let Some(request) = registration {
                        self.await_registration(now, key, &write, request, out);
                    }
                    self.finish_write(now, key, write, Ok(()), out);
                }
                Verdict::Refuse(write, error) => self.finish_write(now, key, write, Err(error), out),
                Verdict::Ask(request) => self.call_coordinator(
                    now,
                    Purpose::Admission(key),
                    TransactionRequest::Admit(request),
                    out,
                ),
                Verdict::Inquire => self.inquire_if_open(now, key, out),
            }
        }
    }

    fn finish_write(
        &mut self,
        now: Now,
        key: Participation,
        write: GatedWrite,
        result: Result<(), GroupError>,
        out: &mut Outbox,
    ) {
        match (write, result) {
            (GatedWrite::Batch(token, batch), _) => {
                self.with_produces(now, out, |produces, cx, partitions| {
                    produces.on_admission(cx, partitions, (token, key.partition), result.map(|()| &*batch));
                });
            }
            (GatedWrite::Offsets(ticket, _), Err(error)) => {
                self.respond_group(now, ticket, Err(for_group(error)), out);
            }
            (GatedWrite::Offsets(ticket, call), Ok(())) => {
                self.publish_roles();
                match self.undisputed_leader(now, key.partition, Some(key.leader_epoch)) {
                    Some(_) => self.groups.handle(now, &self.metadata, ticket, *call),
                    None => self.groups.refuse(ticket),
                }
            }
        }
    }

    fn await_registration(
        &mut self,
        now: Now,
        key: Participation,
        write: &GatedWrite,
        request: AdmissionRequest,
        out: &mut Outbox,
    ) {
        let held = match *write {
            GatedWrite::Batch(token, _) => self
                .produces
                .await_registration(&self.store_calls, token)
                .map(HeldWrite::Batch),
            GatedWrite::Offsets(ticket, _) => {
                self.held_commits.hold(ticket);
                Some(HeldWrite::Offsets(ticket))
            }
        };
        if let Some(held) = held {
            let purpose = Purpose::Registration(key, request.producer_epoch, held);
            self.call_coordinator(now, purpose, TransactionRequest::Admit(request), out);
        }
    }

    pub(super) fn release_write(
        &mut self,
        now: Now,
        write: &HeldWrite,
        is_registered: bool,
        out: &mut Outbox,
    ) {
        match *write {
            HeldWrite::Batch(part) => {
                self.with_produces(now, out, |produces, _, _| {
                    produces.on_registration(part, is_registered)
                });
            }
            HeldWrite::Offsets(ticket) => {
                if let Some(result) = self.held_commits.on_registration(ticket, is_registered) {
                    self.respond_group(now, ticket, result, out);
                }
            }
        }
    }
}
