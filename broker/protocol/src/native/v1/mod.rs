//! Protocol version 1, where version 2 differs. It is spoken only to brokers and programs of 0.7.0.
//!
//! Its layouts have no fields for much of their content, which travels as reserved values instead. The rest of the tree
//! has the types of version 2. The core's `wire::v1` translates the messages whose types this crate does not know.

mod figures;
mod refusals;
mod replication;
mod session;

pub use replication::{AckEntry, FetchAck, downgrade_request, upgrade_request};
pub(super) use replication::{put_push, take_pushed_head, take_shipment};
pub use session::{IsrProposal, PartitionState, ReplicaEnd, SessionRequest, SessionResponse, TopicEntry};

use super::{Api, Records, Response};

/// The API under which the response to `api` travels.
pub(super) fn api_of_response(api: Api) -> Api {
    match api {
        Api::Replicate | Api::ReadReplica | Api::Ping | Api::Push => Api::Fetch,
        Api::Acknowledge => Api::FetchAck,
        other => other,
    }
}

#[inline]
pub(super) fn put_response<B: Records>(response: &mut Response<B>, out: &mut Vec<u8>) {
    match response {
        Response::Replicate(shipment) => {
            return replication::put_shipment(&shipment.spans, &shipment.parts, false, out);
        }
        Response::ReadReplica(shipment) => return replication::put_shipment(&[], &shipment.parts, true, out),
        Response::Ping => return replication::put_shipment::<B>(&[], &[], false, out),
        Response::ClusterInfo(info) => figures::hide_reports(info),
        Response::Refused(refusal) => refusals::downgrade(refusal),
        _ => {}
    }
    response.put(out);
}

#[inline]
pub(super) fn upgrade_response<B>(response: &mut Response<B>) {
    match response {
        Response::ClusterInfo(info) => figures::extract_report(info),
        Response::Refused(refusal) => refusals::upgrade(refusal),
        _ => {}
    }
}
