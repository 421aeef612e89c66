//! `ringfence groups reset-offsets`: sets or shifts a group's offsets.

use clap::{Args, ValueEnum};
use ringfence_client::Client;
use ringfence_client::groups::{GroupClient, Positions, QueueState, SHARE, TopicPartition};
use ringfence_protocol::group_error::GroupError;
use ringfence_protocol::native::{TIMESTAMP_EARLIEST, TIMESTAMP_LATEST};
use serde_json::json;

use super::Named;
use crate::cli::consume::choose_partitions;
use crate::cli::names::Partitions;
use crate::cli::output::{self, CliError, Table, or_dash};
use crate::cli::position::LEAST_NUMERIC_TIME;

#[derive(Debug, Args)]
pub(super) struct Reset {
    #[command(flatten)]
    pub(super) named: Named,
    /// This topic [default: every partition with a committed offset]
    #[arg(long, short)]
    topic: Option<String>,
    #[command(flatten)]
    only: Partitions,
    /// The new position; it is kept within each partition's records. A TIME is like 2026-12-01T00:00:00Z or -1h
    #[arg(long, value_name = "beginning|end|OFFSET|TIME", value_parser = target, allow_hyphen_values = true, required_unless_present = "shift_by")]
    to: Option<Target>,
    /// Move each committed offset by this much, back if it is negative; it is kept within the partition's records
    #[arg(long, value_name = "N", allow_negative_numbers = true, conflicts_with = "to")]
    shift_by: Option<i64>,
    /// The type of a group that does not exist yet [default: share if it has share.* settings, else consumer]
    #[arg(long = "type", value_name = "TYPE")]
    group_type: Option<GroupType>,
    /// Change the offsets; without it they are only shown
    #[arg(long)]
    execute: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum GroupType {
    Consumer,
    Share,
}

#[derive(Debug, Clone, Copy)]
enum Target {
    Offset(i64),
    End,
    Time(i64),
}

fn target(text: &str) -> Result<Target, String> {
    match (text, text.parse(), crate::cli::timestamp(text)) {
        ("beginning" | "earliest" | "start", ..) => Ok(Target::Offset(0)),
        ("end" | "latest", ..) | (_, Ok(i64::MAX), _) => Ok(Target::End),
        (_, Ok(offset @ 0..), _) => Ok(Target::Offset(offset)),
        (_, _, Some(time)) => Ok(Target::Time(time)),
        _ => Err(
            "expected beginning, end, an offset from 0, or a UTC time such as 2026-12-01T00:00:00Z or -1h; --shift-by moves by a number of offsets"
                .to_owned(),
        ),
    }
}

impl Reset {
    pub(super) async fn run(&self, client: &Client, groups: &mut GroupClient) -> Result<(), CliError> {
        let mut old = groups.committed(&self.named.group).await?;
        if self.shift_by.is_some() && old.is_empty() && !groups.is_share_group(&self.named.group).await? {
            return Err(CliError::failed(
                "the group does not exist or has no offsets to shift; check `ringfence groups list`, or set them with --to",
            ));
        }
        let is_share = self.group_type(groups, !old.is_empty()).await? == GroupType::Share;
        let mut known: Vec<_> = old.keys().cloned().collect();
        if is_share {
            let queues = groups.queues(&self.named.group).await?;
            known.extend(queues.iter().map(QueueState::at));
            old.extend(queues.iter().filter_map(|it| Some((it.at(), it.offset?))));
        }
        let mut partitions: Vec<TopicPartition> = match &self.topic {
            Some(name) => {
                let chosen = choose_partitions(&client.topic(name).await?, &self.only.partition)?;
                chosen
                    .iter()
                    .map(|at| (name.clone(), at.index.cast_signed()))
                    .collect()
            }
            None if known.is_empty() => {
                return Err(CliError::failed(
                    "the group has no committed offsets; name a topic with --topic",
                ));
            }
            None => known,
        };
        if self.shift_by.is_some() {
            self.keep_committed(&mut partitions, &old)?;
        }
        let new = self.resolve(groups, partitions, &old).await?;
        let clamped = new
            .iter()
            .filter(|(at, offset)| self.shifted(&old, at).is_some_and(|it| it != **offset))
            .count();
        if clamped > 0 {
            eprintln!("The shift stops at the start or end of {clamped} partition(s).");
        }
        self.check_offset(&new)?;
        if self.execute && is_share {
            groups.reset_share_group(&self.named.group, &new).await?;
        } else if self.execute {
            match groups.commit(&self.named.group, None, &new).await {
                Err(error) if error.is(GroupError::UNKNOWN_MEMBER) => {
                    return Err(CliError::failed(GroupError::NON_EMPTY_GROUP.message));
                }
                result => result?,
            }
        }
        self.print(&old, &new)
    }

    fn shifted(&self, old: &Positions, at: &TopicPartition) -> Option<i64> {
        Some(old.get(at)?.saturating_add(self.shift_by?))
    }

    /// Leaves out the partitions with no offset to shift, unless the user named them or there are no others.
    fn keep_committed(&self, partitions: &mut Vec<TopicPartition>, old: &Positions) -> Result<(), CliError> {
        let missing: Vec<_> = partitions.extract_if(.., |at| !old.contains_key(at)).collect();
        let Some((topic, index)) = missing.first() else {
            return Ok(());
        };
        if partitions.is_empty() || !self.only.partition.is_empty() {
            return Err(CliError::failed(format!(
                "{topic}-{index} has no offset to shift, so nothing was changed; set one with --to"
            )));
        }
        eprintln!(
            "{} partition(s) have no offset to shift, and are left out.",
            missing.len()
        );
        Ok(())
    }

    /// A reset creates a missing group, and consumers of the other type cannot join that.
    async fn group_type(&self, groups: &mut GroupClient, has_offsets: bool) -> Result<GroupType, CliError> {
        let group = &self.named.group;
        let (found, name) = if has_offsets {
            (GroupType::Consumer, "consumer")
        } else if groups.is_share_group(group).await? {
            (GroupType::Share, SHARE)
        } else if let Some(chosen) = self.group_type {
            return Ok(chosen);
        } else if groups.has_share_settings(group).await? {
            eprintln!(
                "The group has share.* settings, so it is taken for a share group; --type overrides that."
            );
            return Ok(GroupType::Share);
        } else {
            eprintln!(
                "The group has no offsets yet, and is taken for a consumer group; share consumers need --type share."
            );
            return Ok(GroupType::Consumer);
        };
        match self.group_type {
            Some(chosen) if chosen != found => Err(CliError::failed(format!(
                "a {name} group has this id; leave out --type, or remove it first with `ringfence groups delete`"
            ))),
            _ => Ok(found),
        }
    }

    /// An offset past every end skips all records, so it is refused if it may be meant as a time.
    fn check_offset(&self, new: &Positions) -> Result<(), CliError> {
        let Some(Target::Offset(offset)) = self.to else {
            return Ok(());
        };
        let short = new.values().filter(|it| **it < offset).count();
        if short == new.len() && offset >= LEAST_NUMERIC_TIME {
            return Err(CliError::failed(format!(
                "offset {offset} is past the end of every partition, so nothing was changed; write a time like 2026-12-01T00:00:00Z, or skip all records with --to end"
            )));
        }
        if short > 0 {
            eprintln!("Offset {offset} is past the end of {short} partition(s); their end is used instead.");
        }
        Ok(())
    }

    async fn resolve(
        &self,
        groups: &mut GroupClient,
        partitions: Vec<TopicPartition>,
        old: &Positions,
    ) -> Result<Positions, CliError> {
        let starts = groups.offsets_at(partitions.iter(), TIMESTAMP_EARLIEST).await?;
        let ends = groups.offsets_at(partitions.iter(), TIMESTAMP_LATEST).await?;
        let wanted = match self.to {
            None => partitions
                .iter()
                .filter_map(|at| Some((at.clone(), self.shifted(old, at)?.max(0))))
                .collect(),
            Some(Target::End) => ends.clone(),
            Some(Target::Time(ms)) => groups.offsets_at(partitions.iter(), ms).await?,
            Some(Target::Offset(offset)) => partitions.iter().map(|at| (at.clone(), offset)).collect(),
        };
        let resolved =
            partitions
                .into_iter()
                .map(|at| match (starts.get(&at), ends.get(&at), wanted.get(&at)) {
                    // No record is that recent.
                    (_, Some(end), Some(-1)) => Ok((at, *end)),
                    (Some(start), Some(end), Some(wanted)) => Ok((at, *wanted.max(start).min(end))),
                    _ => Err(CliError::failed(format!(
                        "{}-{} has no leader, so nothing was changed; `ringfence cluster` shows why",
                        at.0, at.1
                    ))),
                });
        resolved.collect()
    }

    fn print(&self, old: &Positions, new: &Positions) -> Result<(), CliError> {
        if self.named.remote.json {
            let changes = new.iter().map(
                |(at, offset)| json!({"topic": at.0, "partition": at.1, "old": old.get(at), "new": offset}),
            );
            return output::json(
                &json!({"executed": self.execute, "partitions": changes.collect::<Vec<_>>()}),
            );
        }
        let mut table = Table::new(&["TOPIC", "PARTITION", "OLD", "NEW"]);
        for (at, offset) in new {
            table.row(vec![
                at.0.clone(),
                at.1.to_string(),
                or_dash(old.get(at)),
                offset.to_string(),
            ]);
        }
        table.print()?;
        if !self.execute {
            eprintln!("Nothing was changed; add --execute to set these offsets.");
        }
        Ok(())
    }
}
