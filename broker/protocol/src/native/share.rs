//! ShareState: what the leaders of partitions and the coordinators of share groups ask of each other, in Kafka's encoding
//! in the frame's tail.
#![allow(unreachable_pub, reason = "the macro also defines public messages")]

use ringfence_engine::types::{PartitionId, TopicId};

use super::transaction::Stamp;
use crate::kafka::share::DeliveryCounts;
use crate::kafka::wire::{Nullable, messages};

/// The sequence number of a store that only proposes a start offset. A coordinator without proposals refuses it as too low.
pub const PROPOSAL: i64 = -1;

/// The `epoch_offset` of a start that was not reached by delivery. Its `epoch` is that of the leader at the time.
pub const ASSUMED_EPOCH: i64 = i64::MAX;

messages! {
    /// With a group, it goes to the coordinator, and loads or stores. Without, it asks the leader for its high watermark.
    struct StateRequest {
        topic: TopicId [0..],
        index: i32 [0..],
        group: Option<String> [0..],
        leader_epoch: i32 [0..],
        /// What to store.
        state: Nullable<ShareState> [0..],
    }

    struct StateResponse {
        error: i16 [0..],
        /// What was loaded.
        state: Nullable<ShareState> [0..],
        offset: i64 [0..] = -1,
        /// That of `offset`.
        leader_epoch: i32 [0..] = -1,
    }

    /// A group's state in one partition. It is also the value of its record in the offsets topic.
    struct ShareState {
        /// The highest that has loaded it.
        leader_epoch: i32 [0..],
        /// Only the leader that was given this may store.
        token: Stamp [0..],
        /// Orders the stores under one token.
        sequence: i64 [0..],
        progress: Progress [0..],
    }

    #[derive(PartialEq)]
    struct Progress {
        /// All offsets below it are finished. -1 until `share.auto.offset.reset` has been applied.
        start: i64 [0..] = -1,
        /// The leader epoch of the last record that was delivered or skipped, and an offset at or after that epoch's start.
        epoch: i32 [0..] = -1,
        epoch_offset: i64 [0..],
        counts: DeliveryCounts [0..],
        /// Contiguous from `start`.
        runs: Vec<Run> [0..],
    }

    #[derive(PartialEq)]
    struct Run {
        length: i64 [0..],
        /// Failed deliveries, or -1 for finished offsets.
        attempts: i8 [0..],
    }
}

impl StateRequest {
    pub fn about(at: PartitionId) -> StateRequest {
        StateRequest {
            topic: at.topic,
            index: at.index.cast_signed(),
            ..StateRequest::default()
        }
    }

    pub fn partition(&self) -> PartitionId {
        PartitionId {
            topic: self.topic,
            index: self.index.cast_unsigned(),
        }
    }
}

impl Progress {
    pub fn starting_at(found: &StateResponse) -> Progress {
        Progress {
            start: found.offset,
            epoch: found.leader_epoch,
            epoch_offset: found.offset,
            ..Progress::default()
        }
    }
}

impl StateResponse {
    pub fn failed(error: i16) -> StateResponse {
        StateResponse {
            error,
            ..StateResponse::default()
        }
    }
}
