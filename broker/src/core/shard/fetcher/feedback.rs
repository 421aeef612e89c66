//! What a follower owes the leader for the pushes on one connection, besides its synced offsets.

use crate::canary::Mutant;
use crate::core::wire::replication::FollowerAck;
use crate::protocol::native::Ack;
use crate::protocol::native::push::PushedPart;

/// Less credit than this waits for another request to travel with.
const URGENT_CREDIT_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct Feedback {
    credit: usize,
    /// They name no epoch, so they must be sent before any later fetch.
    reports: Vec<Ack>,
}

impl Feedback {
    #[inline]
    pub(super) fn on_applied(&mut self, part: &PushedPart) {
        if !Mutant::CreditIsKept.is_on() {
            self.credit += part.credit();
        }
    }

    #[cold]
    pub(super) fn on_dropped(&mut self, part: &PushedPart) {
        self.on_applied(part);
        let ack = FollowerAck::Dropped(part.header.registration).encode(part.fetched.partition);
        if self.reports.last() != Some(&ack) {
            self.report(ack);
        }
    }

    pub(super) fn report(&mut self, ack: Ack) {
        self.reports.push(ack);
    }

    /// The reports of one request.
    #[inline]
    pub(super) fn take_reports(&mut self, most: usize) -> Option<Vec<Ack>> {
        let count = self.reports.len().min(most);
        (count > 0).then(|| self.reports.drain(..count).collect())
    }

    #[inline]
    pub(super) fn is_credit_urgent(&self) -> bool {
        self.credit >= URGENT_CREDIT_BYTES
    }

    #[inline]
    pub(super) fn take_credit(&mut self) -> Option<Ack> {
        (self.credit > 0).then(|| FollowerAck::Credit(std::mem::take(&mut self.credit)).encode_for_link())
    }
}
