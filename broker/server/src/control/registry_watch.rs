//! Tells the controller of registry writes that bypassed it: those of brokers that are starting.

use std::time::Duration;

use ringfence_core::controller::Event;
use ringfence_core::metadata::records::decode;
use ringfence_core::metadata::{MetadataError, Versioned};
use ringfence_core::security::registry::{VERSION, Writer};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};

use super::security::direct::list;
use crate::store::etcd::Etcd;

const POLL: Duration = Duration::from_millis(100);

pub(super) struct RegistryWatch {
    pub(super) store: Etcd,
    /// The id of the controller's term.
    pub(super) term: u64,
    /// The version key at the last check.
    pub(super) seen: Option<Versioned>,
    pub(super) events: UnboundedSender<Event>,
}

impl RegistryWatch {
    /// Runs until `requests` closes. Each reaches the controller after the writes that preceded it.
    pub(super) async fn run(mut self, mut requests: UnboundedReceiver<Event>) {
        let (mut waiting, mut has_failed) = (Vec::new(), false);
        while tokio::time::timeout(POLL, requests.recv_many(&mut waiting, usize::MAX)).await != Ok(0) {
            let result = self.check().await;
            match &result {
                // Sending fails only once the term is over.
                Ok(()) => waiting
                    .drain(..)
                    .for_each(|request| _ = self.events.send(request)),
                Err(_) if has_failed => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot check etcd for changed settings, users and ACLs; retrying");
                }
            }
            has_failed = result.is_err();
        }
    }

    async fn check(&mut self) -> Result<(), MetadataError> {
        let found = self.store.read(VERSION).await?;
        if found == self.seen || found.as_ref().is_some_and(|found| self.is_own_write(found)) {
            self.seen = found;
            return Ok(());
        }
        let listing = list(&self.store).await?;
        self.seen.clone_from(&listing.version);
        let _ = self.events.send(Event::Listed(Box::new(listing)));
        Ok(())
    }

    /// The controller's writes are guarded by the version key, so none hides an earlier write of someone else.
    fn is_own_write(&self, found: &Versioned) -> bool {
        self.seen.as_ref().is_none_or(|seen| seen.version < found.version)
            && decode::<Writer>(VERSION, &found.value).is_ok_and(|writer| writer.term == self.term)
    }
}
