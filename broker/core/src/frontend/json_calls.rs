//! Requests of the JSON APIs that wait for another thread.

use ringfence_protocol::acl::AclOperation;
use ringfence_protocol::native::balance::BalanceRequest;
use ringfence_protocol::native::held::HeldDefaults;
use ringfence_protocol::native::json::JsonRequest;
use ringfence_protocol::native::scenario::ScenarioRequest;
use ringfence_protocol::native::traffic::TrafficRequest;
use ringfence_protocol::native::{Api, Frame, Refusal};

use super::operation::NativeCall;
use crate::mailbox::{JsonCall, JsonResult};
use crate::util::table::Table;
use crate::{BufSlice, WireError};

/// Each takes a connection to another broker.
const MAX_CALLS: usize = 16;

/// `None` if the frame is of another API.
pub(super) fn decode(frame: &Frame<BufSlice>) -> Option<Result<JsonCall, Refusal>> {
    if frame.header.is(Api::Balance) {
        return Some(BalanceRequest::decode(&frame.tail()).map(JsonCall::Balance));
    }
    if frame.header.is(Api::HeldDefaults) {
        return Some(HeldDefaults::decode(&frame.tail()).map(JsonCall::HeldDefaults));
    }
    frame
        .header
        .is(Api::Scenario)
        .then(|| ScenarioRequest::decode(&frame.tail()).map(JsonCall::Scenario))
}

/// The right on the cluster that a request needs.
pub(super) fn right(request: &JsonCall) -> AclOperation {
    match request {
        JsonCall::Balance(BalanceRequest::Status) => AclOperation::Describe,
        JsonCall::Scenario(request) if request.is_read_only() => AclOperation::Describe,
        JsonCall::HeldDefaults(_) => AclOperation::AlterConfigs,
        _ => AclOperation::Alter,
    }
}

#[derive(Debug, Default)]
pub(super) struct JsonCalls(Table<NativeCall>);

impl JsonCalls {
    pub(super) fn begin(&mut self, call: NativeCall) -> Result<u64, Refusal> {
        if self.0.len() < MAX_CALLS {
            Ok(self.0.insert(call))
        } else {
            Err(Refusal::of(WireError::Overloaded))
        }
    }

    pub(super) fn finish(&mut self, key: u64, result: JsonResult) -> Option<(NativeCall, Vec<BufSlice>)> {
        let call = self.0.remove(key)?;
        let frame = match result {
            JsonResult::Traffic(report) => TrafficRequest::encode_result(call.correlation, Ok(report)),
            JsonResult::Balance(result) => BalanceRequest::encode_result(call.correlation, result),
            JsonResult::Scenario(result) => ScenarioRequest::encode_result(call.correlation, result),
            JsonResult::HeldDefaults(result) => HeldDefaults::encode_result(call.correlation, result),
        };
        Some((call, frame))
    }
}
