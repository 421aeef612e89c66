//! Keys and leases in memory, without history.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::{Duration, Instant};

use etcd_client::CompareOp;
use etcd_client::proto::{
    PbCompare, PbKeyValue, PbPutRequest, PbRangeRequest, PbRangeResponse, PbResponseHeader, PbResponseOp,
    PbTargetUnion, PbTxnOpRequest, PbTxnOpResponse, PbTxnRequest, PbTxnResponse,
};

/// As in etcd.
const MIN_TTL: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Keys {
    changes: i64,
    values: BTreeMap<Vec<u8>, PbKeyValue>,
    /// Each with its TTL and its last renewal.
    leases: BTreeMap<i64, (Duration, Instant)>,
    last_lease: i64,
}

impl Keys {
    /// An empty store has revision 1.
    fn revision(&self) -> i64 {
        self.changes + 1
    }

    pub(super) fn header(&self) -> Option<PbResponseHeader> {
        Some(PbResponseHeader {
            revision: self.revision(),
            ..Default::default()
        })
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&PbKeyValue> {
        self.values.get(key)
    }

    /// Ignores the limit, so that no further page is requested at a past revision.
    pub(super) fn range(&self, request: &PbRangeRequest) -> PbRangeResponse {
        let from = self
            .values
            .range::<[u8], _>((Bound::Included(&request.key[..]), Bound::Unbounded));
        let within = from.take_while(|(key, _)| match &request.range_end[..] {
            [] => **key == request.key,
            [0] => true,
            end => key[..] < *end,
        });
        let kvs: Vec<_> = within.map(|(_, value)| value.clone()).collect();
        PbRangeResponse {
            header: self.header(),
            count: kvs.len() as i64,
            kvs,
            more: false,
        }
    }

    fn holds(&self, compare: &PbCompare) -> bool {
        let absent = PbKeyValue::default();
        let found = self.get(&compare.key).unwrap_or(&absent);
        let order = match &compare.target_union {
            Some(PbTargetUnion::Version(wanted)) => found.version.cmp(wanted),
            Some(PbTargetUnion::CreateRevision(wanted)) => found.create_revision.cmp(wanted),
            Some(PbTargetUnion::ModRevision(wanted)) => found.mod_revision.cmp(wanted),
            Some(PbTargetUnion::Value(wanted)) => found.value.cmp(wanted),
            Some(PbTargetUnion::Lease(wanted)) => found.lease.cmp(wanted),
            None => Ordering::Equal,
        };
        match compare.result() {
            CompareOp::Equal => order.is_eq(),
            CompareOp::NotEqual => order.is_ne(),
            CompareOp::Less => order.is_lt(),
            CompareOp::Greater => order.is_gt(),
        }
    }

    pub(super) fn transact(&mut self, request: PbTxnRequest) -> PbTxnResponse {
        let (succeeded, changes) = (
            request.compare.iter().all(|compare| self.holds(compare)),
            self.changes + 1,
        );
        let operations = if succeeded { request.success } else { request.failure };
        let responses = operations
            .into_iter()
            .filter_map(|it| it.request)
            .map(|operation| PbResponseOp {
                response: Some(self.execute(operation, changes)),
            });
        PbTxnResponse {
            responses: responses.collect(),
            header: self.header(),
            succeeded,
        }
    }

    fn execute(&mut self, operation: PbTxnOpRequest, changes: i64) -> PbTxnOpResponse {
        match operation {
            PbTxnOpRequest::RequestRange(range) => PbTxnOpResponse::ResponseRange(self.range(&range)),
            PbTxnOpRequest::RequestTxn(nested) => PbTxnOpResponse::ResponseTxn(self.transact(nested)),
            PbTxnOpRequest::RequestPut(put) => {
                self.changes = changes;
                self.put(put);
                PbTxnOpResponse::ResponsePut(Default::default())
            }
            PbTxnOpRequest::RequestDeleteRange(delete) => {
                if self.values.remove(&delete.key).is_some() {
                    self.changes = changes;
                }
                PbTxnOpResponse::ResponseDeleteRange(Default::default())
            }
        }
    }

    fn put(
        &mut self,
        PbPutRequest {
            key, value, lease, ..
        }: PbPutRequest,
    ) {
        let revision = self.revision();
        let stored = self.values.entry(key.clone()).or_insert(PbKeyValue {
            key,
            create_revision: revision,
            ..Default::default()
        });
        (stored.value, stored.lease, stored.mod_revision, stored.version) =
            (value, lease, revision, stored.version + 1);
    }

    pub(super) fn grant(&mut self, seconds: i64, now: Instant) -> i64 {
        self.last_lease += 1;
        self.leases.insert(
            self.last_lease,
            (MIN_TTL.max(Duration::from_secs(seconds.unsigned_abs())), now),
        );
        self.last_lease
    }

    /// Returns the lease's TTL in seconds; 0 if it has expired.
    pub(super) fn renew(&mut self, lease: i64, now: Instant) -> i64 {
        self.leases.get_mut(&lease).map_or(0, |(ttl, renewed_at)| {
            *renewed_at = now;
            ttl.as_secs().cast_signed()
        })
    }

    pub(super) fn revoke(&mut self, lease: i64, now: Instant) {
        self.leases.remove(&lease);
        self.expire(now);
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.leases
            .retain(|_, (ttl, renewed_at)| now.duration_since(*renewed_at) < *ttl);
        let before = self.values.len();
        self.values
            .retain(|_, value| value.lease == 0 || self.leases.contains_key(&value.lease));
        self.changes += i64::from(self.values.len() < before);
    }
}
