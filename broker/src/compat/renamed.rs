//! The released names of methods that the broker knows by other names.
//!
//! Unit tests are built without this module, so they do not compile if the broker calls a released name.

// The macro can pass `self` on only if it is written like the other arguments.
#![allow(clippy::needless_arbitrary_self_type)]

use std::sync::Arc;

use ringfence_engine::store::PartitionView;
use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId};

use crate::core::controller::replica_machine::ReplicaStage;
use crate::core::controller::{Controller, ControllerMetrics};
use crate::core::metadata::catalog::Catalog;
use crate::core::metadata::records::{BootRecord, PartitionRecord};
use crate::core::metadata::topic::Topic;
use crate::core::metadata::view::{Records, Update};
use crate::core::metadata::{MetadataError, MetadataStore, Version};
use crate::core::replica::failed::FailedReplicas;
use crate::core::replica::follower::{Follower, Step};
use crate::core::replica::leader::{FollowerIdentity, Leader, ReplicaLag};
use crate::core::replica::throttle::Throttle;
use crate::core::replica::unknown_producers::UnknownProducers;
use crate::protocol::native::{FailedReplica, FetchedPartition, PartitionsDropped, SessionResponse};
use crate::settings::TopicSettings;

/// Defines each released signature as a call of the method after `=>`.
macro_rules! renamed {
    ($(
        $(#[$attribute:meta])*
        $old:ident $(<$generic:ident>)? ($($argument:ident: $type:ty),*) $(-> $result:ty)? => $new:ident;
    )*) => {$(
        #[doc = concat!("The released name of the internal `", stringify!($new), "`.")]
        $(#[$attribute])*
        pub fn $old $(<$generic>)? ($($argument: $type),*) $(-> $result)? {
            Self::$new($($argument),*)
        }
    )*};
}

impl Leader {
    renamed! {
        #[must_use]
        among(self: Self, now: u64, me: u32, record: &PartitionRecord, high_watermark: Offset)
            -> Leader => with_replicas;
        #[must_use]
        is_in_touch(self: &Self, since: u64, heard_at: impl Fn(FollowerIdentity) -> Option<u64>)
            -> bool => has_heard_from_isr;
        listens(self: &mut Self, heard_at: impl Fn(FollowerIdentity) -> Option<u64>) => record_idle_sessions;
        #[must_use]
        has_news(self: &Self, follower_id: FollowerIdentity) -> bool => needs_response;
        #[must_use]
        is_restless(self: &Self) -> bool => may_change_isr;
        #[must_use]
        has_enough(self: &Self) -> bool => has_min_isr;
        #[must_use]
        knows_committed(self: &Self) -> bool => is_high_watermark_current;
        behind(self: &Self, now: u64) -> impl Iterator<Item = ReplicaLag> => replica_lags;
        review(self: &mut Self, now: u64, lag: u64) -> Option<Vec<u32>> => propose_isr;
        review_without(self: &mut Self, now: u64, late: &[u32]) -> Option<Vec<u32>> => propose_isr_without;
        replaced(self: &mut Self, node: u32, generation: u64) -> bool => forget_replaced_disk;
    }
}

impl Follower {
    renamed! {
        heard(self: &mut Self, leader_high_watermark: Offset, log_end: Offset) => on_leader_high_watermark;
        grew(self: &mut Self, log_end: Offset) => on_appended;
        cut(self: &mut Self, offset: Offset) => begin_truncation;
        shrank(self: &mut Self, log_end: Offset) => on_truncated;
        judge<B>(
            self: &Self,
            response: &FetchedPartition<B>,
            own: &PartitionView,
            end_of: impl Fn(LeaderEpoch) -> Option<(LeaderEpoch, Offset)>
        ) -> Step => next_step;
        #[must_use]
        may_cut_deeper(self: &Self) -> bool => may_truncate_further;
    }
}

impl FailedReplicas {
    renamed! {
        found(self: &mut Self, at: PartitionId, epoch: u32) => mark_failed;
        sound(self: &mut Self, at: PartitionId) => mark_healthy;
        begin_anew(self: &mut Self, me: u32, topics: &[Arc<Topic>])
            -> Vec<PartitionsDropped> => begin_resyncs;
        #[must_use]
        told(self: &Self) -> Vec<FailedReplica> => report;
    }
}

impl Throttle {
    renamed! {
        change(self: &mut Self, rate: u64) => set_rate;
        #[must_use]
        portion(self: &Self) -> usize => max_read_bytes;
        spend(self: &mut Self, now: u64, bytes: usize) => charge;
        give_back(self: &mut Self, bytes: usize) => refund;
    }
}

impl UnknownProducers {
    renamed! {
        refused(self: &mut Self, now: u64, partition: PartitionId, batch: (i64, i32)) => on_rejected;
        #[must_use]
        may_begin(self: &Self, now: u64, partition: PartitionId, batch: (i64, i32)) -> bool => may_start_at;
    }
}

impl Records {
    /// Applies a heartbeat response. Returns the update once its last page has arrived.
    pub fn take(&mut self, response: SessionResponse, defaults: &TopicSettings) -> Option<Update> {
        self.apply(crate::core::wire::Update::from(response).metadata, defaults)
    }

    renamed! {
        #[must_use]
        vouch_for(self: &Self, node: u32) -> bool => are_replicas_verified;
        #[must_use]
        may_go(self: &Self, node: u32) -> bool => is_shutdown_complete;
    }
}

impl Update {
    renamed! {
        #[must_use]
        moved_away(self: &Self, node: u32) -> Vec<PartitionsDropped> => reassigned_away;
    }
}

impl PartitionRecord {
    renamed! {
        #[must_use]
        has_nobody(self: &Self) -> bool => has_no_candidate;
        #[must_use]
        unled(replicas: Vec<u32>) -> PartitionRecord => without_leader;
        #[must_use]
        copies(self: &Self) -> u16 => target_replica_count;
    }
}

impl BootRecord {
    renamed! {
        settle(self: &mut Self) => mark_verified;
    }
}

impl<S: MetadataStore> Catalog<S> {
    renamed! {
        settle(self: &mut Self) -> Result<(), MetadataError> => mark_verified;
    }
}

impl Controller {
    renamed! {
        doubt(self: &mut Self, node: u32) => set_previous_controller;
        begins_at(self: &mut Self, revision: Version) => set_start_revision;
        #[must_use]
        is_settled(self: &Self) -> bool => has_taken_over;
        #[must_use]
        figures(self: &Self) -> ControllerMetrics => metrics;
        #[must_use]
        has_told_all(self: &Self, me: u32) -> bool => has_propagated_decisions;
    }
}

impl ReplicaStage {
    renamed! {
        #[must_use]
        may_pass_to(self: Self, next: ReplicaStage) -> bool => may_reach;
    }
}
