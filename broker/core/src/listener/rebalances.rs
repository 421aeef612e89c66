//! The requests of a group's rebalance that no longer count against the shard's budget.
//!
//! A JoinGroup or SyncGroup waits for those of the other members, for minutes, so it must not keep them from being read.

use std::collections::BTreeMap;

use ringfence_engine::io::ConnId;
use ringfence_protocol::kafka::Api;

use crate::listener::call::Seq;
use crate::stats::latency::ApiIndex;

#[derive(Debug, Default)]
pub(super) struct Rebalances {
    /// The members' own budget, which holds what their requests carry.
    max_bytes: usize,
    bytes: usize,
    exempt: BTreeMap<(ConnId, Seq), usize>,
}

impl Rebalances {
    pub(super) fn new(max_bytes: usize) -> Rebalances {
        Rebalances {
            max_bytes,
            ..Rebalances::default()
        }
    }

    /// Returns whether it takes over the `bytes` of a request in progress.
    pub(super) fn exempt(&mut self, api: ApiIndex, request: (ConnId, Seq), bytes: usize) -> bool {
        let mut apis = [Api::JoinGroup, Api::SyncGroup]
            .into_iter()
            .flat_map(ApiIndex::of_kafka);
        let takes = bytes > 0 && self.bytes + bytes <= self.max_bytes && apis.any(|it| it == api);
        if takes {
            self.bytes += bytes;
            *self.exempt.entry(request).or_default() += bytes;
        }
        takes
    }

    #[inline]
    pub(super) fn on_response(&mut self, request: (ConnId, Seq)) {
        if self.bytes > 0 {
            self.bytes -= self.exempt.remove(&request).unwrap_or(0);
        }
    }

    pub(super) fn on_closed(&mut self, id: ConnId) {
        while let Some((&request, _)) = self.exempt.range((id, Seq(0))..=(id, Seq(u64::MAX))).next() {
            self.on_response(request);
        }
    }
}
