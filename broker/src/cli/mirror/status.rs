//! `ringfence mirror status`: asks both clusters, so it needs no running mirror.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use ringfence_client::groups::Positions;
use ringfence_core::mirror::Stopped;
use ringfence_core::settings::mirrored;
use serde_json::{Value, json};

use super::copies::{Inventory, TopicCopy};
use super::site::{Bound, Layout};
use super::{Selection, SourceArgs, Target, access, some_of};
use crate::cli::output::{self, CliError, Table};
use crate::cli::{Remote, wall_clock_ms};

/// Show how far each copy is behind, and what has stopped. Fails if any is stopped, stale or of unknown lag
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
        let copied = if index.cast_unsigned() < copy.partitions {
            *here.get(&at)?
        } else {
            0
        };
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
    stopped: Vec<Stopped>,
}

impl Row<'_> {
    fn state(&self) -> &'static str {
        match (self.lag, self.copy.mark.complete_ms()) {
            _ if !self.stopped.is_empty() => "stopped",
            _ if self.copy.mark.is_stale(wall_clock_ms()) => "stale",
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
            "lag_seconds": self.lag_seconds(),
            "stopped": Vec::from_iter(self.stopped.iter().map(stop)),
        })
    }
}

/// Says by which settings the source deletes more or less than the copy.
pub(super) fn settings_notes(copy: &TopicCopy) -> impl Iterator<Item = String> {
    let (seen, own) = (&copy.mark.source.settings, &copy.settings);
    let differences = [
        ("keeps", mirrored::tighter(seen, own)),
        ("may delete", mirrored::looser(seen, own)),
    ];
    differences.into_iter().filter(|(_, it)| !it.is_empty()).map(|(does, settings)| {
        format!(
            "'{}' {does} more than its source, which has {}; to follow that, use `ringfence topics alter`",
            copy.name,
            settings.join(" ")
        )
    })
}

impl Status {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let target = Target::connect(&self.remote).await?;
        let inventory = Inventory::read(&target.client, |it| self.selection.has(it)).await?;
        let names = inventory.copies.iter().map(|it| &it.name);
        let ends = target
            .site
            .bounds(&target.site.layout().await?, names, Bound::End)
            .await;
        let mut by_source = BTreeMap::<_, Vec<_>>::new();
        for copy in &inventory.copies {
            by_source.entry(&copy.mark.source.cluster).or_default().push(copy);
        }
        let (mut rows, mut notes) = (Vec::new(), Vec::new());
        for copies in by_source.into_values() {
            rows.extend(self.rows((&target, &inventory), &copies, &ends, &mut notes).await);
        }
        let stops = rows
            .iter()
            .flat_map(|row| row.stopped.iter().map(|it| it.describe(&row.copy.name)));
        notes = stops
            .chain(notes)
            .chain(inventory.copies.iter().flat_map(settings_notes))
            .collect();
        let mut table = Table::new(&["TOPIC", "PARTITIONS", "STATE", "LAG", "BEHIND"]);
        rows.iter().for_each(|it| table.row(it.cells()));
        if self.remote.json {
            output::json(&json!({"copies": Vec::from_iter(rows.iter().map(Row::value)), "notes": notes}))?;
        } else if !rows.is_empty() {
            output::print(&(table.text() + &String::from_iter(notes.iter().map(|it| format!("{it}\n")))))?;
        }
        let troubled = Vec::from_iter(
            rows.iter()
                .filter(|it| matches!(it.state(), "stopped" | "stale" | "unknown")),
        );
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
        (target, inventory): (&Target, &Inventory),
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
        let mut there = Positions::new();
        if let Some(layout) = &layout {
            there = source
                .bounds(layout, copies.iter().map(|it| &it.name), Bound::End)
                .await;
            let missing = Some(inventory.missing(layout, &self.selection)).filter(|it| !it.is_empty());
            notes.extend(
                missing.map(|it| format!("these topics of the source have no copy: {}", some_of(it))),
            );
            let namesakes = inventory.namesakes((&source, layout), &target.site).await;
            notes.extend(namesakes.unwrap_or_else(|error| Some(error.0)));
            notes.extend(access::differences(&source, &target.site).await);
        }
        let row = |copy: &&'a TopicCopy| Row {
            copy,
            lag: layout.as_ref().and_then(|it| lag(copy, it, &there, here)),
            stopped: copy.stopped(layout.as_ref()),
        };
        copies.iter().map(row).collect()
    }
}
