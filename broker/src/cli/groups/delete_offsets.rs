//! `ringfence groups delete-offsets`: a group forgets its position in one topic.

use clap::Args;
use ringfence_client::Client;
use ringfence_client::groups::{GroupClient, Positions, SHARE};
use serde_json::json;

use super::Named;
use crate::cli::consume::choose_partitions;
use crate::cli::output::{self, CliError, Table};

#[derive(Debug, Args)]
pub(super) struct DeleteOffsets {
    #[command(flatten)]
    pub(super) named: Named,
    /// The topic
    #[arg(long, short)]
    topic: String,
    /// Only these partitions; not for a share group
    #[arg(long, short, alias = "partitions", value_name = "P", value_delimiter = ',')]
    partition: Vec<u32>,
    /// Delete the offsets; without it they are only shown
    #[arg(long)]
    execute: bool,
}

impl DeleteOffsets {
    pub(super) async fn run(&self, client: &Client, groups: &mut GroupClient) -> Result<(), CliError> {
        let (group, topic) = (&self.named.group, &self.topic);
        let is_share = groups.describe(group).await?.protocol == SHARE;
        if is_share && !self.partition.is_empty() {
            return Err(CliError::failed(
                "a share group's offsets are deleted for a whole topic; leave out --partition",
            ));
        }
        let chosen = choose_partitions(&client.topic(topic).await?, &self.partition)?;
        let mut old: Positions = if is_share {
            groups
                .queues(group)
                .await?
                .iter()
                .filter_map(|it| Some((it.at(), it.offset?)))
                .collect()
        } else {
            groups.committed(group).await?
        };
        old.retain(|at, _| at.0 == *topic && chosen.iter().any(|it| it.index.cast_signed() == at.1));
        if old.is_empty() {
            return Err(CliError::failed(format!(
                "the group has no offsets in these partitions of '{topic}'; `ringfence groups describe` shows those that it has"
            )));
        }
        if self.execute && is_share {
            groups.delete_share_offsets(group, topic).await?;
        } else if self.execute {
            groups
                .delete_offsets(group, topic, old.keys().map(|at| at.1).collect())
                .await?;
        }
        self.print(&old)
    }

    fn print(&self, old: &Positions) -> Result<(), CliError> {
        if self.named.remote.json {
            let objects = old
                .iter()
                .map(|(at, offset)| json!({"topic": at.0, "partition": at.1, "old": offset}));
            return output::json(&json!({"executed": self.execute, "partitions": Vec::from_iter(objects)}));
        }
        let mut table = Table::new(&["TOPIC", "PARTITION", "OLD"]);
        for (at, offset) in old {
            table.row(vec![at.0.clone(), at.1.to_string(), offset.to_string()]);
        }
        table.print()?;
        if self.execute {
            eprintln!("Deleted {} offset(s).", old.len());
        } else {
            eprintln!("Nothing was changed; add --execute to delete these offsets.");
        }
        Ok(())
    }
}
