//! `ringfence mirror drill`: lets applications write to copies for a test, and then undoes all that they did. It needs no source.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use futures_util::{StreamExt, TryStreamExt, stream};
use ringfence_client::groups::{ONGOING, Positions};
use ringfence_core::mirror::{self, MAX_TRACKED_PARTITIONS, TailEdit, Tails};
use serde_json::json;

use super::copies::{Inventory, TopicCopy};
use super::offsets::{Committer, GroupOffsets};
use super::selection::{Pattern, idle, matches};
use super::site::{Bound, Layout};
use super::{Target, some_of, tails};
use crate::cli::confirmation::{Confirmation, ask};
use crate::cli::output::{CliError, Done, escaped};
use crate::cli::{Remote, wall_clock_ms};

const TOPICS_AT_ONCE: usize = 16;

/// Rehearse a failover, and undo it
#[derive(Debug, Args)]
pub(super) struct Drill {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    Start(Start),
    End(End),
}

/// Make copies writable for a test. They are not copied until the drill ends
#[derive(Debug, Args)]
struct Start {
    /// The copies that the test writes to, by their whole name; repeatable. It can read all others
    #[arg(long, value_name = "REGEX", value_parser = Pattern::parse, required = true)]
    topics: Vec<Pattern>,
    /// Only check
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    remote: Remote,
}

/// Delete the records and offsets that were written to copies in the drill, and copy again. Stop the test's clients first
#[derive(Debug, Args)]
struct End {
    /// Groups that have moved here meanwhile, and keep their offsets; repeatable
    #[arg(long, value_name = "REGEX", value_parser = Pattern::parse)]
    exclude_groups: Vec<Pattern>,
    /// Only show what would be deleted
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    remote: Remote,
}

impl Drill {
    pub(super) async fn run(self) -> Result<(), CliError> {
        match self.action {
            Action::Start(it) => it.run().await,
            Action::End(it) => it.run().await,
        }
    }
}

/// All copies of this cluster, and the groups that read them.
struct Stage {
    target: Target,
    layout: Layout,
    copies: Vec<TopicCopy>,
    offsets: GroupOffsets,
}

impl Stage {
    async fn read(remote: &Remote) -> Result<Stage, CliError> {
        let target = Target::connect(remote).await?;
        let copies = Inventory::read(&target.client, |_| true).await?.copies;
        let names = copies.iter().map(|it| it.name.clone()).collect();
        let (layout, offsets) = GroupOffsets::read_whole(&target.site, &names).await?;
        Ok(Stage {
            target,
            layout,
            copies,
            offsets,
        })
    }

    async fn read_offsets(&mut self) -> Result<(), CliError> {
        let names = self.copies.iter().map(|it| it.name.clone()).collect();
        (self.layout, self.offsets) = GroupOffsets::read_whole(&self.target.site, &names).await?;
        Ok(())
    }

    fn drilled(&self) -> impl Iterator<Item = &TopicCopy> + Clone {
        self.copies.iter().filter(|it| it.mark.drill().is_some())
    }

    /// Their producers could otherwise commit records that are gone, and offsets with them.
    async fn abort_transactions(&self) -> Result<(), String> {
        let mut client = self.target.site.group_client();
        let (open, names) = (
            client
                .open_transactions(usize::MAX)
                .await
                .map_err(|it| it.to_string())?,
            BTreeSet::from_iter(self.drilled().map(|it| &it.name)),
        );
        for it in open.transactions.iter().filter(|it| it.state == ONGOING) {
            if it.topics.iter().any(|topic| names.contains(&topic.name)) {
                client
                    .fence_producer(&it.transactional_id, it.timeout_ms)
                    .await
                    .map_err(|it| it.to_string())?;
            }
        }
        open.errors.into_iter().next().map_or(Ok(()), Err)
    }

    fn moved_before(&self) -> BTreeSet<&String> {
        let drills = self.drilled().flat_map(|it| it.mark.drill());
        drills.flat_map(|it| &it.moved).collect()
    }

    /// Those that have committed here, and have not read further at the source since.
    fn moved_groups(&self) -> Vec<String> {
        let offsets = &self.offsets;
        let ahead = offsets
            .all()
            .filter(|(group, at, own)| offsets.set_aside(group, at).is_some_and(|it| it <= *own));
        Vec::from_iter(BTreeSet::from_iter(ahead.map(|(group, ..)| group.clone())))
    }

    async fn ends<'a>(&self, copies: impl Iterator<Item = &'a TopicCopy>) -> Positions {
        self.target
            .site
            .bounds(&self.layout, copies.map(|it| &it.name), Bound::End)
            .await
    }
}

/// A line, unless there are none.
fn kept_groups<'a>(moved: impl IntoIterator<Item = &'a String>) -> String {
    match some_of(moved) {
        groups if groups.is_empty() => groups,
        groups => format!(
            "These groups had committed here before the drill, and count as moved: {groups}. They go back only behind its records. \
             If one belongs to the test, remove its offsets with `ringfence groups delete-offsets`.\n"
        ),
    }
}

impl Start {
    async fn run(self) -> Result<(), CliError> {
        let stage = Stage::read(&self.remote).await?;
        let chosen = Vec::from_iter(stage.copies.iter().filter(|it| matches(&self.topics, &it.name)));
        let typos = some_of(idle(&self.topics, stage.copies.iter().map(|it| &it.name)));
        if !typos.is_empty() {
            return Err(CliError::failed(format!(
                "no drill has begun, because these --topics match no copy: {typos}; `ringfence mirror status` lists them"
            )));
        }
        stage.target.require_upgraded().await?;
        let running = stage.drilled().find_map(|it| it.mark.drill()).cloned();
        let drill = running.unwrap_or_else(|| mirror::Drill {
            began_ms: wall_clock_ms(),
            moved: stage.moved_groups(),
            is_ending: false,
        });
        if drill.is_ending {
            return Err(CliError::failed(
                "the last drill has not ended; repeat `ringfence mirror drill end`",
            ));
        }
        let (ends, mut plans) = (stage.ends(chosen.iter().copied()).await, Vec::new());
        for copy in chosen.iter().filter(|it| it.mark.drill().is_none()) {
            let ends = Start::ends_of(copy, &ends)
                .map_err(|it| CliError::failed(format!("no drill has begun: '{}' {it}", copy.name)))?;
            plans.push((*copy, Tails::new(ends, Some(drill.clone()))));
        }
        if !self.dry_run {
            let edits = stream::iter(plans)
                .map(|(copy, new)| tails::edit(&stage.target, copy, TailEdit::BeginDrill(new)));
            edits.buffer_unordered(TOPICS_AT_ONCE).try_collect::<()>().await?;
        }
        let names = Vec::from_iter(chosen.iter().map(|it| &it.name));
        let text = format!(
            "{} for a drill, and not copied meanwhile: {}\n{}Stop the test's clients afterwards, and run `ringfence mirror drill end`.",
            if self.dry_run { "would be writable" } else { "writable" },
            some_of(&names),
            kept_groups(&drill.moved)
        );
        let object = json!({"started": !self.dry_run, "topics": names, "moved_groups": drill.moved});
        Done { text, object }.print(self.remote.json)
    }

    fn ends_of(copy: &TopicCopy, ends: &Positions) -> Result<Vec<u64>, String> {
        if copy.is_tiered {
            return Err(
                "is tiered, so its test records could not be deleted; test on other topics".to_owned(),
            );
        }
        if copy.mark.tails.is_some() {
            return Err("has records that its source lacks; see `ringfence mirror status`".to_owned());
        }
        if copy.partitions as usize > MAX_TRACKED_PARTITIONS {
            return Err(format!(
                "has more than {MAX_TRACKED_PARTITIONS} partitions; test on other topics"
            ));
        }
        let end = |index| ends.get(&copy.at(index)).map(|it| it.cast_unsigned());
        let ends: Option<_> = (0..copy.partitions).map(end).collect();
        ends.ok_or_else(|| "has a partition without a leader; see `ringfence cluster`".to_owned())
    }
}

impl End {
    async fn run(self) -> Result<(), CliError> {
        let mut stage = Stage::read(&self.remote).await?;
        let names = Vec::from_iter(stage.drilled().map(|it| it.name.clone()));
        if names.is_empty() {
            return Err(CliError::failed(
                "no copy is in a drill; `ringfence mirror status` shows their states",
            ));
        }
        let (undone, rewound) = self.offsets(&stage);
        let groups = BTreeSet::from_iter(undone.groups.keys().chain(rewound.groups.keys()).cloned());
        self.check_stopped(&stage, &rewound)?;
        let (preview, kept) = (
            End::preview(&stage, &groups).await,
            kept_groups(stage.moved_before()),
        );
        if !self.dry_run {
            if self.confirmation.is_needed(self.remote.json) {
                ask(&format!(
                    "This deletes {}.\nEnd the drill?",
                    escaped(preview.as_bytes())
                ))?;
            }
            self.undo(&mut stage).await?;
        }
        let text = if self.dry_run {
            format!("{kept}would delete {preview}")
        } else {
            let names = some_of(&names);
            format!(
                "deleted {preview}\n{kept}The drill has ended, and `ringfence mirror run` copies {names} again."
            )
        };
        let object = json!({"ended": !self.dry_run, "topics": names, "groups": groups, "deleted": preview});
        Done { text, object }.print(self.remote.json)
    }

    fn is_of_drill(&self, stage: &Stage) -> impl Fn(&String) -> bool {
        let moved = BTreeSet::from_iter(stage.moved_before().into_iter().cloned());
        move |group| !moved.contains(group) && !matches(&self.exclude_groups, group)
    }

    /// A consumer that has not committed yet would do so after the drill, and then count as moved.
    fn check_stopped(&self, stage: &Stage, rewound: &GroupOffsets) -> Result<(), CliError> {
        let (active, is_of_drill) = (stage.offsets.active.iter(), self.is_of_drill(stage));
        let (testers, others): (Vec<_>, Vec<_>) = active.partition(|it| is_of_drill(it));
        let readers = others.into_iter().filter(|it| rewound.groups.contains_key(*it));
        let (groups, more) = match (some_of(testers), some_of(readers)) {
            (testers, _) if !testers.is_empty() => (
                testers,
                "Name a group that has moved here for good with --exclude-groups",
            ),
            (_, readers) if !readers.is_empty() => (
                readers,
                "They have read records of the drill, and must go back behind those",
            ),
            _ => return Ok(()),
        };
        Err(CliError::failed(format!(
            "nothing was changed, because these groups still have members: {groups}; stop those consumers, and wait until a \
             killed one's session has ended. {more}"
        )))
    }

    /// The offsets that the drill has committed, and the others that lie among its records.
    fn offsets(&self, stage: &Stage) -> (GroupOffsets, GroupOffsets) {
        let is_of_drill = self.is_of_drill(stage);
        let offsets = &stage.offsets;
        let undone = offsets
            .all()
            .filter(|(group, at, _)| is_of_drill(group) && offsets.set_aside(group, at).is_some());
        let starts = stage.drilled().flat_map(|copy| {
            let starts = copy.mark.tails.iter().flat_map(|it| it.starts());
            starts.map(|(index, start)| (copy.at(index), start.0.cast_signed()))
        });
        (
            undone.collect(),
            tails::offsets_in_tails(offsets, &starts.collect()),
        )
    }

    async fn preview(stage: &Stage, groups: &BTreeSet<String>) -> String {
        let ends = stage.ends(stage.drilled()).await;
        let written = stage.drilled().filter_map(|copy| {
            let count: u64 = tails::lengths(copy, &ends).iter().map(|it| it.2).sum();
            (count > 0).then(|| format!("{count} offset(s) of '{}'", copy.name))
        });
        let or = |list: String, none: &str| if list.is_empty() { none.to_owned() } else { list };
        let (records, groups) = (or(some_of(written), "no records"), or(some_of(groups), "none"));
        format!("{records}, and what these groups have committed in the drill: {groups}")
    }

    /// The marks keep the drill until the last step, so that an interrupted command can be repeated.
    async fn undo(&self, stage: &mut Stage) -> Result<(), CliError> {
        if let Err(error) = stage.abort_transactions().await {
            // That must not hold up a failover.
            eprintln!(
                "note: a transaction of the test may still be open: {error}; see `ringfence transactions list --open`"
            );
        }
        let condemned =
            stream::iter(stage.drilled()).map(|copy| tails::condemn(&stage.target, copy, |_| true));
        condemned
            .buffer_unordered(TOPICS_AT_ONCE)
            .try_collect::<()>()
            .await?;
        stage.read_offsets().await?;
        let (undone, _) = self.offsets(stage);
        Committer::new(&stage.target.site).delete(&undone).await?;
        stage.read_offsets().await?;
        tails::rewind(&stage.target, &self.offsets(stage).1, &stage.offsets).await?;
        let mut client = stage.target.site.group_client();
        for group in undone
            .groups
            .keys()
            .filter(|it| !stage.offsets.groups.contains_key(*it))
        {
            // Only the test has used it. One that cannot be deleted has members again, or expires.
            if client.committed(group).await.is_ok_and(|it| it.is_empty()) {
                _ = client.delete(group).await;
            }
        }
        let truncated = stream::iter(stage.drilled()).map(|copy| tails::truncate(&stage.target, copy));
        Ok(truncated.buffer_unordered(TOPICS_AT_ONCE).try_collect().await?)
    }
}
