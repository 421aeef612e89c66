//! Replacing a controller that reaches etcd but not most of the running brokers.
//!
//! The controller cannot tell an unreachable broker from a dead one, so brokers that cannot reach it list themselves in etcd. It resigns
//! when they outnumber the brokers in session.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringfence_core::metadata::records::{decode, encode};
use ringfence_core::metadata::{Commit, MetadataError, Transaction, Version};
use serde::{Deserialize, Serialize};

use super::controller_watch::ControllerWatch;
use crate::store::etcd::Etcd;

const KEY: &str = "controller-unreachable";

/// A node that resigned does not list itself for this many session timeouts. Otherwise brokers that are all cut off from each other
/// would keep replacing the controller.
const QUIET_SESSIONS: u32 = 20;

#[derive(Debug, Serialize, Deserialize)]
struct Record {
    /// The revision at which the controller was elected.
    term: u64,
    nodes: BTreeSet<u32>,
}

/// The nodes that cannot reach the controller of `term`, and the version of their record.
async fn read(store: &Etcd, term: Version) -> Result<(BTreeSet<u32>, Version), MetadataError> {
    let Some(found) = store.read(KEY).await? else {
        return Ok(Default::default());
    };
    let record: Record = decode(KEY, &found.value)?;
    let nodes = if record.term == term.0 { record.nodes } else { BTreeSet::new() };
    Ok((nodes, found.version))
}

/// Returns the reason to resign once more brokers cannot reach the controller of `term` than are `live`.
pub(super) async fn outnumbered(
    store: &Etcd,
    term: Version,
    live: &RefCell<BTreeSet<u32>>,
    interval: Duration,
) -> String {
    loop {
        tokio::time::sleep(interval).await;
        match read(store, term).await {
            Ok((nodes, _)) => {
                let live = live.borrow();
                if nodes.difference(&live).count() > live.len() {
                    return format!("brokers {nodes:?} are running but cannot reach it");
                }
            }
            Err(error) => tracing::debug!(%error, "cannot read which brokers have no controller"),
        }
    }
}

/// Keeps a broker's entry in the record up to date.
pub(super) struct Reporter {
    pub(super) store: Etcd,
    pub(super) controller_watch: ControllerWatch,
    pub(super) node: u32,
    pub(super) session: Duration,
    /// When a controller last responded to this broker.
    pub(super) last_response_at: Rc<Cell<Instant>>,
    /// When this node last resigned for lack of brokers.
    pub(super) resigned: Rc<Cell<Option<Instant>>>,
}

impl Reporter {
    pub(super) async fn run(self) {
        let mut listed_in = None;
        loop {
            let term = self.term();
            tokio::time::sleep(self.session).await;
            let Some(term) = term.filter(|term| self.term() == Some(*term)) else {
                continue;
            };
            let is_quiet = self
                .resigned
                .get()
                .is_some_and(|at| at.elapsed() < self.session * QUIET_SESSIONS);
            let is_isolated = self.last_response_at.get().elapsed() > self.session && !is_quiet;
            if is_isolated == (listed_in == Some(term)) {
                continue;
            }
            match self.write(term, is_isolated).await {
                Ok(()) => listed_in = is_isolated.then_some(term),
                Err(error) => tracing::debug!(%error, "cannot report whether the controller is reachable"),
            }
        }
    }

    /// The term of the controller, if that is another node.
    fn term(&self) -> Option<Version> {
        let active = self.controller_watch.borrow();
        active
            .as_ref()
            .filter(|active| active.identity.node != self.node)
            .map(|active| active.term)
    }

    async fn write(&self, term: Version, is_isolated: bool) -> Result<(), MetadataError> {
        while self.term() == Some(term) {
            let (mut nodes, version) = read(&self.store, term).await?;
            nodes.remove(&self.node);
            nodes.extend(is_isolated.then_some(self.node));
            let mut transaction = Transaction::default();
            transaction.guard(KEY, version);
            transaction.put(KEY, encode(Record { term: term.0, nodes }));
            if let Commit::Applied(_) = self.store.commit(transaction, None).await? {
                break;
            }
        }
        Ok(())
    }
}
