//! `ringfence groups`: consumer and share groups, their members, offsets and lag.

mod config;
mod delete_offsets;
mod reset;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use ringfence_client::Client;
use ringfence_client::groups::{Description, GroupClient, GroupClientError, RETRY_TIMEOUT, SHARE, total_lag};
use ringfence_core::util::text::joined;
use serde_json::{Value, json};

use super::Remote;
use super::names::for_each;
use super::output::{self, CliError, Done, Table, or_dash};
use config::Config;
use delete_offsets::DeleteOffsets;
use reset::Reset;

/// List, describe, configure, reset and delete consumer and share groups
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
    #[command(alias = "ls", after_help = "Examples:\n  ringfence groups list")]
    List(Remote),
    /// Show the members of groups, and the offset and lag of each partition
    #[command(after_help = "Examples:\n  ringfence groups describe billing")]
    Describe(Several),
    /// Set the committed offsets of a group without members
    #[command(
        after_help = "Examples:\n  ringfence groups reset-offsets billing --topic orders --to beginning --execute\n  ringfence groups reset-offsets billing --to -1h\n  ringfence groups reset-offsets billing --shift-by -100 --execute"
    )]
    ResetOffsets(Reset),
    /// Delete a group's offsets in a topic that it no longer reads
    #[command(after_help = "Examples:\n  ringfence groups delete-offsets billing --topic orders --execute")]
    DeleteOffsets(DeleteOffsets),
    /// Show or change a group's settings; the group need not exist yet
    #[command(
        after_help = "Examples:\n  ringfence groups config workers\n  ringfence groups config workers --set share.auto.offset.reset=earliest"
    )]
    Config(Config),
    /// Delete groups without members, and their offsets
    #[command(after_help = "Examples:\n  ringfence groups delete billing")]
    Delete(Several),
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
struct Several {
    /// One or more groups
    #[arg(value_name = "GROUP", required = true, value_parser = group_id)]
    groups: Vec<String>,
    #[command(flatten)]
    remote: Remote,
}

pub(super) fn group_id(text: &str) -> Result<String, String> {
    match i16::try_from(text.len()) {
        Ok(1..) => Ok(text.to_owned()),
        _ => Err("a group id has 1 to 32767 bytes".to_owned()),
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
        .map(
            |c| {
                if output::controls_terminal(c) { c.escape_default().to_string() } else { c.to_string() }
            },
        )
        .collect()
}

impl Groups {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let remote = match &self.action {
            Action::List(remote) => remote,
            Action::Describe(several) | Action::Delete(several) => &several.remote,
            Action::ResetOffsets(Reset { named, .. })
            | Action::DeleteOffsets(DeleteOffsets { named, .. })
            | Action::Config(Config { named, .. }) => &named.remote,
        };
        let client = remote.connect().await?;
        let groups = &mut connect(&client);
        match &self.action {
            Action::List(_) => list(groups, remote.json).await,
            Action::Describe(several) => {
                let is_one = several.groups.len() == 1;
                let describe_one = async |group: &str| {
                    let mut done = describe(groups, group).await?;
                    done.text.extend((!is_one).then_some('\n'));
                    Ok(done)
                };
                for_each(&several.groups, remote.json, describe_one).await
            }
            Action::ResetOffsets(reset) => reset.run(&client, groups).await,
            Action::DeleteOffsets(delete) => delete.run(&client, groups).await,
            Action::Config(config) => config.run(&client).await,
            Action::Delete(several) => {
                for_each(&several.groups, remote.json, async |group| {
                    delete(groups, group).await
                })
                .await
            }
        }
    }
}

async fn delete(groups: &mut GroupClient, group: &str) -> Result<Done, CliError> {
    groups.delete(group).await?;
    Ok(Done {
        text: format!("deleted group {}", printable(group)),
        object: json!({"group": group, "deleted": true}),
    })
}

async fn list(groups: &mut GroupClient, as_json: bool) -> Result<(), CliError> {
    let mut table = Table::new(&["GROUP", "PROTOCOL", "STATE", "LAG", "TOPICS"]);
    let mut objects = Vec::new();
    let all = groups.cluster_lags(RETRY_TIMEOUT).await?;
    for listed in all.groups {
        let (group, total) = (listed.group, total_lag(listed.topics.values().copied()));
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
        output::json(&objects)?;
    } else {
        table.print()?;
    }
    if all.errors.is_empty() {
        Ok(())
    } else {
        Err(CliError::failed(format!(
            "the list may be incomplete: {}",
            all.errors.join("; ")
        )))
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
            or_dash(it.deliveries.in_flight),
            or_dash(it.deliveries.redelivered),
            or_dash(it.deliveries.reached_delivery_limit),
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
    let known = committed.keys().chain(owners.keys().copied());
    let partitions = groups.whole_topics(known.cloned().collect()).await?;
    let logs = groups.log_bounds(partitions.iter().collect()).await?;
    let mut table = Table::new(&["TOPIC", "PARTITION", "OFFSET", "END", "LAG", "MEMBER", "HOST"]);
    let mut objects = Vec::new();
    for at @ (topic, index) in &partitions {
        let (offset, end) = (committed.get(at), logs.end(at));
        let lag = logs.unread(at, &committed);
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

async fn describe(groups: &mut GroupClient, group: &str) -> Result<Done, CliError> {
    let described = groups.describe(group).await?;
    let (table, objects) = match described.protocol {
        SHARE => queues(groups, group).await?,
        _ => offsets(groups, group, &described).await?,
    };
    let lag = total_lag(objects.iter().map(|it| it["lag"].as_i64()));
    let (protocol, state) = (described.protocol, &described.state);
    let members = described
        .members
        .iter()
        .map(|member| json!({"id": member.id, "client": member.client, "host": member.host}));
    Ok(Done {
        text: format!(
            "{}: {state}, {protocol} protocol, {} member(s), lag {}\n\n{}",
            printable(group),
            members.len(),
            or_dash(lag),
            table.text().trim_end()
        ),
        object: json!({"group": group, "protocol": protocol, "state": state, "lag": lag, "members": Vec::from_iter(members), "partitions": objects}),
    })
}
