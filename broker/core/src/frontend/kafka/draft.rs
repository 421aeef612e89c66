//! What Produce and Fetch share: a response that is laid out when its request arrives, and filled in later.

use std::collections::BTreeSet;

use ringfence_protocol::kafka::records::{CurrentLeader, Endpoint};

use super::fetch::FetchDraft;
use super::handler::{Handler, or_minus_1};
use super::produce::ProduceDraft;
use crate::frontend::operation::OperationResult;
use crate::{PartitionId, WireError};

/// The topics of a response, with an entry for each partition of the request. An entry has the internal code of its
/// refusal as its error, or 0 if the partition is an item of the operation.
#[derive(Debug)]
pub(super) enum Draft {
    Produce(ProduceDraft),
    Fetch(FetchDraft),
}

/// Matches an operation's results to the entries of a draft.
pub(super) struct Outcomes<T> {
    results: Vec<T>,
    matched: usize,
    /// The error of the items without a result.
    refusal: WireError,
}

impl<T> Outcomes<T> {
    pub(super) fn of(results: Vec<T>) -> Outcomes<T> {
        Outcomes {
            results,
            matched: 0,
            refusal: WireError::UnknownServerError,
        }
    }

    /// For an operation that failed as a whole.
    pub(super) fn refused(result: &OperationResult) -> Outcomes<T> {
        let mut outcomes = Outcomes::of(Vec::new());
        if let OperationResult::Refused(refusal) = result
            && let Some(error) = refusal.error
        {
            outcomes.refusal = error.in_kafka();
        }
        outcomes
    }

    /// The outcome of the next entry, which has the error `code`.
    #[inline]
    pub(super) fn next(&mut self, code: i16) -> Result<&mut T, WireError> {
        match code {
            0 => {
                self.matched += 1;
                self.results.get_mut(self.matched - 1).ok_or(self.refusal)
            }
            code => Err(WireError::from_code(code).unwrap_or(WireError::UnknownServerError)),
        }
    }
}

pub(super) fn error_code(knows_storage_error: bool, error: WireError) -> i16 {
    match error.in_kafka() {
        WireError::StorageError if !knows_storage_error => WireError::NotLeaderOrFollower.code(),
        error => error.code(),
    }
}

/// The new leaders that a response names, which saves clients a Metadata request (KIP-951).
#[derive(Default)]
pub(super) struct Leaders(BTreeSet<i32>);

impl Leaders {
    /// Returns the current leader if `error` means that the client's view of it is stale.
    pub(super) fn note(
        &mut self,
        handler: &Handler<'_>,
        at: PartitionId,
        error: WireError,
    ) -> Option<CurrentLeader> {
        let may_be_own = match error {
            WireError::FencedLeaderEpoch => true,
            // A leader that may have been deposed is still the leader in its own metadata.
            WireError::NotLeaderOrFollower => false,
            _ => return None,
        };
        let record = handler.metadata.partition(at)?;
        let node = match record.leader {
            None => -1,
            Some(leader) if leader == handler.metadata.node().node && !may_be_own => return None,
            leader => handler.view().leader(leader, at)?,
        };
        self.0.insert(node);
        Some(CurrentLeader {
            node,
            epoch: or_minus_1(Some(record.leader_epoch)),
        })
    }

    pub(super) fn endpoints(&self, handler: &Handler<'_>) -> Option<Vec<Endpoint>> {
        if self.0.is_empty() {
            return None;
        }
        let brokers = handler.view().brokers().into_iter();
        let named = brokers.filter(|broker| self.0.contains(&broker.node));
        let endpoints: Vec<Endpoint> = named
            .map(|broker| Endpoint {
                node: broker.node,
                host: broker.host,
                port: broker.port,
                rack: broker.rack,
            })
            .collect();
        (!endpoints.is_empty()).then_some(endpoints)
    }
}
