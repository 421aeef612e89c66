//! Compares the copies from one source with what that has. All commands and the running mirror assess by this.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ringfence_client::groups::Positions;
use ringfence_core::mirror::{Assessment, Gap, GapKind, Report};

use super::access::{Differences, Sites};
use super::copies::{Inventory, TopicCopy};
use super::groups::Groups;
use super::offsets::GroupOffsets;
use super::promoted::{Former, Namesakes};
use super::selection::Expectation;
use super::site::{self, Bound, Descriptions, Layout, Site, SiteError};
use super::starts::Starts;
use super::{Target, bookmark, some_of};
use crate::cli::wall_clock_ms;

/// What lags is watched for this long, or for so many readings' time: a mirror spends a tenth of its time on offsets.
const PATIENCE: Duration = Duration::from_secs(5);
const PATIENCE_IN_READINGS: u32 = 15;
const LONGEST_PATIENCE: Duration = Duration::from_secs(30);
const WATCH_PAUSE: Duration = Duration::from_millis(100);
const CHECK_MIRROR: &str = "check that `ringfence mirror run` is running, selects that, and is not throttled";

/// What a survey is about.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) source: &'a Site,
    /// The source's id.
    pub(super) cluster: &'a String,
    pub(super) target: &'a Target,
    pub(super) inventory: &'a Inventory,
    pub(super) expected: &'a Expectation,
    /// The source may have other addresses than its copies remember.
    pub(super) has_moved: bool,
}

/// What the source had at one time.
pub(super) struct Reading {
    pub(super) layout: Layout,
    pub(super) ends: Positions,
    pub(super) stable: Positions,
    pub(super) starts: Starts,
    pub(super) described: Descriptions,
    pub(super) access: Differences,
}

pub(super) struct Survey<'a> {
    subject: Subject<'a>,
    pub(super) copies: Vec<&'a TopicCopy>,
    pub(super) own_layout: Layout,
    /// Of the topics here, read before the source.
    pub(super) ends: Positions,
    pub(super) groups: Groups,
    pub(super) source: site::Result<Reading>,
    /// The copies that lag and did not grow, and the groups whose offsets did not arrive.
    stalled: BTreeSet<String>,
    stuck_groups: BTreeSet<String>,
    took: Duration,
}

impl<'a> Survey<'a> {
    /// Fails only if this cluster cannot be read.
    pub(super) async fn take(subject: Subject<'a>) -> site::Result<Survey<'a>> {
        let (began, target, inventory) = (Instant::now(), &subject.target.site, subject.inventory);
        let copies = Vec::from_iter(
            inventory
                .copies
                .iter()
                .filter(|it| it.mark.source.cluster == *subject.cluster),
        );
        let own_layout = target.layout().await?;
        let names = copies.iter().map(|it| &it.name).chain(inventory.writable.keys());
        let mut survey = Survey {
            ends: target.bounds(&own_layout, names, Bound::End).await,
            subject,
            copies,
            own_layout,
            groups: Groups {
                drill: inventory.all_copies().find_map(|it| it.mark.drill().cloned()),
                ..Groups::default()
            },
            source: Err(SiteError(String::new())),
            stalled: BTreeSet::new(),
            stuck_groups: BTreeSet::new(),
            took: Duration::ZERO,
        };
        survey.groups.here = survey.offsets_here().await;
        survey.source = survey.read_source().await;
        if let Ok(reading) = &survey.source {
            let (all, expected) = (survey.all_offsets_there(&reading.layout).await, subject.expected);
            let others = all
                .groups
                .keys()
                .filter(|it| *it != bookmark::GROUP && !expected.has_group(it));
            survey.groups.unselected = others.cloned().collect();
            survey.groups.there = Some(all.only(|it| expected.has_group(it)));
        }
        survey.took = began.elapsed();
        Ok(survey)
    }

    pub(super) async fn offsets_here(&self) -> GroupOffsets {
        let names = self.copies.iter().map(|it| it.name.clone()).collect();
        let all = GroupOffsets::read(&self.subject.target.site, &self.own_layout, &names).await;
        all.only(|it| self.subject.expected.has_group(it))
    }

    pub(super) async fn offsets_there(&self, layout: &Layout) -> GroupOffsets {
        let all = self.all_offsets_there(layout).await;
        all.only(|it| self.subject.expected.has_group(it))
    }

    /// The offsets of a topic that was created again say nothing of its copy.
    async fn all_offsets_there(&self, layout: &Layout) -> GroupOffsets {
        let intact = self.copies.iter().filter(|it| it.original(layout).is_ok());
        let names = BTreeSet::from_iter(intact.map(|it| it.name.clone()));
        if names.is_empty() {
            return GroupOffsets::default();
        }
        GroupOffsets::read(self.subject.source, layout, &names).await
    }

    async fn read_source(&self) -> site::Result<Reading> {
        let Subject {
            source,
            cluster,
            target,
            ..
        } = self.subject;
        let layout = source.layout().await?;
        self.copies
            .iter()
            .try_for_each(|it| it.check_source(&layout, self.subject.has_moved))?;
        if layout.cluster != *cluster {
            return Err(SiteError(format!(
                "cluster {} answers in place of cluster {cluster}",
                layout.cluster
            )));
        }
        let names = Vec::from_iter(
            layout
                .topics
                .keys()
                .filter(|it| self.subject.expected.asked.has(it)),
        );
        let bounds = |bound| source.bounds(&layout, names.iter().copied(), bound);
        let sites = (source, &layout);
        let target_site = &target.site;
        let (starts, described, access) = tokio::join!(
            Starts::read(
                sites,
                (target_site, &self.own_layout),
                self.copies.iter().copied()
            ),
            source.describe(&names),
            Sites {
                source,
                cluster,
                target: target_site
            }
            .compare()
        );
        // In this order, only an open transaction leaves a stable offset below the end.
        let (ends, stable) = (bounds(Bound::End).await, bounds(Bound::Stable).await);
        Ok(Reading {
            ends,
            described: described?,
            layout,
            stable,
            starts,
            access,
        })
    }

    /// The ends up to which groups' offsets are copied. Where the source may have other records, none are.
    pub(super) fn shared_ends(&self, ends: &Positions) -> Positions {
        let partitions = self
            .copies
            .iter()
            .flat_map(|copy| (0..copy.partitions).map(move |index| (copy, index)));
        let shared = partitions.filter_map(|(copy, index)| {
            let stopped = &copy.mark.progress.stopped;
            let is_diverged = stopped
                .iter()
                .any(|it| it.stop.may_reuse_offsets() && it.covers(index));
            let end = ends.get(&copy.at(index)).filter(|_| !is_diverged)?;
            Some((copy.at(index), copy.shared_end(index, *end)))
        });
        shared.collect()
    }

    /// Waits until all that lags has moved, or that is overdue. So a dead mirror shows long before its copies are stale.
    pub(super) async fn watch(&mut self) {
        let Ok(reading) = &self.source else { return };
        let patience = (self.took * PATIENCE_IN_READINGS).clamp(PATIENCE, LONGEST_PATIENCE);
        let can_grow =
            |copy: &&&TopicCopy| copy.mark.tails.is_none() && copy.stopped(Some(&reading.layout)).is_empty();
        let lags = |copy: &&&TopicCopy| {
            let mut places = (0..copy.partitions).map(|index| copy.at(index));
            places.any(|at| {
                self.ends
                    .get(&at)
                    .is_some_and(|end| Some(end) < reading.stable.get(&at))
            })
        };
        let mut waiting = Vec::from_iter(self.copies.iter().filter(can_grow).filter(lags));
        let uncopied = self.groups.uncopied(&self.shared_ends(&self.ends));
        let (mut offsets, began) = (Vec::from_iter(uncopied.all()), Instant::now());
        offsets.retain(|(group, at, offset)| self.groups.here.copied(group, at) != Some(*offset));
        while (!waiting.is_empty() || !offsets.is_empty()) && began.elapsed() < patience {
            tokio::time::sleep(WATCH_PAUSE.max(self.took / 2)).await;
            let (names, count) = (waiting.iter().map(|it| &it.name), waiting.len());
            let ends = self
                .subject
                .target
                .site
                .bounds(&self.own_layout, names, Bound::End)
                .await;
            let grown = BTreeSet::from_iter(
                ends.iter()
                    .filter(|(at, end)| self.ends.get(*at) < Some(end))
                    .map(|(at, _)| &at.0),
            );
            waiting.retain(|it| !grown.contains(&it.name));
            // In a first catch-up the copies take turns.
            if waiting.len() < count {
                waiting.retain(|it| !it.mark.progress.catching_up);
            }
            if !offsets.is_empty() {
                let now = self.offsets_here().await;
                let moved = offsets
                    .iter()
                    .filter(|(group, at, _)| now.copied(group, at) != self.groups.here.copied(group, at));
                let moved = BTreeSet::from_iter(moved.map(|(group, ..)| *group));
                offsets.retain(|(group, ..)| !moved.contains(group));
            }
        }
        self.stalled = waiting.iter().map(|it| it.name.clone()).collect();
        self.stuck_groups = offsets.iter().map(|(group, ..)| (*group).clone()).collect();
    }

    /// The offsets that the source has beyond the copy, unless an end is unknown or the copy has more.
    fn lag(&self, copy: &TopicCopy) -> Option<u64> {
        let reading = self.source.as_ref().ok()?;
        let behind = |index: u32| {
            let at = copy.at(index);
            let copied =
                if index < copy.partitions { copy.shared_end(index, *self.ends.get(&at)?) } else { 0 };
            u64::try_from(reading.ends.get(&at)? - copied).ok()
        };
        (0..copy.original(&reading.layout).ok()?.partitions.len() as u32)
            .map(behind)
            .sum()
    }

    pub(super) fn lacking(&self, copy: &TopicCopy) -> Option<u64> {
        self.source.as_ref().ok()?.starts.lacking(copy)
    }

    /// What is found about each copy, in their order. `errors` gives the mirror's lasting errors with it.
    pub(super) fn reports(&self, errors: impl Fn(&TopicCopy) -> Vec<Gap>) -> Vec<Report> {
        let split = self.groups.split();
        let report = |copy: &&TopicCopy| {
            let errors = errors(copy);
            let mut gaps = Vec::from_iter(super::tails::gap(copy, &self.ends));
            gaps.extend(split.get(&copy.name).map(|it| Gap::new(GapKind::Offsets, it)));
            let described = self
                .source
                .as_ref()
                .ok()
                .and_then(|it| it.described.get(&copy.name)?.as_ref().ok());
            match &self.source {
                Ok(reading) => gaps.extend(self.gaps_of(copy, reading, &errors)),
                Err(error) => gaps.push(Gap::new(
                    GapKind::Unknown,
                    format!("what the copies lack is unknown: {error}"),
                )),
            }
            Report {
                lag: self.lag(copy),
                gaps,
                errors,
                is_from_ringfence: described
                    .map_or(copy.mark.report.is_from_ringfence, |it| it.lineage.is_some()),
                ..Report::default()
            }
        };
        self.copies.iter().map(report).collect()
    }

    /// The same by the errors that a running mirror has reported, as verdicts.
    pub(super) fn assessments(&self) -> Vec<(&'a TopicCopy, Assessment)> {
        let now_ms = wall_clock_ms();
        let reports = self.reports(|copy| {
            let errors = copy
                .mark
                .report
                .errors
                .iter()
                .filter(|_| !copy.mark.is_report_overdue(now_ms));
            // A copy that lacks nothing has overcome them.
            errors
                .filter(|it| it.kind != GapKind::Failing || self.lag(copy) != Some(0))
                .cloned()
                .collect()
        });
        let assess = |(copy, report): (&&'a TopicCopy, Report)| {
            (*copy, Assessment::of(&copy.name, &copy.mark, &report, now_ms))
        };
        self.copies.iter().zip(reports).map(assess).collect()
    }

    fn gaps_of(&self, copy: &TopicCopy, reading: &Reading, errors: &[Gap]) -> Vec<Gap> {
        let (name, lag, mut gaps) = (&copy.name, self.lag(copy), Vec::new());
        let original = match copy.original(&reading.layout) {
            Ok(original) => original,
            Err(stop) if copy.mark.progress.stopped.iter().any(|it| it.stop == stop) => return gaps,
            Err(stop) => {
                return Vec::from_iter(
                    copy.stopped_whole(stop)
                        .iter()
                        .map(|it| Gap::new(GapKind::Stopped, it.describe(name))),
                );
            }
        };
        let mut add = |kind, what: String| gaps.push(explained(kind, &what, errors, CHECK_MIRROR));
        if let Some(lag) = lag.filter(|_| self.stalled.contains(name)) {
            add(
                GapKind::Stalled,
                format!("'{name}' lacks {lag} offset(s) of its source, and does not grow"),
            );
        }
        if original.partitions.len() as u32 > copy.partitions {
            add(
                GapKind::Topics,
                format!("'{name}' has fewer partitions than its source"),
            );
        }
        match reading.described.get(name) {
            Some(Ok(described)) => {
                let changes = described
                    .settings
                    .changes(&copy.mark.source, &copy.settings)
                    .into_iter();
                let pending = some_of(changes.filter_map(|it| Some(format!("{}={}", it.key, it.value?))));
                if !pending.is_empty() {
                    add(
                        GapKind::Settings,
                        format!("'{name}' has not followed its source to {pending}"),
                    );
                }
            }
            Some(Err(error)) => gaps.push(Gap::new(
                GapKind::Settings,
                format!("the settings of '{name}' are unknown: {error}"),
            )),
            None => {}
        }
        gaps.extend(
            reading
                .starts
                .describe_lacking(copy)
                .map(|it| Gap::new(GapKind::Records, it)),
        );
        if lag.is_none() || self.lacking(copy).is_none() {
            gaps.push(Gap::new(GapKind::Unknown, self.why_unknown(copy, reading)));
        }
        gaps
    }

    fn why_unknown(&self, copy: &TopicCopy, reading: &Reading) -> String {
        let lacks = |ends: &Positions| (0..copy.partitions).find(|it| !ends.contains_key(&copy.at(*it)));
        let cause = match (lacks(&self.ends).or(lacks(&reading.starts.here)), lacks(&reading.ends).or(lacks(&reading.starts.there))) {
            (Some(index), _) => format!("partition {index} has no leader here that answers; see `ringfence cluster`"),
            (_, Some(index)) => format!(
                "the source's leader of partition {index} does not answer; check that it runs, and can be reached at the address that it advertises"
            ),
            _ => "the copy is longer than its source, which may have lost records; see the log of `ringfence mirror run`".to_owned(),
        };
        format!("the lag of '{}' is unknown, because {cause}", copy.name)
    }

    pub(super) fn namesakes(&self) -> Option<Namesakes<'_>> {
        let reading = self.source.as_ref().ok()?;
        Some(Namesakes {
            inventory: self.subject.inventory,
            layout: &reading.layout,
            described: &reading.described,
            source_ends: &reading.ends,
        })
    }

    /// The topics that were promoted from this source.
    pub(super) fn promoted(&self) -> Vec<(&'a String, u32, Former)> {
        let is_ours = |it: &super::copies::Writable| {
            it.promotion
                .as_ref()
                .is_some_and(|it| it.source.cluster == *self.subject.cluster)
        };
        let (topics, namesakes) = (self.subject.inventory.writable.iter(), self.namesakes());
        let former = |name, topic| {
            namesakes
                .as_ref()
                .and_then(|it| it.former(name, topic))
                .unwrap_or(Former::Unknown)
        };
        topics
            .filter(|(_, it)| is_ours(it))
            .map(|(name, it)| (name, it.partitions, former(name, it)))
            .collect()
    }

    /// The source's topics without a counterpart, apart from its copies of this cluster's.
    fn uncopied<'r>(&self, reading: &'r Reading) -> Vec<&'r String> {
        let Subject {
            inventory, expected, ..
        } = self.subject;
        let mut missing = inventory.missing(&reading.layout, &expected.asked);
        missing.retain(|name| {
            !reading
                .described
                .get(*name)
                .is_some_and(|it| it.as_ref().is_ok_and(|it| it.is_copy_from(&inventory.cluster)))
        });
        missing
    }

    /// What concerns no single copy. `errors` are the mirror's lasting ones.
    pub(super) fn gaps(&self, errors: &[Gap]) -> Vec<Gap> {
        let (Ok(reading), Some(namesakes), expected) =
            (&self.source, self.namesakes(), self.subject.expected)
        else {
            return Vec::new();
        };
        let promoted = BTreeSet::from_iter(self.subject.inventory.promotions().map(|(name, _)| &**name));
        let mut gaps = namesakes
            .gaps(|it| expected.has_topic(it) || (promoted.contains(it) && !expected.is_unattended(it)));
        let missing = some_of(
            self.uncopied(reading)
                .into_iter()
                .filter(|it| expected.has_topic(it)),
        );
        if !missing.is_empty() {
            let what = format!("these topics of the source have no copy: {missing}");
            gaps.push(explained(
                GapKind::Topics,
                &what,
                errors,
                "copy them with `ringfence mirror run`, or --exclude them",
            ));
        }
        let unread = self
            .groups
            .there
            .iter()
            .chain([&self.groups.here])
            .find_map(|it| it.error.as_ref());
        gaps.extend(
            unread.map(|it| Gap::new(GapKind::Unknown, format!("the groups' offsets are unknown: {it}"))),
        );
        if !self.stuck_groups.is_empty() {
            let groups = some_of(&self.stuck_groups);
            let what = format!("the offsets of these groups are not copied: {groups}");
            gaps.push(explained(GapKind::Offsets, &what, errors, CHECK_MIRROR));
        }
        if expected.access && !self.copies.is_empty() {
            gaps.extend(reading.access.gaps(errors));
        }
        gaps
    }

    /// The same by the errors that a running mirror has reported.
    pub(super) fn gaps_as_reported(&self) -> Vec<Gap> {
        let running = self
            .subject
            .inventory
            .mirrors(self.subject.cluster)
            .filter(|it| wall_clock_ms() <= it.due_ms);
        self.gaps(&Vec::from_iter(running.flat_map(|it| it.errors.clone())))
    }

    /// What an operator should know of the selection.
    pub(super) fn selection_notes(&self) -> Vec<String> {
        let (
            Ok(reading),
            Subject {
                inventory, expected, ..
            },
        ) = (&self.source, self.subject)
        else {
            return Vec::new();
        };
        let ours = inventory
            .all_copies()
            .filter(|it| it.mark.source.cluster == *self.subject.cluster);
        let unattended = ours.map(|it| &it.name).filter(|it| expected.is_unattended(it));
        let unselected = self
            .uncopied(reading)
            .into_iter()
            .filter(|it| !expected.has_topic(it));
        let lists = [
            (
                "these topics of the source have no copy, and are not selected",
                some_of(unselected),
            ),
            (
                "these copies are not among the mirror's --topics",
                some_of(unattended),
            ),
            (
                "these groups of the source are not selected, so their offsets are not copied",
                some_of(&self.groups.unselected),
            ),
            (
                "these --topics match no topic of the source",
                some_of(expected.idle_patterns(reading.layout.topics.keys())),
            ),
        ];
        let found = lists.into_iter().filter(|(_, names)| !names.is_empty());
        found.map(|(what, names)| format!("{what}: {names}")).collect()
    }

    /// By which settings the source deletes more or less than each copy.
    pub(super) fn settings_notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        for copy in &self.copies {
            let current = self
                .source
                .as_ref()
                .ok()
                .and_then(|it| it.described.get(&copy.name)?.as_ref().ok());
            let theirs = current.map_or_else(|| copy.seen(), |it| it.settings.clone());
            for (does, settings) in [
                ("keeps", theirs.tighter(&copy.settings)),
                ("may delete", theirs.looser(&copy.settings)),
            ] {
                notes.extend((!settings.is_empty()).then(|| {
                    format!(
                        "'{}' {does} more than its source, which has {}; to follow that, use `ringfence topics alter`",
                        copy.name,
                        settings.join(" ")
                    )
                }));
            }
        }
        notes
    }

    /// Where a transaction holds records back.
    pub(super) fn open_transactions(&self) -> Option<String> {
        let reading = self.source.as_ref().ok()?;
        let names = BTreeSet::from_iter(self.copies.iter().map(|it| &it.name));
        let open = reading
            .stable
            .iter()
            .filter(|(at, stable)| names.contains(&at.0) && reading.ends.get(*at) > Some(stable));
        let places =
            some_of(open.map(|((name, index), offset)| format!("{name}/{index} from offset {offset}")));
        (!places.is_empty()).then(|| format!("the source has open transactions in {places}; let them end"))
    }
}

/// A gap with the mirror's error of that kind as its cause, or else with `remedy`.
pub(super) fn explained(kind: GapKind, what: &str, errors: &[Gap], remedy: &str) -> Gap {
    let message = match errors.iter().find(|it| it.kind == kind) {
        Some(error) => format!("{what}; the mirror reports: {}", error.message),
        None => format!("{what}; {remedy}"),
    };
    Gap::new(kind, message)
}
