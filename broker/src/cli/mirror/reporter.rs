//! Tells the brokers what a running mirror knows of its copies, so that health and the console can show it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use futures_util::{StreamExt, stream};
use ringfence_client::TopicId;
use ringfence_core::metadata::topic::command::MarkEdit;
use ringfence_core::mirror::{
    Assessment, Gap, GapKind, Mark, MirrorReport, Progress, REPORTS_UNTIL_STALE, Report, Scope, Stopped,
};

use super::copies::{Inventory, TopicCopy};
use super::partition::{Running, Shared};
use super::run::{ACLS, GROUP_OFFSETS, QUOTAS, TOPICS};
use super::site;
use super::survey::Survey;
use crate::cli::{topic_command, wall_clock_ms};

/// Each report is a write to the metadata, so many copies report more seldom.
pub(super) const REPORT_MS: i64 = 30_000;
const REPORT_MS_PER_COPY: i64 = 100;
/// The lag of a copy that is this far behind is reported this often.
const BEHIND_MS: i64 = 5_000;
const REPORTS_AT_ONCE: usize = 16;
/// An error may quote a server.
const MAX_ERROR_CHARS: usize = 1_000;

/// The results of the last survey. A gap counts once two in a row have found one of its kind.
#[derive(Default)]
pub(super) struct Findings {
    /// By a copy's id and the edits of its tails.
    copies: BTreeMap<(TopicId, u32), Report>,
    gaps: Vec<Gap>,
    /// By topic, if they concern one.
    seen: BTreeSet<(Option<TopicId>, GapKind)>,
}

impl Findings {
    /// Takes a new survey. Returns the gaps that have just begun to count.
    pub(super) fn update(&mut self, shared: &Shared, survey: &Survey<'_>) -> Vec<Gap> {
        let earlier = std::mem::take(self);
        let mut news = Vec::new();
        let mut sift = |topic: Option<TopicId>, gaps: &mut Vec<Gap>, counted: &[Gap]| {
            self.seen.extend(gaps.iter().map(|it| (topic, it.kind)));
            gaps.retain(|it| earlier.seen.contains(&(topic, it.kind)));
            news.extend(
                gaps.iter()
                    .filter(|it| counted.iter().all(|old| old.kind != it.kind))
                    .cloned(),
            );
        };
        let mut gaps = survey.gaps(&mirror_errors(shared));
        sift(None, &mut gaps, &earlier.gaps);
        let mut copies = BTreeMap::new();
        for (copy, mut report) in survey
            .copies
            .iter()
            .zip(survey.reports(|it| errors_of(shared, it)))
        {
            let key = (copy.id, copy.tail_edits);
            sift(
                Some(copy.id),
                &mut report.gaps,
                earlier.copies.get(&key).map_or(&[], |it| &it.gaps),
            );
            copies.insert(key, report);
        }
        (self.gaps, self.copies) = (gaps, copies);
        news.dedup();
        news
    }
}

fn error(kind: GapKind, message: &str) -> Gap {
    Gap::new(kind, String::from_iter(message.chars().take(MAX_ERROR_CHARS)))
}

fn mirror_errors(shared: &Shared) -> Vec<Gap> {
    let (log, layout, partitions) = (&shared.log, shared.layout.borrow(), shared.partitions.borrow());
    let mut uncopied = layout.topics.keys().filter(|it| !partitions.contains_key(*it));
    let creation =
        uncopied.find_map(|name| Some(format!("'{name}': {}", log.lasting(&format!("topic {name}"))?)));
    let tasks = [
        (GapKind::Offsets, GROUP_OFFSETS),
        (GapKind::Acls, ACLS),
        (GapKind::Quotas, QUOTAS),
    ];
    let tasks = tasks
        .into_iter()
        .filter_map(|(kind, what)| Some(error(kind, &log.lasting(what)?)));
    tasks
        .chain(
            log.lasting(TOPICS)
                .or(creation)
                .map(|it| error(GapKind::Topics, &it)),
        )
        .collect()
}

fn errors_of(shared: &Shared, copy: &TopicCopy) -> Vec<Gap> {
    let all = shared.partitions.borrow();
    let running = running(&all, copy);
    let first = |find: fn(&ringfence_core::mirror::Copier) -> Option<&str>| {
        let mut partitions = running.iter().map(|it| &it.partition);
        partitions.find_map(|it| Some((it.copy.index, find(&it.copier.borrow())?.to_owned())))
    };
    let failure = first(|it| it.lasting_failure());
    let failure =
        failure.map(|(index, cause)| error(GapKind::Failing, &format!("{cause} (partition {index})")));
    let stop = first(|it| it.stop().map(|(_, detail)| detail).filter(|it| !it.is_empty()));
    let stop = stop.map(|(index, detail)| error(GapKind::Stopped, &format!("partition {index}: {detail}")));
    let kinds = if running.is_empty() {
        &[GapKind::Failing][..]
    } else {
        &[GapKind::Settings, GapKind::Topics]
    };
    let of_topic = shared.log.lasting(&format!("topic {}", copy.name));
    let of_topic = kinds
        .iter()
        .filter_map(|kind| Some(error(*kind, of_topic.as_ref()?)));
    failure.into_iter().chain(stop).chain(of_topic).collect()
}

/// None if they are from before the last edit of the copy's tails.
fn running<'a>(all: &'a BTreeMap<String, Vec<Running>>, copy: &TopicCopy) -> &'a [Running] {
    let is_current =
        |it: &Running| (it.partition.copy.topic, it.partition.tail_edits) == (copy.id, copy.tail_edits);
    all.get(&copy.name)
        .filter(|it| it.first().is_some_and(is_current))
        .map_or(&[], |it| it)
}

pub(super) struct Reporter {
    shared: Rc<Shared>,
    scope: Scope,
    /// What this process has stored last, and whether the copy was behind then. Brokers of 0.7.0 do not keep it.
    sent: BTreeMap<TopicId, (Report, bool)>,
}

impl Reporter {
    pub(super) fn new(shared: Rc<Shared>, scope: Scope) -> Reporter {
        let sent = BTreeMap::new();
        Reporter { shared, scope, sent }
    }

    /// Stores what is worth a write. That needs no source.
    pub(super) async fn publish(&mut self, inventory: &Inventory) -> site::Result<()> {
        let (now_ms, cluster) = (wall_clock_ms(), self.shared.layout.borrow().cluster.clone());
        let copies = Vec::from_iter(
            inventory
                .copies
                .iter()
                .filter(|it| it.mark.source.cluster == cluster),
        );
        let report_ms = REPORT_MS.max(copies.len() as i64 * REPORT_MS_PER_COPY);
        let lag_ms = BEHIND_MS.max(copies.len() as i64 * REPORT_MS_PER_COPY);
        let mut kinds = Vec::from_iter(self.shared.findings.borrow().gaps.iter().map(|it| it.kind));
        let (mut due, ids) = (Vec::new(), BTreeSet::from_iter(copies.iter().map(|it| it.id)));
        self.sent.retain(|id, _| ids.contains(id));
        for (place, copy) in copies.into_iter().enumerate() {
            let mark = Mark {
                progress: self.progress(copy, report_ms),
                report: self.report(copy, place == 0, (now_ms, report_ms)),
                ..copy.mark.clone()
            };
            kinds.extend(Assessment::reported(&copy.name, &mark, now_ms).worst());
            let is_behind = mark.progress.catching_up || self.behind_ms(copy, now_ms) > BEHIND_MS;
            let is_news = self.sent.get(&copy.id).is_none_or(|(sent, was_behind)| {
                let age_ms = now_ms - sent.made_ms;
                let has_new_lag =
                    sent.lag != mark.report.lag && (is_behind || *was_behind || sent.lag.is_none());
                outline(sent) != outline(&mark.report)
                    || (has_new_lag && age_ms >= lag_ms)
                    || age_ms >= 2 * report_ms
            });
            if is_news || mark.progress != copy.mark.progress {
                due.push((copy, mark.progress, mark.report, is_behind));
            }
        }
        let mut counts = BTreeMap::from(GapKind::ALL.map(|it| (it, 0)));
        kinds
            .into_iter()
            .for_each(|it| *counts.entry(it).or_default() += 1);
        self.shared.unprotected.replace(counts);
        due.sort_by_key(|(copy, ..)| self.sent.get(&copy.id).map(|(sent, _)| sent.made_ms));
        self.store(due).await
    }

    async fn store(&mut self, due: Vec<(&TopicCopy, Progress, Report, bool)>) -> site::Result<()> {
        let client = &self.shared.target.client;
        let writes = stream::iter(due).map(async |(copy, progress, report, is_behind)| {
            let edit = MarkEdit::Report(copy.tail_edits, Box::new((progress, report.clone())));
            let stored = topic_command::mark(client, &copy.name, edit, None).await;
            stored.map(|()| (copy.id, (report, is_behind)))
        });
        let (mut writes, mut result) = (writes.buffer_unordered(REPORTS_AT_ONCE), Ok(()));
        while let Some(stored) = writes.next().await {
            match stored {
                Ok(sent) => self.sent.extend([sent]),
                // It was promoted, deleted or drilled meanwhile.
                Err(error) if error.wire().is_some_and(is_of_other_topic) => {
                    self.shared.outdated.notify_one();
                }
                Err(error) => result = Err(error.into()),
            }
        }
        result
    }

    fn behind_ms(&self, copy: &TopicCopy, now_ms: i64) -> i64 {
        let all = self.shared.partitions.borrow();
        let complete = running(&all, copy)
            .iter()
            .map(|it| it.partition.copier.borrow().complete_ms());
        complete.min().map_or(0, |it| now_ms - it)
    }

    fn report(&self, copy: &TopicCopy, is_first: bool, (now_ms, report_ms): (i64, i64)) -> Report {
        let (findings, all) = (self.shared.findings.borrow(), self.shared.partitions.borrow());
        let (found, running) = (
            findings.copies.get(&(copy.id, copy.tail_edits)),
            running(&all, copy),
        );
        let lag: Option<u64> = running
            .iter()
            .map(|it| it.partition.copier.borrow().lag(now_ms))
            .sum();
        let due_ms = now_ms + REPORTS_UNTIL_STALE * report_ms;
        let own = is_first.then(|| MirrorReport {
            scope: self.scope.clone(),
            due_ms,
            gaps: findings.gaps.clone(),
            errors: mirror_errors(&self.shared),
        });
        let of_other = copy
            .mark
            .report
            .mirror
            .clone()
            .filter(|it| it.scope != self.scope && now_ms <= it.due_ms);
        Report {
            made_ms: now_ms,
            due_ms,
            lag: lag
                .filter(|_| !running.is_empty())
                .or(found.and_then(|it| it.lag)),
            gaps: found.map(|it| it.gaps.clone()).unwrap_or_default(),
            errors: errors_of(&self.shared, copy),
            is_from_ringfence: found.unwrap_or(&copy.mark.report).is_from_ringfence,
            mirror: own.or(of_other),
        }
    }

    /// What the copy shall say of itself. That is the same as before until it is worth a write.
    fn progress(&self, copy: &TopicCopy, report_ms: i64) -> Progress {
        let (all, old) = (self.shared.partitions.borrow(), &copy.mark.progress);
        let copiers = Vec::from_iter(running(&all, copy).iter().map(|it| it.partition.copier.borrow()));
        if copiers.is_empty() {
            return self.progress_without_source(copy);
        }
        let stop_of = |(index, copier): (u32, &std::cell::Ref<'_, ringfence_core::mirror::Copier>)| {
            // An earlier report stands until this process knows better.
            let is_open = |it: &&Stopped| it.stop.is_final() || !copier.has_advanced();
            let reported = old.stopped.iter().filter(is_open).find(|it| it.covers(index));
            Some((
                index,
                copier.stop().map(|it| it.0).or(reported.map(|it| it.stop))?,
            ))
        };
        let going = || {
            copiers
                .iter()
                .filter(|it| !it.stop().is_some_and(|(stop, _)| stop.is_final()))
        };
        // A stopped partition must not keep the others in their first copy, whose start follows the source's.
        let has_caught_up = copiers.iter().all(|it| it.has_caught_up() || it.stop().is_some());
        let new = Progress {
            created_ms: copy.mark.source.created_ms,
            since_ms: going().map(|it| it.since_ms()).min().unwrap_or(old.since_ms),
            complete_ms: going().map(|it| it.complete_ms()).min().or(old.complete_ms),
            caught_up: if has_caught_up { copiers.len() as u32 } else { old.caught_up },
            stopped: Stopped::of((0..).zip(&copiers).filter_map(stop_of)),
            ..Progress::default()
        };
        old.followed_by(new, wall_clock_ms(), report_ms)
    }

    fn progress_without_source(&self, copy: &TopicCopy) -> Progress {
        let (layout, mut progress) = (self.shared.layout.borrow(), copy.mark.progress.clone());
        // Only a layout that was read after the inventory has every topic that was copied by then.
        let is_known = self.shared.log.is_well(TOPICS) && copy.check_source(&layout, false).is_ok();
        if let Some(stop) = copy.original(&layout).err().filter(|_| is_known) {
            progress.stopped.retain(|it| it.stop.is_final());
            progress.stopped.extend(copy.stopped_whole(stop));
        }
        progress
    }
}

fn is_of_other_topic(error: ringfence_client::WireError) -> bool {
    use ringfence_client::WireError::{InvalidConfig, UnknownTopicOrPartition};
    matches!(error, InvalidConfig | UnknownTopicOrPartition)
}

/// A report without its numbers and words, which change all the time.
fn outline(report: &Report) -> impl PartialEq + use<> {
    let kinds = |gaps: &[Gap]| Vec::from_iter(gaps.iter().map(|it| it.kind));
    let mirror = report
        .mirror
        .as_ref()
        .map(|it| (kinds(&it.gaps), kinds(&it.errors)));
    (
        kinds(&report.gaps),
        kinds(&report.errors),
        report.is_from_ringfence,
        mirror,
    )
}
