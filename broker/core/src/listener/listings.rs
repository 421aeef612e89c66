//! Reserves memory for listings: small requests whose response copies much state on another thread, or in a later step.
//!
//! Such a response counts against the shard's budget only when it arrives, and by then hundreds more could have begun.
//! So a listing is not dispatched until there is room for its estimated size.

use std::collections::{BTreeMap, VecDeque};

use ringfence_engine::io::ConnId;
use ringfence_protocol::{kafka, native};

use crate::limits::budget::{Budgets, ListingPermit};
use crate::listener::call::Seq;
use crate::stats::latency::ApiIndex;
use crate::{MonoTime, Now};

/// The least estimate, because the weights of some state are updated only periodically.
const MIN_BYTES: usize = 64 << 10;
/// How often to look for permits that other shards have returned.
const RETRY_MS: u64 = 10;

/// The state that a listing copies.
#[derive(Debug, Clone, Copy)]
enum Source {
    Groups,
    Transactions,
    Producers,
    Topics,
    Security,
}

const KAFKA: &[(kafka::Api, Source)] = &[
    (kafka::Api::ListGroups, Source::Groups),
    (kafka::Api::ListTransactions, Source::Transactions),
    (kafka::Api::DescribeTransactions, Source::Transactions),
    (kafka::Api::DescribeProducers, Source::Producers),
    (kafka::Api::DescribeLogDirs, Source::Topics),
    (kafka::Api::ElectLeaders, Source::Topics),
    (kafka::Api::DescribeAcls, Source::Security),
    (kafka::Api::DeleteAcls, Source::Security),
    (kafka::Api::DescribeClientQuotas, Source::Security),
    (kafka::Api::DescribeUserScramCredentials, Source::Security),
];

const NATIVE: &[(native::Api, Source)] = &[
    (native::Api::DescribeProducers, Source::Producers),
    (native::Api::ClusterInfo, Source::Topics),
    (native::Api::DescribeTopic, Source::Topics),
    (native::Api::Elect, Source::Topics),
    (native::Api::ListDeletions, Source::Topics),
    (native::Api::ListTopics, Source::Topics),
];

#[derive(Debug)]
struct Reservation {
    api: ApiIndex,
    bytes: usize,
    /// Only for a listing that may exceed the shard's whole budget.
    permit: Option<ListingPermit>,
}

/// The listings of one shard. The default knows no API, and so delays nothing.
#[derive(Debug, Default)]
pub(super) struct Listings {
    budgets: Budgets,
    /// By [`ApiIndex`].
    sources: Vec<Option<Source>>,
    max_shard_bytes: usize,
    running: BTreeMap<(ConnId, Seq), Reservation>,
    /// The sum over `running`.
    bytes: usize,
    /// The permits of complete responses that may still overfill the shard.
    unsent: Vec<ListingPermit>,
    /// Connections whose next request is a listing without room.
    waiting: VecDeque<ConnId>,
    retry_at: Option<MonoTime>,
}

impl Listings {
    pub(super) fn new(budgets: Budgets, max_shard_bytes: usize) -> Listings {
        let mut sources = vec![None; ApiIndex::COUNT];
        for (api, source) in KAFKA {
            for index in ApiIndex::of_kafka(*api) {
                sources[index.get()] = Some(*source);
            }
        }
        for (api, source) in NATIVE {
            sources[ApiIndex::of_native(*api).get()] = Some(*source);
        }
        Listings {
            budgets,
            sources,
            max_shard_bytes,
            ..Listings::default()
        }
    }

    /// Whether a request may be dispatched. If not, its connection waits here.
    #[inline]
    pub(super) fn admits(&mut self, api: ApiIndex, request: (ConnId, Seq)) -> bool {
        match self.sources.get(api.get()) {
            Some(&Some(source)) => self.reserve(api, source, request),
            _ => true,
        }
    }

    #[cold]
    fn reserve(&mut self, api: ApiIndex, source: Source, request: (ConnId, Seq)) -> bool {
        let Some(reservation) = self.find_room(api, source) else {
            self.waiting.push_back(request.0);
            self.retry_at.get_or_insert(MonoTime::ZERO);
            return false;
        };
        self.bytes += reservation.bytes;
        self.running.insert(request, reservation);
        true
    }

    fn find_room(&self, api: ApiIndex, source: Source) -> Option<Reservation> {
        // A copy of everything takes at most about this fraction of the state's weight.
        let (budget, fraction) = match source {
            Source::Groups => (&self.budgets.groups, 2),
            Source::Transactions => (&self.budgets.transactions, 2),
            Source::Producers => (&self.budgets.producers, 4),
            Source::Topics => (&self.budgets.topics, 16),
            Source::Security => (&self.budgets.security, 4),
        };
        let bytes = (budget.used() / fraction).max(MIN_BYTES);
        // The first of each API needs no room, so that a slow API does not delay the others.
        if self.bytes + bytes > self.max_shard_bytes / 4 && self.running.values().any(|it| it.api == api) {
            return None;
        }
        let permit = if bytes > self.max_shard_bytes { Some(budget.permit_listing()?) } else { None };
        Some(Reservation { api, bytes, permit })
    }

    /// Ends the reservation of a request, if it has one.
    #[inline]
    pub(super) fn on_response(&mut self, request: (ConnId, Seq), runnable: &mut VecDeque<ConnId>) {
        if self.bytes > 0 {
            self.release(request, runnable);
        }
    }

    pub(super) fn on_closed(&mut self, id: ConnId, runnable: &mut VecDeque<ConnId>) {
        while let Some((&request, _)) = self.running.range((id, Seq(0))..=(id, Seq(u64::MAX))).next() {
            self.release(request, runnable);
        }
    }

    #[cold]
    fn release(&mut self, request: (ConnId, Seq), runnable: &mut VecDeque<ConnId>) {
        let Some(reservation) = self.running.remove(&request) else {
            return;
        };
        self.bytes -= reservation.bytes;
        if let Some(permit) = reservation.permit {
            self.unsent.push(permit);
            self.retry_at = Some(MonoTime::ZERO);
        }
        runnable.append(&mut self.waiting);
    }

    pub(super) fn next_deadline(&self) -> Option<MonoTime> {
        self.retry_at
    }

    pub(super) fn tick(&mut self, now: Now, is_full_of_responses: bool, runnable: &mut VecDeque<ConnId>) {
        if self.retry_at.is_none_or(|due| due > now.instant()) {
            return;
        }
        if !is_full_of_responses {
            self.unsent.clear();
        }
        let is_done = self.waiting.is_empty() && self.unsent.is_empty();
        self.retry_at = (!is_done).then(|| now.instant().after_ms(RETRY_MS));
        runnable.append(&mut self.waiting);
    }
}
