//! `ringfence mirror promote`: makes copies writable, once they have all that their source has.

mod checks;

use clap::{Args, ValueEnum};
use futures_util::{StreamExt, stream};
use ringfence_client::groups::Positions;
use ringfence_core::metadata::topic::command::MarkEdit;
use ringfence_core::mirror::{COPIED_OFFSET, FINAL_OFFSET, MAX_TRACKED_PARTITIONS, Parting};
use serde_json::json;

use super::copies::{Inventory, TopicCopy};
use super::offsets::{Committer, GroupOffsets};
use super::selection::Expectation;
use super::site::{self, Bound};
use super::status::Findings;
use super::survey::Subject;
use super::{Selection, SourceArgs, Target, bookmark, some_of};
use crate::cli::confirmation::{Confirmation, ask};
use crate::cli::damage::time;
use crate::cli::output::{self, CliError, Table};
use crate::cli::{Remote, topic_command, wall_clock_ms};
use checks::{Checks, Objection};

const PROMOTED_AT_ONCE: usize = 32;

/// Make copies writable. Stop the source's producers and consumers first
#[derive(Debug, Args)]
#[command(mut_arg("topics", |it| it.required(true).help("Topics whose whole name matches; repeatable. '.*' is all")))]
pub(super) struct Promote {
    #[command(flatten)]
    selection: Selection,
    /// Promote although checks fail, as when the source is unreachable, ahead or in use. It names each check that it waives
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

/// What the command prints.
#[derive(Default)]
struct Summary {
    has_promoted: bool,
    ends: Positions,
    waived: Vec<Objection>,
    notes: Vec<String>,
}

impl Promote {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let target = Target::connect(&self.remote).await?;
        let inventory = Inventory::read(&target.client, |it| self.selection.has(it)).await?;
        if inventory.copies.is_empty() {
            return self.repeat(&target, &inventory).await;
        }
        let drilled = some_of(
            inventory
                .all_copies()
                .filter(|it| it.mark.drill().is_some())
                .map(|it| &it.name),
        );
        if !drilled.is_empty() {
            return Err(CliError::failed(format!(
                "nothing was promoted, because a drill is running on {drilled}, and its records and offsets would stay; \
                 stop its clients, and run `ringfence mirror drill end`, which needs no source"
            )));
        }
        let (source, cluster) = (
            self.source.only_site(&inventory.copies)?,
            &inventory.copies[0].mark.source.cluster,
        );
        let subject = Subject {
            source: &source,
            cluster,
            target: &target,
            inventory: &inventory,
            expected: &Expectation::of_command(&self.selection, &inventory, cluster),
            has_moved: false,
        };
        let checks = Checks::make(subject).await?;
        let mut summary = Summary {
            has_promoted: false,
            ends: checks.ends(&checks.survey.ends),
            waived: [checks.objections(), self.open_choices(&checks)].concat(),
            notes: [checks.notes(), self.accepted(&checks)].concat(),
        };
        self.decide(&summary.waived)?;
        if self.dry_run {
            return self.report(&summary);
        }
        let late = self.carry_out(&target, &checks, &mut summary).await?;
        summary.notes.extend(late.iter().filter(|_| self.force).cloned());
        self.report(&summary)?;
        if late.is_empty() || self.force {
            return Ok(());
        }
        let late = late.join("; ");
        Err(CliError::failed(format!(
            "the topics are promoted, and what follows was not copied: {late}"
        )))
    }

    /// The topics are promoted already. An interrupted command may not have stored their bookmark.
    async fn repeat(&self, target: &Target, inventory: &Inventory) -> Result<(), CliError> {
        let Some(last_ms) = inventory.promotions().map(|(_, it)| it.parting.promoted_ms).max() else {
            return Err(CliError::failed(
                "no selected topic is a copy, or was promoted here; check --topics, and that --bootstrap names the cluster with the copies",
            ));
        };
        let found = Findings::of(target, inventory, (&self.selection, &self.source)).await?;
        let outdated = Some(some_of(found.outdated())).filter(|it| !it.is_empty());
        let outdated = outdated.map(|it| {
            let message = format!("these topics have moved on to the source, and lack its new records: {it}; run the mirror with --reverse");
            Objection::new("topics", message)
        });
        let mut summary = Summary {
            waived: Vec::from_iter(outdated),
            ..Summary::default()
        };
        self.decide(&summary.waived)?;
        summary.notes.push(format!(
            "already writable, and not copied since {}: {}",
            time(last_ms),
            some_of(inventory.writable.keys())
        ));
        let ends = inventory
            .promotions()
            .filter(|(_, it)| it.parting.has_bookmark)
            .flat_map(|(name, it)| {
                (0..)
                    .zip(&it.parting.ends)
                    .map(move |(index, end)| ((name.clone(), index), end.cast_signed()))
            });
        if !self.dry_run && bookmark::complete(&target.site, ends.collect()).await? {
            summary.notes.push(bookmark::STORED.to_owned());
        }
        self.report(&summary)
    }

    /// The objections that an option of their own answers.
    fn open_choices(&self, checks: &Checks<'_>) -> Vec<Objection> {
        let deleted = checks.deleted.describe().filter(|_| self.deleted.is_none());
        let deleted = deleted.map(|it| {
            Objection::new(
                "deleted records",
                format!("{it}, which would be served again; choose with --deleted trim or --deleted keep"),
            )
        });
        let acls = checks
            .access()
            .into_iter()
            .flat_map(|it| it.of_acls())
            .filter(|_| !self.own_acls);
        let acls = acls.map(|it| {
            Objection::new(
                "ACLs",
                format!("{it}, or pass --own-acls to keep this cluster's rules as they are"),
            )
        });
        deleted.into_iter().chain(acls).collect()
    }

    /// What comes of those choices.
    fn accepted(&self, checks: &Checks<'_>) -> Vec<String> {
        let fate = match self.deleted {
            Some(DeletedRecords::Trim) => "which go here too",
            Some(DeletedRecords::Keep) | None => "which stay here; `ringfence topics trim` deletes them",
        };
        let deleted = checks.deleted.describe().map(|it| format!("{it}, {fate}"));
        let access = checks.access().into_iter();
        let access = access.flat_map(|it| it.of_acls_after_promotion().chain(it.notes(self.dry_run)));
        deleted.into_iter().chain(access).collect()
    }

    fn decide(&self, objections: &[Objection]) -> Result<(), CliError> {
        let listed = String::from_iter(objections.iter().map(|it| format!("\n- {it}")));
        match (objections.is_empty(), self.force) {
            (false, false) => Err(CliError::failed(format!(
                "nothing was promoted; --force would waive all of these checks:{listed}"
            ))),
            (false, true) if !self.dry_run && self.confirmation.is_needed(self.remote.json) => ask(&format!(
                "--force waives these checks:{}\nPromote anyway?",
                output::escaped(listed.as_bytes())
            )),
            _ => Ok(()),
        }
    }

    /// Returns what has happened at the source meanwhile.
    async fn carry_out(
        &self,
        target: &Target,
        checks: &Checks<'_>,
        summary: &mut Summary,
    ) -> Result<Vec<String>, CliError> {
        let (survey, unpromoted) = (&checks.survey, |error| {
            CliError::failed(format!("nothing was promoted: {error}"))
        });
        // Before, in case that this command is interrupted. And afterwards, because a mirror's late commit may come between.
        let copied = async {
            Committer::new(&target.site)
                .delete(&survey.groups.overtaken(&survey.shared_ends(&summary.ends)))
                .await?;
            copy_offsets(target, checks, &summary.ends, COPIED_OFFSET).await
        };
        copied.await.map_err(unpromoted)?;
        let trimmed = checks
            .deleted
            .delete(&target.client, self.deleted == Some(DeletedRecords::Trim))
            .await;
        trimmed.map_err(|error| unpromoted(error.into()))?;
        // The mirror has gone on meanwhile. What it still imports is counted as the source's alone, and so never skipped.
        let names = survey.copies.iter().map(|it| &it.name);
        summary
            .ends
            .extend(checks.ends(&target.site.bounds(&survey.own_layout, names, Bound::End).await));
        let has_bookmark = !checks.is_from_ringfence();
        let partings = if has_bookmark { summary.ends.clone() } else { survey.shared_ends(&summary.ends) };
        remove_marks(target, &survey.copies, &partings, has_bookmark).await?;
        summary.has_promoted = true;
        let bookmarked = if has_bookmark { summary.ends.clone() } else { Positions::new() };
        let (copied, stored, late) = tokio::join!(
            copy_offsets(target, checks, &summary.ends, FINAL_OFFSET),
            bookmark::store(&target.site, &bookmarked),
            checks.changes_since()
        );
        let notes = &mut summary.notes;
        notes.extend(
            copied
                .err()
                .map(|error| format!("the groups' offsets could not be checked again: {error}")),
        );
        notes.extend(match stored {
            Ok(()) => has_bookmark.then(|| bookmark::STORED.to_owned()),
            Err(error) => Some(format!(
                "the bookmark for a return to Kafka is not stored: {error}; repeat this command"
            )),
        });
        notes.extend(
            late.as_ref()
                .err()
                .map(|error| format!("the source could not be checked again: {error}")),
        );
        Ok(late
            .unwrap_or_default()
            .into_iter()
            .map(|it| it.message)
            .collect())
    }

    fn report(&self, summary: &Summary) -> Result<(), CliError> {
        let Summary {
            has_promoted,
            ends,
            waived,
            notes,
        } = summary;
        if self.remote.json {
            let ends = ends
                .iter()
                .map(|((name, index), end)| json!({"topic": name, "partition": index, "end": end}));
            let notes = Vec::from_iter(waived.iter().map(|it| &it.message).chain(notes));
            let waived = Vec::from_iter(
                waived
                    .iter()
                    .map(|it| json!({"check": it.check, "message": it.message})),
            );
            return output::json(
                &json!({"promoted": has_promoted, "partitions": Vec::from_iter(ends), "waived": waived, "notes": notes}),
            );
        }
        let mut table = Table::new(&["TOPIC", "PARTITION", "END"]);
        for ((name, index), end) in ends {
            table.row(vec![name.clone(), index.to_string(), end.to_string()]);
        }
        if !table.is_empty() {
            table.print()?;
        }
        waived
            .iter()
            .try_for_each(|it| output::line(&format!("--force waives the check {it}")))?;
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

/// Commits the source's offsets that differ here.
async fn copy_offsets(target: &Target, checks: &Checks<'_>, ends: &Positions, kind: i32) -> site::Result<()> {
    let survey = &checks.survey;
    let Some(there) = &survey.groups.there else {
        return Ok(());
    };
    let here = survey.offsets_here().await;
    let lacking: GroupOffsets = there.lacking(&survey.shared_ends(ends), &here);
    Committer::new(&target.site).commit(&lacking, kind).await
}

async fn remove_marks(
    target: &Target,
    copies: &[&TopicCopy],
    ends: &Positions,
    has_bookmark: bool,
) -> Result<(), CliError> {
    let removals = stream::iter(copies).map(async |copy| {
        // The end of a partition that has diverged, or an unknown one, counts as 0, so that a return copies that partition whole.
        let ends =
            (0..copy.partitions).map(|index| ends.get(&copy.at(index)).map_or(0, |it| it.cast_unsigned()));
        let parting = (copy.partitions as usize <= MAX_TRACKED_PARTITIONS).then(|| Parting {
            promoted_ms: wall_clock_ms(),
            ends: ends.collect(),
            has_bookmark,
        });
        let removed = topic_command::mark(&target.client, &copy.name, MarkEdit::Promote(parting), None).await;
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
