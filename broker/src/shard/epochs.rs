//! Lookups of old epochs that are no longer in the in-memory table. The operation waits until the store has read them.
//!
//! The store's result says only that the epochs are now available. The operation then starts over, so no decision from
//! before the wait is reused.

use ringfence_engine::epochs::EpochOf;
use ringfence_engine::error::ReadError;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{Now, PartitionId};

use super::fetch::FetchTask;
use super::{Shard, StoreCall};
use crate::error::WireError;
use crate::event::{CallRef, Outbox};
use crate::native::{EpochQuestion, FetchPartition, FetchedPartition};

/// An operation that waits for old epochs.
#[derive(Debug)]
pub(super) enum Curious {
    /// The divergence check of a follower's fetch, on the leader.
    Follower { session: u64, asked: FetchPartition },
    /// The divergence check of a consumer's fetch.
    Consumer {
        task: Box<FetchTask>,
        parts: Vec<(u32, FetchPartition)>,
    },
    /// A follower that got a divergence and needs the local end of the diverging epoch.
    Parted {
        from: u32,
        answer: Box<FetchedPartition<BufSlice>>,
    },
    /// A follower that needs the epoch of its last record for its next fetch.
    Asking,
    /// A log end report for the controller.
    Controller,
    /// A client's EpochEnd request, with the partitions whose lookup has failed.
    Client {
        call: CallRef,
        questions: Vec<(u32, EpochQuestion)>,
        failed: Vec<(PartitionId, WireError)>,
    },
}

impl Shard {
    pub(super) fn read_epochs(
        &mut self,
        now: Now,
        id: PartitionId,
        of: EpochOf,
        who: Curious,
        out: &mut Outbox,
    ) -> u64 {
        let token = self.store_calls.insert(StoreCall::Epochs(who));
        self.store.read_epochs(now, token, id, of, &mut out.disk);
        token
    }

    pub(super) fn on_epochs_read(
        &mut self,
        now: Now,
        token: u64,
        id: PartitionId,
        result: Result<(), ReadError>,
        out: &mut Outbox,
    ) {
        let Some(StoreCall::Epochs(who)) = self.store_calls.remove(token) else {
            return;
        };
        let is_busy = result == Err(ReadError::Busy);
        let result = result.map_err(|error| WireError::from(&error));
        match (who, result) {
            // The controller repeats its request.
            (Curious::Controller, _) if is_busy => {}
            (Curious::Controller, _) => self.on_end_read(id, out),
            (Curious::Follower { session, asked }, result) => {
                self.on_comparable(now, token, session, &asked, result, out);
            }
            (Curious::Consumer { task, parts }, result) => self.resume_fetch(now, *task, parts, result, out),
            (Curious::Parted { from, answer }, Ok(())) => self.on_fetched(now, from, *answer, out),
            (Curious::Asking, Ok(())) => self.ask(id),
            // Retry later: the damage may be repaired by then.
            (Curious::Parted { .. } | Curious::Asking, Err(_)) => self.ask_later(now, id),
            (
                Curious::Client {
                    call,
                    questions,
                    mut failed,
                },
                result,
            ) => {
                failed.extend(result.err().map(|error| (id, error)));
                self.answer_epoch_ends(now, call, questions, failed, out);
            }
        }
    }
}
