//! `ringfence groups`: consumer and share groups, their members, offsets and lag.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};

use super::Remote;
use super::consume::choose_partitions;
use super::output::{self, CliError, Table, or_dash};
use crate::client::Client;
use crate::client::groups::{
    Description, GroupClient, GroupClientError, Positions, QueueState, SHARE, TopicPartition, lag,
};
use crate::core::text::joined;
use crate::protocol::group_error::GroupError;
use crate::protocol::native::{TIMESTAMP_EARLIEST, TIMESTAMP_LATEST};

/// From here on a number could be a date such as 20261201, or seconds or milliseconds since 1970.
const LEAST_NUMERIC_TIME: i64 = 19_700_101;

/// List, describe, reset and delete consumer and share groups
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence groups list
  ringfence groups describe billing
  ringfence groups reset-offsets billing --topic orders --to 2026-12-01T00:00:00Z --execute
  ringfence groups delete billing")]
pub(super) struct Groups {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the groups with their state and total lag
    #[command(after_help = "Examples:\n  ringfence groups list")]
    List(Remote),
    /// Show a group's members, and the offset and lag of each partition
    #[command(after_help = "Examples:\n  ringfence groups describe billing")]
    Describe(Named),
    /// Set the committed offsets of a group without members
    #[command(
        after_help = "Examples:\n  ringfence groups reset-offsets billing --topic orders --to beginning --execute"
    )]
    ResetOffsets(Reset),
    /// Delete a group without members, and its offsets
    #[command(after_help = "Examples:\n  ringfence groups delete billing")]
    Delete(Named),
}

#[derive(Debug, Args)]
struct Named {
    /// The group
    #[arg(value_parser = group_id)]
    group: String,
    #[command(flatten)]
    remote: Remote,
}

#[derive(Debug, Args)]
struct Reset {
    #[command(flatten)]
    named: Named,
    /// This topic [default: every partition with a committed offset]
    #[arg(long)]
    topic: Option<String>,
    /// Only these partitions of the topic
    #[arg(long, value_name = "P", requires = "topic")]
    partition: Vec<u32>,
    /// The new position; it is kept within each partition's records. A TIME is like 2026-12-01T00:00:00Z
    #[arg(long, value_name = "beginning|end|OFFSET|TIME", value_parser = target)]
    to: Target,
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

pub(super) fn group_id(text: &str) -> Result<String, String> {
    match i16::try_from(text.len()) {
        Ok(1..) => Ok(text.to_owned()),
        _ => Err("a group id has 1 to 32767 bytes".to_owned()),
    }
}

fn target(text: &str) -> Result<Target, String> {
    match (text, text.parse(), super::timestamp(text)) {
        ("beginning" | "earliest", ..) => Ok(Target::Offset(0)),
        ("end" | "latest", ..) | (_, Ok(i64::MAX), _) => Ok(Target::End),
        (_, Ok(offset @ 0..), _) => Ok(Target::Offset(offset)),
        (_, _, Some(time)) => Ok(Target::Time(time)),
        _ => Err(
            "expected beginning, end, an offset from 0, or a UTC time such as 2026-12-01T00:00:00Z"
                .to_owned(),
        ),
    }
}

impl From<GroupClientError> for CliError {
    fn from(error: GroupClientError) -> CliError {
        CliError::Failed(error.to_string())
    }
}

pub(super) fn connect(client: &Client) -> GroupClient {
    GroupClient::new(client.topology().addresses(), client.transport())
}

/// Escapes control characters, because clients choose these names.
pub(super) fn printable(text: &str) -> String {
    text.chars()
        .map(|c| {
            if output::controls_terminal(c) {
                c.escape_default().to_string()
            } else {
                c.to_string()
            }
        })
        .collect()
}

impl Groups {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let remote = match &self.action {
            Action::List(remote) => remote,
            Action::Describe(named) | Action::Delete(named) | Action::ResetOffsets(Reset { named, .. }) => {
                &named.remote
            }
        };
        let client = remote.connect().await?;
        let groups = &mut connect(&client);
        match &self.action {
            Action::List(_) => list(groups, remote.json).await,
            Action::Describe(named) => describe(groups, &named.group, remote.json).await,
            Action::ResetOffsets(reset) => reset.run(&client, groups).await,
            Action::Delete(Named { group, .. }) => {
                groups.delete(group).await?;
                match remote.json {
                    true => output::json(&json!({"group": group, "deleted": true})),
                    false => output::line(&format!("deleted group {}", printable(group))),
                }
            }
        }
    }
}

async fn list(groups: &mut GroupClient, as_json: bool) -> Result<(), CliError> {
    let mut table = Table::new(&["GROUP", "PROTOCOL", "STATE", "LAG", "TOPICS"]);
    let mut objects = Vec::new();
    for listed in groups.lags().await? {
        let (group, total) = (listed.group, listed.topics.values().copied().sum::<Option<i64>>());
        objects.push(json!({"group": group.group, "protocol": group.group_type, "state": group.state, "lag": total, "topics": listed.topics}));
        let topics = joined(&listed.topics.keys().collect::<Vec<_>>());
        table.row(vec![
            printable(&group.group),
            group.group_type,
            group.state,
            or_dash(total),
            topics,
        ]);
    }
    if as_json {
        output::json(&objects)
    } else {
        table.print()
    }
}

async fn queues(groups: &mut GroupClient, group: &str) -> Result<(Table, Vec<Value>), CliError> {
    let mut table = Table::new(&[
        "TOPIC",
        "PARTITION",
        "OFFSET",
        "LAG",
        "IN-FLIGHT",
        "REDELIVERED",
        "REACHED-LIMIT",
    ]);
    let queues = groups.queues(group).await?;
    for it in &queues {
        table.row(vec![
            printable(&it.topic),
            it.partition.to_string(),
            or_dash(it.offset),
            or_dash(it.lag),
            it.deliveries.in_flight.to_string(),
            it.deliveries.redelivered.to_string(),
            it.deliveries.reached_delivery_limit.to_string(),
        ]);
    }
    Ok((table, queues.iter().map(|it| json!(it)).collect()))
}

async fn offsets(
    groups: &mut GroupClient,
    group: &str,
    described: &Description,
) -> Result<(Table, Vec<Value>), CliError> {
    let committed = groups.committed(group).await?;
    let owners: BTreeMap<_, _> = described
        .members
        .iter()
        .flat_map(|member| member.partitions.iter().map(move |at| (at, member)))
        .collect();
    let partitions: BTreeSet<&TopicPartition> = committed.keys().chain(owners.keys().copied()).collect();
    let ends = groups
        .offsets_at(partitions.iter().copied(), TIMESTAMP_LATEST)
        .await?;
    let mut table = Table::new(&["TOPIC", "PARTITION", "OFFSET", "END", "LAG", "MEMBER", "HOST"]);
    let mut objects = Vec::new();
    for at @ (topic, index) in partitions {
        let (offset, end) = (committed.get(at), ends.get(at));
        let lag = offset.zip(end).map(|(offset, end)| lag(*offset, *end));
        let (member, host) = owners.get(at).map(|member| (&*member.id, &member.host)).unzip();
        objects.push(json!({"topic": topic, "partition": index, "offset": offset, "end": end, "lag": lag, "member": member}));
        table.row(vec![
            printable(topic),
            index.to_string(),
            or_dash(offset),
            or_dash(end),
            or_dash(lag),
            or_dash(member.map(printable)),
            or_dash(host),
        ]);
    }
    Ok((table, objects))
}

async fn describe(groups: &mut GroupClient, group: &str, as_json: bool) -> Result<(), CliError> {
    let described = groups.describe(group).await?;
    let (table, objects) = match described.protocol {
        SHARE => queues(groups, group).await?,
        _ => offsets(groups, group, &described).await?,
    };
    let (protocol, state) = (described.protocol, &described.state);
    let members = described
        .members
        .iter()
        .map(|member| json!({"id": member.id, "client": member.client, "host": member.host}));
    if as_json {
        let members: Vec<_> = members.collect();
        return output::json(
            &json!({"group": group, "protocol": protocol, "state": state, "members": members, "partitions": objects}),
        );
    }
    output::line(&format!(
        "{}: {state}, {protocol} protocol, {} member(s)\n",
        printable(group),
        members.len()
    ))?;
    table.print()
}

impl Reset {
    async fn run(&self, client: &Client, groups: &mut GroupClient) -> Result<(), CliError> {
        let mut old = groups.committed(&self.named.group).await?;
        let is_share = self.group_type(groups, !old.is_empty()).await? == GroupType::Share;
        let mut known = Vec::from_iter(old.keys().cloned());
        if is_share {
            let queues = groups.queues(&self.named.group).await?;
            known.extend(queues.iter().map(QueueState::at));
            old.extend(queues.iter().filter_map(|it| Some((it.at(), it.offset?))));
        }
        let partitions: Vec<TopicPartition> = match &self.topic {
            Some(name) => {
                let chosen = choose_partitions(&client.topic(name).await?, &self.partition)?;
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
        let new = self.resolve(groups, partitions).await?;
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
        let Target::Offset(offset) = self.to else {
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
    ) -> Result<Positions, CliError> {
        let starts = groups.offsets_at(partitions.iter(), TIMESTAMP_EARLIEST).await?;
        let ends = groups.offsets_at(partitions.iter(), TIMESTAMP_LATEST).await?;
        let wanted = match self.to {
            Target::End => ends.clone(),
            Target::Time(ms) => groups.offsets_at(partitions.iter(), ms).await?,
            Target::Offset(offset) => partitions.iter().map(|at| (at.clone(), offset)).collect(),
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
