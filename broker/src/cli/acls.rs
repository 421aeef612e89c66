//! `ringfence acls`: add, list and remove ACLs.

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use ringfence_core::security::Caller;
use ringfence_protocol::acl::{
    ALLOW, ANY, AclOperation, CLUSTER_NAME, DENY, LITERAL, PREFIXED, ResourceType, WILDCARD,
};
use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::security::{
    AclBinding, AclFilter, CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsResponse,
};

use super::Remote;
use super::groups::printable;
use super::output::{self, CliError, Table};

const VERSION: i16 = 3;
const COLUMNS: [&str; 7] = [
    "PRINCIPAL",
    "PERMISSION",
    "OPERATION",
    "RESOURCE",
    "NAME",
    "PATTERN",
    "HOST",
];
const EXAMPLES: &str = "Examples:
  ringfence acls add --allow User:alice --operation read,write --topic orders- --prefixed
  ringfence acls add --deny User:bob --operation all --topic '*'
  ringfence acls remove --allow User:alice --operation write --topic orders- --prefixed
  ringfence acls list --principal User:alice";

/// Add, list and remove access rules
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Acls {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Add an ACL for each operation and resource
    #[command(after_help = EXAMPLES)]
    Add(Rule),
    /// Remove the ACLs that `add` makes of the same options
    #[command(after_help = EXAMPLES)]
    Remove(Rule),
    /// List the ACLs
    #[command(alias = "ls", after_help = EXAMPLES)]
    List {
        /// Only those of this principal
        #[arg(long, value_parser = principal)]
        principal: Option<String>,
        #[command(flatten)]
        remote: Remote,
    },
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("permission").required(true)), group(ArgGroup::new("resource").required(true).multiple(true)))]
struct Rule {
    /// The principal that is allowed: User:NAME or User:*
    #[arg(long, group = "permission", value_name = "PRINCIPAL", value_parser = principal)]
    allow: Option<String>,
    /// The principal that is denied, whatever else allows it
    #[arg(long, group = "permission", value_name = "PRINCIPAL", value_parser = principal)]
    deny: Option<String>,
    /// Operations, separated by commas
    #[arg(long, required = true, value_enum, value_delimiter = ',', ignore_case = true)]
    operation: Vec<AclOperation>,
    /// A topic, or * for all
    #[arg(long, short, group = "resource")]
    topic: Vec<String>,
    /// A consumer group, or * for all
    #[arg(long, short, group = "resource")]
    group: Vec<String>,
    /// A transactional id, or * for all
    #[arg(long, group = "resource", value_name = "ID")]
    transactional_id: Vec<String>,
    /// The cluster
    #[arg(long, group = "resource", conflicts_with = "prefixed")]
    cluster: bool,
    /// The names are prefixes
    #[arg(long)]
    prefixed: bool,
    /// Only from this IP address or CIDR range
    #[arg(long, value_parser = host)]
    host: Option<String>,
    #[command(flatten)]
    remote: Remote,
}

fn principal(text: &str) -> Result<String, &'static str> {
    match text.split_once(':') {
        None => Ok(Caller::principal_of(Some(text))),
        Some(("User", _)) => Ok(text.to_owned()),
        Some(_) => Err("expected User:NAME"),
    }
}

fn host(text: &str) -> Result<String, &'static str> {
    let address = text.parse::<std::net::IpAddr>().map(|it| it.to_string());
    address
        .or_else(|_| text.parse::<ipnet::IpNet>().map(|it| it.to_string()))
        .map_err(|_| "expected an IP address, or a range such as 10.0.0.0/8")
}

impl Acls {
    pub(super) async fn run(self) -> Result<(), CliError> {
        match self.action {
            Action::Add(rule) => print(&rule.remote, rule.add().await?),
            Action::Remove(rule) => print(&rule.remote, rule.remove().await?),
            Action::List { principal, remote } => print(&remote, list(&remote, principal).await?),
        }
    }
}

impl Rule {
    fn bindings(&self) -> Vec<AclBinding> {
        let topics = self.topic.iter().map(|name| (ResourceType::Topic, &**name));
        let groups = self.group.iter().map(|name| (ResourceType::Group, &**name));
        let resources = topics
            .chain(groups)
            .chain((self.transactional_id.iter()).map(|name| (ResourceType::TransactionalId, &**name)))
            .chain(self.cluster.then_some((ResourceType::Cluster, CLUSTER_NAME)));
        resources
            .flat_map(|(kind, name)| {
                self.operation.iter().map(move |operation| AclBinding {
                    resource_type: kind as i8,
                    name: name.to_owned(),
                    pattern_type: if self.prefixed { PREFIXED } else { LITERAL },
                    principal: self.allow.clone().or(self.deny.clone()).unwrap_or_default(),
                    host: self.host.as_deref().unwrap_or(WILDCARD).to_owned(),
                    operation: *operation as i8,
                    permission: if self.allow.is_some() { ALLOW } else { DENY },
                })
            })
            .collect()
    }

    async fn add(&self) -> Result<Vec<AclBinding>, CliError> {
        if let Some(name) = self
            .topic
            .iter()
            .find(|name| name.contains('*') && (*name != WILDCARD || self.prefixed))
        {
            return Err(CliError::Usage(format!(
                "'{name}' would match no topic; use --prefixed without *, or * alone"
            )));
        }
        let response: CreateAclsResponse = self
            .remote
            .call(
                Api::CreateAcls.header(VERSION),
                CreateAclsRequest {
                    acls: self.bindings(),
                    source: None,
                },
            )
            .await?;
        response
            .results
            .iter()
            .try_for_each(|result| CliError::check(result.error, result.message.as_ref()))?;
        Ok(self.bindings())
    }

    async fn remove(&self) -> Result<Vec<AclBinding>, CliError> {
        let filter = |AclBinding {
                          resource_type,
                          name,
                          pattern_type,
                          principal,
                          host,
                          operation,
                          permission,
                      }| AclFilter {
            resource_type,
            name: Some(name),
            pattern_type,
            principal: Some(principal),
            host: Some(host),
            operation,
            permission,
            with_sources: None,
        };
        let request = DeleteAclsRequest {
            filters: self.bindings().into_iter().map(filter).collect(),
        };
        let response: DeleteAclsResponse = self.remote.call(Api::DeleteAcls.header(VERSION), request).await?;
        response
            .results
            .iter()
            .try_for_each(|result| CliError::check(result.error, result.message.as_ref()))?;
        let removed = self
            .bindings()
            .into_iter()
            .zip(response.results)
            .filter(|(_, result)| !result.acls.is_empty());
        match removed.map(|(acl, _)| acl).collect::<Vec<_>>() {
            removed if removed.is_empty() => Err(CliError::failed(
                "there is no such ACL; `ringfence acls list` shows those that exist",
            )),
            removed => Ok(removed),
        }
    }
}

async fn list(remote: &Remote, principal: Option<String>) -> Result<Vec<AclBinding>, CliError> {
    let filter = AclFilter {
        resource_type: ANY,
        name: None,
        pattern_type: ANY,
        principal,
        host: None,
        operation: ANY,
        permission: ANY,
        with_sources: None,
    };
    let response: DescribeAclsResponse = remote.call(Api::DescribeAcls.header(VERSION), filter).await?;
    CliError::check(response.error, response.message.as_ref())?;
    let acls = response.resources.into_iter().flat_map(|resource| {
        resource.acls.into_iter().map(move |acl| AclBinding {
            resource_type: resource.resource_type,
            name: resource.name.clone(),
            pattern_type: resource.pattern_type,
            principal: acl.principal,
            host: acl.host,
            operation: acl.operation,
            permission: acl.permission,
        })
    });
    Ok(acls.collect())
}

fn cells(acl: &AclBinding) -> [String; COLUMNS.len()] {
    let operation = AclOperation::value_variants()
        .iter()
        .find(|operation| **operation as i8 == acl.operation)
        .and_then(ValueEnum::to_possible_value);
    let resource = (2..)
        .zip([
            "topic",
            "group",
            "cluster",
            "transactional-id",
            "delegation-token",
            "user",
        ])
        .find(|(number, _)| *number == acl.resource_type);
    [
        &*acl.principal,
        if acl.permission == ALLOW { "allow" } else { "deny" },
        operation.as_ref().map_or("other", |value| value.get_name()),
        resource.map_or("other", |(_, name)| name),
        &acl.name,
        if acl.pattern_type == PREFIXED { "prefixed" } else { "literal" },
        &acl.host,
    ]
    .map(str::to_owned)
}

fn print(remote: &Remote, mut acls: Vec<AclBinding>) -> Result<(), CliError> {
    acls.sort_by(|a, b| {
        (&a.principal, a.resource_type, &a.name).cmp(&(&b.principal, b.resource_type, &b.name))
    });
    if remote.json {
        let object = |acl| {
            COLUMNS
                .map(str::to_lowercase)
                .into_iter()
                .zip(cells(acl))
                .collect::<serde_json::Value>()
        };
        return output::json(&acls.iter().map(object).collect::<Vec<_>>());
    }
    let mut table = Table::new(&COLUMNS);
    acls.iter()
        .for_each(|acl| table.row(cells(acl).map(|cell| printable(&cell)).into()));
    table.print()
}
