//! `ringfence mirror run`: starts the mirror's tasks.
//!
//! No task waits for another, and each wait and buffer has a bound:
//!
//! | What | Bound |
//! |---|---|
//! | A request to the source, or to this cluster | `SOURCE_TIMEOUT`, and `site::TARGET_TIMEOUT` |
//! | A throttled fetch | `fetcher::LONGEST_THROTTLE`. Each broker of the source has a fetcher of its own |
//! | A partition's turn | `FetchPlan`: the one that has waited longest leads every other fetch |
//! | An import, a trim or a lookup | `partition::STEP_TIMEOUT`, with a queue of lookups for each broker |
//! | Records that wait for their import | A fetch for each partition, and `fetcher::MAX_QUEUED_BYTES` for all. Failing partitions have their own share |
//! | A group's commit | `offsets::COMMIT_PATIENCE`. Groups that have failed come last |
//! | The reports | `REPORT_PATIENCE`, with the oldest first |

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::Args;
use futures_util::future::join_all;
use ringfence_client::Offset;
use ringfence_client::executor::spawn_local;
use ringfence_core::mirror::COPIED_OFFSET;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use super::access::Sites;
use super::copies::Inventory;
use super::fetcher::Fetcher;
use super::offsets::{Committer, GroupOffsets};
use super::partition::Shared;
use super::preview::Preview;
use super::reporter::Reporter;
use super::reverse::Reversals;
use super::selection::{Expectation, Pattern};
use super::site::{self, Bound, Layout, SiteError};
use super::survey::{Subject, Survey};
use super::topics::Topics;
use super::{COMMAND_TIMEOUT, Selection, SourceArgs, Target, metrics};
use crate::cli::output::CliError;
use crate::cli::{Remote, key_value};

/// A large fetch may cross a slow link.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(20);
const REVIEW_PAUSE: Duration = Duration::from_secs(1);
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
const ACCESS_PAUSE: Duration = Duration::from_secs(5);
const SURVEY_PAUSE: Duration = Duration::from_secs(4);
/// No review of the topics waits longer for this cluster.
const REPORT_PATIENCE: Duration = Duration::from_secs(15);
const LONGEST_PAUSE: Duration = Duration::from_secs(15);
/// All offsets are committed again this often, so that those of a group that rests do not expire here.
const RENEWAL: Duration = Duration::from_secs(3600);
const RENEWAL_RETRY: Duration = Duration::from_secs(300);

/// The tasks, as the log names them.
pub(super) const TOPICS: &str = "topics";
pub(super) const GROUP_OFFSETS: &str = "group offsets";
pub(super) const ACLS: &str = "ACLs";
pub(super) const QUOTAS: &str = "quotas";

/// Create read-only copies of the source's topics, and keep them and the groups' offsets up to date
#[derive(Debug, Args)]
pub(super) struct Run {
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    choices: Choices,
    /// Also follow the source's ACLs and quotas
    #[arg(long)]
    access: bool,
    /// The way back: first make this cluster's topics copies of those that were promoted from them. Only what is new is copied
    #[arg(long)]
    reverse: bool,
    /// Serve /metrics at this address
    #[arg(long, value_name = "IP:PORT")]
    metrics_listen: Option<SocketAddr>,
    /// List what would be copied, and what would prevent it
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    remote: Remote,
}

#[derive(Debug, Clone, Args)]
pub(super) struct Choices {
    #[command(flatten)]
    pub(super) selection: Selection,
    /// In topics whose whole name matches, delete what the source deletes; repeatable
    #[arg(long, value_name = "REGEX", value_parser = Pattern::parse)]
    pub(super) follow_deletes: Vec<Pattern>,
    /// Replicas of new copies. Default: that of this cluster
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub(super) replication_factor: Option<u16>,
    /// A setting of new copies, in place of the source's; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    pub(super) config: Vec<(String, String)>,
    /// Accept a source whose brokers all have other addresses than before
    #[arg(long)]
    pub(super) source_moved: bool,
}

impl Choices {
    pub(super) fn has_setting(&self, key: &str) -> bool {
        self.config.iter().any(|(chosen, _)| chosen == key)
    }
}

impl Run {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let missing =
            || CliError::Usage("name the source's Kafka listeners with --source HOST:PORT".to_owned());
        let bootstrap = self.source.source.as_ref().ok_or_else(missing)?;
        let probe = self.source.site(bootstrap, COMMAND_TIMEOUT);
        probe.check_version().await?;
        let (layout, target) = (probe.layout().await?, Target::connect(&self.remote).await?);
        let inventory = Inventory::read(&target.client, |it| self.choices.selection.has(it)).await?;
        if layout.cluster == inventory.cluster {
            return Err(CliError::failed(
                "--source and --bootstrap name the same cluster; --bootstrap is the one that gets the copies",
            ));
        }
        let shared = Rc::new(Shared::new(self.source.site(bootstrap, SOURCE_TIMEOUT), target));
        let reversals = if self.reverse {
            Some(Reversals::plan((&shared, &self.choices), &layout, &inventory).await?)
        } else {
            None
        };
        if !self.dry_run {
            if let Some(reversals) = reversals {
                reversals
                    .carry_out(&shared.target)
                    .await?
                    .iter()
                    .for_each(|it| shared.log.tell(it));
            }
            return self.copy(shared, &layout).await;
        }
        let preview = Preview {
            shared: &shared,
            choices: &self.choices,
            layout: &layout,
            inventory: &inventory,
            expected: &Expectation::of_mirror(&self.choices.selection, self.access),
            reversals,
        };
        preview.show(self.remote.json).await
    }

    async fn copy(self, shared: Rc<Shared>, layout: &Layout) -> Result<(), CliError> {
        let failed = |what: String| move |error| CliError::failed(format!("cannot {what}: {error}"));
        let watch = |kind| signal(kind).map_err(failed("wait for signals".to_owned()));
        let (mut interrupt, mut terminate) =
            (watch(SignalKind::interrupt())?, watch(SignalKind::terminate())?);
        let (selection, has_moved) = (&self.choices.selection, self.choices.source_moved);
        let reporter = Reporter::new(Rc::clone(&shared), selection.scope(self.access));
        let expected = Expectation::of_mirror(selection, self.access);
        let mut tasks = vec![
            spawn_local(follow_topics(Rc::clone(&shared), self.choices.clone(), reporter)),
            spawn_local(follow_groups(Rc::clone(&shared), selection.clone())),
            spawn_local(assess(
                Rc::clone(&shared),
                layout.cluster.clone(),
                expected,
                has_moved,
            )),
            spawn_local(metrics::show_progress(Rc::clone(&shared))),
        ];
        if let Some(address) = self.metrics_listen {
            let listener = TcpListener::bind(address)
                .await
                .map_err(failed(format!("use --metrics-listen {address}")))?;
            tasks.push(spawn_local(metrics::serve(listener, Rc::clone(&shared))));
        }
        tasks.extend(
            self.access
                .then(|| spawn_local(follow_access(Rc::clone(&shared), layout.cluster.clone()))),
        );
        let selected = layout
            .topics
            .keys()
            .filter(|it| self.choices.selection.has(it))
            .count();
        shared.log.tell(&format!(
            "{selected} of the {} topic(s) of cluster {} are selected",
            layout.topics.len(),
            layout.cluster
        ));
        // A copy's log is its only state, so the process may end at any time. So it does if any task panics.
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            report(panic);
            std::process::exit(71);
        }));
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = join_all(tasks) => {}
        }
        Ok(())
    }
}

/// At least `least`, and so long that a large cluster spends only a tenth of the time on this work.
fn pause_after(began: Instant, least: Duration) -> Duration {
    (began.elapsed() * 9).clamp(least, LONGEST_PAUSE)
}

/// Compares both clusters again and again, as `status` does once.
async fn assess(shared: Rc<Shared>, cluster: String, expected: Expectation, has_moved: bool) {
    let mut told = Vec::new();
    tokio::time::sleep(REVIEW_PAUSE).await;
    loop {
        let (began, mut pause) = (Instant::now(), SURVEY_PAUSE);
        let surveyed = async {
            let inventory = Inventory::read(&shared.target.client, |it| expected.asked.has(it)).await?;
            let subject = Subject {
                source: &shared.source,
                cluster: &cluster,
                target: &shared.target,
                inventory: &inventory,
                expected: &expected,
                has_moved,
            };
            let mut survey = Survey::take(subject).await?;
            pause = pause_after(began, SURVEY_PAUSE);
            survey.watch().await;
            let gaps = shared.findings.borrow_mut().update(&shared, &survey);
            gaps.iter()
                .for_each(|it| shared.log.tell(&format!("not protected: {}", it.message)));
            let earlier = std::mem::replace(&mut told, survey.selection_notes());
            told.iter()
                .filter(|it| !earlier.contains(it))
                .for_each(|it| shared.log.tell(it));
            Ok::<_, SiteError>(())
        };
        shared.log.note("the comparison of both clusters", surveyed.await);
        tokio::time::sleep(pause).await;
    }
}

async fn follow_topics(shared: Rc<Shared>, choices: Choices, mut reporter: Reporter) {
    let selection = choices.selection.clone();
    let (mut topics, mut fetchers) = (Topics::new(Rc::clone(&shared), choices), BTreeSet::new());
    loop {
        let began = Instant::now();
        let inventory = Inventory::read(&shared.target.client, |it| selection.has(it)).await;
        let inventory = shared.log.note("this cluster", inventory);
        if let Some(inventory) = &inventory {
            shared.log.note(TOPICS, topics.review(inventory).await);
        }
        for node in shared
            .layout
            .borrow()
            .brokers
            .keys()
            .filter(|it| fetchers.insert(**it))
        {
            spawn_local(Fetcher::run(Rc::clone(&shared), *node));
        }
        if let Some(inventory) = &inventory {
            let published = tokio::time::timeout(REPORT_PATIENCE, reporter.publish(inventory)).await;
            let late = || {
                Err(SiteError(
                    "this cluster takes long to store them; see `ringfence cluster`".to_owned(),
                ))
            };
            shared.log.note("reports", published.unwrap_or_else(|_| late()));
        }
        let pause = pause_after(began, REVIEW_PAUSE);
        tokio::time::sleep(SHORTEST_PAUSE).await;
        _ = tokio::time::timeout(pause, shared.outdated.notified()).await;
    }
}

/// Once all copies are promoted, this cluster's rules are its own.
async fn follow_access(shared: Rc<Shared>, cluster: String) {
    let sites = Sites {
        source: &shared.source,
        cluster: &cluster,
        target: &shared.target.site,
    };
    let mut idle_since = Some(Instant::now());
    loop {
        let began = Instant::now();
        if shared.partitions.borrow().is_empty() {
            shared.log.forget(ACLS);
            shared.log.forget(QUOTAS);
            if idle_since.take_if(|it| it.elapsed() > ACCESS_PAUSE).is_some() {
                shared.log.tell(
                    "ACLs and quotas are followed only while a selected topic is a copy, and none is; \
                     after a promotion, use `ringfence acls` and `ringfence quotas`",
                );
            }
            tokio::time::sleep(SHORTEST_PAUSE).await;
            continue;
        }
        shared.log.note(ACLS, sites.follow_acls().await);
        shared.log.note(QUOTAS, sites.follow_quotas().await);
        tokio::time::sleep(pause_after(began, ACCESS_PAUSE)).await;
        idle_since = Some(Instant::now());
    }
}

async fn follow_groups(shared: Rc<Shared>, selection: Selection) {
    let (mut committer, mut renewed) = (None, None::<Instant>);
    loop {
        let (began, renews) = (Instant::now(), renewed.is_none_or(|it| it.elapsed() >= RENEWAL));
        let has_topics = !shared.partitions.borrow().is_empty();
        if has_topics {
            match shared.log.note(
                GROUP_OFFSETS,
                copy_offsets((&shared, &selection), &mut committer, renews).await,
            ) {
                Some(()) if renews => renewed = Some(began),
                // One group that fails must not have all committed again and again.
                None if renews => renewed = began.checked_sub(RENEWAL - RENEWAL_RETRY).or(Some(began)),
                _ => {}
            }
        } else {
            shared.log.forget(GROUP_OFFSETS);
        }
        tokio::time::sleep(pause_after(began, REVIEW_PAUSE)).await;
    }
}

async fn copy_offsets(
    (shared, selection): (&Shared, &Selection),
    committer: &mut Option<Committer>,
    renews: bool,
) -> site::Result<()> {
    let (target, names) = (
        &shared.target.site,
        BTreeSet::from_iter(shared.partitions.borrow().keys().cloned()),
    );
    let there = Rc::clone(&shared.layout.borrow());
    let here = target.layout().await?;
    let wanted = GroupOffsets::read(&shared.source, &there, &names).await;
    let wanted = wanted.only(|it| selection.has_group(it));
    // Offsets go by name. They are a copy's only if its source had that name both before and after they were read.
    let after = shared.source.layout().await?;
    let mut ends = target.bounds(&here, names.iter(), Bound::End).await;
    ends.retain(|(name, index), end| {
        let partitions = shared.partitions.borrow();
        let Some(it) = partitions
            .get(name)
            .and_then(|it| it.get(*index as usize))
            .map(|it| &it.partition)
        else {
            return false;
        };
        it.copier.borrow_mut().on_copy_end(Offset(end.cast_unsigned()));
        if it.copier.borrow().has_work() {
            it.has_steps.notify_one();
        }
        *end = it.tail.map_or(*end, |tail| tail.0.cast_signed().min(*end));
        // At a stop, the source's offsets may stand for other records.
        let is_diverged = it
            .copier
            .borrow()
            .stop()
            .is_some_and(|(stop, _)| stop.may_reuse_offsets());
        !is_diverged
            && after
                .topics
                .get(name)
                .is_some_and(|topic| topic.id == it.source_id)
    });
    let present = if renews {
        GroupOffsets::default()
    } else {
        GroupOffsets::read(target, &here, &names).await
    };
    let committer = committer.get_or_insert_with(|| Committer::impatient(target));
    committer
        .commit(&wanted.lacking(&ends, &present), COPIED_OFFSET)
        .await?;
    wanted.error.map_or(Ok(()), |it| Err(SiteError(it)))
}
