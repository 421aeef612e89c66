//! Watches the controller key.
//!
//! When a watch ends (a lost connection, a compaction, a member without a leader), the key is read again and watched
//! from that revision. Intermediate changes may be missed, but the latest never is.
//!
//! A watch on a frozen member looks like one without changes, so a quiet watch is checked by reading the key.

use std::time::Duration;

use etcd_client::{Client, EventType, WatchOptions};
use ringfence_core::metadata::Version;
use ringfence_core::metadata::records::CONTROLLER;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::leadership::{Controller, controller};
use super::{Etcd, signed};

/// The delay before a failed call is retried.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a watch may be quiet before the key is polled. Added to a member's share of the timeout, it is less than
/// the controller's lease.
const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// Changes buffered for the receiver. Further ones wait in etcd.
const CHANNEL_CAPACITY: usize = 16;

/// The current controller; `None` while there is none.
type ControllerState = Option<Controller>;

struct Watcher {
    store: Etcd,
    sender: mpsc::Sender<ControllerState>,
    reported: Option<ControllerState>,
}

impl Etcd {
    /// Reports the current controller and then every change, until the receiver is dropped. Reports nothing while etcd
    /// is unreachable.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    #[must_use]
    pub fn watch_controller(&self) -> mpsc::Receiver<Option<Controller>> {
        self.watch(None)
    }

    /// Reports every change after `revision`, for callers that have a [`super::Snapshot`] at that revision. The first
    /// report may repeat the snapshot's state.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    #[must_use]
    pub fn watch_controller_after(&self, revision: Version) -> mpsc::Receiver<Option<Controller>> {
        self.watch(Some(revision))
    }

    fn watch(&self, known: Option<Version>) -> mpsc::Receiver<ControllerState> {
        let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
        let reader = sender.clone();
        let watcher = Watcher {
            store: self.clone(),
            sender,
            reported: None,
        };
        tokio::spawn(async move {
            tokio::select! {
                () = reader.closed() => {}
                () = watcher.run(known) => {}
            }
        });
        receiver
    }
}

impl Watcher {
    /// Runs until the task is cancelled.
    async fn run(mut self, mut known: Option<Version>) {
        loop {
            let revision = match known.take() {
                Some(revision) => revision,
                None => self.current().await,
            };
            self.follow(revision).await;
            sleep(RETRY_DELAY).await;
        }
    }

    /// Reads and reports the current controller. Returns the revision of the read.
    async fn current(&mut self) -> Version {
        loop {
            match self.store.controller_at().await {
                Ok((controller, revision)) => {
                    self.report(controller).await;
                    return revision;
                }
                Err(error) => tracing::debug!(%error, "cannot read the controller key"),
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Reports every change after `revision`, until the watch ends.
    async fn follow(&mut self, revision: Version) {
        let key = self.store.key(CONTROLLER);
        let options = WatchOptions::new().with_start_revision(signed(revision.0 + 1));
        let call = |mut client: Client| {
            let (key, options) = (key.clone(), options.clone());
            async move { client.watch(key, Some(options)).await }
        };
        let switches = self.store.members.switches();
        let mut stream = match self.store.members.call_with_retry(call).await {
            Ok(stream) => stream,
            Err(error) => {
                tracing::debug!(%error, "cannot watch the controller key");
                return;
            }
        };
        loop {
            let response = match timeout(POLL_INTERVAL, stream.message()).await {
                Ok(Ok(Some(response))) if !response.canceled() => response,
                Err(_) if self.poll(switches).await => continue,
                end => {
                    tracing::debug!(?end, "the watch on the controller ended");
                    return;
                }
            };
            for event in response.events() {
                let current = event.kv().filter(|_| event.event_type() == EventType::Put);
                self.report(current.map(controller)).await;
            }
        }
    }

    /// Reads the key and reports any change. Returns whether the watch missed nothing and is still on the current
    /// member.
    async fn poll(&mut self, switches: u64) -> bool {
        let Ok(controller) = self.store.controller().await else {
            return false;
        };
        let is_known = self.reported.as_ref() == Some(&controller);
        self.report(controller).await;
        is_known && self.store.members.switches() == switches
    }

    async fn report(&mut self, state: ControllerState) {
        if self.reported.as_ref() != Some(&state) {
            self.reported = Some(state.clone());
            // Fails only if the receiver was dropped, and then the task is about to end.
            let _ = self.sender.send(state).await;
        }
    }
}
