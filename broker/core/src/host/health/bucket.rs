//! What one shard's tier and its transfers have seen of the bucket.

use std::sync::{Mutex, MutexGuard, PoisonError};

use ringfence_protocol::health::Impact;

use crate::MonoTime;

/// A failed request that is not repeated says nothing about the bucket after this long.
const ERROR_LIFETIME_NS: u64 = 60_000_000_000;
const OVERDUE: &str = "the bucket is slow to respond; check it with `ringfence doctor --config FILE`";

#[derive(Debug, Default)]
struct State {
    tier_problem: Option<(Impact, String)>,
    /// With its time.
    last_error: Option<(MonoTime, String)>,
    has_succeeded_since: bool,
    overdue_requests: usize,
}

#[derive(Debug, Default)]
pub struct BucketHealth(Mutex<State>);

impl BucketHealth {
    pub(crate) fn set_tier_problem(&self, problem: Option<(Impact, String)>) {
        self.state().tier_problem = problem;
    }

    /// Call it at most once for a request.
    pub fn on_overdue(&self) {
        self.state().overdue_requests += 1;
    }

    pub fn on_response(&self, now: MonoTime, was_overdue: bool, error: Option<String>) {
        let mut state = self.state();
        state.overdue_requests -= usize::from(was_overdue);
        state.has_succeeded_since = error.is_none();
        if let Some(error) = error {
            state.last_error = Some((now, error));
        }
    }

    pub fn problem(&self, now: MonoTime) -> Option<(Impact, String)> {
        let state = self.state();
        let error = state
            .last_error
            .as_ref()
            .filter(|(at, _)| now.since(*at) < ERROR_LIFETIME_NS);
        match (&state.tier_problem, error) {
            (Some(problem), _) => Some(problem.clone()),
            (None, Some((_, error))) if !state.has_succeeded_since => Some((Impact::Warning, error.clone())),
            (None, _) => (state.overdue_requests > 0).then(|| (Impact::Warning, OVERDUE.to_owned())),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_lasts_while_requests_hang_or_fail_or_the_tier_has_one() {
        let health = BucketHealth::default();
        assert_eq!(health.problem(MonoTime::ZERO), None);
        health.on_overdue();
        health.on_response(MonoTime::ZERO, false, None);
        assert_eq!(health.problem(MonoTime::ZERO).unwrap().1, OVERDUE);
        health.on_response(MonoTime::ZERO, true, Some("denied".to_owned()));
        assert_eq!(health.problem(MonoTime::ZERO).unwrap().1, "denied");
        assert_eq!(health.problem(MonoTime(ERROR_LIFETIME_NS)), None);
        health.on_response(MonoTime::ZERO, false, None);
        assert_eq!(health.problem(MonoTime::ZERO), None);
        health.set_tier_problem(Some((Impact::Critical, "uploads fail: denied".to_owned())));
        assert_eq!(health.problem(MonoTime::ZERO).unwrap().1, "uploads fail: denied");
    }
}
