//! What the transaction coordinator and a partition's leader take and return.

use ringfence_engine::formats::batch::marker::Marker;
use ringfence_protocol::kafka::transactions::{DescribedTransaction, ListedTransaction};
use ringfence_protocol::native::transaction::{
    AdmissionRequest, InquiryRequest, MarkerRequest, PeerRequest, PeerResponse, Stamp,
};

use crate::coordinator::Producer;
use crate::{GroupError, PartitionId};

/// How a client's request names its transaction.
#[derive(Debug)]
pub(crate) struct TransactionRef {
    pub(crate) id: String,
    /// The request adds its partitions to the transaction (KIP-890). Otherwise the client must have done that.
    pub(crate) adds: bool,
}

/// A partition by the name of its topic, as the log stores it.
pub(crate) type NamedPartition = (String, i32);

#[derive(Debug)]
pub struct TransactionCall {
    /// The partition whose leader serves it: one of the transactions topic, unless the request is a marker.
    pub(crate) partition: PartitionId,
    pub(crate) request: TransactionRequest,
}

#[derive(Debug)]
pub(crate) enum TransactionRequest {
    Init {
        id: String,
        timeout_ms: i32,
        /// A producer that recovers from an error names itself, so that it cannot fence its successor.
        current: Option<Producer>,
    },
    Add {
        id: String,
        producer: Producer,
        partitions: Vec<NamedPartition>,
    },
    Admit(AdmissionRequest),
    Inquire(InquiryRequest),
    End {
        id: String,
        producer: Producer,
        is_commit: bool,
        /// Each transaction has its own epoch (KIP-890).
        bumps_epoch: bool,
    },
    Describe(String),
    List,
    Marker(MarkerRequest),
}

impl TransactionRequest {
    /// Empty if it names none.
    pub(crate) fn transactional_id(&self) -> &str {
        match self {
            TransactionRequest::Init { id, .. }
            | TransactionRequest::Add { id, .. }
            | TransactionRequest::End { id, .. }
            | TransactionRequest::Describe(id) => id,
            TransactionRequest::Admit(admission) => &admission.transactional_id,
            TransactionRequest::Inquire(_) | TransactionRequest::List | TransactionRequest::Marker(_) => "",
        }
    }
}

#[derive(Debug)]
pub enum TransactionResponse {
    Done,
    Producer(Producer),
    Admitted(Stamp),
    /// The leader has to end the transaction that it inquired about.
    Resolved(MarkerRequest),
    Described(DescribedTransaction),
    /// Each with the milliseconds since its last transaction began.
    Listed(Vec<(ListedTransaction, i64)>),
}

pub(crate) type TransactionResult = Result<TransactionResponse, GroupError>;

impl TransactionCall {
    /// `None` for a request that brokers do not send each other.
    pub(crate) fn into_wire(self) -> Option<PeerRequest> {
        let mut wire = PeerRequest {
            topic: self.partition.topic,
            index: self.partition.index.cast_signed(),
            ..PeerRequest::default()
        };
        match self.request {
            TransactionRequest::Admit(admission) => wire.admission.0 = Some(admission),
            TransactionRequest::Marker(marker) => wire.marker.0 = Some(marker),
            TransactionRequest::Inquire(inquiry) => wire.inquiry.0 = Some(inquiry),
            _ => return None,
        }
        Some(wire)
    }

    pub(crate) fn from_wire(wire: PeerRequest) -> Option<TransactionCall> {
        let admission = wire.admission.0.map(TransactionRequest::Admit);
        let inquiry = wire.inquiry.0.map(TransactionRequest::Inquire);
        Some(TransactionCall {
            partition: PartitionId {
                topic: wire.topic,
                index: wire.index.cast_unsigned(),
            },
            request: admission
                .or(inquiry)
                .or(wire.marker.0.map(TransactionRequest::Marker))?,
        })
    }
}

pub(crate) fn marker_of(request: &MarkerRequest) -> Marker {
    let mut marker = Marker::default();
    marker.producer_id = request.producer_id;
    marker.producer_epoch = request.producer_epoch;
    marker.is_commit = request.is_commit;
    marker.coordinator_epoch = request.stamp.coordinator_epoch;
    marker
}

pub(crate) fn peer_response(result: &TransactionResult) -> PeerResponse {
    let mut response = PeerResponse::default();
    match result {
        Ok(TransactionResponse::Admitted(stamp)) => response.stamp.0 = Some(*stamp),
        Ok(TransactionResponse::Resolved(marker)) => response.marker.0 = Some(marker.clone()),
        Ok(_) => {}
        Err(error) => response.error = error.code,
    }
    response
}

pub(crate) fn peer_result(response: PeerResponse) -> TransactionResult {
    match (response.error, response.stamp.0, response.marker.0) {
        (0, Some(stamp), _) => Ok(TransactionResponse::Admitted(stamp)),
        (0, _, Some(marker)) => Ok(TransactionResponse::Resolved(marker)),
        (0, ..) => Ok(TransactionResponse::Done),
        (code, ..) => Err(GroupError::from_code(code).unwrap_or(super::UNAVAILABLE)),
    }
}
