//! `ringfence cluster forget`: removes a permanently stopped broker from the metadata.

use clap::Args;
use ringfence_protocol::native::NodeId;
use serde_json::json;

use super::super::Remote;
use super::super::output::{self, CliError, line};

/// Remove a permanently stopped broker from the cluster
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence cluster forget 3

The broker must be offline and have no replicas; `ringfence cluster decommission` empties it first.
Deletions stop waiting for it, and new topics avoid it. If it returns,
it registers as a new broker; its files of deleted topics are neither served nor removed.
If topics had their retention or durability from it, they keep them until `ringfence config set` chooses others.")]
pub(super) struct Forget {
    /// Broker id
    #[arg(value_name = "ID", value_parser = super::node_id())]
    node: u32,
    #[command(flatten)]
    remote: Remote,
}

impl Forget {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let client = self.remote.connect().await?;
        client.forget_broker(NodeId(self.node)).await?;
        if self.remote.json {
            output::json(&json!({"node": self.node, "forgotten": true}))
        } else {
            line(&format!("broker {} is forgotten", self.node))
        }
    }
}
