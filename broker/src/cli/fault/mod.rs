//! `ringfence fault`: starts, lists and clears scenarios, and the rules of a broker's fault plan.

mod scenario;

use std::path::PathBuf;

use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand};
use ringfence_client::Client;
use ringfence_core::faults::plan::{MAX_STALL_MS, bound, per_million, sentence};
use ringfence_core::util::text::joined;
use ringfence_engine::io::FileClass;
use ringfence_engine::io::fault::{Effect, OpKind};
use ringfence_engine::types::{PartitionId, ShardId};
use ringfence_protocol::native::scenario::{Kind, ScenarioRequest};
use ringfence_protocol::native::{FaultPlanInfo, FaultRule};
use serde_json::json;

use super::output::{self, CliError, Table, line};
use super::{Remote, read_plan};
use ringfence_server::scenarios::listing::{self, why_unmatched};

/// Inject faults into `ringfence dev`, or a broker that runs with --enable-fault-injection
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence serve --data-dir ./scratch --enable-fault-injection
  ringfence fault scenario disk-full --topic orders
  ringfence fault add eio --class segment --operation write --times 1
  ringfence fault add stall --class journal --operation write --stall-ms 800 --probability 0.01
  ringfence fault add --plan bad-day.toml
  ringfence fault list
  ringfence fault clear")]
pub(super) struct Fault {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    Scenario(Box<scenario::Start>),
    Add(Box<Add>),
    List(List),
    Wait(scenario::Await),
    Clear(Clear),
}

/// Append a rule, or the rules of a plan file
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence fault add torn-write --class journal --after 1000 --times 1
  ringfence fault add bit-flip --operation read --class segment --probability 0.001
  ringfence fault add enospc --operation allocate
  ringfence fault add eio --operation sync-all --times 1 --shard 0
  ringfence fault add lost-write --class segment --topic orders --partition 3

Counts and limits are per shard. The faults are real: lost writes and flipped bits destroy records.")]
struct Add {
    /// What happens to the operation
    #[arg(value_parser = PossibleValuesParser::new(Effect::ALL.iter().map(|effect| effect.name())), required_unless_present = "plan")]
    effect: Option<String>,
    /// Rules of this TOML file instead
    #[arg(long, value_name = "FILE", conflicts_with_all = ["effect", "class", "operation", "path", "topic", "shard", "after", "probability", "times", "stall_ms"])]
    plan: Option<PathBuf>,
    /// Only files of this class [default: any]
    #[arg(long, value_parser = PossibleValuesParser::new(FileClass::ALL.iter().map(|class| class.name())))]
    class: Option<String>,
    /// Only this operation [default: all that the effect applies to]
    #[arg(long, value_parser = PossibleValuesParser::new(OpKind::ALL.iter().map(|kind| kind.name())))]
    operation: Option<String>,
    /// Only paths that contain this text
    #[arg(long, value_name = "TEXT")]
    path: Option<String>,
    /// Only files of this topic
    #[arg(long, value_name = "NAME", conflicts_with = "path")]
    topic: Option<String>,
    /// Only files of this partition of the topic
    #[arg(long, value_name = "N", requires = "topic")]
    partition: Option<u32>,
    /// Only on this shard [default: all]
    #[arg(long, value_name = "N")]
    shard: Option<u16>,
    /// Skip this many matching operations first
    #[arg(long, value_name = "N", default_value_t = 0)]
    after: u64,
    /// Probability for each operation after those
    #[arg(long, value_name = "P", default_value_t = 1.0, value_parser = ringfence_core::settings::units::fraction)]
    probability: f64,
    /// Fire at most this many times [default: unlimited]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    times: Option<u64>,
    /// Length of a stall
    #[arg(long, value_name = "MS", value_parser = stall_ms)]
    stall_ms: Option<u32>,
    /// Restart the shards' random streams from this seed
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    #[command(flatten)]
    remote: Remote,
}

/// Show the scenarios and rules, and how often each has fired
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence fault list
  ringfence fault list --json | jq '.rules[] | {id, fired: [.counts[].fired] | add}'")]
struct List {
    #[command(flatten)]
    remote: Remote,
}

/// End all scenarios and remove rules, restarting brokers that are down
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence fault clear
  ringfence fault clear 2 5
  ringfence fault clear --scenario disk-full")]
struct Clear {
    /// Only these rules [default: all, and all scenarios]
    #[arg(value_name = "RULE")]
    rules: Vec<u32>,
    /// End only the scenarios with this name
    #[arg(long, value_name = "NAME", conflicts_with_all = ["rules", "restart"])]
    scenario: Option<Kind>,
    /// Also restart brokers that a rule has fenced, as `ringfence dev` always does
    #[arg(long, conflicts_with = "rules")]
    restart: bool,
    #[command(flatten)]
    remote: Remote,
}

fn stall_ms(text: &str) -> Result<u32, String> {
    match ringfence_core::settings::units::duration::<u32, 1000>(text)? {
        ms @ 1..=MAX_STALL_MS => Ok(ms),
        _ => Err(format!("expected 1 to {MAX_STALL_MS} ms")),
    }
}

impl Fault {
    pub(super) async fn run(self) -> Result<(), CliError> {
        match self.action {
            Action::Scenario(start) => start.run().await,
            Action::Add(add) => add.run().await,
            Action::List(list) => list.run().await,
            Action::Wait(wait) => wait.run().await,
            Action::Clear(clear) => clear.run().await,
        }
    }
}

impl Add {
    async fn run(self) -> Result<(), CliError> {
        let (seed, rules, client) = match &self.plan {
            Some(path) => {
                let plan = read_plan(path)?;
                let seed = self.seed.or(plan.seeded.then_some(plan.seed));
                let rules = plan.faults.into_iter().map(|planned| planned.rule).collect();
                (seed, rules, self.remote.connect().await?)
            }
            None => {
                let client = self.remote.connect().await?;
                (self.seed, vec![self.rule(&client).await?], client)
            }
        };
        let ids = client.add_faults(seed, rules).await?;
        if self.remote.json {
            return output::json(&json!({"rules": ids}));
        }
        match ids.as_slice() {
            [id] => line(&format!("added rule {id}")),
            ids => line(&format!("added {} rules: {}", ids.len(), joined(ids))),
        }
    }

    async fn rule(&self, client: &Client) -> Result<FaultRule, CliError> {
        let usage = |error: ringfence_core::faults::plan::RuleError| CliError::Usage(error.to_string());
        let word = |word: &Option<String>| word.clone().unwrap_or_default();
        Ok(FaultRule {
            effect: word(&self.effect),
            class: word(&self.class),
            operation: word(&self.operation),
            path: match &self.topic {
                Some(topic) => self.directory(client, topic).await?,
                None => word(&self.path),
            },
            shard: self.shard.map(ShardId),
            after: self.after,
            per_million: per_million(self.probability).map_err(usage)?,
            times: bound(self.times).map_err(usage)?,
            stall_ms: self.stall_ms.unwrap_or(0),
        })
    }

    /// The path prefix of the files of the topic or partition.
    async fn directory(&self, client: &Client, topic: &str) -> Result<String, CliError> {
        let topic = client.describe_topic(topic).await?;
        Ok(match self.partition {
            None => format!("logs/{}-", topic.id),
            Some(index) if (index as usize) < topic.partitions.len() => {
                let id = PartitionId {
                    topic: topic.id,
                    index,
                };
                format!("logs/{}/", id.dir_name())
            }
            Some(index) => {
                return Err(CliError::failed(format!(
                    "topic '{}' has no partition {index}; it has {}",
                    topic.name,
                    topic.partitions.len()
                )));
            }
        })
    }
}

impl List {
    async fn run(self) -> Result<(), CliError> {
        let info = match scenario::connect_unless_down(&self.remote).await? {
            Some(client) => Some(client.faults().await?),
            None => None,
        };
        let report = scenario::call(&self.remote, ScenarioRequest::List).await?;
        if self.remote.json {
            return output::json(&listing::object(info.as_ref(), &report));
        }
        scenario::print(&report)?;
        scenario::print_progress(&report)?;
        info.filter(|info| !info.rules.is_empty() || report.scenarios.is_empty())
            .map_or(Ok(()), |info| List::print_rules(&info))
    }

    fn print_rules(info: &FaultPlanInfo) -> Result<(), CliError> {
        line(&format!("seed {}  rules {}", info.seed, info.rules.len()))?;
        let mut table = Table::new(&["RULE", "SEEN", "FIRED", "FAULT"]);
        for status in &info.rules {
            let sum = |get: fn(&ringfence_protocol::native::FaultCount) -> u64| -> u64 {
                status.counts.iter().map(get).sum()
            };
            table.row(vec![
                status.id.to_string(),
                sum(|count| count.seen).to_string(),
                sum(|count| count.fired).to_string(),
                sentence(&status.rule),
            ]);
        }
        if table.is_empty() {
            return line("no rules; `ringfence fault add` adds one");
        }
        table.print()?;
        let mut unmatched = info
            .rules
            .iter()
            .filter_map(|it| Some((it.id, why_unmatched(it)?)));
        unmatched.try_for_each(|(id, why)| line(&format!("rule {id} has not fired: {why}")))
    }
}

impl Clear {
    async fn run(self) -> Result<(), CliError> {
        let request = match self.scenario {
            Some(kind) => Some(ScenarioRequest::End(kind)),
            None => self.rules.is_empty().then_some(ScenarioRequest::Clear {
                restart: self.restart,
            }),
        };
        let mut cleared = 0;
        if self.scenario.is_none()
            && let Some(client) = scenario::connect_unless_down(&self.remote).await?
        {
            cleared = client.clear_faults(self.rules).await?;
        }
        let report = match request {
            Some(request) => scenario::call(&self.remote, request).await?,
            None => Default::default(),
        };
        if self.remote.json {
            return output::json(&listing::cleared(cleared, &report));
        }
        match self.scenario {
            None => line(&format!("cleared {cleared} rule(s)"))?,
            Some(kind) if report.scenarios.is_empty() => line(&format!(
                "there is no scenario {kind}; see `ringfence fault list`"
            ))?,
            Some(_) => {}
        }
        report.scenarios.iter().try_for_each(|it| {
            line(&format!(
                "ended scenario {}, which fired {} time(s)",
                it.scenario.kind, it.fired
            ))
        })
    }
}
