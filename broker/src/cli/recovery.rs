//! `ringfence recovery`: shows, confirms or discards the changes that a recovery has held back.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use ringfence_client::Client;
use ringfence_core::host::health::{Held, Target};
use ringfence_core::metadata::topic::command::{Alteration, HeldDecision};
use ringfence_core::settings::forecast::{Edit, meaning};
use ringfence_core::settings::held::HeldChange;
use ringfence_core::settings::{agreement, units};
use ringfence_engine::types::TopicId;
use ringfence_protocol::kafka::topics::SettingDescribed;
use ringfence_protocol::native::held::HeldDefaults;
use ringfence_protocol::origin::Origin;
use serde_json::json;

use super::Remote;
use super::confirmation::Confirmation;
use super::output::{CliError, Done, Table};
use super::preview::{Endpoint, Plan, Resource};

/// A broker that takes longer counts as down.
const BROKER_TIMEOUT: Duration = Duration::from_secs(5);

/// Show, confirm or discard the deletions that are held back
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence recovery                    what is held back, and how many records it would delete
  ringfence recovery --discard          keep the records, and the settings that apply now
  ringfence recovery orders --confirm   apply the held change of one topic

Neither a recovery nor a missing setting deletes records that were being kept. Such a change is held back until you decide.")]
pub(super) struct Recovery {
    /// Only these topics [default: all topics, and the brokers' defaults]
    topics: Vec<String>,
    /// Apply the held changes, which deletes the records that are shown
    #[arg(long, conflicts_with = "discard")]
    confirm: bool,
    /// Drop the held changes, and keep the settings that apply now
    #[arg(long)]
    discard: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    remote: Remote,
}

impl Recovery {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let client = self.remote.connect().await?;
        let (endpoint, all) = (Endpoint::any(&client).await?, self.find(&client).await?);
        let (mut text, mut object) = (
            table(&endpoint, &all).await,
            json!({"held": all.iter().map(to_json).collect::<Vec<_>>()}),
        );
        if all.is_empty() {
            text = "No change is held back.".to_owned();
        } else if self.discard {
            for held in &all {
                discard(&endpoint, held).await?;
            }
            text += "Discarded. The present settings stay, and no record is deleted.";
        } else if self.confirm {
            if self.confirmation.is_needed(self.remote.json) {
                eprint!("{}", std::mem::take(&mut text));
                plan(&all).confirm(&endpoint, "Apply these changes?").await?;
            }
            for held in &all {
                confirm(&endpoint, held).await?;
            }
            text += "Confirmed.";
        } else {
            let preview = plan(&all).preview(&endpoint).await?;
            text += &format!(
                "\n{}Nothing was changed. Add --confirm to apply this, or --discard to keep the records.",
                preview.text
            );
            object["deletes"] = preview.object;
        }
        Done { text, object }.print(self.remote.json)
    }

    /// Asks every running broker, because each knows only its own defaults.
    async fn find(&self, client: &Client) -> Result<Vec<Held>, CliError> {
        let info = client.cluster_view(BROKER_TIMEOUT).await?.info;
        let mut found = BTreeMap::new();
        for report in &info.reports {
            for held in &report.held {
                let held: Held = held.parse().map_err(|error| {
                    CliError::failed(format!("cannot read what broker {} holds back ({error}); use that broker's release of this command", report.node))
                })?;
                found.insert(held.target.clone(), held);
            }
        }
        let has_name = |held: &Held, wanted: &String| matches!(&held.target, Target::Topic { name, .. } if name == wanted);
        if let Some(name) = self
            .topics
            .iter()
            .find(|name| !found.values().any(|it| has_name(it, name)))
        {
            let has_defaults = found.keys().any(|it| matches!(it, Target::Broker(_)));
            return Err(CliError::failed(if has_defaults {
                format!(
                    "topic '{name}' has no held change of its own, but a change of the brokers' defaults is held back; run this without names to decide for all topics that follow them, or give this one its own value with `ringfence topics alter`"
                )
            } else {
                format!("no change of topic '{name}' is held back; `ringfence recovery` lists those that are")
            }));
        }
        let is_chosen =
            |held: &Held| self.topics.is_empty() || self.topics.iter().any(|name| has_name(held, name));
        Ok(found.into_values().filter(is_chosen).collect())
    }
}

fn to_json(held: &Held) -> serde_json::Value {
    let (topic, broker) = match &held.target {
        Target::Topic { name, .. } => (Some(name), None),
        Target::Broker(node) => (None, Some(node)),
    };
    json!({
        "topic": topic,
        "broker": broker,
        "cause": held.change.cause,
        "deletes_topic": held.change.deletes_topic,
        "settings": held.change.settings,
    })
}

/// The settings that apply now. None if they cannot be read, which must not prevent a decision.
async fn present(endpoint: &Endpoint, target: &Target) -> Vec<SettingDescribed> {
    let read = async {
        match target {
            Target::Topic { name, .. } => endpoint
                .describe(&[Resource::Topic(name)], None)
                .await
                .ok()?
                .pop(),
            Target::Broker(node) => endpoint
                .of_broker(node.0)
                .ok()?
                .describe_broker(node.0)
                .await
                .ok(),
        }
    };
    tokio::time::timeout(BROKER_TIMEOUT, read)
        .await
        .ok()
        .flatten()
        .unwrap_or_default()
}

/// A setting with its present value and the held one. Without a `value`, it would return to its default.
fn transition(target: &Target, key: &str, value: Option<&str>, present: &[SettingDescribed]) -> String {
    let setting = present.iter().find(|it| it.name == key);
    let inherited = setting.and_then(|setting| {
        let mut others = setting
            .synonyms
            .iter()
            .filter(|it| it.source != Origin::Topic as i8);
        others.find_map(|it| Some(format!("{}={}", it.name, it.value.as_ref()?)))
    });
    let readable = |value: &str| units::readable(key, value);
    let default = match target {
        Target::Topic { .. } => inherited,
        Target::Broker(_) => agreement::rule(meaning(key)).map(|rule| readable(rule.built_in())),
    };
    // A broker may have the value only in other units, such as hours.
    let in_other_units = || {
        let same = present.iter().filter(|it| meaning(&it.name) == meaning(key));
        let given = same.filter_map(|it| Some((&it.name, it.value.as_ref()?)));
        let (name, value) = given.min_by_key(|(name, _)| name.ends_with("hours"))?;
        Some(format!("{name}={value}"))
    };
    let now = setting
        .and_then(|it| it.value.as_deref())
        .map(readable)
        .or_else(in_other_units);
    let new = match (value, default) {
        (Some(value), _) => readable(value),
        (None, Some(default)) => format!("the default, {default}"),
        (None, None) => "the default".to_owned(),
    };
    format!("{key}: {} -> {new}", now.as_deref().unwrap_or("unknown"))
}

async fn table(endpoint: &Endpoint, all: &[Held]) -> String {
    let mut table = Table::new(&["OF", "HELD BACK", "COMES FROM"]);
    for Held { target, change } in all {
        let now = present(endpoint, target).await;
        let settings = change
            .settings
            .iter()
            .map(|(key, value)| transition(target, key, value.as_deref(), &now));
        let deletions = [
            change.deletes_topic.then_some("the topic's deletion"),
            change.tier.is_some().then_some("emptying the bucket"),
        ];
        let changes: Vec<_> = deletions
            .into_iter()
            .flatten()
            .map(str::to_owned)
            .chain(settings)
            .collect();
        let target = match target {
            Target::Topic { name, .. } => format!("topic {name}"),
            Target::Broker(node) => format!("broker {node}"),
        };
        table.row(vec![target, changes.join(", "), change.cause.origin().to_owned()]);
    }
    table.text()
}

/// The values that a broker's topic defaults would get.
fn new_defaults(change: &HeldChange) -> impl Iterator<Item = (String, String)> {
    change.settings.iter().filter_map(|(key, value)| {
        let built_in = agreement::rule(meaning(key))?.built_in();
        Some((key.clone(), value.as_deref().unwrap_or(built_in).to_owned()))
    })
}

fn plan(all: &[Held]) -> Plan<'_> {
    let (mut plan, mut defaults) = (Plan::default(), BTreeMap::new());
    for Held { target, change } in all {
        let Target::Topic { name, .. } = target else {
            defaults.extend(new_defaults(change));
            continue;
        };
        let mut edit = Edit::default();
        for (key, value) in &change.settings {
            match value {
                Some(value) => edit.set.push((key.clone(), value.clone())),
                None => edit.unset.push(key.clone()),
            }
        }
        plan.edits.push((Resource::Topic(name), edit));
        plan.emptied.extend(change.tier.is_some().then_some(&**name));
        plan.deleted.extend(change.deletes_topic.then_some(&**name));
    }
    // Each broker's default is overruled by the next one's, so only all together show the effect.
    if !defaults.is_empty() {
        let set = defaults.into_iter().collect();
        plan.edits.push((
            Resource::Brokers(None),
            Edit {
                set,
                unset: Vec::new(),
            },
        ));
    }
    plan
}

async fn confirm(endpoint: &Endpoint, held: &Held) -> Result<(), CliError> {
    match &held.target {
        Target::Topic { name, id } if held.change.deletes_topic => {
            Ok(endpoint.client.delete_topic_with_id(name, topic_id(id)?).await?)
        }
        Target::Topic { name, id } => request(endpoint, name, HeldDecision::Confirm, id).await,
        Target::Broker(node) => decide(endpoint, node.0, HeldDefaults::Confirm).await,
    }
}

async fn discard(endpoint: &Endpoint, held: &Held) -> Result<(), CliError> {
    match &held.target {
        Target::Topic { name, id } => request(endpoint, name, HeldDecision::Discard, id).await,
        Target::Broker(node) => decide(endpoint, node.0, HeldDefaults::Discard).await,
    }
}

async fn decide(endpoint: &Endpoint, node: u32, decision: HeldDefaults) -> Result<(), CliError> {
    let Endpoint { client, address } = endpoint.of_broker(node)?;
    Ok(client
        .decide_held_defaults(&address, decision, BROKER_TIMEOUT)
        .await?)
}

fn topic_id(id: &str) -> Result<TopicId, CliError> {
    TopicId::parse(id).ok_or_else(|| CliError::failed(format!("'{id}' is no topic id")))
}

async fn request(endpoint: &Endpoint, topic: &str, decision: HeldDecision, id: &str) -> Result<(), CliError> {
    let alteration = Alteration::Held(topic_id(id)?, decision);
    Ok(super::topic_command::alter(&endpoint.client, topic, alteration).await?)
}
