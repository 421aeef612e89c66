//! `ringfence groups config`: the settings of one group, which need not exist yet.

use clap::Args;
use ringfence_client::Client;
use ringfence_core::settings::forecast::Edit;
use ringfence_core::settings::group::is_group_setting;
use ringfence_protocol::kafka::topics::SettingDescribed;
use serde_json::json;

use super::{Named, printable};
use crate::cli::key_value;
use crate::cli::output::{self, CliError, Table, or_dash};
use crate::cli::preview::{Endpoint, Resource, source};

#[derive(Debug, Args)]
pub(super) struct Config {
    #[command(flatten)]
    pub(super) named: Named,
    /// A new value
    #[arg(long, visible_alias = "config", value_name = "KEY=VALUE", value_parser = key_value)]
    set: Vec<(String, String)>,
    /// A setting to reset to its default
    #[arg(long, visible_alias = "delete-config", value_name = "KEY", value_parser = known_key)]
    unset: Vec<String>,
}

fn known_key(key: &str) -> Result<String, &'static str> {
    is_group_setting(key)
        .then(|| key.to_owned())
        .ok_or("not a setting of groups; `ringfence groups config GROUP` lists them")
}

impl Config {
    pub(super) async fn run(&self, client: &Client) -> Result<(), CliError> {
        let (endpoint, group) = (Endpoint::any(client).await?, &self.named.group);
        let edit = Edit {
            set: self.set.clone(),
            unset: self.unset.clone(),
        };
        let keys: Vec<_> = edit.keys().collect();
        if keys.is_empty() {
            let mut described = endpoint.describe(&[Resource::Group(group)], None).await?;
            return self.print(described.pop().unwrap_or_default());
        }
        endpoint.alter(Resource::Group(group), &edit).await?;
        if self.named.remote.json {
            output::json(&json!({"group": group, "changed": keys}))
        } else {
            output::line(&format!(
                "changed {} for group {}",
                keys.join(", "),
                printable(group)
            ))
        }
    }

    fn print(&self, mut settings: Vec<SettingDescribed>) -> Result<(), CliError> {
        settings.sort_by(|a, b| a.name.cmp(&b.name));
        if self.named.remote.json {
            let objects = settings
                .iter()
                .map(|it| json!({"key": it.name, "value": it.value, "source": source(it)}));
            return output::json(&json!({"group": self.named.group, "settings": Vec::from_iter(objects)}));
        }
        let mut table = Table::new(&["SETTING", "SOURCE", "VALUE"]);
        for it in &settings {
            table.row(vec![
                it.name.clone(),
                source(it).to_owned(),
                or_dash(it.value.as_deref().map(printable)),
            ]);
        }
        table.print()
    }
}
