//! What a follower owes the leader for the pushes on one connection, besides its synced offsets.

use ringfence_protocol::native::push::PushedPart;
use ringfence_protocol::native::replication::{Ack, PartitionAck};

use crate::Canary;

/// Less credit than this waits for another request to travel with.
const URGENT_CREDIT_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct Feedback {
    credit: usize,
    /// `None` if nothing is to be sent. The first request of a connection announces its window.
    catch_up_credit: Option<usize>,
    /// The bytes of records in discarded parts, for the metrics.
    dropped_bytes: usize,
    /// They name no epoch, so they must be sent before any later fetch.
    reports: Vec<Ack>,
}

impl Feedback {
    #[inline]
    pub(super) fn on_applied(&mut self, part: &PushedPart) {
        if part.header.is_catch_up {
            self.return_catch_up_credit(part.credit());
        } else if !Canary::CreditIsKept.is_on() {
            self.credit += part.credit();
        }
    }

    pub(super) fn return_catch_up_credit(&mut self, bytes: usize) {
        *self.catch_up_credit.get_or_insert(0) += bytes;
    }

    #[inline]
    pub(super) fn take_catch_up_credit(&mut self) -> Option<usize> {
        self.catch_up_credit.take()
    }

    #[inline]
    pub(super) fn take_dropped_bytes(&mut self) -> usize {
        std::mem::take(&mut self.dropped_bytes)
    }

    #[cold]
    pub(super) fn on_dropped(&mut self, part: &PushedPart) {
        self.on_applied(part);
        self.dropped_bytes += part.record_bytes();
        let ack = Ack::Partition(
            part.fetched.partition,
            PartitionAck::Dropped(part.header.registration),
        );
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
        (self.credit > 0).then(|| Ack::Credit(std::mem::take(&mut self.credit) as u64))
    }
}
