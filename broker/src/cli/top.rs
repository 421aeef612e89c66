//! `ringfence top`: who causes the load.

use std::io::IsTerminal;
use std::time::Duration;

use clap::{Args, ValueEnum};
use indicatif::HumanBytes;
use ringfence_client::{Client, ClientError};
use ringfence_protocol::native::traffic::{
    MAX_ROWS, Row, ShardActivity, Sort, Source, Traffic, TrafficRequest, Usage,
};
use serde_json::json;

use super::Remote;
use super::cluster::{REQUEST_TIMEOUT, redraw};
use super::groups::printable;
use super::output::{self, CliError, Table, or_dash};

const REFRESH: Duration = Duration::from_secs(2);
const MAX_NAME_CHARS: usize = 60;

/// Show the busiest topics, clients, users, connections and shards
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence top
  ringfence top --by client --sort errors --limit 50
  ringfence top --json | jq '.clients[0]'

Rates cover the last two to four seconds, over all brokers. On a terminal the tables refresh until interrupted.")]
pub(super) struct Top {
    /// Only these tables
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    by: Vec<Kind>,
    /// What counts as busy
    #[arg(long, value_name = "BY", default_value = "bytes")]
    sort: Sort,
    /// Rows of each table
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=MAX_ROWS as i64))]
    limit: u16,
    /// Print once, even on a terminal
    #[arg(long)]
    once: bool,
    /// Keep printing, even without a terminal
    #[arg(long, conflicts_with = "once")]
    watch: bool,
    #[command(flatten)]
    remote: Remote,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    Topic,
    Client,
    User,
    Connection,
    Shard,
}

impl Top {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let client = self.remote.connect().await?;
        let redraws = std::io::stdout().is_terminal() && !self.remote.json && !self.once;
        let (mut traffic, mut missing) = self.measure(&client).await?;
        loop {
            match (self.remote.json, redraws) {
                (true, _) => {
                    let mut value = json!(traffic);
                    value["missing"] = json!(missing);
                    output::json(&value)?;
                }
                (false, true) => redraw(&self.text(&traffic, &missing))?,
                (false, false) => output::print(&self.text(&traffic, &missing))?,
            }
            if !(redraws || self.watch) {
                return Ok(());
            }
            tokio::time::sleep(REFRESH).await;
            (traffic, missing) = match self.measure(&client).await {
                // Keep watching: the cluster may come back.
                Err(error) if error.retriable() => (Traffic::default(), vec![error.to_string()]),
                measured => measured?,
            };
        }
    }

    async fn measure(&self, client: &Client) -> Result<(Traffic, Vec<String>), ClientError> {
        let limit = usize::from(self.limit);
        // A source may lead overall without leading on any one shard.
        let request = TrafficRequest {
            limit: 10 * limit,
            sort: self.sort,
            topic: None,
        };
        let (mut traffic, missing) = client
            .traffic(&client.brokers().await?, &request, REQUEST_TIMEOUT)
            .await?;
        traffic.truncate(limit);
        traffic.shards.truncate(limit);
        Ok((traffic, missing))
    }

    fn text(&self, traffic: &Traffic, missing: &[String]) -> String {
        let mut text = format!("{} client connection(s)\n", traffic.open_connections);
        text.extend(missing.iter().map(|why| format!("incomplete: {why}\n")));
        for kind in if self.by.is_empty() { Kind::value_variants() } else { &self.by } {
            text.push('\n');
            text += &match kind {
                Kind::Topic => table(["TOPIC"], &traffic.topics, |it| [name(&it.topic)]),
                Kind::Client => table(["CLIENT ID", "USER"], &traffic.clients, |it| {
                    [&it.client_id, &it.user].map(name)
                }),
                Kind::User => table(["USER"], &traffic.users, |it| [name(&it.user)]),
                Kind::Shard => shards(&traffic.shards),
                Kind::Connection => table(
                    ["CONNECTION", "BROKER", "CLIENT ID"],
                    &traffic.connections,
                    |it| [name(&it.address), or_dash(it.broker), name(&it.client_id)],
                ),
            };
        }
        text
    }
}

fn shards(shards: &[ShardActivity]) -> String {
    let mut table = Table::new(&["SHARD", "BROKER", "BUSY", "HOPS", "BUSIEST PARTITIONS"]);
    for it in shards {
        let partitions = it.busiest_partitions.iter().map(|it| {
            format!(
                "{}-{} {}/s",
                printable(&it.topic),
                it.partition,
                HumanBytes(it.bytes_per_second)
            )
        });
        let partitions = if it.owns_partitions {
            or_dash(partitions.reduce(|all, next| format!("{all}, {next}")))
        } else {
            "serves connections only".to_owned()
        };
        table.row(vec![
            it.shard.to_string(),
            it.broker.to_string(),
            format!("{}%", it.busy_percent),
            format!("{}%", it.hop_percent),
            partitions,
        ]);
    }
    table.text()
}

fn name(text: &Option<String>) -> String {
    let text = text.as_deref().filter(|text| !text.is_empty()).unwrap_or("-");
    // The ids of one application differ at their ends.
    let chars: Vec<char> = text.chars().collect();
    if chars.len() <= MAX_NAME_CHARS {
        return printable(text);
    }
    let (start, end) = (
        &chars[..MAX_NAME_CHARS / 3],
        &chars[chars.len() - MAX_NAME_CHARS / 3 * 2..],
    );
    printable(&format!(
        "{}...{}",
        String::from_iter(start),
        String::from_iter(end)
    ))
}

fn table<const N: usize>(heads: [&str; N], rows: &[Row], names: impl Fn(&Source) -> [String; N]) -> String {
    let mut table = Table::new(
        &[
            &heads[..],
            &["IN/S", "OUT/S", "REQUESTS/S", "ERRORS/S", "THROTTLED/S", "TOTAL"],
        ]
        .concat(),
    );
    let bytes = |bytes| HumanBytes(bytes).to_string();
    for Row {
        source,
        usage: Usage {
            per_second: rate,
            total,
        },
    } in rows
    {
        let mut cells = Vec::from(names(source));
        cells.extend([rate.bytes_in, rate.bytes_out].map(bytes));
        cells.extend([rate.requests, rate.errors, rate.throttled].map(|count| count.to_string()));
        cells.push(bytes(total.bytes_in + total.bytes_out));
        table.row(cells);
    }
    table.text()
}

#[cfg(test)]
mod tests {
    #[test]
    fn long_names_keep_their_ends() {
        let [a, b] = [1, 2].map(|thread| {
            super::name(&Some(format!(
                "app-{}-StreamThread-{thread}-producer",
                "é".repeat(99)
            )))
        });
        assert!(a != b && a.starts_with("app-") && a.chars().count() < 64, "{a}");
    }
}
