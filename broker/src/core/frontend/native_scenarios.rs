//! Applies fault scenarios to native produce and fetch requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfence_engine::io::ConnId;

use super::operation::{NativeCall, Operation};
use crate::core::call::Seq;
use crate::core::scenario::{Armed, ArmedScenarios};
use crate::protocol::error::WireError;
use crate::protocol::kafka::Api;
use crate::protocol::native::scenario::Kind;
use crate::protocol::native::{Acks, Refusal};

pub(super) enum Interception {
    Close,
    Refuse(Refusal),
}

/// The requests in progress that a scenario has hit.
#[derive(Debug, Default)]
pub(super) struct NativeScenarios(BTreeMap<(ConnId, Seq), Arc<Armed>>);

impl NativeScenarios {
    #[cold]
    pub(super) fn intercept(
        &mut self,
        scenarios: &ArmedScenarios,
        call: NativeCall,
        operation: &Operation,
    ) -> Option<Interception> {
        let (api, partitions, has_response): (_, Vec<_>, _) = match operation {
            Operation::Produce(request) => (
                Api::Produce,
                request.batches.iter().map(|(_, it)| it.partition).collect(),
                request.acks != Acks::None,
            ),
            Operation::Fetch(request) => (
                Api::Fetch,
                request.partitions.iter().map(|it| it.partition).collect(),
                true,
            ),
            _ => return None,
        };
        let armed = scenarios.hit(api, &partitions)?;
        match armed.kind() {
            Kind::FailRequests if has_response => {
                let error = WireError::from_code(armed.error()).unwrap_or(WireError::UnknownServerError);
                Some(Interception::Refuse(Refusal::because(
                    error,
                    "injected by the scenario fail-requests",
                )))
            }
            Kind::FailRequests | Kind::Disconnect => Some(Interception::Close),
            _ => {
                self.0
                    .extend(has_response.then_some(((call.conn, call.seq), armed)));
                None
            }
        }
    }

    #[inline]
    pub(super) fn loses_response(&mut self, call: NativeCall, has_error: bool) -> bool {
        !self.0.is_empty()
            && self
                .0
                .remove(&(call.conn, call.seq))
                .is_some_and(|armed| armed.on_response(has_error))
    }
}
