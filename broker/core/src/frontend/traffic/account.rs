//! What one connection has used, and how long it has to wait for that.

use std::sync::Arc;

use super::Client;
use crate::limits::quota::{Bucket, Buckets, Resource};
use crate::security::Caller;
use crate::stats::MetricCell;
use crate::stats::meter::{Count, Meter};

/// Shorter waits are left to add up.
const MIN_WAIT_NS: u64 = 1_000_000;
/// As in Kafka, so that a tiny quota on request time does not lock out the request that would lift it.
const MAX_REQUEST_WAIT_NS: u64 = 1_000_000_000;

#[derive(Debug)]
pub(crate) struct Account {
    pub(super) client: Arc<Client>,
    /// Outlives the account if the connection changes its client id, or quotas change.
    pub(super) connection: Arc<Meter>,
    pub(super) caller: Arc<Caller>,
    pub(super) security_version: u64,
    pub(super) buckets: Option<Buckets>,
    /// The end of a wait that the connection has not begun yet; otherwise 0.
    pub(super) wait_until: MetricCell,
    /// By [`Resource`]: the end of the wait for its latest charge, or 0 before it has entered.
    pub(super) paid_at: [MetricCell; 3],
}

impl Account {
    #[inline]
    fn count<const N: usize>(&self, now: u64, amounts: [(Count, u64); N]) {
        self.client.meter.add(now, amounts);
        self.connection.add(now, amounts);
    }

    pub(crate) fn on_request(&self, now: u64, bytes: usize) {
        self.count(now, [(Count::Requests, 1), (Count::BytesIn, bytes as u64)]);
    }

    pub(crate) fn on_response(&self, now: u64, bytes: usize, has_error: bool) {
        self.count(
            now,
            [(Count::BytesOut, bytes as u64), (Count::Errors, has_error.into())],
        );
    }

    pub(crate) fn has_quota(&self) -> bool {
        self.buckets.is_some()
    }

    pub(crate) fn bucket(&self, resource: Resource) -> Option<&Bucket> {
        self.buckets.as_ref()?[resource as usize].as_deref()
    }

    pub(crate) fn charge(&self, now: u64, resource: Resource, amount: u64) {
        let Some(bucket) = self.bucket(resource) else {
            return;
        };
        let wait = capped(resource, bucket.charge(now, amount).saturating_sub(now));
        let until = now.saturating_add(wait);
        self.paid_at[resource as usize].set(until.max(1));
        if wait >= MIN_WAIT_NS {
            self.wait_until.set(self.wait_until.get().max(until));
        }
    }

    /// Before the connection's first use of `resource`: the time at which earlier connections will have paid for theirs.
    /// Otherwise each new connection would get one request for free.
    pub(crate) fn enter(&self, now: u64, resource: Resource) -> Option<u64> {
        let paid_at = &self.paid_at[resource as usize];
        if paid_at.get() > 0 {
            return None;
        }
        paid_at.set(1);
        let wait = self.debt(now, resource)?;
        self.count(now, [(Count::Throttled, 1)]);
        Some(now + wait)
    }

    fn debt(&self, now: u64, resource: Resource) -> Option<u64> {
        let of = |it: Resource| {
            let own = self.paid_at[it as usize].get().saturating_sub(now);
            Some(capped(it, self.bucket(it)?.debt(now).max(own)))
        };
        of(resource)
            .max(of(Resource::RequestTime))
            .filter(|debt| *debt >= MIN_WAIT_NS)
    }

    /// The time until which the connection has to be muted for its latest charges.
    pub(crate) fn take_wait(&self, now: u64) -> Option<u64> {
        let until = Some(self.wait_until.get()).filter(|until| *until > now)?;
        self.wait_until.set(0);
        self.count(now, [(Count::Throttled, 1)]);
        Some(until)
    }

    /// The throttle time for the response to a request that used `resource`.
    pub(crate) fn throttle_ms(&self, now: u64, resource: Resource) -> Option<i32> {
        let debt = self.debt(now, resource)?;
        Some(i32::try_from(debt / 1_000_000).unwrap_or(i32::MAX))
    }
}

fn capped(resource: Resource, wait: u64) -> u64 {
    if resource == Resource::RequestTime { wait.min(MAX_REQUEST_WAIT_NS) } else { wait }
}
