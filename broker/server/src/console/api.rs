//! Routes, parameters and errors of the JSON API.

use ringfence_client::ClientError;
use ringfence_client::groups::GroupClientError;
use ringfence_core::security::Access;
use ringfence_protocol::acl::{AclOperation, ResourceType};
use ringfence_protocol::error::WireError;
use ringfence_protocol::health::Problem;
use ringfence_protocol::native::traffic::Sort;
use ringfence_protocol::topic_name::{check_topic_name, is_internal_topic};
use serde::Deserialize;
use serde_json::Value;
use thiserror::Error;

use super::cluster::Cluster;
use super::topic_records::Order;
use super::{
    API_PREFIX, brokers, groups, health, mirror, operations, records, topic_records, topics, traffic,
    transactions,
};

const ROUTES: &str = "health, brokers, traffic, topics, topic, throughput, epochs, records, topic-records, \
                      groups, group, transactions, mirror, operations";

pub(crate) struct ApiRequest {
    /// The path after [`API_PREFIX`].
    pub(crate) route: String,
    pub(crate) query: String,
    pub(crate) access: Access,
    /// Authenticated, or on loopback while no data listener authenticates.
    pub(crate) may_view_records: bool,
    /// Local state: why this broker is not ready, and its problems.
    pub(crate) not_ready: Option<String>,
    pub(crate) problems: Vec<Problem>,
}

#[derive(Debug, Error)]
pub(crate) enum ApiError {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Forbidden(String),
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Unavailable(String),
}

impl ApiError {
    pub(crate) fn status(&self) -> u16 {
        match self {
            ApiError::Invalid(_) => 400,
            ApiError::Forbidden(_) => 403,
            ApiError::NotFound(_) => 404,
            ApiError::Unavailable(_) => 503,
        }
    }
}

impl From<ClientError> for ApiError {
    fn from(error: ClientError) -> ApiError {
        match error {
            ClientError::UnknownTopic(_) | ClientError::UnknownPartition { .. } => {
                ApiError::NotFound(error.to_string())
            }
            _ if error.wire() == Some(WireError::UnknownTopicOrPartition) => {
                ApiError::NotFound(error.to_string())
            }
            _ => ApiError::Unavailable(error.to_string()),
        }
    }
}

impl From<GroupClientError> for ApiError {
    fn from(error: GroupClientError) -> ApiError {
        ApiError::Unavailable(error.to_string())
    }
}

/// The parameters of all routes.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Query {
    pub(super) topic: Option<String>,
    pub(super) name: Option<String>,
    pub(super) id: Option<String>,
    pub(super) partition: Option<u32>,
    pub(super) offset: Option<u64>,
    pub(super) before: Option<u64>,
    pub(super) first_partition: u32,
    pub(super) time_ms: Option<u64>,
    pub(super) from_end: bool,
    pub(super) order: Order,
    pub(super) cursor: Option<String>,
    pub(super) search: String,
    pub(super) sort: Sort,
    limit: Option<usize>,
    filter: String,
}

impl Query {
    fn parse(text: &str) -> Result<Query, ApiError> {
        serde_urlencoded::from_str(text).map_err(|error| {
            ApiError::Invalid(format!(
                "bad query: {error}; partitions, offsets, time_ms and limit take whole numbers from 0"
            ))
        })
    }

    pub(super) fn limit(&self, default: usize, max: usize) -> Result<usize, ApiError> {
        let limit = Some(self.limit.unwrap_or(default)).filter(|limit| (1..=max).contains(limit));
        limit.ok_or_else(|| {
            ApiError::Invalid(format!("limit must be from 1 to {max}; ask for fewer at a time"))
        })
    }

    pub(super) fn page<'a, T>(
        &self,
        items: &'a [T],
    ) -> Result<impl Iterator<Item = &'a T> + use<'a, T>, ApiError> {
        let skip = usize::try_from(self.offset.unwrap_or(0)).unwrap_or(usize::MAX);
        Ok(items.iter().skip(skip).take(self.limit(100, 1000)?))
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        self.filter.is_empty() || name.to_lowercase().contains(&self.filter.trim().to_lowercase())
    }
}

fn required<'a, T>(value: Option<&'a T>, name: &str) -> Result<&'a T, ApiError> {
    value.ok_or_else(|| ApiError::Invalid(format!("the parameter '{name}' is missing; add it to the query")))
}

fn forbidden(access: &Access, right: &str) -> ApiError {
    ApiError::Forbidden(format!(
        "{} is not authorized: this needs {right}; see `ringfence acls`",
        access.caller().principal
    ))
}

/// Checked before the topic is looked up, so that a denial does not reveal whether it exists.
fn allowed_topic<'a>(access: &Access, operation: AclOperation, name: &'a str) -> Result<&'a str, ApiError> {
    if !is_internal_topic(name) {
        check_topic_name(name).map_err(|error| ApiError::Invalid(error.to_string()))?;
    }
    access
        .topic(operation, name)
        .then_some(name)
        .ok_or_else(|| forbidden(access, &format!("{operation:?} on the topic")))
}

pub(super) async fn respond(cluster: &Cluster, request: &ApiRequest) -> Result<Value, ApiError> {
    let (query, access) = (Query::parse(&request.query)?, &request.access);
    let topic = |operation| allowed_topic(access, operation, required(query.topic.as_ref(), "topic")?);
    let partition = |operation| {
        Ok::<_, ApiError>((
            topic(operation)?,
            *required(query.partition.as_ref(), "partition")?,
        ))
    };
    match request.route.as_str() {
        "health" | "brokers" | "traffic" | "mirror" | "operations" if !access.cluster(AclOperation::Describe) => {
            Err(forbidden(access, "Describe on the cluster"))
        }
        "health" => Ok(health::get(cluster, request).await),
        "brokers" => brokers::list(cluster, access).await,
        "traffic" => traffic::get(cluster, access, &query).await,
        "throughput" => traffic::of_topic(cluster, topic(AclOperation::Describe)?).await,
        "operations" => Ok(operations::get(&*cluster.snapshot().await?, access).await),
        "topics" => topics::list(&*cluster.snapshot().await?, access, &query).await,
        "topic" => {
            let name = allowed_topic(
                access,
                AclOperation::Describe,
                required(query.name.as_ref(), "name")?,
            )?;
            topics::get(&*cluster.snapshot().await?, access, name, &query).await
        }
        "epochs" => topics::epochs(cluster, partition(AclOperation::Describe)?).await,
        "records" | "topic-records" if !request.may_view_records => Err(ApiError::Forbidden(
            "without authentication, records are shown on loopback only, and only while no data listener \
             authenticates its clients; open the console as localhost, or require a login on the admin listener"
                .to_owned(),
        )),
        "records" => records::get(cluster, partition(AclOperation::Read)?, &query).await,
        "topic-records" => topic_records::get(cluster, topic(AclOperation::Read)?, &query).await,
        "transactions" => transactions::list(cluster, access, &query).await,
        "mirror" => mirror::list(cluster, access, &query).await,
        "groups" => groups::list(cluster, access, &query).await,
        "group" => match required(query.id.as_ref(), "id")? {
            id if access.check(AclOperation::Describe, ResourceType::Group, id) => {
                groups::get(cluster, access, id, &query).await
            }
            _ => Err(forbidden(access, "Describe on the group")),
        },
        _ => Err(ApiError::NotFound(format!(
            "no such route; {API_PREFIX} has {ROUTES}"
        ))),
    }
}
