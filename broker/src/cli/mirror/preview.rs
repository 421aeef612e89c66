//! `ringfence mirror run --dry-run`: what would be copied, and what would prevent it.

use ringfence_core::settings::mirrored::SourceSettings;
use serde_json::{Value, json};

use super::access::Sites;
use super::copies::{Inventory, TopicCopy};
use super::offsets::GroupOffsets;
use super::partition::Shared;
use super::run::Choices;
use super::site::{self, Bound, Layout, SiteError};
use super::topics::new_copy;
use crate::cli::output::{self, CliError, Table};

pub(super) struct Preview<'a> {
    pub(super) shared: &'a Shared,
    pub(super) choices: &'a Choices,
    /// The source's.
    pub(super) layout: &'a Layout,
    pub(super) inventory: &'a Inventory,
    pub(super) with_access: bool,
}

/// What the mirror would do with one topic.
struct Row {
    name: String,
    partitions: usize,
    /// `None` unless all leaders have answered.
    offsets: Option<i64>,
    /// The action, or its obstacle.
    verdict: site::Result<&'static str>,
}

impl Preview<'_> {
    pub(super) async fn show(&self, as_json: bool) -> Result<(), CliError> {
        let (source, names) = (&self.shared.source, self.selected()?);
        let rows = self.rows(&names).await?;
        let offsets = GroupOffsets::read(source, self.layout, &names.into_iter().cloned().collect()).await;
        let mut notes = Vec::from_iter(offsets.error);
        let (cluster, target) = (&self.layout.cluster, &self.shared.target.site);
        let access = Sites {
            source,
            cluster,
            target,
        }
        .compare()
        .await;
        notes.extend(access.of_acls().filter(|_| !self.with_access));
        notes.extend(access.notes(true));
        let groups: Vec<_> = offsets.groups.into_keys().collect();
        if as_json {
            let topics: Vec<_> = rows.iter().map(Row::object).collect();
            output::json(&json!({"topics": topics, "groups": groups, "notes": notes}))?;
        } else {
            output::line(&text(&rows, groups.len(), notes))?;
        }
        match rows.iter().filter(|it| it.verdict.is_err()).count() {
            0 => access
                .obstacle
                .filter(|_| self.with_access)
                .map_or(Ok(()), |it| Err(CliError::failed(it))),
            count => Err(CliError::failed(format!(
                "{count} topic(s) would not be copied, for the reasons above"
            ))),
        }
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

    async fn rows(&self, names: &[&String]) -> site::Result<Vec<Row>> {
        let source = &self.shared.source;
        let settings = source.settings(names).await?;
        let bounds = |bound| source.bounds(self.layout, names.iter().copied(), bound);
        let (starts, ends) = (bounds(Bound::Start).await, bounds(Bound::End).await);
        let mut rows = Vec::new();
        for (name, settings) in settings {
            let partitions = &self.layout.topics[&name].partitions;
            let span = |at| Some(ends.get(&at)? - starts.get(&at)?);
            let offsets: Option<i64> = partitions.iter().map(|it| span((name.clone(), it.index))).sum();
            let verdict = self.verdict(&name, settings).await;
            rows.push(Row {
                name,
                partitions: partitions.len(),
                offsets,
                verdict,
            });
        }
        Ok(rows)
    }

    async fn verdict(
        &self,
        name: &str,
        settings: site::Result<SourceSettings>,
    ) -> site::Result<&'static str> {
        if self.inventory.writable.contains_key(name) {
            return Err(SiteError(
                "a writable topic has that name here; delete it, or --exclude it".to_owned(),
            ));
        }
        let settings = settings?;
        if let Some(copy) = self.inventory.copies.iter().find(|it| it.name == name) {
            return self.check_copy(copy).map(|()| "continue");
        }
        let original = &self.layout.topics[name];
        let topic = new_copy((self.shared, self.choices), self.layout, original, &settings)?;
        crate::cli::topic_command::check(&self.shared.target.client, topic).await?;
        Ok("create")
    }

    fn check_copy(&self, copy: &TopicCopy) -> site::Result<()> {
        copy.check_source(self.layout, self.choices.source_moved)?;
        match copy.stopped(Some(self.layout)).first() {
            Some(stopped) => Err(SiteError(stopped.describe(&copy.name))),
            None => Ok(()),
        }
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
            Ok(action) => (*action).to_owned(),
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
