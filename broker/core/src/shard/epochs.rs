//! Lookups of old epochs that are no longer in the in-memory table. The operation waits until the store has read them.
//!
//! The store's result says only that the epochs are now available. The operation then starts over, so no decision from
//! before the wait is reused.

use ringfence_engine::error::ReadError;
use ringfence_engine::formats::epochs::EpochOf;
use ringfence_protocol::native::{EpochLookup, FetchPartition, FetchedPartition};

use super::fetch::FetchTask;
use super::{Shard, StoreCall};
use crate::listener::call::CallRef;
use crate::mailbox::step::Outbox;
use crate::{BufSlice, NodeId, Now, PartitionId, WireError};

/// An operation that waits for old epochs.
#[derive(Debug)]
pub(super) enum EpochLookupWaiter {
    /// The divergence check of a follower's fetch, on the leader.
    Follower { session: u64, requested: FetchPartition },
    /// The divergence check of a consumer's fetch.
    Consumer {
        task: Box<FetchTask>,
        parts: Vec<(u32, FetchPartition)>,
    },
    /// A follower that got a divergence and needs the local end of the diverging epoch.
    Diverged {
        from: NodeId,
        response: Box<FetchedPartition<BufSlice>>,
    },
    /// A follower that needs the epoch of its last record for its next fetch.
    NextFetch,
    /// A log end report for the controller.
    Controller,
    /// A client's EpochEnd request, with the partitions whose lookup has failed.
    Client {
        call: CallRef,
        lookups: Vec<(u32, EpochLookup)>,
        failed: Vec<(PartitionId, WireError)>,
    },
}

impl Shard {
    pub(super) fn read_epochs(
        &mut self,
        now: Now,
        id: PartitionId,
        of: EpochOf,
        waiter: EpochLookupWaiter,
        out: &mut Outbox,
    ) -> u64 {
        let token = self.store_calls.insert(StoreCall::Epochs(waiter));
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
        let Some(StoreCall::Epochs(waiter)) = self.store_calls.remove(token) else {
            return;
        };
        let is_busy = result == Err(ReadError::Busy);
        let result = result.map_err(|error| WireError::from(&error));
        match (waiter, result) {
            // The controller repeats its request.
            (EpochLookupWaiter::Controller, _) if is_busy => {}
            (EpochLookupWaiter::Controller, _) => self.on_end_read(id, out),
            (EpochLookupWaiter::Follower { session, requested }, result) => {
                self.on_follower_epochs_read(now, token, session, &requested, result, out);
            }
            (EpochLookupWaiter::Consumer { task, parts }, result) => {
                self.with_fetches(now, out, |fetches, source| {
                    fetches.resume(source, *task, parts, result)
                });
            }
            (EpochLookupWaiter::Diverged { from, response }, Ok(())) => {
                self.with_fetcher(now, out, |it, cx| it.on_fetched(cx, &id, from, &response));
            }
            (EpochLookupWaiter::NextFetch, Ok(())) => {
                self.with_fetcher(now, out, |it, cx| it.queue_fetch(cx, &id));
            }
            // Retry later: the damage may be repaired by then.
            (EpochLookupWaiter::Diverged { .. } | EpochLookupWaiter::NextFetch, Err(_)) => {
                self.with_fetcher(now, out, |it, cx| it.fetch_later(cx, id));
            }
            (
                EpochLookupWaiter::Client {
                    call,
                    lookups,
                    mut failed,
                },
                result,
            ) => {
                failed.extend(result.err().map(|error| (id, error)));
                self.look_up_epoch_ends(now, call, lookups, failed, out);
            }
        }
    }
}
