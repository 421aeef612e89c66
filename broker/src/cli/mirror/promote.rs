//! `ringfence mirror promote`: makes copies writable, once they have all that their source has.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use futures_util::{StreamExt, stream};
use ringfence_client::groups::Positions;
use ringfence_core::metadata::topic::command::MarkEdit;
use ringfence_core::mirror::{COPIED_OFFSET, FINAL_OFFSET};
use serde_json::json;

use super::access::{Differences, Sites};
use super::copies::{Inventory, TopicCopy};
use super::deleted::Deleted;
use super::offsets::{Committer, GroupOffsets};
use super::site::{self, Bound, Layout, Site, SiteError};
use super::starts::Starts;
use super::status::{lag, settings_notes};
use super::{Selection, SourceArgs, Target, some_of};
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
    /// What becomes of records that the source has deleted, and that a copy still has
    #[arg(long, value_name = "WHAT")]
    deleted: Option<DeletedRecords>,
    /// Promote although this cluster's ACLs differ from the source's
    #[arg(long)]
    own_acls: bool,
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

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum DeletedRecords {
    /// Delete them here too
    Trim,
    /// Serve them again
    Keep,
}

/// What the checks have found.
#[derive(Default)]
struct Findings {
    /// `None` if the source cannot be read.
    reading: Option<Reading>,
    ends: Positions,
    deleted: Deleted,
    access: Differences,
    objections: Vec<String>,
    notes: Vec<String>,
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
    fn objections(&self, copies: &[TopicCopy], here: &Positions, starts: &Starts) -> Vec<String> {
        let mut all = Vec::from_iter(self.groups.error.clone());
        for copy in copies {
            let (name, stopped) = (&copy.name, copy.stopped(Some(&self.layout)));
            all.extend(stopped.iter().map(|it| it.describe(name)));
            let Ok(original) = copy.original(&self.layout) else {
                continue;
            };
            all.extend(starts.describe_lacking(copy));
            match starts.lacking(copy).and(lag(copy, &self.layout, &self.ends, here)) {
                Some(0) if original.partitions.len() as u32 == copy.partitions => {}
                Some(0) => all.push(format!("'{name}' has fewer partitions than its source; wait for `ringfence mirror run`")),
                Some(lag) => all.push(format!("'{name}' lacks {lag} offset(s) of its source; wait for `ringfence mirror run`")),
                None => all.push(format!("the lag of '{name}' is unknown, because a leader does not answer or the copy is longer than its source")),
            }
        }
        let open: Vec<_> = self
            .stable
            .iter()
            .filter(|(at, stable)| self.ends.get(*at).is_some_and(|end| end > stable))
            .collect();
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
        let ahead: Vec<_> = self
            .groups
            .groups
            .iter()
            .filter(|(_, it)| it.iter().any(is_ahead))
            .map(|(group, _)| group)
            .collect();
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
            let removed =
                crate::cli::topic_command::mark(&self.target.client, &copy.name, MarkEdit::Promote, None)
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
            return if inventory.writable.is_empty() {
                Err(CliError::failed(
                    "no topic here is selected; `ringfence mirror status` lists the copies",
                ))
            } else {
                self.report(
                    false,
                    &Positions::new(),
                    &[format!(
                        "already writable: {}",
                        some_of(inventory.writable.keys())
                    )],
                )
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
        let found = self.check(&source, &promotion, &inventory).await?;
        let choices = self.open_choices(&found);
        self.decide(&[&found.objections[..], &choices].concat())?;
        let mut notes = [&found.objections[..], &found.notes, &self.accepted(&found)].concat();
        if self.dry_run {
            return self.report(false, &found.ends, &notes);
        }
        let (ends, late) = self.carry_out(&promotion, &source, found, &mut notes).await?;
        notes.extend(late.iter().filter(|_| self.force).cloned());
        self.report(true, &ends, &notes)?;
        if late.is_empty() || self.force {
            Ok(())
        } else {
            Err(CliError::failed(format!(
                "the topics are promoted, and what follows was not copied: {}",
                late.join("; ")
            )))
        }
    }

    async fn check(
        &self,
        source: &Site,
        promotion: &Promotion,
        inventory: &Inventory,
    ) -> site::Result<Findings> {
        let (
            Promotion {
                target,
                copies,
                layout,
            },
            read,
        ) = (promotion, read_twice(source, promotion).await);
        let mut found = read.unwrap_or_else(|error| Findings {
            objections: vec![format!("what the copies lack is unknown: {error}")],
            ..Findings::default()
        });
        found.ends = promotion.ends().await;
        if let Some(reading) = &found.reading {
            let starts = Starts::read((source, &reading.layout), (&target.site, layout), copies.iter()).await;
            found.deleted = Deleted::find(&target.client, copies.iter(), &starts, &found.ends).await;
            found
                .objections
                .extend(reading.objections(copies, &found.ends, &starts));
            found.objections.extend(
                self.uncopied(inventory, (source, &reading.layout), target)
                    .await?,
            );
            found
                .notes
                .extend(promotion.groups_only_here(&reading.groups).await);
        }
        let reachable = found.reading.as_ref().map(|_| source);
        found
            .notes
            .extend(settings_notes(reachable, &copies.iter().collect::<Vec<_>>()).await);
        Ok(found)
    }

    /// The objections that an option of their own answers.
    fn open_choices(&self, found: &Findings) -> Vec<String> {
        let deleted = found
            .deleted
            .describe()
            .filter(|_| self.deleted.is_none())
            .map(|it| {
                format!("{it}, which would be served again; choose with --deleted trim or --deleted keep")
            });
        let acls = found.access.of_acls().filter(|_| !self.own_acls);
        let acls =
            acls.map(|it| format!("{it}, or pass --own-acls to keep this cluster's rules as they are"));
        deleted.into_iter().chain(acls).collect()
    }

    /// What comes of those choices.
    fn accepted(&self, found: &Findings) -> Vec<String> {
        let fate = match self.deleted {
            Some(DeletedRecords::Trim) => "which go here too",
            Some(DeletedRecords::Keep) | None => "which stay here; `ringfence topics trim` deletes them",
        };
        let deleted = found.deleted.describe().map(|it| format!("{it}, {fate}"));
        let access = found
            .access
            .of_acls_after_promotion()
            .chain(found.access.notes(self.dry_run));
        deleted.into_iter().chain(access).collect()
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
        source: &Site,
        found: Findings,
        notes: &mut Vec<String>,
    ) -> Result<(Positions, Vec<String>), CliError> {
        let (reading, ends, is_complete) = (found.reading, found.ends, found.objections.is_empty());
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
        let takes_all = self.deleted == Some(DeletedRecords::Trim);
        let trimmed = found.deleted.delete(&promotion.target.client, takes_all).await;
        trimmed.map_err(|error| CliError::failed(format!("nothing was promoted: {error}")))?;
        promotion.remove_marks().await?;
        let ends = if is_complete { ends } else { promotion.settled_ends().await };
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

/// Objects to what changes between two readings.
async fn read_twice(source: &Site, promotion: &Promotion) -> site::Result<Findings> {
    let first = Reading::take(source, &promotion.copies).await?;
    let (cluster, target) = (&first.layout.cluster, &promotion.target.site);
    let (access, ()) = tokio::join!(
        Sites {
            source,
            cluster,
            target
        }
        .compare(),
        tokio::time::sleep(QUIET)
    );
    let second = Reading::take(source, &promotion.copies).await?;
    let active = &second.groups.active;
    let members = (!active.is_empty()).then(|| {
        format!(
            "these groups still have members at the source, whose later commits are not copied: {}",
            some_of(active)
        )
    });
    Ok(Findings {
        objections: second.changes(&first),
        notes: members.into_iter().collect(),
        reading: Some(second),
        access,
        ..Findings::default()
    })
}
