//! Transaction: what coordinators and partition leaders ask of each other, in Kafka's encoding in the frame's tail.
#![allow(unreachable_pub, reason = "the macro also defines public messages")]

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::TopicId;

use super::Api;
use super::envelope::wrap_as;
use crate::kafka::wire::{Field, Nullable, Reader, Shape, Writer, messages};

messages! {
    /// Has one of the three kinds.
    struct PeerRequest {
        /// The partition whose leader serves the request.
        topic: TopicId [0..],
        index: i32 [0..],
        admission: Nullable<AdmissionRequest> [0..],
        marker: Nullable<MarkerRequest> [0..],
        inquiry: Nullable<InquiryRequest> [0..],
    }

    /// A leader asks the coordinator whether a producer may write to a partition.
    struct AdmissionRequest {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        topic: TopicId [0..],
        index: i32 [0..],
        /// The partition joins the transaction if it is not part of it yet (KIP-890).
        adds: bool [0..],
        /// The response waits until the coordinator has stored that.
        awaits_registration: bool [0..],
        /// It also waits until the markers of the producer's earlier transactions are committed.
        awaits_markers: bool [0..],
    }

    /// A leader asks the coordinator about a transaction that is open in its log.
    struct InquiryRequest {
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        topic: TopicId [0..],
        index: i32 [0..],
        /// An operator wants it aborted.
        aborts: bool [0..],
    }

    /// The coordinator has a leader end a transaction.
    struct MarkerRequest {
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        is_commit: bool [0..],
        /// The producer epoch of the transaction's batches.
        batch_epoch: i16 [0..],
        /// No other transaction has that epoch.
        is_epoch_unique: bool [0..],
        /// The epoch in which the partition must be led; -1 for an operator's abort.
        leader_epoch: i32 [0..],
        /// When the transaction was decided.
        stamp: Stamp [0..],
    }

    struct PeerResponse {
        error: i16 [0..],
        /// When the producer was admitted.
        stamp: Nullable<Stamp> [0..],
        /// What the leader that inquired has to write.
        marker: Nullable<MarkerRequest> [0..],
    }

    /// Orders the admissions and decisions of a transactional id.
    #[derive(Copy, PartialEq, Eq, PartialOrd, Ord)]
    struct Stamp {
        coordinator_epoch: i32 [0..],
        count: i64 [0..],
    }
}

pub fn encode(api: Api, flags: u16, correlation: u64, message: &impl Field) -> Vec<BufSlice> {
    let mut out = Writer::new(Shape::PLAIN);
    message.put(&mut out);
    wrap_as(
        api,
        flags,
        correlation,
        vec![BufSlice::copy_of(&out.into_bytes())],
    )
}

pub fn decode<T: Field>(tail: &[u8]) -> Option<T> {
    T::take(&mut Reader::of_bytes(tail, Shape::PLAIN)).ok()
}
