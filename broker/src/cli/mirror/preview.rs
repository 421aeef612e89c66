//! `ringfence mirror run --dry-run`: what would be copied, and what would prevent it.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use ringfence_client::groups::Positions;
use ringfence_client::{Offset, WireError};
use ringfence_core::mirror::{GapKind, Position, unreadable};
use ringfence_engine::formats::batch::{BatchError, field};
use ringfence_protocol::kafka::records::{FetchTopic, PartitionFetched};
use serde_json::{Value, json};

use super::copies::Inventory;
use super::fetcher::{fetch, wanted};
use super::offsets::GroupOffsets;
use super::partition::Shared;
use super::reverse::Reversals;
use super::run::Choices;
use super::selection::Expectation;
use super::site::{self, Bound, Described, Layout, SiteError};
use super::survey::{Subject, Survey};
use super::topics::new_copy;
use crate::cli::output::{self, CliError, Table};

/// The trial fetch asks each partition for so much, which shows the format of its oldest batch.
const TRIAL_BYTES: usize = 1 << 10;
const TRIALS_AT_ONCE: usize = 500;

pub(super) struct Preview<'a> {
    pub(super) shared: &'a Shared,
    pub(super) choices: &'a Choices,
    /// The source's.
    pub(super) layout: &'a Layout,
    pub(super) inventory: &'a Inventory,
    pub(super) expected: &'a Expectation,
    /// With `--reverse`.
    pub(super) reversals: Option<Reversals>,
}

/// What the mirror would do with one topic.
struct Row {
    name: String,
    partitions: usize,
    /// `None` unless all leaders have answered.
    offsets: Option<i64>,
    /// The action, or its obstacle.
    verdict: site::Result<String>,
}

impl Preview<'_> {
    pub(super) async fn show(&self, as_json: bool) -> Result<(), CliError> {
        let (source, names) = (&self.shared.source, self.selected()?);
        let subject = Subject {
            source,
            cluster: &self.layout.cluster,
            target: &self.shared.target,
            inventory: self.inventory,
            expected: self.expected,
            has_moved: self.choices.source_moved,
        };
        let survey = Survey::take(subject).await?;
        let rows = self.rows(&names, &survey).await?;
        let offsets = GroupOffsets::read(source, self.layout, &names.into_iter().cloned().collect()).await;
        let offsets = offsets.only(|it| self.expected.has_group(it));
        let (mut notes, mut obstacles) = (survey.selection_notes(), Vec::from_iter(offsets.error));
        if let Ok(access) = survey.source.as_ref().map(|it| &it.access) {
            if self.expected.access {
                obstacles.extend(access.obstacle.iter().chain(&access.unknown).cloned());
                notes.extend(access.notes.iter().cloned());
            } else {
                notes.extend(access.of_acls().chain(access.notes(true)));
            }
        }
        let groups: Vec<_> = offsets.groups.into_keys().collect();
        if as_json {
            let topics: Vec<_> = rows.iter().map(Row::object).collect();
            output::json(
                &json!({"topics": topics, "groups": groups, "notes": notes, "obstacles": obstacles}),
            )?;
        } else {
            output::line(&text(&rows, groups.len(), notes))?;
        }
        let count = rows.iter().filter(|it| it.verdict.is_err()).count();
        obstacles.extend(
            (count > 0).then(|| format!("{count} topic(s) would not be copied, for the reasons above")),
        );
        if obstacles.is_empty() { Ok(()) } else { Err(CliError::failed(obstacles.join("\n"))) }
    }

    fn selected(&self) -> Result<Vec<&String>, CliError> {
        let all = &self.layout.topics;
        let names: Vec<_> = all.keys().filter(|it| self.choices.selection.has(it)).collect();
        if names.is_empty() {
            return Err(CliError::failed(format!(
                "none of the source's {} topic(s) is selected; check --topics, and that its user may describe them",
                all.len()
            )));
        }
        Ok(names)
    }

    async fn rows(&self, names: &[&String], survey: &Survey<'_>) -> site::Result<Vec<Row>> {
        let source = &self.shared.source;
        let described = source.describe(names).await?;
        let bounds = |bound| source.bounds(self.layout, names.iter().copied(), bound);
        let (starts, ends) = (bounds(Bound::Start).await, bounds(Bound::End).await);
        let (mut rows, mut trials) = (Vec::new(), self.try_fetches(names, &starts, survey).await);
        // Those that the mirror would not overcome.
        let gaps = survey.assessments().into_iter().filter_map(|(copy, it)| {
            let lasts = |kind| {
                matches!(
                    kind,
                    GapKind::Stopped | GapKind::Drill | GapKind::Diverged | GapKind::Records
                )
            };
            Some((&copy.name, it.gaps.into_iter().find(|it| lasts(it.kind))?.message))
        });
        let gaps = BTreeMap::from_iter(gaps);
        for (name, described) in described {
            let partitions = &self.layout.topics[&name].partitions;
            let span = |at| Some(ends.get(&at)? - starts.get(&at)?);
            let offsets: Option<i64> = partitions.iter().map(|it| span((name.clone(), it.index))).sum();
            let obstacle = gaps.get(&name).cloned().map(SiteError).or(trials.remove(&name));
            let verdict = self.verdict(&name, described).await;
            rows.push(Row {
                partitions: partitions.len(),
                offsets,
                verdict: verdict.and_then(|it| obstacle.map_or(Ok(it), Err)),
                name,
            });
        }
        Ok(rows)
    }

    /// Fetches from each partition where the mirror would begin. Returns the topics' obstacles.
    async fn try_fetches(
        &self,
        names: &[&String],
        starts: &Positions,
        survey: &Survey<'_>,
    ) -> BTreeMap<String, SiteError> {
        let mut led = BTreeMap::<i32, Vec<(&String, FetchTopic)>>::new();
        for (name, topic) in names.iter().map(|it| (*it, &self.layout.topics[*it])) {
            let is_copy = survey.copies.iter().any(|it| it.name == *name);
            for part in &topic.partitions {
                let at = (name.clone(), part.index);
                let offset = starts.get(&at).max(survey.ends.get(&at).filter(|_| is_copy));
                let (offset, epoch) = (Offset(offset.map_or(0, |it| it.cast_unsigned())), None);
                let part_wanted = wanted(
                    topic.id,
                    part.index.cast_unsigned(),
                    (Position { offset, epoch }, None),
                    TRIAL_BYTES,
                );
                led.entry(part.leader).or_default().push((name, part_wanted));
            }
        }
        let trials = led.iter().map(async |(node, parts)| {
            let mut obstacles = Vec::new();
            for parts in parts.chunks(TRIALS_AT_ONCE) {
                obstacles.extend(self.try_fetch(*node, parts).await);
            }
            obstacles
        });
        join_all(trials).await.into_iter().flatten().collect()
    }

    async fn try_fetch(&self, node: i32, parts: &[(&String, FetchTopic)]) -> Vec<(String, SiteError)> {
        let (source, asked) = (
            &self.shared.source,
            parts.iter().map(|(_, it)| it.clone()).collect(),
        );
        let response = match self.layout.brokers.get(&node) {
            Some(address) => fetch(source, address, asked, (TRIALS_AT_ONCE * TRIAL_BYTES, 0))
                .await
                .map_err(|error| {
                    SiteError(format!(
                        "its leader advertises {address}, which must be reachable from here: {error}"
                    ))
                }),
            None => Err(SiteError("a partition has no leader at the source".to_owned())),
        };
        let names = BTreeMap::from_iter(parts.iter().map(|(name, it)| (it.id, *name)));
        match response {
            Ok(response) => {
                let fetched = response
                    .topics
                    .iter()
                    .flat_map(|topic| topic.partitions.iter().map(|it| (topic.id, it)));
                fetched
                    .filter_map(|(id, it)| Some(((*names.get(&id)?).clone(), self.check_fetched(it).err()?)))
                    .collect()
            }
            Err(error) => names
                .into_values()
                .map(|name| (name.clone(), error.clone()))
                .collect(),
        }
    }

    fn check_fetched(&self, fetched: &PartitionFetched) -> site::Result<()> {
        // Retention may have passed the offset just now.
        if fetched.error != WireError::OffsetOutOfRange.code() {
            self.shared
                .source
                .check(fetched.error, "a fetch, which needs the right Read")?;
        }
        match fetched.records.0.first().and_then(|it| it.get(field::MAGIC)) {
            Some(magic @ (0 | 1)) => Err(SiteError(unreadable(&BatchError::Magic(*magic)))),
            _ => Ok(()),
        }
    }

    async fn verdict(&self, name: &String, described: site::Result<Described>) -> site::Result<String> {
        if let Some(reversal) = self.reversals.as_ref().and_then(|it| it.topics.get(name)) {
            let only_here = reversal
                .as_ref()
                .map_err(|it| SiteError(it.to_string()))?
                .only_here;
            return Ok(format!("reverse; {only_here} offset(s) exist only here"));
        }
        let described = described?;
        let is_descendant = described
            .descent_from(&self.inventory.cluster)
            .is_some_and(|it| it.promoted_ms >= 0);
        if self.inventory.writable.contains_key(name) {
            let remedy = if is_descendant {
                "pass --reverse to copy only what is new"
            } else {
                "delete it, or --exclude it"
            };
            return Err(SiteError(format!(
                "a writable topic has that name here; {remedy}"
            )));
        }
        if let Some(copy) = self.inventory.copies.iter().find(|it| it.name == *name) {
            return copy
                .check_source(self.layout, self.choices.source_moved)
                .map(|()| "continue".to_owned());
        }
        if described.is_copy_from(&self.inventory.cluster) {
            return Ok("leave out: it is a copy from this cluster".to_owned());
        }
        let original = &self.layout.topics[name];
        self.shared.source.check(original.error, "the topic")?;
        let topic = new_copy(
            (self.shared, self.choices),
            self.layout,
            original,
            &described.settings,
        )?;
        crate::cli::topic_command::check(&self.shared.target.client, topic).await?;
        Ok("create".to_owned())
    }
}

impl Row {
    fn object(&self) -> Value {
        json!({
            "topic": self.name,
            "partitions": self.partitions,
            "offsets": self.offsets,
            "action": self.verdict.as_ref().ok(),
            "obstacle": self.verdict.as_ref().err().map(SiteError::to_string),
        })
    }

    fn cells(&self) -> Vec<String> {
        let offsets = self.offsets.map_or("unknown".to_owned(), |it| it.to_string());
        let would = match &self.verdict {
            Ok(action) => action.clone(),
            Err(obstacle) => format!("not copy: {obstacle}"),
        };
        vec![self.name.clone(), self.partitions.to_string(), offsets, would]
    }
}

fn text(rows: &[Row], groups: usize, notes: Vec<String>) -> String {
    let mut table = Table::new(&["TOPIC", "PARTITIONS", "OFFSETS", "WOULD"]);
    rows.iter().for_each(|it| table.row(it.cells()));
    let mut lines = vec![format!("{}{groups} group(s) have offsets in them", table.text())];
    lines.extend(notes);
    lines.join("\n")
}
