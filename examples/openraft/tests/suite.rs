//! openraft's storage suite. It also needs a state machine, which here remembers only what Raft asks for.

use std::io;
use std::sync::{Arc, Mutex};

use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot, SnapshotMeta};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, RaftSnapshotBuilder, StorageError};
use ringfence_engine::{Engine, Options};
use ringfence_openraft::LogStore;
use tempfile::TempDir;

openraft::declare_raft_types!(pub Types);

type Applied = (Option<LogIdOf<Types>>, StoredMembershipOf<Types>);

#[derive(Clone, Default)]
struct Machine {
    applied: Applied,
    snapshot: Arc<Mutex<Option<SnapshotMetaOf<Types>>>>,
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, ()>> {
        let (last_log_id, last_membership) = self.applied.clone();
        let meta = SnapshotMeta {
            last_log_id,
            last_membership,
        };
        self.install_snapshot(&meta, ()).await?;
        Ok(Snapshot { meta, snapshot: () })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = ();
    type SnapshotBuilder = Machine;

    async fn applied_state(&mut self) -> io::Result<Applied> {
        Ok(self.applied.clone())
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.next().await.transpose()? {
            self.applied.0 = Some(entry.log_id);
            if let EntryPayload::Membership(members) = entry.payload {
                self.applied.1 = StoredMembershipOf::<Types>::new(self.applied.0, members);
            }
            responder.into_iter().for_each(|it| it.send(String::new()));
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Machine {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, (): ()) -> io::Result<()> {
        self.applied = (meta.last_log_id, meta.last_membership.clone());
        *self.snapshot.lock().unwrap() = Some(meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, ()>>> {
        let meta = self.snapshot.lock().unwrap().clone();
        Ok(meta.map(|meta| Snapshot { meta, snapshot: () }))
    }
}

struct Builder;

impl StoreBuilder<Types, LogStore<Types>, Machine, (Engine, TempDir)> for Builder {
    async fn build(&self) -> Result<((Engine, TempDir), LogStore<Types>, Machine), StorageError<Types>> {
        let dir = TempDir::new().unwrap();
        let engine = Engine::open_with(&dir, Options::default().journal_bytes(8 << 20)).unwrap();
        let store = LogStore::open(&engine.log(0).await.unwrap()).await.unwrap();
        Ok(((engine, dir), store, Machine::default()))
    }
}

#[test]
fn the_adapter_passes_openrafts_suite() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap();
    runtime.block_on(Suite::test_all(Builder)).unwrap();
}
