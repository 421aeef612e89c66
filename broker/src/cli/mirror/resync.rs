//! `ringfence mirror resync`: deletes what keeps a stopped copy from continuing. The running mirror then copies again.
//!
//! A partition that has missed records restarts alone, and one with a tail is truncated. Any other stop takes the whole topic.

use std::collections::BTreeMap;

use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use ringfence_client::Offset;
use ringfence_client::groups::Positions;
use ringfence_core::metadata::topic::command::Alteration;
use ringfence_core::mirror::{Stop, Stopped};
use ringfence_core::settings::mirrored::PROTECTION;
use ringfence_engine::formats::batch::import::{Origin, push_fillers};
use serde_json::json;

use super::copies::{Inventory, TopicCopy};
use super::offsets::GroupOffsets;
use super::selection::{Pattern, matches};
use super::site::Bound;
use super::{SourceArgs, Target, some_of, tails};
use crate::cli::confirmation::{Confirmation, ask};
use crate::cli::output::{self, CliError, Done};
use crate::cli::{Remote, topic_command};

const TOPICS_AT_ONCE: usize = 16;

/// Copy a partition or topic again that has stopped, lacks records or has diverged. Shows first which records of the copy that deletes
#[derive(Debug, Args)]
pub(super) struct Resync {
    #[arg(required_unless_present = "diverged")]
    topic: Option<String>,
    /// In place of one topic, all reversed ones whose whole name matches and that have records that the source lacks; repeatable
    #[arg(long, value_name = "REGEX", value_parser = Pattern::parse, conflicts_with_all = ["topic", "partition"])]
    diverged: Vec<Pattern>,
    /// Only this partition; repeatable. Default: all that have stopped
    #[arg(long, value_name = "N")]
    partition: Vec<u32>,
    /// Only show what would be deleted
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    remote: Remote,
}

/// The starts and ends of a topic's partitions.
struct Spans(BTreeMap<u32, (i64, i64)>);

impl Spans {
    fn of(starts: &Positions, ends: &Positions) -> Spans {
        Spans(
            starts
                .iter()
                .filter_map(|(at, start)| Some((at.1.cast_unsigned(), (*start, *ends.get(at)?))))
                .collect(),
        )
    }
}

impl Resync {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let target = Target::connect(&self.remote).await?;
        let is_chosen = |name: &str| self.topic.as_deref() == Some(name) || matches(&self.diverged, name);
        let mut copies = Inventory::read(&target.client, is_chosen).await?.copies;
        let has_tail = |copy: &TopicCopy| {
            (0..copy.partitions).any(|it| self.is_selected(it) && copy.mark.tail(it).is_some())
        };
        let (diverged, tiered): (Vec<_>, Vec<_>) = (copies.iter())
            .filter(|it| has_tail(it) && it.mark.drill().is_none())
            .partition(|it| !it.is_tiered);
        if !diverged.is_empty() {
            return self.truncate(&target, &diverged).await;
        }
        let is_tiered = !tiered.is_empty();
        match (&self.topic, tiered.first()) {
            (Some(name), _) => {
                let copy = copies.pop().ok_or_else(|| {
                    CliError::failed(format!(
                        "'{name}' is no copy; `ringfence mirror status` lists them"
                    ))
                })?;
                self.resync(&target, copy, is_tiered).await
            }
            (None, Some(copy)) => Err(CliError::failed(format!(
                "a tiered topic cannot be truncated; copy it whole with `ringfence mirror resync {}`",
                copy.name
            ))),
            (None, None) => Err(CliError::failed(
                "no selected copy has diverged; see `ringfence mirror status`",
            )),
        }
    }

    /// Deletes the records that only this cluster has.
    async fn truncate(&self, target: &Target, copies: &[&TopicCopy]) -> Result<(), CliError> {
        let names = copies.iter().map(|it| it.name.clone()).collect();
        let (layout, offsets) = GroupOffsets::read_whole(&target.site, &names).await?;
        let ends = target.site.bounds(&layout, names.iter(), Bound::End).await;
        let (mut starts, mut lines) = (Positions::new(), Vec::new());
        for copy in copies {
            let mut lengths = tails::lengths(copy, &ends);
            lengths.retain(|(index, ..)| self.is_selected(*index));
            lines.extend((!lengths.is_empty()).then(|| {
                format!(
                    "Only this cluster has {} of '{}'.",
                    tails::describe(&lengths),
                    copy.name
                )
            }));
            let chosen = copy
                .mark
                .tails
                .iter()
                .flat_map(|it| it.starts())
                .filter(|(index, _)| self.is_selected(*index));
            starts.extend(chosen.map(|(index, start)| (copy.at(index), start.0.cast_signed())));
        }
        if starts.keys().any(|at| !ends.contains_key(at)) {
            return Err(CliError::failed(
                "a leader does not answer, so nothing was changed; retry",
            ));
        }
        lines.push("This deletes those records for good, and the source's take their offsets.".to_owned());
        if !self.confirm(lines.join("\n"))? {
            return Ok(());
        }
        tails::rewind(target, &tails::offsets_in_tails(&offsets, &starts), &offsets).await?;
        let truncated = stream::iter(copies).map(async |copy| {
            // Only the partitions that were shown.
            tails::condemn(target, copy, |index| starts.contains_key(&copy.at(index))).await?;
            tails::truncate(target, copy).await
        });
        truncated
            .buffer_unordered(TOPICS_AT_ONCE)
            .try_collect::<()>()
            .await?;
        self.done(&some_of(&names))
    }

    async fn resync(&self, target: &Target, copy: TopicCopy, has_diverged: bool) -> Result<(), CliError> {
        let (name, source) = (&copy.name, self.source.site_of(&copy.mark.source));
        if copy.mark.drill().is_some() && !copy.is_tiered {
            return Err(CliError::failed(format!(
                "'{name}' is in a drill; run `ringfence mirror drill end`"
            )));
        }
        let has_diverged = has_diverged || copy.mark.drill().is_some();
        let (layout, own_layout) = (source.layout().await?, target.site.layout().await?);
        copy.check_source(&layout, false)?;
        let there = |bound| source.bounds(&layout, [name].into_iter(), bound);
        let here = |bound| target.site.bounds(&own_layout, [name].into_iter(), bound);
        let there = Spans::of(&there(Bound::Start).await, &there(Bound::End).await);
        let here = Spans::of(&here(Bound::Start).await, &here(Bound::End).await);
        let lacks =
            |(index, (start, _)): (&u32, &(i64, i64))| there.0.get(index).is_some_and(|it| it.0 < *start);
        let lacks_records = copy.original(&layout).is_ok() && here.0.iter().any(lacks);
        let stopped = match self.selected_stops(&copy, copy.stopped(Some(&layout))) {
            Err(_) if lacks_records || (has_diverged && copy.original(&layout).is_ok()) => Vec::new(),
            stopped => stopped?,
        };
        if here.0.len() as u32 != copy.partitions || there.0.len() != layout.topics[name].partitions.len() {
            return Err(CliError::failed(
                "a partition's leader does not answer, so nothing was changed; retry",
            ));
        }
        // Skipping deletes less, so it goes first.
        let stop = stopped
            .iter()
            .map(|it| it.stop)
            .find(|it| *it != Stop::MissedRecords);
        if stop.is_some() || stopped.is_empty() {
            self.replace_topic(target, &copy, stop, (&here, &there)).await
        } else {
            self.skip_missed(target, &copy, (&here, &there)).await
        }
    }

    fn is_selected(&self, index: u32) -> bool {
        self.partition.is_empty() || self.partition.contains(&index)
    }

    /// Those that this command can end; at least one.
    fn selected_stops(&self, copy: &TopicCopy, mut stopped: Vec<Stopped>) -> Result<Vec<Stopped>, CliError> {
        stopped.retain(|it| (0..copy.partitions).any(|index| self.is_selected(index) && it.covers(index)));
        let is_curable = |it: &Stopped| !matches!(it.stop, Stop::Deleted | Stop::Unreadable | Stop::Refused);
        match stopped.into_iter().partition::<Vec<_>, _>(is_curable) {
            (curable, _) if !curable.is_empty() => Ok(curable),
            (_, others) if !others.is_empty() => Err(CliError::failed(format!(
                "copying again would not help: {}",
                others[0].describe(&copy.name)
            ))),
            _ => Err(CliError::failed(format!(
                "no selected partition of '{}' has stopped or lacks records; see `ringfence mirror status`",
                copy.name
            ))),
        }
    }

    /// Returns whether to go on.
    fn confirm(&self, preview: String) -> Result<bool, CliError> {
        if self.dry_run {
            let object = json!({"topic": self.topic, "preview": preview});
            return Done {
                text: preview,
                object,
            }
            .print(self.remote.json)
            .map(|()| false);
        }
        eprintln!("{}", output::escaped(preview.as_bytes()));
        match self.confirmation.is_needed(self.remote.json) {
            true => ask("Delete them?"),
            false if self.confirmation.is_given() => Ok(()),
            false => Err(CliError::failed(
                "nothing was changed; pass --yes to delete these records",
            )),
        }
        .map(|()| true)
    }

    fn done(&self, names: &str) -> Result<(), CliError> {
        let text = format!("`ringfence mirror run` copies {names} again");
        let object = json!({"topic": self.topic, "resynced": true});
        Done { text, object }.print(self.remote.json)
    }

    async fn replace_topic(
        &self,
        target: &Target,
        copy: &TopicCopy,
        stop: Option<Stop>,
        (here, there): (&Spans, &Spans),
    ) -> Result<(), CliError> {
        let name = &copy.name;
        let cause = match stop {
            Some(stop) => format!("has stopped, because {}", stop.cause()),
            None if copy.mark.tails.is_some() => {
                "has records that its source lacks, and cannot be truncated because it is tiered".to_owned()
            }
            None => "has deleted records that its source still has".to_owned(),
        };
        let offsets: i64 = here.0.values().map(|(start, end)| end - start).sum();
        let older = here
            .0
            .iter()
            .filter_map(|(index, (start, end))| Some((there.0.get(index)?.0.min(*end) - start).max(0)));
        let lost = match stop {
            Some(Stop::Recreated) => "The source has none of them".to_owned(),
            _ => format!(
                "{} of them lie below the source's log start, and cannot be copied again",
                older.sum::<i64>()
            ),
        };
        let first = match stop {
            Some(Stop::MissedTombstones) => {
                "\nUnless delete.retention.ms at the source outlasts a whole copy, it will stop again."
            }
            _ => "",
        };
        let preview = format!(
            "'{name}' {cause}.{first}\nThis deletes the whole copy with its groups' offsets: {} partition(s) with {offsets} offset(s). {lost}.\nStop its consumers first, or they may create a writable topic of that name.",
            copy.partitions
        );
        if !self.partition.is_empty() && (0..copy.partitions).any(|it| !self.is_selected(it)) {
            return Err(CliError::failed(format!(
                "{preview}\nA partition cannot be copied again alone in this case; leave out --partition"
            )));
        }
        if !self.confirm(preview)? {
            return Ok(());
        }
        // The question may have waited for a long time.
        let current = Inventory::read(&target.client, |it| it == name)
            .await?
            .copies
            .pop();
        current.filter(|it| it.id == copy.id).ok_or_else(|| {
            CliError::failed(format!("'{name}' is no longer that copy; nothing was changed"))
        })?;
        if copy.settings.contains_key(PROTECTION) {
            // The new copy gets it again.
            topic_command::alter(&target.client, name, Alteration::of([], &[PROTECTION])).await?;
        }
        target.client.delete_topic_with_id(name, copy.id).await?;
        self.done(&format!("'{}'", copy.name))
    }

    async fn skip_missed(
        &self,
        target: &Target,
        copy: &TopicCopy,
        (here, there): (&Spans, &Spans),
    ) -> Result<(), CliError> {
        let missed = here.0.iter().filter(|(index, _)| self.is_selected(**index));
        let missed: Vec<_> = missed
            .filter_map(|(index, span)| {
                Some((*index, *span, there.0.get(index)?.0)).filter(|it| it.2 > span.1)
            })
            .collect();
        if missed.is_empty() {
            return self.done(&format!("'{}'", copy.name));
        }
        let each = missed.iter().map(|(index, (start, end), to)| {
            format!(
                "partition {index} loses {} offset(s) and continues at {to}",
                end - start
            )
        });
        let preview = format!(
            "The source of '{}' has deleted records before they were copied. So that no reader passes the hole, {}.",
            copy.name,
            some_of(each)
        );
        if !self.confirm(preview)? {
            return Ok(());
        }
        for (index, (_, end), to) in missed {
            let (mut fillers, to) = (Vec::new(), Offset(to.cast_unsigned()));
            // The import fails unless the topic is still a copy with this end. If the deletion does not follow, the mirror does it.
            push_fillers(Offset(end.cast_unsigned())..to, Origin::BelowStart, &mut fillers);
            target.client.import(copy.partition(index), fillers).await?;
            target.client.delete_records(copy.partition(index), to).await?;
        }
        self.done(&format!("'{}'", copy.name))
    }
}
