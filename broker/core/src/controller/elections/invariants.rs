//! The invariants of [`Elections`].

use super::Elections;
use super::rules::{has_lost_tail, has_unverified_candidate};
use crate::PartitionId;
use crate::controller::brokers::Brokers;
use crate::controller::{ChunkId, chunk_of};
use crate::metadata::records::PartitionRecord;
use crate::settings::TopicSettings;
use crate::testing::invariants::{Checked, ensure};

impl Elections {
    pub(in crate::controller) fn is_postponed(&self, chunk: ChunkId) -> bool {
        self.survivors.is_postponed(chunk)
    }

    pub(in crate::controller) fn check_requests(&self, exists: impl Fn(PartitionId) -> bool) -> Checked {
        ensure(
            self.requests
                .keys()
                .all(|at| !exists(*at) || self.is_dirty(chunk_of(*at)) || self.expansions.has(chunk_of(*at))),
            "a partition with a pending input is marked dirty",
        )
    }

    pub(in crate::controller) fn check_leaderless(
        &self,
        at: PartitionId,
        record: &PartitionRecord,
        settings: &TopicSettings,
        brokers: &Brokers,
        floor: u32,
    ) -> Checked {
        let needs_comparison = settings.unclean
            || has_lost_tail(record, settings, floor)
            || has_unverified_candidate(record, at, brokers);
        ensure(
            !needs_comparison || self.leaderless.contains_key(&at),
            "a partition that needs a log comparison waits for one",
        )
    }

    #[cfg(test)]
    pub(in crate::controller) fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    #[cfg(test)]
    pub(in crate::controller) fn add_unmarked_request(&mut self, at: PartitionId) {
        self.requests.entry(at).or_default();
    }
}
