//! Tells etcd while this broker finds the controller [silent](ringfence_core::metadata::silence), and deposes it if another does too.

use std::time::Duration;

use ringfence_client::executor::spawn_local;
use ringfence_core::metadata::MetadataError;
use ringfence_core::metadata::silence::{SILENT_CONTROLLER, Step, Suspect, Testimony};
use ringfence_protocol::native::NodeId;
use tokio::sync::watch;

use crate::store::etcd::Etcd;

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The control loop's handle to the task, which ends with it.
pub(super) struct Testifier(watch::Sender<Option<Suspect>>);

impl Testifier {
    pub(super) fn start(store: Etcd, witness: NodeId) -> Testifier {
        let (sender, suspects) = watch::channel(None);
        spawn_local(run(store, witness, suspects));
        Testifier(sender)
    }

    pub(super) fn set_suspect(&self, suspect: Option<Suspect>) {
        self.0
            .send_if_modified(|old| std::mem::replace(old, suspect) != suspect);
    }
}

async fn run(store: Etcd, witness: NodeId, mut suspects: watch::Receiver<Option<Suspect>>) {
    let mut last = None;
    while suspects.changed().await.is_ok() {
        last = suspects.borrow_and_update().or(last);
        let Some(suspect) = last else { continue };
        if let Err(error) = testify(&store, witness, suspect, &suspects).await {
            tracing::debug!(%error, "cannot report whether the controller is silent");
            tokio::time::sleep(RETRY_DELAY).await;
            suspects.mark_changed();
        }
    }
}

async fn testify(
    store: &Etcd,
    witness: NodeId,
    suspect: Suspect,
    suspects: &watch::Receiver<Option<Suspect>>,
) -> Result<(), MetadataError> {
    loop {
        let found = store.read(SILENT_CONTROLLER).await?;
        // The controller may have responded while etcd took its time.
        let is_silent = *suspects.borrow() == Some(suspect);
        let testimony = Testimony {
            witness,
            suspect,
            is_silent,
        };
        match testimony.next_step(found.as_ref()) {
            Step::Commit(transaction) => _ = store.commit(transaction, None).await?,
            Step::Depose => break,
            Step::Done => return Ok(()),
        }
    }
    if store.end_lease(suspect.epoch).await? {
        tracing::warn!(
            node = suspect.node.0,
            "the controller does not respond; ended its lease for a controller election"
        );
    }
    Ok(())
}
