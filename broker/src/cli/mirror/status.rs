//! `ringfence mirror status`: asks both clusters, so it needs no running mirror.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use ringfence_client::groups::Positions;
use ringfence_core::mirror::Stopped;
use serde_json::{Value, json};

use super::access::Sites;
use super::copies::{Inventory, TopicCopy};
use super::deleted::Deleted;
use super::site::{Bound, Layout, Site};
use super::starts::Starts;
use super::{Selection, SourceArgs, Target, some_of};
use crate::cli::output::{self, CliError, Table};
use crate::cli::{Remote, wall_clock_ms};

/// Show how far each copy is behind, and what has stopped. Fails if any is stopped, stale, of unknown lag, or has deleted records that its source has
#[derive(Debug, Args)]
pub(super) struct Status {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    remote: Remote,
}

/// The offsets that `original` has beyond the copy, unless an end is unknown or the copy has more.
pub(super) fn lag(copy: &TopicCopy, source: &Layout, there: &Positions, here: &Positions) -> Option<u64> {
    let behind = |index: i32| {
        let at = (copy.name.clone(), index);
        let copied = if index.cast_unsigned() < copy.partitions { *here.get(&at)? } else { 0 };
        u64::try_from(there.get(&at)? - copied).ok()
    };
    copy.original(source)
        .ok()?
        .partitions
        .iter()
        .map(|it| behind(it.index))
        .sum()
}

struct Row<'a> {
    copy: &'a TopicCopy,
    lag: Option<u64>,
    /// The offsets that the source has below the copy's start.
    lacking: Option<u64>,
    stopped: Vec<Stopped>,
}

impl Row<'_> {
    fn state(&self) -> &'static str {
        match (self.lag, self.copy.mark.complete_ms()) {
            _ if !self.stopped.is_empty() => "stopped",
            _ if self.copy.mark.is_stale(wall_clock_ms()) => "stale",
            _ if self.lacking > Some(0) => "lacks records",
            _ if self.lacking.is_none() => "unknown",
            (None, _) => "unknown",
            (Some(0), _) => "complete",
            (_, None) => "catching up",
            _ if self.copy.mark.progress.catching_up => "catching up",
            (_, Some(_)) => "copying",
        }
    }

    /// An upper bound, because the mirror reports only now and then.
    fn lag_seconds(&self) -> Option<u64> {
        match self.state() {
            "complete" => Some(0),
            _ => self
                .copy
                .mark
                .complete_ms()
                .map(|ms| (wall_clock_ms() - ms).max(0).cast_unsigned().div_ceil(1000)),
        }
    }

    fn cells(&self) -> Vec<String> {
        let behind = self.lag_seconds().map(|seconds| match seconds {
            0 => "0s".to_owned(),
            _ => format!(
                "at most {}",
                humantime::format_duration(Duration::from_secs(seconds))
            ),
        });
        let known = |text: Option<String>| text.unwrap_or_else(|| "unknown".to_owned());
        let (name, partitions) = (self.copy.name.clone(), self.copy.partitions.to_string());
        vec![
            name,
            partitions,
            self.state().to_owned(),
            known(self.lag.map(|it| it.to_string())),
            known(behind),
        ]
    }

    fn value(&self) -> Value {
        let stop = |it: &Stopped| json!({"reason": it.stop, "count": it.count, "message": it.describe(&self.copy.name)});
        json!({
            "topic": self.copy.name,
            "partitions": self.copy.partitions,
            "state": self.state(),
            "lag": self.lag,
            "lacking": self.lacking,
            "lag_seconds": self.lag_seconds(),
            "stopped": self.stopped.iter().map(stop).collect::<Vec<_>>(),
        })
    }
}

/// Says by which settings the source deletes more or less than each copy, and which of its changes are not followed yet.
pub(super) async fn settings_notes(source: Option<&Site>, copies: &[&TopicCopy]) -> Vec<String> {
    let names: Vec<_> = copies.iter().map(|it| &it.name).collect();
    let mut current = match source {
        Some(source) => source.settings(&names).await.unwrap_or_default(),
        None => BTreeMap::new(),
    };
    let mut notes = Vec::new();
    for copy in copies {
        let (name, own) = (&copy.name, &copy.settings);
        let theirs = current
            .remove(name)
            .and_then(Result::ok)
            .unwrap_or_else(|| copy.seen());
        for (does, settings) in [("keeps", theirs.tighter(own)), ("may delete", theirs.looser(own))] {
            notes.extend((!settings.is_empty()).then(|| {
                format!(
                    "'{name}' {does} more than its source, which has {}; to follow that, use `ringfence topics alter`",
                    settings.join(" ")
                )
            }));
        }
        let changes = theirs.changes(&copy.mark.source, own).into_iter();
        let pending = some_of(changes.filter_map(|it| Some(format!("{}={}", it.key, it.value?))));
        notes.extend((!pending.is_empty()).then(|| {
            format!("'{name}' has not followed its source to {pending}; if that lasts, see the log of `ringfence mirror run`")
        }));
    }
    notes
}

impl Status {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let target = Target::connect(&self.remote).await?;
        let inventory = Inventory::read(&target.client, |it| self.selection.has(it)).await?;
        let names = inventory.copies.iter().map(|it| &it.name);
        let own_layout = target.site.layout().await?;
        let ends = target.site.bounds(&own_layout, names, Bound::End).await;
        let mut by_source = BTreeMap::<_, Vec<_>>::new();
        for copy in &inventory.copies {
            by_source.entry(&copy.mark.source.cluster).or_default().push(copy);
        }
        let (mut rows, mut notes) = (Vec::new(), Vec::new());
        for copies in by_source.into_values() {
            rows.extend(
                self.rows((&target, &own_layout, &inventory), &copies, &ends, &mut notes)
                    .await,
            );
        }
        let stops = rows
            .iter()
            .flat_map(|row| row.stopped.iter().map(|it| it.describe(&row.copy.name)));
        notes = stops.chain(notes).collect();
        let mut table = Table::new(&["TOPIC", "PARTITIONS", "STATE", "LAG", "BEHIND"]);
        rows.iter().for_each(|it| table.row(it.cells()));
        if self.remote.json {
            output::json(
                &json!({"copies": rows.iter().map(Row::value).collect::<Vec<_>>(), "notes": notes}),
            )?;
        } else if !rows.is_empty() {
            output::print(&(table.text() + &String::from_iter(notes.iter().map(|it| format!("{it}\n")))))?;
        }
        let troubled: Vec<_> = rows
            .iter()
            .filter(|it| matches!(it.state(), "stopped" | "stale" | "lacks records" | "unknown"))
            .collect();
        match (rows.is_empty(), troubled.is_empty()) {
            (true, _) => Err(CliError::failed(
                "no selected topic is a copy; `ringfence mirror run` makes copies",
            )),
            (_, true) => Ok(()),
            (_, false) => Err(CliError::failed(format!(
                "not known to be copied: {}; see above, and check that `ringfence mirror run` is running",
                some_of(troubled.iter().map(|it| &it.copy.name))
            ))),
        }
    }

    /// For the copies from one source, of which there is at least one.
    async fn rows<'a>(
        &self,
        (target, own_layout, inventory): (&Target, &Layout, &Inventory),
        copies: &[&'a TopicCopy],
        here: &Positions,
        notes: &mut Vec<String>,
    ) -> Vec<Row<'a>> {
        let source = self.source.site_of(copies[0]);
        let checked = source
            .layout()
            .await
            .and_then(|it| copies[0].check_source(&it, false).map(|()| it));
        let layout = checked.map_err(|error| notes.push(error.0)).ok();
        let (mut there, mut starts) = (Positions::new(), Starts::default());
        if let Some(layout) = &layout {
            there = source
                .bounds(layout, copies.iter().map(|it| &it.name), Bound::End)
                .await;
            starts = Starts::read(
                (&source, layout),
                (&target.site, own_layout),
                copies.iter().copied(),
            )
            .await;
            notes.extend(copies.iter().filter_map(|it| starts.describe_lacking(it)));
            let deleted = Deleted::find(&target.client, copies.iter().copied(), &starts, here).await;
            notes.extend(deleted.describe().map(|it| format!("{it}, which are still here")));
            let missing = Some(inventory.missing(layout, &self.selection)).filter(|it| !it.is_empty());
            notes.extend(
                missing.map(|it| format!("these topics of the source have no copy: {}", some_of(it))),
            );
            let namesakes = inventory.namesakes((&source, layout), &target.site).await;
            notes.extend(namesakes.unwrap_or_else(|error| Some(error.0)));
            let (cluster, target) = (&layout.cluster, &target.site);
            let access = Sites {
                source: &source,
                cluster,
                target,
            }
            .compare()
            .await;
            notes.extend(access.of_acls().chain(access.notes(true)));
        }
        notes.extend(settings_notes(layout.as_ref().map(|_| &source), copies).await);
        let row = |copy: &&'a TopicCopy| Row {
            copy,
            lag: layout.as_ref().and_then(|it| lag(copy, it, &there, here)),
            lacking: starts.lacking(copy),
            stopped: copy.stopped(layout.as_ref()),
        };
        copies.iter().map(row).collect()
    }
}
