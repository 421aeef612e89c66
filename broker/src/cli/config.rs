//! `ringfence config`: the settings of running brokers.

use clap::{Args, Subcommand};
use serde_json::json;

use super::Remote;
use super::groups::printable;
use super::output::{self, CliError, Table, line, or_dash};
use crate::client::Client;
use crate::protocol::kafka::Api;
use crate::protocol::kafka::topics::{
    AlterConfigsResponse, ConfigResource, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, SettingChange, SettingDescribed,
};
use crate::protocol::native::NodeId;
use crate::settings::describe::Origin;
use crate::settings::{live, suggestion};

/// Kafka's numbers for the kind of resource, and for the operations.
const BROKER: i8 = 4;
const SET: i8 = 0;
const DELETE: i8 = 1;

/// Show and change the settings of running brokers
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence config list
  ringfence config set log.retention.ms=3d
  ringfence config set log.level=debug --broker 2
  ringfence config unset log.level --broker 2

Changes are stored. Those for one broker override those for the cluster, and both override file, environment and flags.")]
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
        target: Target,
    },
    /// Remove stored settings
    #[command(after_help = "Examples:\n  ringfence config unset log.retention.ms")]
    Unset {
        /// The settings
        #[arg(value_name = "KEY", required = true)]
        keys: Vec<String>,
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
        let change = |name, operation, value| SettingChange {
            name,
            operation,
            value,
        };
        match self.action {
            Action::List { keys, all, target } => target.list(&keys, all).await,
            Action::Set { settings, target } => {
                target
                    .alter(
                        settings
                            .into_iter()
                            .map(|(key, value)| change(key, SET, Some(value)))
                            .collect(),
                    )
                    .await
            }
            Action::Unset { keys, target } => {
                // Brokers let a mistyped key pass, as Kafka does.
                for key in keys
                    .iter()
                    .filter(|key| !live::is_live(key) && !key.ends_with(".replication.throttled.rate"))
                {
                    live::validate(key, "").map_err(CliError::Failed)?;
                }
                target
                    .alter(keys.into_iter().map(|key| change(key, DELETE, None)).collect())
                    .await
            }
        }
    }
}

fn source(setting: &SettingDescribed) -> &'static str {
    let sources = [
        (Origin::DynamicBroker, "broker"),
        (Origin::DynamicCluster, "cluster"),
        (Origin::Broker, "static"),
    ];
    sources
        .into_iter()
        .find(|(origin, _)| *origin as i8 == setting.source)
        .map_or("default", |(_, name)| name)
}

impl Target {
    /// The id and address of the broker that takes the request.
    async fn resolve(&self, client: &Client) -> Result<(u32, String), CliError> {
        let any = client.any_connection().await?;
        let Some(node) = self.broker.filter(|node| *node != any.hello().node.0) else {
            return Ok((any.hello().node.0, any.address().to_owned()));
        };
        let unknown = || {
            CliError::failed(format!(
                "broker {node} is not in the cluster, or is down; see `ringfence cluster`"
            ))
        };
        Ok((node, client.topology().address(NodeId(node)).ok_or_else(unknown)?))
    }

    async fn describe(&self) -> Result<(u32, Vec<SettingDescribed>), CliError> {
        let client = self.remote.connect().await?;
        let (node, address) = self.resolve(&client).await?;
        let resources = vec![ConfigResource {
            kind: BROKER,
            name: node.to_string(),
            keys: None,
        }];
        let request = DescribeConfigsRequest {
            resources,
            ..Default::default()
        };
        let mut response: DescribeConfigsResponse = client
            .transport()
            .call(&address, Api::DescribeConfigs.header(4), &request)
            .await?;
        let described = response.resources.pop().unwrap_or_default();
        CliError::check(described.error, described.message.as_ref()).map(|()| (node, described.settings))
    }

    async fn list(&self, keys: &[String], all: bool) -> Result<(), CliError> {
        let (node, mut settings) = self.describe().await?;
        if let Some(key) = keys.iter().find(|key| settings.iter().all(|it| it.name != **key)) {
            let hint = suggestion(key, crate::settings::KEYS.iter().map(|known| known.name));
            return Err(CliError::failed(format!(
                "unknown broker setting '{}'{hint}",
                printable(key)
            )));
        }
        settings.retain(|it| all || keys.contains(&it.name) || (keys.is_empty() && source(it) != "default"));
        settings.sort_by(|a, b| a.name.cmp(&b.name));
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

    async fn alter(&self, changes: Vec<SettingChange>) -> Result<(), CliError> {
        let client = self.remote.connect().await?;
        let (_, address) = self.resolve(&client).await?;
        let keys: Vec<String> = changes.iter().map(|it| it.name.clone()).collect();
        let mut request = IncrementalAlterConfigsRequest {
            resources: vec![Default::default()],
            validate_only: false,
        };
        let resource = &mut request.resources[0];
        (resource.kind, resource.name, resource.changes) = (
            BROKER,
            self.broker.map(|it| it.to_string()).unwrap_or_default(),
            changes,
        );
        let response: AlterConfigsResponse = client
            .transport()
            .call(&address, Api::IncrementalAlterConfigs.header(1), &request)
            .await?;
        response
            .resources
            .iter()
            .try_for_each(|it| CliError::check(it.error, it.message.as_ref()))?;
        let scope = self
            .broker
            .map_or("the cluster".to_owned(), |node| format!("broker {node}"));
        match self.remote.json {
            true => output::json(&json!({"broker": self.broker, "changed": keys})),
            false => line(&format!("changed {} for {scope}", keys.join(", "))),
        }
    }
}
