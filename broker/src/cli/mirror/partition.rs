//! Carries out the steps of one partition's [`Copier`].

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ringfence_client::executor::spawn_local;
use ringfence_client::{
    Client, ClientError, LeaderEpoch, Offset, PartitionId, TopicId, WireError, name_topic,
};
use ringfence_core::mirror::{Copier, Outcome, Step};
use ringfence_protocol::native::{TIMESTAMP_EARLIEST, TIMESTAMP_LATEST, TIMESTAMP_RETAINED};
use tokio::sync::{Notify, Semaphore};
use tokio::task::AbortHandle;

use super::Target;
use super::log::Log;
use super::site::{Bound, Layout, Site};
use crate::cli::wall_clock_ms;

/// Each reads a batch.
const LOADS_AT_ONCE: usize = 16;
/// Each takes a connection to the source.
const LOOKUPS_AT_ONCE: usize = 16;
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
    loads: Semaphore,
    lookups: Semaphore,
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
            loads: Semaphore::new(LOADS_AT_ONCE),
            lookups: Semaphore::new(LOOKUPS_AT_ONCE),
        }
    }
}

pub(super) struct Partition {
    pub(super) topic: String,
    pub(super) source_id: TopicId,
    pub(super) copy: PartitionId,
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
                None if self.copier.borrow().position(i64::MAX).is_some() => self.has_steps.notified().await,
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
        let seen = client.topology().version();
        let result = match step {
            Step::Load => {
                let _turn = shared.loads.acquire().await;
                load(client, self.copy).await
            }
            Step::FindBounds => {
                let _turn = shared.lookups.acquire().await;
                return self.find_bounds(shared).await.unwrap_or(Outcome::Failed);
            }
            Step::FindRetained => {
                let _turn = shared.loads.acquire().await;
                let found = client.offset_for(self.copy, TIMESTAMP_RETAINED).await;
                return Outcome::Retained(found.ok().flatten());
            }
            Step::Import(run) => {
                let bytes = run.len() as u64;
                let imported = client.import(self.copy, run).await;
                imported
                    .map(|()| shared.copied_bytes.update(|it| it + bytes))
                    .map(|()| Outcome::Done)
            }
            Step::Trim(start) => client
                .delete_records(self.copy, start)
                .await
                .map(|()| Outcome::Done),
        };
        match result {
            Ok(outcome) => {
                if matches!(outcome, Outcome::Done) && shared.log.troubles() > 0 {
                    shared.log.note(&self.name(), Ok::<_, String>(()));
                }
                outcome
            }
            Err(error) => {
                let outcome = self.judge(shared, &error);
                // The next attempt reports what lasts.
                _ = client.refresh_topology(seen, &[]).await;
                outcome
            }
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
            _ => _ = shared.log.note(&self.name(), Err::<(), _>(message)),
        }
        Outcome::Failed
    }

    async fn find_bounds(&self, shared: &Shared) -> Option<Outcome> {
        let address = shared.layout.borrow().brokers.get(&self.leader.get()?.0)?.clone();
        let topics = BTreeMap::from([(&*self.topic, vec![self.copy.index.cast_signed()])]);
        let find = async |bound| {
            let found = shared.source.bounds_at(&address, &topics, bound).await.ok()?;
            Some(Offset(found.into_values().next()?.cast_unsigned()))
        };
        let (start, end) = (find(Bound::Start).await?, find(Bound::End).await?);
        // These lookups go by name, which another topic may have by now.
        let is_same = super::fetcher::exists(&shared.source, &address, self).await;
        is_same.then_some(Outcome::Bounds { start, end })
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
