//! `ringfence quotas`: limits on the bytes and the request time of clients.

use clap::{ArgGroup, Args, Subcommand};
use ringfence_core::limits::quota::Resource;
use ringfence_core::settings::units::{percent, rate};
use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::security::{
    AlterQuotasRequest, AlterQuotasResponse, DescribeQuotasRequest, DescribeQuotasResponse, EntityPart,
    QuotaChange, QuotaEntry, QuotaOperation,
};
use serde_json::{Map, json};

use super::Remote;
use super::groups::printable;
use super::output::{self, CliError, Table, line, or_dash};

const ENTITY_TYPES: [&str; 2] = ["user", "client-id"];

/// List, set and delete quotas of users and client ids
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence quotas set --client-id noisy-app --produce 5MiB
  ringfence quotas set --default-user --fetch 50MiB --request-percent 20
  ringfence quotas list

A quota applies on each broker, to all matching connections together.")]
pub(super) struct Quotas {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List all quotas
    #[command(alias = "ls", after_help = "Examples:\n  ringfence quotas list --json")]
    List(Remote),
    /// Set quotas; those that are not given stay
    #[command(
        group = ArgGroup::new("limits").required(true).multiple(true),
        after_help = "Examples:\n  ringfence quotas set --user alice --produce 5MiB"
    )]
    Set {
        /// Bytes per second of produce requests
        #[arg(long, group = "limits", value_name = "BYTES", value_parser = rate)]
        produce: Option<u64>,
        /// Bytes per second of fetch responses
        #[arg(long, group = "limits", value_name = "BYTES", value_parser = rate)]
        fetch: Option<u64>,
        /// Share of one core's time
        #[arg(long, group = "limits", value_name = "PERCENT", value_parser = percent)]
        request_percent: Option<f64>,
        #[command(flatten)]
        whom: Whom,
    },
    /// Delete all quotas of a user, a client id or their combination
    #[command(after_help = "Examples:\n  ringfence quotas delete --user alice")]
    Delete(Whom),
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("entity").required(true).multiple(true))]
struct Whom {
    /// A user; ANONYMOUS where nobody logs in
    #[arg(long, group = "entity", value_name = "NAME", value_parser = name)]
    user: Option<String>,
    /// Each user without a quota of its own
    #[arg(long, group = "entity", conflicts_with = "user")]
    default_user: bool,
    /// A client id
    #[arg(long, group = "entity", value_name = "ID", value_parser = name)]
    client_id: Option<String>,
    /// Each client id without a quota of its own
    #[arg(long, group = "entity", conflicts_with = "client_id")]
    default_client_id: bool,
    #[command(flatten)]
    remote: Remote,
}

fn name(text: &str) -> Result<String, &'static str> {
    (!text.is_empty())
        .then(|| text.to_owned())
        .ok_or("the name is empty; see --default-user and --default-client-id")
}

impl Quotas {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let operation = |resource: Resource, value, remove| QuotaOperation {
            key: resource.key().to_owned(),
            value,
            remove,
        };
        match self.action {
            Action::List(remote) => list(&remote).await,
            Action::Set {
                produce,
                fetch,
                request_percent,
                whom,
            } => {
                let values = [
                    produce.map(|it| it as f64),
                    fetch.map(|it| it as f64),
                    request_percent,
                ];
                let given = Resource::ALL
                    .into_iter()
                    .zip(values)
                    .filter_map(|(it, value)| Some(operation(it, value?, false)));
                whom.alter(whom.entity(), given.collect(), "set").await
            }
            Action::Delete(whom) => match whom.stored_entity().await? {
                Some(entity) => {
                    whom.alter(
                        entity,
                        Resource::ALL.map(|it| operation(it, 0.0, true)).into(),
                        "deleted",
                    )
                    .await
                }
                None if whom.remote.json => output::json(&json!({"deleted": false})),
                None => line("there is no such quota, so nothing was deleted; see `ringfence quotas list`"),
            },
        }
    }
}

impl Whom {
    fn entity_of(&self, user: Option<&str>) -> Vec<EntityPart> {
        let names = [
            (user, self.default_user),
            (self.client_id.as_deref(), self.default_client_id),
        ];
        let parts = ENTITY_TYPES.into_iter().zip(names);
        let given = parts.filter(|(_, (name, is_default))| name.is_some() || *is_default);
        given
            .map(|(kind, (name, _))| EntityPart {
                entity_type: kind.to_owned(),
                name: name.map(str::to_owned),
            })
            .collect()
    }

    /// ACLs name a user as `User:NAME`, which would match nobody here.
    fn entity(&self) -> Vec<EntityPart> {
        self.entity_of(
            self.user
                .as_deref()
                .map(|name| name.strip_prefix("User:").unwrap_or(name)),
        )
    }

    /// The entity with quotas, if there is one. Other tools may have stored the prefix.
    async fn stored_entity(&self) -> Result<Option<Vec<EntityPart>>, CliError> {
        let entries = describe(&self.remote).await?;
        let is_same = |a: &EntityPart, b: &EntityPart| (&a.entity_type, &a.name) == (&b.entity_type, &b.name);
        let is_stored = |parts: &Vec<EntityPart>| {
            let mut stored = entries
                .iter()
                .map(|it| &it.entity)
                .filter(|it| it.len() == parts.len());
            stored.any(|stored| parts.iter().all(|part| stored.iter().any(|it| is_same(it, part))))
        };
        Ok([self.entity_of(self.user.as_deref()), self.entity()]
            .into_iter()
            .find(is_stored))
    }

    async fn alter(
        &self,
        entity: Vec<EntityPart>,
        operations: Vec<QuotaOperation>,
        done: &str,
    ) -> Result<(), CliError> {
        let request = AlterQuotasRequest {
            entries: vec![QuotaChange { entity, operations }],
            ..AlterQuotasRequest::default()
        };
        let response: AlterQuotasResponse = self
            .remote
            .call(Api::AlterClientQuotas.header(1), request)
            .await?;
        response
            .entries
            .iter()
            .try_for_each(|it| CliError::check(it.error, it.message.as_ref()))?;
        if self.remote.json {
            output::json(&json!({done: true}))
        } else {
            line(&format!("quotas {done}"))
        }
    }
}

async fn describe(remote: &Remote) -> Result<Vec<QuotaEntry>, CliError> {
    let response: DescribeQuotasResponse = remote
        .call(
            Api::DescribeClientQuotas.header(1),
            DescribeQuotasRequest::default(),
        )
        .await?;
    CliError::check(response.error, response.message.as_ref())?;
    Ok(response.entries.unwrap_or_default())
}

async fn list(remote: &Remote) -> Result<(), CliError> {
    let mut entries = describe(remote).await?;
    entries.sort_by_key(|entry| {
        let part = |kind| entry.entity.iter().find(|it| it.entity_type == kind);
        ENTITY_TYPES.map(|kind| part(kind).map(|it| it.name.clone()))
    });
    if remote.json {
        let object = |entry: &QuotaEntry| {
            let names = entry
                .entity
                .iter()
                .map(|it| (it.entity_type.replace('-', "_"), json!(it.name)));
            Map::from_iter(names.chain(entry.values.iter().map(|it| (it.key.clone(), json!(it.value)))))
        };
        return output::json(&entries.iter().map(object).collect::<Vec<_>>());
    }
    let mut table = Table::new(&["USER", "CLIENT ID", "PRODUCE B/S", "FETCH B/S", "REQUEST %"]);
    for QuotaEntry { entity, values } in &entries {
        let shown = |part: &EntityPart| part.name.as_deref().map_or("(default)".to_owned(), printable);
        let names =
            ENTITY_TYPES.map(|kind| or_dash(entity.iter().find(|it| it.entity_type == kind).map(shown)));
        let limits = Resource::ALL.map(|resource| {
            or_dash(
                values
                    .iter()
                    .find(|it| it.key == resource.key())
                    .map(|it| it.value),
            )
        });
        table.row([&names[..], &limits].concat());
    }
    if table.is_empty() {
        eprintln!("no quotas");
        return Ok(());
    }
    table.print()
}
