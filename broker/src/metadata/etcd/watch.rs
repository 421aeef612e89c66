//! Watches the controller key.
//!
//! When a watch ends (a lost connection, a compaction, a member without a leader), the key is read again and watched
//! from that revision. Intermediate changes may be missed, but the latest never is.
//!
//! A watch on a frozen member looks like one without changes, so a quiet watch is checked by reading the key.

use std::time::Duration;

use etcd_client::{Client, EventType, WatchOptions};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::leadership::{Controller, controller};
use super::{Etcd, signed};
use crate::metadata::Version;
use crate::metadata::records::CONTROLLER;

/// The delay before a failed call is retried.
const PAUSE: Duration = Duration::from_millis(200);
/// How long a watch may be quiet before the key is polled. Added to a member's share of the timeout, it is less than
/// the controller's lease.
const POLL: Duration = Duration::from_millis(400);
/// Changes buffered for the receiver. Further ones wait in etcd.
const WAITING: usize = 16;

/// The current controller; `None` while there is none.
type News = Option<Controller>;

struct Watcher {
    store: Etcd,
    news: mpsc::Sender<News>,
    told: Option<News>,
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

    fn watch(&self, known: Option<Version>) -> mpsc::Receiver<News> {
        let (news, receiver) = mpsc::channel(WAITING);
        let reader = news.clone();
        let watcher = Watcher {
            store: self.clone(),
            news,
            told: None,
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
                None => self.present().await,
            };
            self.follow(revision).await;
            sleep(PAUSE).await;
        }
    }

    /// Reads and reports the current controller. Returns the revision of the read.
    async fn present(&mut self) -> Version {
        loop {
            match self.store.controller_at().await {
                Ok((controller, revision)) => {
                    self.tell(controller).await;
                    return revision;
                }
                Err(error) => tracing::debug!(%error, "cannot read the controller key"),
            }
            sleep(PAUSE).await;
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
        let mut stream = match self.store.members.ask(call).await {
            Ok(stream) => stream,
            Err(error) => {
                tracing::debug!(%error, "cannot watch the controller key");
                return;
            }
        };
        loop {
            let answer = match timeout(POLL, stream.message()).await {
                Ok(Ok(Some(answer))) if !answer.canceled() => answer,
                Err(_) if self.poll(switches).await => continue,
                end => {
                    tracing::debug!(?end, "the watch on the controller ended");
                    return;
                }
            };
            for event in answer.events() {
                let present = event.kv().filter(|_| event.event_type() == EventType::Put);
                self.tell(present.map(controller)).await;
            }
        }
    }

    /// Reads the key and reports any change. Returns whether the watch missed nothing and is still on the current
    /// member.
    async fn poll(&mut self, switches: u64) -> bool {
        let Ok(controller) = self.store.controller().await else {
            return false;
        };
        let is_known = self.told.as_ref() == Some(&controller);
        self.tell(controller).await;
        is_known && self.store.members.switches() == switches
    }

    async fn tell(&mut self, news: News) {
        if self.told.as_ref() != Some(&news) {
            self.told = Some(news.clone());
            // Fails only if the receiver was dropped, and then the task is about to end.
            let _ = self.news.send(news).await;
        }
    }
}
