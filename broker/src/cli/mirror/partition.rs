//! Carries out the steps of one partition's [`Copier`].

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use ringfence_client::executor::spawn_local;
use ringfence_client::{
    Client, ClientError, LeaderEpoch, Offset, PartitionId, TopicId, WireError, name_topic,
};
use ringfence_core::mirror::{Copier, GapKind, Outcome, Step, Turn};
use ringfence_protocol::native::{TIMESTAMP_EARLIEST, TIMESTAMP_LATEST, TIMESTAMP_RETAINED};
use tokio::sync::{Notify, Semaphore};
use tokio::task::AbortHandle;

use super::Target;
use super::log::Log;
use super::reporter::Findings;
use super::site::{self, Bound, Layout, Site, SiteError};
use crate::cli::wall_clock_ms;

/// For each broker, so that a silent one holds up no other. Each reads a batch, or takes a connection.
const LOOKUPS_AT_ONCE: usize = 16;
/// No step takes longer. An import's own timeout is shorter.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// A copier that waits for its time is asked again after this long.
const TICK: Duration = Duration::from_millis(250);

/// What all tasks of a running mirror share.
pub(super) struct Shared {
    pub(super) source: Site,
    pub(super) target: Target,
    pub(super) log: Log,
    /// The source's, when it was last read.
    pub(super) layout: RefCell<Rc<Layout>>,
    /// By topic name.
    pub(super) partitions: RefCell<BTreeMap<String, Vec<Running>>>,
    /// Asks for new metadata of both clusters.
    pub(super) outdated: Notify,
    /// An import has ended, so there may be room for a fetch.
    pub(super) progress: Notify,
    pub(super) copied_bytes: Cell<u64>,
    /// What the last comparison of both clusters has found.
    pub(super) findings: RefCell<Findings>,
    /// The kinds of the gaps that the brokers and `status` show, with their numbers.
    pub(super) unprotected: RefCell<BTreeMap<GapKind, i64>>,
    lookups: RefCell<BTreeMap<Broker, Rc<Semaphore>>>,
}

/// A partition's leader, if it has one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Broker {
    There(Option<i32>),
    Here(Option<u32>),
}

impl Shared {
    pub(super) fn new(source: Site, target: Target) -> Shared {
        Shared {
            source,
            target,
            log: Log::new(),
            layout: RefCell::default(),
            partitions: RefCell::default(),
            outdated: Notify::new(),
            progress: Notify::new(),
            copied_bytes: Cell::new(0),
            findings: RefCell::default(),
            unprotected: RefCell::default(),
            lookups: RefCell::default(),
        }
    }

    fn lookups(&self, at: Broker) -> Rc<Semaphore> {
        let mut all = self.lookups.borrow_mut();
        Rc::clone(
            all.entry(at)
                .or_insert_with(|| Rc::new(Semaphore::new(LOOKUPS_AT_ONCE))),
        )
    }
}

pub(super) struct Partition {
    pub(super) topic: String,
    pub(super) source_id: TopicId,
    pub(super) copy: PartitionId,
    /// It is started anew when its topic's number of these changes.
    pub(super) tail_edits: u32,
    pub(super) tail: Option<Offset>,
    pub(super) turn: Cell<Turn>,
    /// At the source, with its epoch.
    pub(super) leader: Cell<Option<(i32, LeaderEpoch)>>,
    pub(super) copier: RefCell<Copier>,
    pub(super) has_steps: Notify,
}

/// A partition and its task, which ends with it.
pub(super) struct Running {
    pub(super) partition: Rc<Partition>,
    task: AbortHandle,
    log: Log,
}

impl Running {
    pub(super) fn start(shared: &Rc<Shared>, partition: Partition) -> Running {
        let partition = Rc::new(partition);
        Running {
            task: spawn_local(Rc::clone(&partition).run(Rc::clone(shared))).abort_handle(),
            partition,
            log: shared.log.clone(),
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
        self.log.forget(&self.partition.name());
    }
}

impl Partition {
    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.copy.index)
    }

    async fn run(self: Rc<Self>, shared: Rc<Shared>) {
        let mut reported = None;
        loop {
            let step = self.copier.borrow_mut().next_step(wall_clock_ms());
            match step {
                Some(step) => {
                    let outcome = self.perform(&shared, step).await;
                    self.copier.borrow_mut().on_step(wall_clock_ms(), outcome);
                    shared.progress.notify_waiters();
                }
                None if self.tail.is_some() || self.copier.borrow().position(i64::MAX).is_some() => {
                    self.has_steps.notified().await;
                }
                None => _ = tokio::time::timeout(TICK, self.has_steps.notified()).await,
            }
            let copier = self.copier.borrow();
            if std::mem::replace(&mut reported, copier.stop().map(|it| it.0)) != copier.stop().map(|it| it.0)
            {
                shared.outdated.notify_one();
                shared.log.tell(&match copier.stop() {
                    Some((stop, "")) => format!(
                        "{} has stopped, because {}; {}",
                        self.name(),
                        stop.cause(),
                        stop.advice()
                    ),
                    Some((stop, detail)) => format!(
                        "{} has stopped, because {} ({detail}); {}",
                        self.name(),
                        stop.cause(),
                        stop.advice()
                    ),
                    None => format!("{} is copied again", self.name()),
                });
            }
        }
    }

    async fn perform(&self, shared: &Shared, step: Step) -> Outcome {
        let client = &shared.target.client;
        let (seen, leader) = (client.topology().version(), || {
            client.topology().leader(self.copy)
        });
        let lookups = match step {
            Step::Load | Step::FindRetained => {
                Some(shared.lookups(Broker::Here(leader().map(|it| it.node.0))))
            }
            Step::FindBounds => Some(shared.lookups(Broker::There(self.leader.get().map(|it| it.0)))),
            Step::Import(_) | Step::Trim(_) => None,
        };
        let _turn = OptionFuture::from(lookups.as_ref().map(|it| it.acquire())).await;
        let began_ms = wall_clock_ms();
        let outcome = match tokio::time::timeout(STEP_TIMEOUT, self.attempt(shared, step)).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(error)) => {
                let outcome = self.judge(shared, &error);
                // The next attempt reports what lasts.
                _ = tokio::time::timeout(STEP_TIMEOUT, client.refresh_topology(seen, &[])).await;
                outcome
            }
            Err(_) => Outcome::Failed("its leader here does not answer; see `ringfence cluster`".to_owned()),
        };
        match &outcome {
            Outcome::Failed(cause) => self
                .copier
                .borrow_mut()
                .on_failure((began_ms, began_ms), cause.clone()),
            Outcome::Done if shared.log.troubles() > 0 => {
                _ = shared.log.note(&self.name(), Ok::<_, String>(()));
            }
            _ => {}
        }
        outcome
    }

    async fn attempt(&self, shared: &Shared, step: Step) -> Result<Outcome, ClientError> {
        let client = &shared.target.client;
        match step {
            Step::Load => load(client, self.copy).await,
            Step::FindBounds => Ok(self
                .find_bounds(shared)
                .await
                .unwrap_or_else(|it| Outcome::Failed(it.0))),
            Step::FindRetained => {
                let found = client.offset_for(self.copy, TIMESTAMP_RETAINED).await;
                Ok(Outcome::Retained(found.ok().flatten()))
            }
            Step::Import(run) => {
                let bytes = run.len() as u64;
                client.import(self.copy, run).await?;
                shared.copied_bytes.update(|it| it + bytes);
                Ok(Outcome::Done)
            }
            Step::Trim(start) => client
                .delete_records(self.copy, start)
                .await
                .map(|()| Outcome::Done),
        }
    }

    fn judge(&self, shared: &Shared, error: &ClientError) -> Outcome {
        let message = name_topic(&error.to_string(), self.copy.topic, &self.topic);
        match error.wire() {
            // Another process has been faster, or an earlier attempt was stored after all.
            Some(WireError::OffsetOutOfRange) => {}
            // The copy was promoted or deleted.
            Some(
                WireError::InvalidTopic | WireError::UnknownTopicId | WireError::UnknownTopicOrPartition,
            ) => {
                shared.outdated.notify_one();
            }
            Some(code) if !code.retriable() => return Outcome::Refused(message),
            _ => _ = shared.log.note(&self.name(), Err::<(), _>(&message)),
        }
        Outcome::Failed(message)
    }

    async fn find_bounds(&self, shared: &Shared) -> site::Result<Outcome> {
        let unknown = || SiteError("the source does not tell where its log begins and ends".to_owned());
        let address = self
            .leader
            .get()
            .and_then(|(node, _)| shared.layout.borrow().brokers.get(&node).cloned());
        let address = address.ok_or_else(unknown)?;
        let topics = BTreeMap::from([(&*self.topic, vec![self.copy.index.cast_signed()])]);
        let find = async |bound| {
            let found = shared.source.bounds_at(&address, &topics, bound).await?;
            found
                .into_values()
                .next()
                .map(|it| Offset(it.cast_unsigned()))
                .ok_or_else(unknown)
        };
        let (start, end) = (find(Bound::Start).await?, find(Bound::End).await?);
        // These lookups go by name, which another topic may have by now.
        let is_same = super::fetcher::exists(&shared.source, &address, self).await;
        is_same
            .then_some(Outcome::Bounds { start, end })
            .ok_or_else(unknown)
    }
}

async fn load(client: &Client, copy: PartitionId) -> Result<Outcome, ClientError> {
    let bound = async |timestamp| {
        client
            .offset_for(copy, timestamp)
            .await
            .map(Option::unwrap_or_default)
    };
    let (end, start) = (bound(TIMESTAMP_LATEST).await?, bound(TIMESTAMP_EARLIEST).await?);
    let last = if start < end { Some(client.header_at(copy, Offset(end.0 - 1)).await?) } else { None };
    let start = start.min(end);
    Ok(Outcome::Loaded { start, end, last })
}
