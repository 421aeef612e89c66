//! `ringfence transactions`: transactional ids and their open transactions.

use clap::{Args, Subcommand};
use ringfence_client::groups::{GroupClient, ONGOING, only_open};
use ringfence_core::util::text::joined;
use ringfence_protocol::group_error::GroupError;
use ringfence_protocol::kafka::transactions::{
    DescribedTransaction, ListTransactionsRequest, ListedTransaction,
};
use serde_json::json;

use super::Remote;
use super::damage::time;
use super::groups::{connect, printable};
use super::output::{self, CliError, Table};

/// List, describe and abort transactions
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence transactions list --open
  ringfence transactions describe payments-1
  ringfence transactions abort payments-1")]
pub(super) struct Transactions {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the transactional ids with their state
    #[command(alias = "ls", after_help = "Examples:\n  ringfence transactions list --open")]
    List {
        /// Only those whose transaction has not ended in all its partitions
        #[arg(long)]
        open: bool,
        #[command(flatten)]
        remote: Remote,
    },
    /// Show the producer and the partitions of a transaction
    #[command(after_help = "Examples:\n  ringfence transactions describe payments-1")]
    Describe(Named),
    /// Abort an open transaction, and fence its producer
    #[command(after_help = "Examples:\n  ringfence transactions abort payments-1")]
    Abort(Named),
}

#[derive(Debug, Args)]
struct Named {
    /// The transactional id
    #[arg(value_parser = transactional_id)]
    id: String,
    #[command(flatten)]
    remote: Remote,
}

fn transactional_id(text: &str) -> Result<String, &'static str> {
    super::groups::group_id(text).map_err(|_| "a transactional id has 1 to 32767 bytes")
}

impl Transactions {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let (Action::List { remote, .. }
        | Action::Describe(Named { remote, .. })
        | Action::Abort(Named { remote, .. })) = &self.action;
        let client = remote.connect().await?;
        let coordinators = &mut connect(&client);
        match &self.action {
            Action::List { open, .. } => list(coordinators, *open, remote.json).await,
            Action::Describe(named) => {
                show(&coordinators.describe_transaction(&named.id).await?, remote.json)
            }
            Action::Abort(named) => abort(coordinators, &named.id, remote.json).await,
        }
    }
}

async fn list(coordinators: &mut GroupClient, open: bool, json: bool) -> Result<(), CliError> {
    let (filter, none) = if open {
        (only_open(), "no open transactions")
    } else {
        (ListTransactionsRequest::default(), "no transactional ids")
    };
    let listing = coordinators.transactions(&filter).await?;
    if listing.transactions.is_empty() && listing.errors.is_empty() && !json {
        eprintln!("{none}");
        return Ok(());
    }
    print_list(listing.transactions, json)?;
    if listing.errors.is_empty() {
        Ok(())
    } else {
        Err(CliError::failed(format!(
            "the list may be incomplete: {}",
            listing.errors.join("; ")
        )))
    }
}

fn print_list(listed: Vec<ListedTransaction>, json: bool) -> Result<(), CliError> {
    if json {
        let objects = listed.iter().map(|it| {
            json!({"transactional_id": it.transactional_id, "producer_id": it.producer_id, "state": it.state})
        });
        return output::json(&Vec::from_iter(objects));
    }
    let mut table = Table::new(&["TRANSACTIONAL ID", "PRODUCER ID", "STATE"]);
    for it in listed {
        table.row(vec![
            printable(&it.transactional_id),
            it.producer_id.to_string(),
            it.state,
        ]);
    }
    table.print()
}

fn show(described: &DescribedTransaction, json: bool) -> Result<(), CliError> {
    let started_ms = u64::try_from(described.started_ms).ok();
    if json {
        let topics = (described.topics.iter())
            .map(|topic| json!({"topic": topic.name, "partitions": topic.partitions}));
        return output::json(&json!({
            "transactional_id": described.transactional_id,
            "state": described.state,
            "producer_id": described.producer_id,
            "producer_epoch": described.producer_epoch,
            "timeout_ms": described.timeout_ms,
            "started_ms": started_ms,
            "topics": Vec::from_iter(topics),
        }));
    }
    let mut table = Table::new(&["STATE", "PRODUCER ID", "EPOCH", "TIMEOUT MS", "STARTED"]);
    table.row(vec![
        described.state.clone(),
        described.producer_id.to_string(),
        described.producer_epoch.to_string(),
        described.timeout_ms.to_string(),
        time(described.started_ms),
    ]);
    table.print()?;
    let mut topics = Table::new(&["TOPIC", "PARTITIONS"]);
    for topic in &described.topics {
        topics.row(vec![topic.name.clone(), joined(&topic.partitions)]);
    }
    if topics.is_empty() { Ok(()) } else { output::print(&format!("\n{}", topics.text())) }
}

async fn abort(coordinators: &mut GroupClient, id: &str, json: bool) -> Result<(), CliError> {
    let described = coordinators.describe_transaction(id).await?;
    if described.state != ONGOING {
        return Err(CliError::failed(format!(
            "'{}' has no transaction to abort: its state is {}",
            printable(id),
            described.state
        )));
    }
    match coordinators.fence_producer(id, described.timeout_ms).await {
        Err(error) if error.is(GroupError::CONCURRENT_TRANSACTIONS) => {
            return Err(CliError::failed(
                "the transaction is decided, but has not ended in all its partitions; `ringfence transactions \
                 describe` shows the decision, and `ringfence cluster` which partition is unavailable",
            ));
        }
        result => result?,
    }
    if json {
        output::json(&json!({"transactional_id": id, "fenced": true}))
    } else {
        output::line(&format!(
            "fenced the producer of '{}'; what it had not committed is aborted",
            printable(id)
        ))
    }
}
