//! Reads and writes the registry in the metadata store itself: on a single node, and while a broker starts.

use ringfence_core::metadata::{Commit, MetadataError, MetadataStore, Versioned};
use ringfence_core::security::registry::{Batch, Edit, Listing, PageLimit, Source, VERSION, Writer};
use ringfence_core::security::state::PREFIX;
use ringfence_engine::io::uring::now;
use ringfence_protocol::native::BrokerInfo;
use ringfence_protocol::scram;
use tokio::sync::{mpsc, oneshot};

use super::{MAX_CONFLICTS, SharedMirror, Task, ended};
use crate::store::embedded::Embedded;
use crate::store::etcd::Etcd;

/// Reads the whole registry. Another thread decodes it, because heartbeats share this one.
pub(in crate::control) async fn list(etcd: &Etcd) -> Result<Listing, MetadataError> {
    let records = etcd.below(PREFIX).snapshot().await?.records;
    tokio::task::spawn_blocking(move || Listing::of("", &records))
        .await
        .map_err(ended)?
}

/// A cluster's etcd, and the broker that is joining it.
pub(in crate::control) struct ClusterStore {
    pub(in crate::control) etcd: Etcd,
    pub(in crate::control) broker: BrokerInfo,
    /// It has been a member of a cluster, and so has a copy of a registry.
    pub(in crate::control) has_run: bool,
}

impl ClusterStore {
    /// Whether the broker may be a clone, which the controller would refuse.
    async fn is_stranger(&self) -> Result<bool, MetadataError> {
        let registered = self.etcd.brokers().await?;
        Ok(match registered.get(&self.broker.node.0) {
            Some(known) => (&known.host, known.port) != (&self.broker.host, self.broker.port),
            None => self.has_run && !registered.is_empty(),
        })
    }
}

pub(in crate::control) struct DirectAccess {
    /// `None` on a single node.
    cluster: Option<ClusterStore>,
    tasks: mpsc::UnboundedSender<Task>,
    mirror: SharedMirror,
    /// The version key as of the mirror; `None` if that is not known.
    version: Option<Option<Versioned>>,
    lacks_head: bool,
}

impl DirectAccess {
    pub(in crate::control) fn new(
        cluster: Option<ClusterStore>,
        tasks: mpsc::UnboundedSender<Task>,
        mirror: SharedMirror,
    ) -> DirectAccess {
        DirectAccess {
            cluster,
            tasks,
            mirror,
            version: None,
            lacks_head: false,
        }
    }

    pub(super) fn etcd(&self) -> Option<&Etcd> {
        self.cluster.as_ref().map(|it| &it.etcd)
    }

    /// Whether the mirror has been merged with the store.
    pub(super) fn has_listed(&self) -> bool {
        self.version.is_some()
    }

    /// Whether the controller feeds the mirror. The next direct access then starts with a listing.
    pub(super) fn is_superseded(&mut self) -> bool {
        let is_superseded = self.mirror.borrow().source() == Source::Controller;
        self.version.take_if(|_| is_superseded);
        is_superseded
    }

    /// Loads what has changed, and writes back what the store lacks.
    pub(super) async fn refresh(&mut self) -> Result<(), MetadataError> {
        for _ in 0..MAX_CONFLICTS {
            self.load().await?;
            if self.write_back().await? {
                return Ok(());
            }
        }
        Err(MetadataError::Storage(
            "other brokers keep changing settings, users or ACLs".to_owned(),
        ))
    }

    async fn load(&mut self) -> Result<(), MetadataError> {
        let version = match self.etcd() {
            Some(etcd) => etcd.read(VERSION).await?,
            None => self.local(|store| store.read(VERSION)).await?,
        };
        if self.version == Some(version) {
            return Ok(());
        }
        let listing = match self.etcd() {
            Some(etcd) => list(etcd).await?,
            None => {
                self.local(|store| Listing::of(PREFIX, &store.list(PREFIX)?))
                    .await?
            }
        };
        self.mirror.borrow_mut().on_listing(&listing.registry);
        (self.version, self.lacks_head) = (Some(listing.version), listing.lacks_head);
        Ok(())
    }

    /// False after a conflict.
    async fn write_back(&mut self) -> Result<bool, MetadataError> {
        while let Some(batch) = self.next_maintenance() {
            // It offers its changes once it is admitted. A refused broker changes nothing.
            let is_joining = self.mirror.borrow().source() == Source::Unknown;
            if let Some(cluster) = self.cluster.as_ref().filter(|_| is_joining)
                && cluster.is_stranger().await?
            {
                break;
            }
            if !self.commit(batch).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn next_maintenance(&mut self) -> Option<Batch> {
        if self.is_superseded() {
            return None;
        }
        let mirror = self.mirror.borrow();
        mirror.offer().or_else(|| match self.etcd() {
            _ if self.lacks_head => Some(mirror.registry().batch()),
            // Only the controller knows whether a copy is outstanding.
            Some(_) => None,
            None => mirror.registry().prune(),
        })
    }

    /// False if someone else has written since the last refresh. Once the first part is written, the rest follows regardless.
    pub(super) async fn write(&mut self, edits: &[Edit]) -> Result<bool, MetadataError> {
        let budget = if self.cluster.is_some() { PageLimit::TRANSACTION } else { PageLimit::UNLIMITED };
        self.write_in_parts(edits, budget).await
    }

    async fn write_in_parts(&mut self, edits: &[Edit], budget: PageLimit) -> Result<bool, MetadataError> {
        let mut rest = edits;
        while !rest.is_empty() {
            let (part, serial) = (
                budget.first_of(rest),
                self.mirror.borrow().serial_at(now().wall_ms.unsigned_abs()),
            );
            let batch = self.mirror.borrow().registry().edit(part, serial);
            match !self.is_superseded() && self.commit(batch).await? {
                true => rest = &rest[part.len()..],
                false if rest.len() == edits.len() => return Ok(false),
                // Planned again, the request would report what it has deleted as not found.
                false if self.is_superseded() => {
                    return Err(MetadataError::Storage(
                        "a controller took over during the change".to_owned(),
                    ));
                }
                false => self.refresh().await?,
            }
        }
        Ok(true)
    }

    async fn commit(&mut self, batch: Batch) -> Result<bool, MetadataError> {
        let guard = self.version.iter().flatten().next().map(|found| found.version);
        let writer = Writer {
            term: 0,
            nonce: u64::from_le_bytes(scram::random().as_chunks().0[0]),
        };
        let transaction = batch.transaction(guard.unwrap_or_default(), &writer);
        let commit = match self.etcd() {
            Some(etcd) => etcd.commit(transaction, None).await?,
            None => self.local(|store| store.commit(transaction)).await?,
        };
        let Commit::Applied(version) = commit else {
            return Ok(false);
        };
        let value = ringfence_core::metadata::records::encode(writer);
        (self.version, self.lacks_head) = (Some(Some(Versioned { version, value })), false);
        self.mirror.borrow_mut().on_stored(batch);
        Ok(true)
    }

    async fn local<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Embedded) -> Result<T, MetadataError> + Send + 'static,
    ) -> Result<T, MetadataError> {
        let (sender, result) = oneshot::channel();
        self.tasks
            .send(Task::WithStore(Box::new(|store| drop(sender.send(work(store))))))
            .map_err(ended)?;
        result.await.map_err(ended)?
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use ringfence_core::metadata::page::MetadataPage;
    use ringfence_core::security::registry::Mirror;
    use ringfence_core::security::registry::wire::{Page, Position, Start};
    use ringfence_core::security::state::ListenersRecord;
    use ringfence_protocol::native::ControllerEpoch;

    use super::*;

    fn hear_from_controller(mirror: &mut Mirror) {
        let page = Page {
            start: Start::Empty,
            end: Position { term: 1, sequence: 1 },
            is_last: false,
            batch: Batch::default(),
        };
        let mut metadata = MetadataPage {
            controller_epoch: ControllerEpoch(1),
            begins_full_update: true,
            ..MetadataPage::default()
        };
        mirror.on_response(Some(page), &mut metadata, ControllerEpoch(1));
    }

    /// Writes 100 records in two parts. A controller takes over after `commits` of them. Also returns how many are stored.
    async fn write_until_takeover(commits: usize) -> (Result<bool, MetadataError>, usize) {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Embedded::open(&dir.path().join("metadata.redb")).unwrap();
        let mirror = Rc::new(RefCell::new(Mirror::of_single_node(&ListenersRecord::default())));
        let (tasks, mut pending) = mpsc::unbounded_channel();
        let mut direct = DirectAccess::new(None, tasks, Rc::clone(&mirror));
        let record = |n: u32| Edit::from((format!("test/{n}"), Some(b"{}".to_vec())));
        let edits: Vec<Edit> = (0..100).map(record).collect();
        let serve = async {
            for _ in 0..commits {
                if let Some(Task::WithStore(work)) = pending.recv().await {
                    work(&mut store);
                }
            }
            hear_from_controller(&mut mirror.borrow_mut());
            pending.close();
        };
        let ((), result) = tokio::join!(serve, direct.write_in_parts(&edits, PageLimit::TRANSACTION));
        (result, store.list(&format!("{PREFIX}test/")).unwrap().len())
    }

    #[tokio::test]
    async fn a_change_is_planned_again_only_if_no_part_of_it_was_written() {
        let in_doubt = MetadataError::Storage("a controller took over during the change".to_owned());
        assert_eq!(write_until_takeover(0).await, (Ok(false), 0));
        assert_eq!(write_until_takeover(1).await, (Err(in_doubt), 60));
        assert_eq!(write_until_takeover(2).await, (Ok(true), 100));
    }
}
