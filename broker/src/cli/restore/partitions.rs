//! Examines and rewrites the manifests of many partitions at a time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use indicatif::ProgressBar;
use ringfence_core::settings::tier::Retention;
use ringfence_core::tier::claim::Place;
use ringfence_core::tier::rebuild::{Condition, Goal, Inventory, Plan, Remembered, Versions};
use ringfence_core::tier::register::{self, Register};
use ringfence_core::tier::{
    Discarded, LISTING_KEYS, Manifest, Name, Op, Prefix, TierError, TopicPrefix, Writer, parse_object,
};
use ringfence_engine::types::TopicId;
use tokio::sync::Semaphore;

use super::archive::ArchivedTopic;
use super::expiry::first_retained;
use super::report::PartitionReport;
use super::requests::{ATTEMPTS, Requests};
use crate::cli::output::CliError;
use crate::cli::wall_clock_ms;

const PARTITIONS_AT_ONCE: usize = 64;
/// Each may hold a whole object in memory.
const TRANSFERS_AT_ONCE: usize = 32;
/// Between two lines of progress, if there is no terminal.
const LINE_PAUSE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
pub(super) enum Action<'a> {
    /// Only compares the manifest with a listing.
    Inspect,
    Rebuild,
    /// Afterwards the former owner can neither add nor delete objects. It may be repeated.
    TakeOver {
        stops_at_gap: bool,
        /// Deleted records return too, as far as the bucket still has them.
        revives: bool,
    },
    /// The history goes back to where this cluster lost it.
    TakeBack {
        cluster: &'a str,
        may_discard: bool,
    },
    /// The same for a bucket that a copy of this cluster has held.
    Rewind {
        may_discard: bool,
        /// Of this cluster's brokers. What an earlier takeover has discarded of theirs returns.
        own: &'a [Place],
        /// The topic that has saved what is discarded now, and the brokers that have uploaded that.
        saved: Option<(TopicId, &'a [Place])>,
    },
}

static NO_LEADERS: BTreeMap<u32, Remembered> = BTreeMap::new();

#[derive(Clone, Copy)]
pub(super) struct Task<'a> {
    pub(super) topic: &'a ArchivedTopic,
    pub(super) leaders: &'a BTreeMap<u32, Remembered>,
    pub(super) action: Action<'a>,
    /// The owner's count of restores, for the new manifests. Without it nothing is written.
    pub(super) restores: Option<u32>,
    /// What the topic is about to get.
    pub(super) retention: Retention,
}

impl<'a> Task<'a> {
    /// It writes nothing, and knows no leader.
    pub(super) fn new(topic: &'a ArchivedTopic, action: Action<'a>) -> Task<'a> {
        Task {
            topic,
            leaders: &NO_LEADERS,
            action,
            restores: None,
            retention: Retention::default(),
        }
    }

    fn goal(&self, index: u32, stored: &Manifest) -> Result<Goal, CliError> {
        let leader = self.leaders.get(&index).copied();
        let goal = Goal {
            leader: leader.unwrap_or_default(),
            ..Goal::default()
        };
        Ok(match self.action {
            Action::Inspect => goal,
            Action::Rebuild => Goal {
                reads_all_pages: true,
                ..goal
            },
            Action::TakeOver { stops_at_gap, revives } => Goal { stops_at_gap, revives_from: revives.then_some(0), ..goal },
            // The cluster has no records of a partition that was added meanwhile.
            Action::TakeBack { cluster, .. } => Goal {
                limit: Some(leader.map_or(0, |it| stored.end_for(cluster, it.epoch))),
                revives_from: goal.leader.start,
                ..goal
            },
            Action::Rewind { .. } => Goal {
                limit: Some(leader.map_or(Some(0), shared_end).ok_or_else(|| {
                    CliError::failed(format!(
                        "partition {index} has no leader that knows what it has uploaded; see `ringfence cluster`, or add --keep-uploads"
                    ))
                })?),
                revives_from: goal.leader.start,
                ..goal
            },
        })
    }

    /// The first offset and the saved copy of this cluster's uploads, if a takeover has discarded them.
    fn lost_uploads(&self, goal: &Goal, stored: &Manifest) -> Option<(u64, TopicId)> {
        let (Action::Rewind { own, .. }, Some(discarded)) = (self.action, &stored.discarded) else {
            return None;
        };
        let is_own = own.iter().any(|it| discarded.is_of(*it, goal.limit.unwrap_or(0)));
        is_own.then_some((discarded.first, TopicId::parse(&discarded.topic)?))
    }

    /// What the next manifest says about the offsets that this task discards.
    fn record_of(&self, discarded: Option<Range<u64>>) -> Option<Discarded> {
        let Action::Rewind {
            saved: Some((topic, holders)),
            ..
        } = self.action
        else {
            return None;
        };
        Some(Discarded {
            first: discarded?.start,
            topic: topic.to_string(),
            holders: holders.to_vec(),
        })
    }

    fn sign(&self, manifest: &mut Manifest, goal: &Goal, restores: u32) {
        let (former, end) = (&self.topic.descriptor.cluster, manifest.end());
        manifest.writer.restores = restores;
        match self.action {
            Action::Inspect | Action::Rebuild => {}
            Action::Rewind { .. } => manifest.writer = Writer::operator(restores, goal.leader.epoch),
            Action::TakeOver { .. } => _ = manifest.former_owners.insert(former.clone(), end),
            Action::TakeBack { cluster, .. } => {
                manifest.writer = Writer::operator(restores, goal.leader.epoch);
                manifest.former_owners.remove(cluster);
                manifest.former_owners.insert(former.clone(), end);
            }
        }
        manifest
            .former_owners
            .values_mut()
            .for_each(|it| *it = end.min(*it));
    }
}

/// A leader that does not hold the bucket records none of the holder's uploads. It reports no upload once all are deleted.
fn shared_end(leader: Remembered) -> Option<u64> {
    leader
        .confirmed
        .filter(|it| *it > 0)
        .or(leader.confirmed.and(leader.local_start))
}

/// Keeps the other cluster's deletions from the records that are still on this one's disks.
fn prepare_return(plan: &mut Plan, goal: &Goal) {
    let (manifest, leader) = (&mut plan.manifest, goal.leader);
    if let Some(start) = leader
        .local_start
        .into_iter()
        .chain(goal.limit)
        .min()
        .filter(|it| *it < manifest.start)
    {
        manifest.restart_at(start);
    }
    manifest.is_rebuilt = leader.confirmed > Some(manifest.end());
}

pub(super) struct Partitions<'a> {
    requests: &'a Requests,
    turns: Semaphore,
    transfers: Semaphore,
    bar: ProgressBar,
    downloads: Cell<u64>,
    shown_at: Cell<Instant>,
}

impl<'a> Partitions<'a> {
    pub(super) fn new(requests: &'a Requests, topics: &[ArchivedTopic]) -> Partitions<'a> {
        let count = topics.iter().map(|it| u64::from(it.descriptor.partitions)).sum();
        Partitions {
            requests,
            turns: Semaphore::new(PARTITIONS_AT_ONCE),
            transfers: Semaphore::new(TRANSFERS_AT_ONCE),
            bar: crate::cli::output::progress_bar(count, "{bar:40} {msg}, {elapsed}"),
            downloads: Cell::new(0),
            shown_at: Cell::new(Instant::now()),
        }
    }

    /// The topic takes a second pass.
    pub(super) fn count_again(&self, topic: &ArchivedTopic) {
        self.bar.inc_length(topic.descriptor.partitions.into());
    }

    fn show_progress(&self) {
        let (done, all) = (self.bar.position(), self.bar.length().unwrap_or(0));
        let text = format!(
            "{done} of {all} partitions, {} objects read",
            self.downloads.get()
        );
        if self.bar.is_hidden() && self.shown_at.get().elapsed() > LINE_PAUSE {
            self.shown_at.set(Instant::now());
            eprintln!("{text}");
        }
        self.bar.set_message(text);
    }

    pub(super) async fn run(&self, task: Task<'_>) -> Result<Vec<PartitionReport>, CliError> {
        let all = (0..task.topic.descriptor.partitions).map(async |index| {
            let _turn = self.turns.acquire().await;
            let result = Box::pin(self.partition(task, index)).await;
            self.bar.inc(1);
            self.show_progress();
            result
        });
        join_all(all).await.into_iter().collect()
    }

    /// Copies a topic's objects to another. One that is deleted meanwhile becomes a gap.
    pub(super) async fn copy(&self, topic: &ArchivedTopic, to: TopicPrefix) -> Result<(), TierError> {
        for index in 0..topic.descriptor.partitions {
            self.copy_objects([topic.prefix, to].map(|it| it.partition(index)), &Some)
                .await?;
        }
        Ok(())
    }

    /// Copies the objects for which `rename` has a name.
    pub(super) async fn copy_objects(
        &self,
        [source, target]: [Prefix; 2],
        rename: &dyn Fn(Name) -> Option<Name>,
    ) -> Result<(), TierError> {
        for keys in self.requests.keys(source.objects()).await?.chunks(LISTING_KEYS) {
            let wanted = keys
                .iter()
                .filter_map(|key| Some((key, rename(parse_object(key)?)?)));
            let copies = wanted.map(async |(key, (first, number))| {
                let _turn = self.transfers.acquire().await;
                if let Some(bytes) = Box::pin(self.requests.get(key.clone())).await? {
                    let creation = Op::Create(target.object(first, number), vec![bytes]);
                    Box::pin(self.requests.execute(&creation)).await?;
                }
                self.on_downloaded();
                Ok::<(), TierError>(())
            });
            try_join_all(copies).await?;
        }
        Ok(())
    }

    /// Puts saved objects back under the highest numbers, by which they replace those at the same offsets.
    async fn put_back(
        &self,
        (task, index): (Task<'_>, u32),
        (first, topic): (u64, TopicId),
        inventory: &mut Inventory,
    ) -> Result<(), CliError> {
        let [saved, prefix] =
            [TopicPrefix { topic, generation: 0 }, task.topic.prefix].map(|it| it.partition(index));
        if self.requests.keys(saved.objects()).await?.is_empty() {
            return Err(CliError::failed(format!(
                "a takeover has discarded this cluster's records of partition {index} from offset {first} on, and their grace period is over; --keep-uploads adopts the other cluster's records instead"
            )));
        }
        if task.restores.is_some() {
            let highest = inventory.highest();
            self.copy_objects([saved, prefix], &|(first, number)| {
                Some((first, highest + number))
            })
            .await?;
            self.list(prefix, inventory).await?;
            inventory.reopen_from(first);
        }
        Ok(())
    }

    fn on_downloaded(&self) {
        self.downloads.set(self.downloads.get() + 1);
        self.show_progress();
    }

    async fn partition(&self, task: Task<'_>, index: u32) -> Result<PartitionReport, CliError> {
        let (prefix, mut inventory) = (task.topic.prefix.partition(index), Inventory::default());
        for _ in 0..ATTEMPTS {
            self.list(prefix, &mut inventory).await?;
            let (goal, stored_end) = (
                task.goal(index, &inventory.versions().manifest)?,
                inventory.versions().manifest.end(),
            );
            let lost = task.lost_uploads(&goal, &inventory.versions().manifest);
            if let Some(lost) = lost {
                self.put_back((task, index), lost, &mut inventory).await?;
            }
            let shared_end = lost.map(|(first, _)| first).or(goal.limit);
            let discarded = shared_end.map(|end| end..stored_end).filter(|it| !it.is_empty());
            let mut plan = self.plan(prefix, &mut inventory, &goal).await?;
            if let Action::TakeBack { may_discard, .. } | Action::Rewind { may_discard, .. } = task.action {
                check_return(index, &plan, &goal, discarded.clone().filter(|_| !may_discard))?;
                prepare_return(&mut plan, &goal);
                let earlier = plan.manifest.discarded.take().filter(|_| lost.is_none());
                plan.manifest.discarded = task.record_of(discarded.clone()).or(earlier);
            }
            let mut report = PartitionReport::new(prefix, index, &plan, &goal, discarded);
            report.set_first_retained(
                first_retained(self.requests, prefix, &plan.manifest, task.retention).await?,
            );
            let Some(restores) = task.restores else {
                return Ok(report);
            };
            let sign = |it: &mut Manifest| task.sign(it, &goal, restores);
            let written = match (task.action, plan.condition) {
                (Action::Rebuild, Condition::Sound) => return Ok(report),
                // An empty manifest would hide the damage.
                (Action::Rebuild, _) if report.is_absent() => return Ok(report),
                // This is quick enough to get ahead of a busy leader.
                (Action::TakeOver { .. }, Condition::Sound) => {
                    self.requests.change(prefix.manifests(), &sign).await
                }
                _ => {
                    self.store(prefix, &plan, inventory.versions().highest, &sign)
                        .await
                }
            };
            if !matches!(written, Err(TierError::Conflict)) {
                report.on_written(&written?);
                return Ok(report);
            }
        }
        Err(CliError::failed(format!(
            "a leader keeps writing to partition {index}; pause it with remote.log.copy.disable=true, and run this again"
        )))
    }

    async fn numbers(&self, prefix: Prefix) -> Result<Vec<u64>, TierError> {
        Ok(register::numbers(&self.requests.keys(prefix.manifests()).await?).collect())
    }

    async fn list(&self, prefix: Prefix, inventory: &mut Inventory) -> Result<(), TierError> {
        let before = self.numbers(prefix).await?.pop().unwrap_or(0);
        let keys = self.requests.keys(prefix.objects()).await?;
        let mut attempts = 1..ATTEMPTS;
        let versions = loop {
            match self.versions(prefix).await {
                // A busy leader has deleted it since the listing.
                Err(TierError::Missing(_)) if attempts.next().is_some() => {}
                result => break result?,
            }
        };
        inventory.on_listed(before, &keys, versions);
        Ok(())
    }

    async fn versions(&self, prefix: Prefix) -> Result<Versions, TierError> {
        let numbers = self.numbers(prefix).await?;
        let highest = numbers.last().copied().unwrap_or(0);
        for number in numbers.into_iter().rev() {
            let key = register::key(&prefix.manifests(), number);
            let bytes = self
                .requests
                .get(key.clone())
                .await?
                .ok_or_else(|| TierError::Missing(key.clone()))?;
            match register::decode(&key, &bytes) {
                Err(TierError::Corrupt(_)) => {}
                manifest => {
                    return Ok(Versions {
                        highest,
                        manifest: manifest?,
                        number,
                    });
                }
            }
        }
        Ok(Versions {
            highest,
            ..Versions::default()
        })
    }

    async fn plan(&self, prefix: Prefix, inventory: &mut Inventory, goal: &Goal) -> Result<Plan, TierError> {
        let now_ms = wall_clock_ms();
        let inventory = RefCell::new(inventory);
        loop {
            let wanted = match inventory.borrow().plan(goal) {
                Ok(plan) => return Ok(plan),
                Err(wanted) => wanted,
            };
            let downloads = wanted.into_iter().map(async |name| {
                let _turn = self.transfers.acquire().await;
                let bytes = Box::pin(self.requests.get(prefix.object(name.0, name.1))).await?;
                inventory
                    .borrow_mut()
                    .on_downloaded(name, bytes.as_deref().unwrap_or_default(), now_ms);
                self.on_downloaded();
                Ok::<(), TierError>(())
            });
            try_join_all(downloads).await?;
        }
    }

    async fn store(
        &self,
        prefix: Prefix,
        plan: &Plan,
        highest: u64,
        sign: &dyn Fn(&mut Manifest),
    ) -> Result<Manifest, TierError> {
        let (pages, mut manifest, number) = plan.paginate(prefix);
        let uploads = pages.iter().map(async |page| {
            let _turn = self.transfers.acquire().await;
            Box::pin(self.requests.execute(page)).await
        });
        try_join_all(uploads).await?;
        sign(&mut manifest);
        let mut register = Register::new(prefix.manifests());
        let op = register.skip_to(highest, number, manifest);
        Ok(self
            .requests
            .complete(&mut register, op)
            .await?
            .unwrap_or_default())
    }
}

fn check_return(
    index: u32,
    plan: &Plan,
    goal: &Goal,
    unwanted_loss: Option<Range<u64>>,
) -> Result<(), CliError> {
    let end = goal.limit.unwrap_or(u64::MAX);
    Err(CliError::failed(match plan.condition {
        // Its first manifest is yet to be written.
        Condition::Missing if goal.leader.confirmed == Some(0) && plan.manifest.end() == 0 => return Ok(()),
        Condition::Missing | Condition::Corrupt => {
            format!("partition {index} has no usable manifest; run `ringfence topics rebuild` first")
        }
        _ if goal.leader.local_start > Some(end) => {
            format!(
                "the bucket no longer has this cluster's records of partition {index} from offset {end} on; delete the topic here, and restore it"
            )
        }
        _ => match unwanted_loss {
            Some(offsets) => format!(
                "its present owner has uploaded offsets {} to {} of partition {index}; copy those records out of that cluster, and add --discard-uploads",
                offsets.start,
                offsets.end - 1
            ),
            None => return Ok(()),
        },
    }))
}
