//! Consumer groups and their lag.

use std::collections::BTreeMap;

use ringfence_client::groups::{Description, GroupClient, GroupLag, Member, SHARE, TopicPartition};
use ringfence_core::security::Access;
use ringfence_protocol::acl::{AclOperation, ResourceType};
use serde_json::{Value, json};

use super::api::{ApiError, Query};
use super::cluster::Cluster;

pub(super) async fn list(cluster: &Cluster, access: &Access, query: &Query) -> Result<Value, ApiError> {
    let all = cluster.groups().await?;
    let is_listed =
        |id: &str| query.matches(id) && access.allows(AclOperation::Describe, ResourceType::Group, id);
    let reads_topic = |listed: &GroupLag| {
        query
            .topic
            .as_ref()
            .is_none_or(|wanted| access.sees(wanted) && listed.topics.contains_key(wanted))
    };
    let groups: Vec<&GroupLag> = all
        .iter()
        .filter(|listed| is_listed(&listed.group.group) && reads_topic(listed))
        .collect();
    let page: Vec<Value> = query
        .page(&groups)?
        .map(|listed| summary(listed, access))
        .collect();
    Ok(json!({"total": groups.len(), "groups": page}))
}

fn summary(listed: &GroupLag, access: &Access) -> Value {
    let topics = || listed.topics.iter().filter(|(topic, _)| access.sees(topic));
    json!({
        "id": listed.group.group,
        "state": listed.group.state,
        "type": listed.group.group_type,
        "lag": topics().try_fold(0i64, |total, (_, lag)| Some(total.saturating_add((*lag)?))),
        "topics": topics().map(|(topic, lag)| json!({"topic": topic, "lag": lag})).collect::<Vec<_>>(),
    })
}

pub(super) async fn get(
    cluster: &Cluster,
    access: &Access,
    id: &str,
    query: &Query,
) -> Result<Value, ApiError> {
    // Looking for the coordinator of an unknown group could create the offsets topic.
    if cluster
        .groups()
        .await?
        .iter()
        .all(|listed| listed.group.group != id)
    {
        return Err(ApiError::NotFound(format!(
            "group '{id}' does not exist; the list of groups shows those that do"
        )));
    }
    let mut client = cluster.snapshot().await?.group_client();
    let description = client.describe(id).await?;
    let (total, partitions) = match description.protocol {
        SHARE => queues(&mut client, access, id, query).await?,
        _ => offsets(&mut client, access, (id, &description), query).await?,
    };
    let member = |member: &Member| json!({"id": member.id, "client": member.client, "host": member.host, "partitions": member.partitions.len()});
    Ok(json!({
        "id": id,
        "state": description.state,
        "protocol": description.protocol,
        "members": description.members.iter().map(member).collect::<Vec<_>>(),
        "total": total,
        "partitions": partitions,
    }))
}

/// The number of a share group's partitions, and one page of them.
async fn queues(
    client: &mut GroupClient,
    access: &Access,
    id: &str,
    query: &Query,
) -> Result<(usize, Vec<Value>), ApiError> {
    let mut queues = client.queues(id).await?;
    queues.retain(|it| access.sees(&it.topic));
    Ok((queues.len(), query.page(&queues)?.map(|it| json!(it)).collect()))
}

/// The same for a consumer group.
async fn offsets(
    client: &mut GroupClient,
    access: &Access,
    (id, description): (&str, &Description),
    query: &Query,
) -> Result<(usize, Vec<Value>), ApiError> {
    let committed = client.committed(id).await?;
    let mut owners: BTreeMap<&TopicPartition, Option<&str>> = committed.keys().map(|at| (at, None)).collect();
    for member in &description.members {
        owners.extend(member.partitions.iter().map(|at| (at, Some(member.id.as_str()))));
    }
    let partitions: Vec<_> = owners.into_iter().filter(|(at, _)| access.sees(&at.0)).collect();
    let logs = client
        .log_bounds(query.page(&partitions)?.map(|(at, _)| *at).collect())
        .await?;
    let page = query.page(&partitions)?.map(|(at, member)| {
        let (committed, end) = (committed.get(*at), logs.end(at));
        let lag = committed.and_then(|committed| logs.lag(at, *committed));
        json!({"topic": at.0, "partition": at.1, "committed": committed, "end": end, "lag": lag, "member": member})
    });
    Ok((partitions.len(), page.collect()))
}
