//! Memory for ListGroups and ListTransactions, which are a few bytes long and copy every id.

use super::plan::Plan;
use crate::core::budget::Budgets;
use crate::protocol::group_error::GroupError;
use crate::protocol::kafka::Api;
use crate::protocol::kafka::groups::ListGroupsResponse;
use crate::protocol::kafka::transactions::ListTransactionsResponse;

#[derive(Debug)]
pub(super) struct Listings {
    budgets: Budgets,
    max_shard_bytes: usize,
}

impl Listings {
    pub(super) fn new(budgets: Budgets, max_shard_bytes: usize) -> Listings {
        Listings {
            budgets,
            max_shard_bytes,
        }
    }

    /// Returns the bytes to reserve for a request's response, or a retriable refusal if it is a large listing and the
    /// shard's requests and unsent responses already hold much memory.
    pub(super) fn admit(&self, api: Api, free_bytes: usize) -> Result<usize, Box<Plan>> {
        let budget = match api {
            Api::ListGroups => &self.budgets.groups,
            Api::ListTransactions => &self.budgets.transactions,
            _ => return Ok(0),
        };
        let held = self.max_shard_bytes.saturating_sub(free_bytes);
        let is_small = budget.could_hold(8 * budget.used());
        if is_small || (budget.could_hold(held) && held < free_bytes) {
            return Ok(budget.used().min(self.max_shard_bytes / 4));
        }
        let error = GroupError::LOAD_IN_PROGRESS.code;
        Err(Box::new(match api {
            Api::ListGroups => Plan::respond(ListGroupsResponse {
                error,
                ..Default::default()
            }),
            _ => Plan::respond(ListTransactionsResponse {
                error,
                ..Default::default()
            }),
        }))
    }
}
