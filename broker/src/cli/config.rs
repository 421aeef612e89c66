//! `ringfence config`: the settings of running brokers.

use clap::{Args, Subcommand};
use ringfence_core::settings::forecast::{Edit, meaning};
use ringfence_core::settings::{is_alias, live};
use ringfence_protocol::connection::spelling::suggestion;
use ringfence_protocol::kafka::topics::SettingDescribed;
use ringfence_protocol::origin::Origin;
use serde_json::json;

use super::Remote;
use super::groups::printable;
use super::output::{self, CliError, Done, Table, or_dash};
use super::preview::{Endpoint, Preview, Resource, source};

const CATCH_UP_RATE: &str = "leader.replication.throttled.rate";

/// Show and change the settings of running brokers
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence config list
  ringfence config set log.retention.ms=3d --dry-run
  ringfence config set log.level=debug --broker 2
  ringfence config unset log.level --broker 2

Changes are stored. Those for one broker override those for the cluster, and both override file, environment and flags.
On a terminal, a change that would delete records asks first.")]
pub(super) struct Config {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show a broker's settings and where each comes from
    #[command(visible_aliases = ["get", "describe"], after_help = "Examples:\n  ringfence config list --all --broker 2")]
    List {
        /// Only these [default: those that are set]
        #[arg(value_name = "KEY")]
        keys: Vec<String>,
        /// Also those that have their default
        #[arg(long, conflicts_with = "keys")]
        all: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Store settings, all or none, and apply them at once
    #[command(after_help = "Examples:\n  ringfence config set log.retention.ms=3d max.connections=20000")]
    Set {
        /// The new values
        #[arg(value_name = "KEY=VALUE", required = true, value_parser = super::key_value)]
        settings: Vec<(String, String)>,
        #[command(flatten)]
        preview: Preview,
        #[command(flatten)]
        target: Target,
    },
    /// Remove stored settings
    #[command(after_help = "Examples:\n  ringfence config unset log.retention.ms")]
    Unset {
        /// The settings
        #[arg(value_name = "KEY", required = true)]
        keys: Vec<String>,
        #[command(flatten)]
        preview: Preview,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(Debug, Args)]
struct Target {
    /// Only this broker [default: changes apply to the cluster, and the bootstrap broker is shown]
    #[arg(long, value_name = "ID", value_parser = super::cluster::node_id())]
    broker: Option<u32>,
    #[command(flatten)]
    remote: Remote,
}

impl Config {
    pub(super) async fn run(self) -> Result<(), CliError> {
        match self.action {
            Action::List { keys, all, target } => target.list(&keys, all).await,
            Action::Set {
                settings,
                preview,
                target,
            } => {
                target
                    .alter(
                        &Edit {
                            set: settings,
                            unset: Vec::new(),
                        },
                        &preview,
                    )
                    .await
            }
            Action::Unset {
                keys,
                preview,
                target,
            } => {
                // Brokers let a mistyped key pass, as Kafka does.
                for key in keys
                    .iter()
                    .filter(|key| !live::is_live(key) && !key.ends_with(".replication.throttled.rate"))
                {
                    live::validate(key, "").map_err(CliError::Failed)?;
                }
                target
                    .alter(
                        &Edit {
                            set: Vec::new(),
                            unset: keys,
                        },
                        &preview,
                    )
                    .await
            }
        }
    }
}

/// The other spelling that applies instead of a setting. `all` has the finer units first.
fn overridden_by<'a>(setting: &SettingDescribed, all: &'a [SettingDescribed]) -> Option<&'a str> {
    let spellings = all
        .iter()
        .filter(|it| it.value.is_some() && meaning(&it.name) == meaning(&setting.name));
    let strongest = spellings.min_by_key(|it| it.source)?;
    (strongest.name != setting.name && setting.value.is_some()).then_some(&strongest.name)
}

impl Target {
    /// The broker that takes the request, and its id.
    async fn resolve(&self) -> Result<(u32, Endpoint), CliError> {
        let client = self.remote.connect().await?;
        let first = client.any_connection().await?.hello().node.0;
        let any = Endpoint::any(&client).await?;
        match self.broker.filter(|node| *node != first) {
            Some(node) => Ok((node, any.of_broker(node)?)),
            None => Ok((first, any)),
        }
    }

    async fn list(&self, keys: &[String], all: bool) -> Result<(), CliError> {
        let (node, endpoint) = self.resolve().await?;
        let mut described = endpoint.describe_broker(node).await?;
        described.retain(|it| !is_alias(&it.name) || keys.contains(&it.name));
        // Brokers leave out the default of the replication throttle, as Kafka does.
        if described.iter().all(|it| it.name != CATCH_UP_RATE) {
            described.push(SettingDescribed {
                name: CATCH_UP_RATE.to_owned(),
                value: Some("0".to_owned()),
                source: Origin::Default as i8,
                ..SettingDescribed::default()
            });
        }
        let mut settings = Vec::from_iter(&described);
        if let Some(key) = keys.iter().find(|key| settings.iter().all(|it| it.name != **key)) {
            let hint = suggestion(key, ringfence_core::settings::KEYS.iter().map(|known| known.name));
            return Err(CliError::failed(format!(
                "unknown broker setting '{}'{hint}",
                printable(key)
            )));
        }
        settings.retain(|it| all || keys.contains(&it.name) || (keys.is_empty() && source(it) != "default"));
        settings.sort_by(|a, b| a.name.cmp(&b.name));
        for it in &settings {
            if let Some(other) = overridden_by(it, &described) {
                eprintln!("note: {other} applies instead of {}", it.name);
            }
        }
        if self.remote.json {
            let objects = settings.iter().map(
                |it| json!({"key": it.name, "value": it.value, "source": source(it), "live": !it.read_only}),
            );
            return output::json(&json!({"broker": node, "settings": Vec::from_iter(objects)}));
        }
        let mut table = Table::new(&["SETTING", "SOURCE", "CHANGE", "VALUE"]);
        for it in &settings {
            let value = if it.sensitive {
                "(hidden)".to_owned()
            } else {
                or_dash(it.value.as_deref().map(printable))
            };
            table.row(vec![
                it.name.clone(),
                source(it).to_owned(),
                if it.read_only { "restart" } else { "live" }.to_owned(),
                value,
            ]);
        }
        table.print()
    }

    async fn alter(&self, edit: &Edit, preview: &Preview) -> Result<(), CliError> {
        let ((_, endpoint), resource) = (self.resolve().await?, Resource::Brokers(self.broker));
        let apply = async {
            endpoint.alter(resource, edit).await?;
            Ok(self.report(&edit.keys().collect::<Vec<_>>()))
        };
        preview
            .guard(&endpoint, resource, edit, self.remote.json, apply)
            .await?
            .print(self.remote.json)
    }

    fn report(&self, keys: &[&str]) -> Done {
        let scope = self
            .broker
            .map_or("the cluster".to_owned(), |node| format!("broker {node}"));
        Done {
            text: format!("changed {} for {scope}", keys.join(", ")),
            object: json!({"broker": self.broker, "changed": keys}),
        }
    }
}
