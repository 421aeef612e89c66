//! `ringfence mirror promote`: makes copies writable, once they have all that their source has.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::Args;
use futures_util::{StreamExt, stream};
use ringfence_client::groups::Positions;
use ringfence_core::mirror::{COPIED_OFFSET, FINAL_OFFSET, PROGRESS, SOURCE};
use serde_json::json;

use super::copies::{Inventory, TopicCopy};
use super::offsets::{Committer, GroupOffsets};
use super::site::{self, Bound, Layout, Site, SiteError};
use super::status::{lag, settings_notes};
use super::{Selection, SourceArgs, Target, access, some_of};
use crate::cli::Remote;
use crate::cli::confirmation::{Confirmation, ask};
use crate::cli::output::{self, CliError, Table};

/// The source must have been unchanged for this long.
const QUIET: Duration = Duration::from_secs(1);
const PROMOTED_AT_ONCE: usize = 32;

/// Make copies writable. Stop the source's producers and consumers first
#[derive(Debug, Args)]
#[command(mut_arg("topics", |it| it.required(true).help("Topics whose whole name matches; repeatable. '.*' is all")))]
pub(super) struct Promote {
    #[command(flatten)]
    selection: Selection,
    /// Promote although the source is unreachable, ahead or in use. What it has beyond the copies is not copied
    #[arg(long)]
    force: bool,
    /// Only check, and show what stands in the way
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    remote: Remote,
}

/// The state of the source's topics at one time.
struct Reading {
    layout: Layout,
    ends: Positions,
    stable: Positions,
    groups: GroupOffsets,
}

impl Reading {
    async fn take(source: &Site, copies: &[TopicCopy]) -> site::Result<Reading> {
        let layout = source.layout().await?;
        copies.iter().try_for_each(|it| it.check_source(&layout, false))?;
        // The offsets of a topic that was created again say nothing of its copy.
        let intact = BTreeSet::from_iter(
            copies
                .iter()
                .filter(|it| it.original(&layout).is_ok())
                .map(|it| it.name.clone()),
        );
        let bounds = |bound| source.bounds(&layout, intact.iter(), bound);
        let (ends, stable, groups) = tokio::join!(
            bounds(Bound::End),
            bounds(Bound::Stable),
            GroupOffsets::read(source, &layout, &intact)
        );
        Ok(Reading {
            layout,
            ends,
            stable,
            groups,
        })
    }

    /// What clients have done since `earlier`.
    fn changes(&self, earlier: &Reading) -> Vec<String> {
        let written = self
            .ends
            .iter()
            .filter(|(at, end)| earlier.ends.get(*at).is_some_and(|it| it != *end));
        let written = BTreeSet::from_iter(written.map(|((name, _), _)| name));
        let committing = self
            .groups
            .groups
            .iter()
            .filter(|(group, offsets)| earlier.groups.groups.get(*group) != Some(offsets));
        let committing = Vec::from_iter(committing.map(|(group, _)| group));
        let producers = (!written.is_empty()).then(|| {
            format!(
                "the source is still written to: {}; stop those producers",
                some_of(written)
            )
        });
        let consumers = (!committing.is_empty()).then(|| {
            format!(
                "groups still commit at the source: {}; stop their consumers",
                some_of(committing)
            )
        });
        producers.into_iter().chain(consumers).collect()
    }

    /// Why copies with these ends do not have all of this.
    fn objections(&self, copies: &[TopicCopy], here: &Positions) -> Vec<String> {
        let mut all = Vec::from_iter(self.groups.error.clone());
        for copy in copies {
            let (name, stopped) = (&copy.name, copy.stopped(Some(&self.layout)));
            all.extend(stopped.iter().map(|it| it.describe(name)));
            let Ok(original) = copy.original(&self.layout) else {
                continue;
            };
            match lag(copy, &self.layout, &self.ends, here) {
                Some(0) if original.partitions.len() as u32 == copy.partitions => {}
                Some(0) => all.push(format!("'{name}' has fewer partitions than its source; wait for `ringfence mirror run`")),
                Some(lag) => all.push(format!("'{name}' lacks {lag} offset(s) of its source; wait for `ringfence mirror run`")),
                None => all.push(format!("the lag of '{name}' is unknown, because a leader does not answer or the copy is longer than its source")),
            }
        }
        let open = Vec::from_iter(
            self.stable
                .iter()
                .filter(|(at, stable)| self.ends.get(*at).is_some_and(|end| end > stable)),
        );
        if !open.is_empty() {
            let places = open
                .iter()
                .map(|((name, index), offset)| format!("{name}/{index} from offset {offset}"));
            all.push(format!(
                "the source has open transactions in {}; let them end",
                some_of(places)
            ));
        }
        let is_ahead = |(at, (offset, _)): (_, &(i64, String))| {
            here.get(at).is_some_and(|end| offset > end) && here.get(at) < self.ends.get(at)
        };
        let ahead = Vec::from_iter(
            self.groups
                .groups
                .iter()
                .filter(|(_, it)| it.iter().any(is_ahead))
                .map(|(group, _)| group),
        );
        all.extend((!ahead.is_empty()).then(|| {
            format!(
                "these groups have read beyond the copies, and would resume at their ends: {}",
                some_of(ahead)
            )
        }));
        all
    }
}

/// The copies that are being promoted.
struct Promotion {
    target: Target,
    copies: Vec<TopicCopy>,
    layout: Layout,
}

impl Promotion {
    fn names(&self) -> BTreeSet<String> {
        self.copies.iter().map(|it| it.name.clone()).collect()
    }

    async fn ends(&self) -> Positions {
        self.target
            .site
            .bounds(&self.layout, self.names().iter(), Bound::End)
            .await
    }

    /// An import that was admitted before the promotion may commit just after it.
    async fn settled_ends(&self) -> Positions {
        let (mut ends, began) = (self.ends().await, Instant::now());
        while began.elapsed() < QUIET {
            tokio::time::sleep(QUIET / 5).await;
            if std::mem::replace(&mut ends, self.ends().await) == ends {
                break;
            }
        }
        ends
    }

    /// A deletion of offsets at the source is not followed, because it looks like a group that reads only here.
    async fn groups_only_here(&self, there: &GroupOffsets) -> Option<String> {
        let here = GroupOffsets::read(&self.target.site, &self.layout, &self.names()).await;
        let is_only_here = |group: &String, at| there.groups.get(group).is_none_or(|it| !it.contains_key(at));
        let groups = here
            .groups
            .iter()
            .filter(|(group, offsets)| offsets.keys().any(|at| is_only_here(group, at)));
        let groups = Some(Vec::from_iter(groups.map(|(group, _)| group))).filter(|it| !it.is_empty())?;
        Some(format!(
            "these groups have offsets here that the source lacks: {}; if those were deleted there, use `ringfence groups delete-offsets`",
            some_of(groups)
        ))
    }

    /// Those of the offsets `wanted` that differ here.
    async fn lacking(&self, wanted: &GroupOffsets, ends: &Positions) -> GroupOffsets {
        let is_diverged = |(name, index): &(String, i32)| {
            let stopped = self
                .copies
                .iter()
                .filter(|it| it.name == *name)
                .flat_map(|it| &it.mark.progress.stopped);
            stopped
                .filter(|it| it.stop.may_reuse_offsets())
                .any(|it| it.covers(index.cast_unsigned()))
        };
        let ends = Positions::from_iter(ends.clone().into_iter().filter(|(at, _)| !is_diverged(at)));
        wanted.lacking(
            &ends,
            &GroupOffsets::read(&self.target.site, &self.layout, &self.names()).await,
        )
    }

    /// Returns the groups whose offsets still differ, because they were committed here.
    async fn copy_offsets(
        &self,
        wanted: &GroupOffsets,
        ends: &Positions,
        kind: i32,
    ) -> site::Result<Vec<String>> {
        let lacking = self.lacking(wanted, ends).await;
        if lacking.groups.is_empty() {
            return Ok(Vec::new());
        }
        Committer::new(&self.target.site).commit(&lacking, kind).await?;
        Ok(self.lacking(wanted, ends).await.groups.into_keys().collect())
    }

    async fn remove_marks(&self) -> Result<(), CliError> {
        let removals = stream::iter(&self.copies).map(async |copy| {
            let removed = self
                .target
                .client
                .alter_topic(
                    &copy.name,
                    Vec::new(),
                    vec![SOURCE.to_owned(), PROGRESS.to_owned()],
                )
                .await;
            removed.map_err(|error| {
                CliError::failed(format!(
                    "'{}' may still be a copy: {error}; repeat this command",
                    copy.name
                ))
            })
        });
        let results: Vec<_> = removals.buffer_unordered(PROMOTED_AT_ONCE).collect().await;
        results.into_iter().collect()
    }
}

impl Promote {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let target = Target::connect(&self.remote).await?;
        let inventory = Inventory::read(&target.client, |it| self.selection.has(it)).await?;
        if inventory.copies.is_empty() {
            return match inventory.writable.is_empty() {
                true => Err(CliError::failed(
                    "no topic here is selected; `ringfence mirror status` lists the copies",
                )),
                false => self.report(
                    false,
                    &Positions::new(),
                    &[format!(
                        "already writable: {}",
                        some_of(inventory.writable.keys())
                    )],
                ),
            };
        }
        let (source, layout, copies) = (
            self.source.only_site(&inventory.copies)?,
            target.site.layout().await?,
            inventory.copies.clone(),
        );
        let promotion = Promotion {
            target,
            copies,
            layout,
        };
        let (reading, mut notes) = match read_twice(&source, &promotion).await {
            Ok((reading, changes, notes)) => (Ok((reading, changes)), notes),
            Err(error) => (Err(error), Vec::new()),
        };
        let ends = promotion.ends().await;
        let objections = match &reading {
            Ok((reading, changes)) => {
                let uncopied = self
                    .uncopied(&inventory, (&source, &reading.layout), &promotion.target)
                    .await?;
                notes.extend(promotion.groups_only_here(&reading.groups).await);
                [
                    changes.clone(),
                    reading.objections(&promotion.copies, &ends),
                    uncopied,
                ]
                .concat()
            }
            Err(error) => vec![format!("what the copies lack is unknown: {error}")],
        };
        notes.extend(promotion.copies.iter().flat_map(settings_notes));
        self.decide(&objections)?;
        if self.dry_run {
            return self.report(false, &ends, &[objections, notes].concat());
        }
        let reading = reading.ok().map(|(reading, _)| reading);
        let (ends, late) = self
            .carry_out(
                &promotion,
                (&source, reading),
                (ends, objections.is_empty()),
                &mut notes,
            )
            .await?;
        notes.extend(late.iter().filter(|_| self.force).cloned());
        self.report(true, &ends, &[objections, notes].concat())?;
        match late.is_empty() || self.force {
            true => Ok(()),
            false => Err(CliError::failed(format!(
                "the topics are promoted, and what follows was not copied: {}",
                late.join("; ")
            ))),
        }
    }

    /// Names the selected topics of the source that have no copy.
    async fn uncopied(
        &self,
        inventory: &Inventory,
        source: (&Site, &Layout),
        target: &Target,
    ) -> site::Result<Vec<String>> {
        let missing = Some(inventory.missing(source.1, &self.selection)).filter(|it| !it.is_empty());
        let missing = missing.map(|it| {
            format!(
                "these topics of the source have no copy: {}; copy them, or --exclude them",
                some_of(it)
            )
        });
        Ok(missing
            .into_iter()
            .chain(inventory.namesakes(source, &target.site).await?)
            .collect())
    }

    fn decide(&self, objections: &[String]) -> Result<(), CliError> {
        let listed = String::from_iter(objections.iter().map(|it| format!("\n- {it}")));
        match (objections.is_empty(), self.force) {
            (false, false) => Err(CliError::failed(format!(
                "nothing was promoted; --force would accept all of this:{listed}"
            ))),
            (false, true) if !self.dry_run && self.confirmation.is_needed(self.remote.json) => ask(&format!(
                "{}\nPromote anyway?",
                output::escaped(listed.trim_start().as_bytes())
            )),
            _ => Ok(()),
        }
    }

    /// Returns the final ends, and what has happened at the source meanwhile.
    async fn carry_out(
        &self,
        promotion: &Promotion,
        (source, reading): (&Site, Option<Reading>),
        (ends, is_complete): (Positions, bool),
        notes: &mut Vec<String>,
    ) -> Result<(Positions, Vec<String>), CliError> {
        // Before, in case that this command is interrupted. And afterwards, because a mirror's late commit may come between.
        if let Some(reading) = &reading {
            let copied = promotion
                .copy_offsets(&reading.groups, &ends, COPIED_OFFSET)
                .await;
            let kept = copied.map_err(|error| CliError::failed(format!("nothing was promoted: {error}")))?;
            if !kept.is_empty() && !self.force {
                return Err(CliError::failed(format!(
                    "nothing was promoted, because these groups have committed here, and would not resume at the source's offsets: {}; \
                     delete those offsets with `ringfence groups delete-offsets`, or keep them with --force",
                    some_of(kept)
                )));
            }
        }
        promotion.remove_marks().await?;
        let ends = if is_complete {
            ends
        } else {
            promotion.settled_ends().await
        };
        let Some(reading) = reading else {
            return Ok((ends, Vec::new()));
        };
        let (differing, after) = tokio::join!(
            promotion.copy_offsets(&reading.groups, &ends, FINAL_OFFSET),
            Reading::take(source, &promotion.copies)
        );
        match differing {
            Ok(groups) if groups.is_empty() => {}
            Ok(groups) => notes.push(format!(
                "these groups keep the offsets that were committed here: {}",
                some_of(groups)
            )),
            Err(error) => notes.push(format!("the groups' offsets could not be checked again: {error}")),
        }
        let late = after
            .map(|it| it.changes(&reading))
            .unwrap_or_else(|SiteError(error)| {
                notes.push(format!("the source could not be checked again: {error}"));
                Vec::new()
            });
        Ok((ends, late))
    }

    fn report(&self, has_promoted: bool, ends: &Positions, notes: &[String]) -> Result<(), CliError> {
        if self.remote.json {
            let ends = ends
                .iter()
                .map(|((name, index), end)| json!({"topic": name, "partition": index, "end": end}));
            return output::json(
                &json!({"promoted": has_promoted, "partitions": Vec::from_iter(ends), "notes": notes}),
            );
        }
        let mut table = Table::new(&["TOPIC", "PARTITION", "END"]);
        for ((name, index), end) in ends {
            table.row(vec![name.clone(), index.to_string(), end.to_string()]);
        }
        if !table.is_empty() {
            table.print()?;
        }
        notes.iter().try_for_each(|it| output::line(it))?;
        match (has_promoted, self.dry_run && !ends.is_empty()) {
            (true, _) => {
                output::line("promoted; start the applications with this cluster's bootstrap.servers")
            }
            (_, true) => output::line("would be promoted; nothing was changed"),
            _ => Ok(()),
        }
    }
}

/// Returns the second reading, what has changed since the first, and what else an operator should know.
async fn read_twice(
    source: &Site,
    promotion: &Promotion,
) -> site::Result<(Reading, Vec<String>, Vec<String>)> {
    let first = Reading::take(source, &promotion.copies).await?;
    let (mut notes, ()) = tokio::join!(
        access::differences(source, &promotion.target.site),
        tokio::time::sleep(QUIET)
    );
    let second = Reading::take(source, &promotion.copies).await?;
    let (changes, active) = (second.changes(&first), &second.groups.active);
    notes.extend((!active.is_empty()).then(|| {
        format!(
            "these groups still have members at the source, whose later commits are not copied: {}",
            some_of(active)
        )
    }));
    Ok((second, changes, notes))
}
