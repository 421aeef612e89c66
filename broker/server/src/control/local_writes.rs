//! Syncs a cluster member's local metadata on another thread, so that heartbeats and the controller wait for no disk.
//!
//! Messages to the shards keep their order, and each waits for the commits that preceded it.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ringfence_core::mailbox::Message;
use ringfence_core::mailbox::control::ControlCommand;
use ringfence_core::metadata::MetadataError;
use ringfence_core::metadata::records::{BOOT, FOLLOWED};
use tokio::task::JoinHandle;

use crate::runtime::mailbox::Post;
use crate::store::embedded::{Embedded, Write};

/// After this long the broker reports its shards as impaired, because they get no metadata.
const STALL: Duration = Duration::from_secs(2);

struct InFlight {
    task: JoinHandle<Write>,
    began: Instant,
    /// How many of the held messages wait for no later write.
    covered: usize,
}

#[derive(Default)]
pub(super) struct LocalWrites {
    in_flight: Option<InFlight>,
    /// The last write stalled, and more commits have waited for it.
    is_behind: bool,
    /// Each with its shard.
    held: VecDeque<(usize, Post)>,
}

impl LocalWrites {
    /// Returns the message if it can leave now.
    pub(super) fn hold(&mut self, store: &Embedded, to: usize, post: Post) -> Option<Post> {
        if self.in_flight.is_none() && !store.has_deferred_commits() {
            return Some(post);
        }
        self.held.push_back((to, post));
        None
    }

    pub(super) fn is_writing(&self) -> bool {
        self.in_flight.is_some()
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_behind || (self.in_flight.as_ref()).is_some_and(|it| it.began.elapsed() >= STALL)
    }

    /// Begins to write the deferred commits, unless a write is in progress.
    pub(super) fn begin(&mut self, store: &mut Embedded) {
        if let Some(write) = store.begin_write() {
            self.in_flight = Some(InFlight {
                task: tokio::task::spawn_blocking(move || write.run()),
                began: Instant::now(),
                covered: self.held.len(),
            });
        }
    }

    /// Waits for the write in progress. Returns `None` once per [`STALL`]. It is safe to cancel.
    pub(super) async fn next(&mut self) -> Option<Write> {
        let task = &mut self.in_flight.as_mut()?.task;
        let ended = tokio::time::timeout(STALL, task).await.ok()?;
        Some(ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())))
    }

    /// Returns the messages that can leave now. A broker whose disk is full must still hand over its partitions, so most
    /// records may fail.
    ///
    /// # Errors
    /// When the controller epoch or the replicas' verification was not stored. The broker must not act on them.
    pub(super) fn end(
        &mut self,
        store: &mut Embedded,
        write: Write,
    ) -> Result<Vec<(usize, Post)>, MetadataError> {
        let InFlight { began, covered, .. } = self.in_flight.take().expect("the write came from it");
        self.is_behind = began.elapsed() >= STALL && store.has_deferred_commits();
        let is_required = write.has_key(FOLLOWED) || write.has_key(BOOT);
        match store.end_write(write) {
            Ok(()) => {}
            Err(error) if is_required => return Err(error),
            Err(error) => {
                tracing::warn!(%error, "cannot update the local metadata; retrying with the next change");
                self.held
                    .iter_mut()
                    .take(covered)
                    .for_each(|(_, post)| withdraw_producer_ids(post));
            }
        }
        let leaving = if store.has_deferred_commits() { covered } else { self.held.len() };
        Ok(self.held.drain(..leaving).collect())
    }

    /// Writes everything, when no shard is left.
    pub(super) async fn finish(&mut self, store: &mut Embedded) -> Result<(), MetadataError> {
        self.begin(store);
        while self.is_writing() {
            if let Some(write) = self.next().await {
                self.end(store, write)?;
                self.begin(store);
            }
        }
        Ok(())
    }
}

/// A block that is not durable could be handed out again after a restart.
fn withdraw_producer_ids(post: &mut Post) {
    if let Post::Message(Message::Command(command @ ControlCommand::ProducerIds(_))) = post {
        *command = ControlCommand::NoProducerIds;
    }
}

#[cfg(test)]
mod tests {
    use ringfence_core::metadata::{MetadataStore, Transaction};

    use super::*;

    fn commit(store: &mut Embedded) {
        let mut transaction = Transaction::default();
        transaction.put("key", Vec::new());
        let _applied = store.commit(transaction).unwrap();
    }

    #[tokio::test]
    async fn a_message_waits_for_the_commits_before_it_and_no_others() {
        let directory = tempfile::tempdir().unwrap();
        let mut store = Embedded::open(&directory.path().join("metadata.redb")).unwrap();
        let mut writes = LocalWrites::default();
        store.defer_commits();
        assert!(writes.hold(&store, 0, Post::StopListening).is_some());
        for shard in [1, 2] {
            commit(&mut store);
            assert!(writes.hold(&store, shard, Post::StopListening).is_none());
            writes.begin(&mut store);
        }
        for expected in [vec![1], vec![2, 3]] {
            let write = loop {
                if let Some(write) = writes.next().await {
                    break write;
                }
            };
            let released = writes.end(&mut store, write).unwrap();
            assert_eq!(
                released.iter().map(|(shard, _)| *shard).collect::<Vec<_>>(),
                expected
            );
            writes.begin(&mut store);
            assert_eq!(
                writes.hold(&store, 3, Post::StopListening).is_none(),
                expected == [1]
            );
        }
    }
}
