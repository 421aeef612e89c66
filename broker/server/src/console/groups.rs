//! Consumer groups and their lag.

use std::collections::BTreeMap;

use ringfence_client::groups::{
    Description, GroupClient, GroupLag, Member, SHARE, TopicPartition, total_lag,
};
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
        .groups
        .iter()
        .filter(|listed| is_listed(&listed.group.group) && reads_topic(listed))
        .collect();
    let page: Vec<Value> = query
        .page(&groups)?
        .map(|listed| summary(listed, access))
        .collect();
    Ok(json!({"total": groups.len(), "groups": page, "errors": all.errors}))
}

fn summary(listed: &GroupLag, access: &Access) -> Value {
    let topics = || listed.topics.iter().filter(|(topic, _)| access.sees(topic));
    json!({
        "id": listed.group.group,
        "state": listed.group.state,
        "type": listed.group.group_type,
        "lag": total_lag(topics().map(|(_, lag)| *lag)),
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
    let all = cluster.groups().await?;
    if all.groups.iter().all(|listed| listed.group.group != id) {
        if !all.errors.is_empty() {
            return Err(ApiError::Unavailable(format!(
                "cannot tell whether group '{id}' exists: {}",
                all.errors.join("; ")
            )));
        }
        return Err(ApiError::NotFound(format!(
            "group '{id}' does not exist; the list of groups shows those that do"
        )));
    }
    let mut client = cluster.snapshot().await?.group_client();
    let description = client.describe(id).await?;
    let partitions = match description.protocol {
        SHARE => queues(&mut client, access, id).await?,
        _ => offsets(&mut client, access, id, &description).await?,
    };
    let page: Vec<&Value> = query.page(&partitions)?.collect();
    let member = |member: &Member| json!({"id": member.id, "client": member.client, "host": member.host, "partitions": member.partitions.len()});
    Ok(json!({
        "id": id,
        "state": description.state,
        "protocol": description.protocol,
        "members": description.members.iter().map(member).collect::<Vec<_>>(),
        "lag": total_lag(partitions.iter().map(|it| it["lag"].as_i64())),
        "total": partitions.len(),
        "partitions": page,
    }))
}

/// The partitions of a share group.
async fn queues(client: &mut GroupClient, access: &Access, id: &str) -> Result<Vec<Value>, ApiError> {
    let mut queues = client.queues(id).await?;
    queues.retain(|it| access.sees(&it.topic));
    Ok(queues.iter().map(|it| json!(it)).collect())
}

/// All partitions of a consumer group's topics.
async fn offsets(
    client: &mut GroupClient,
    access: &Access,
    id: &str,
    description: &Description,
) -> Result<Vec<Value>, ApiError> {
    let committed = client.committed(id).await?;
    let mut owners: BTreeMap<&TopicPartition, &str> = BTreeMap::new();
    for member in &description.members {
        owners.extend(member.partitions.iter().map(|at| (at, member.id.as_str())));
    }
    let known = committed.keys().chain(owners.keys().copied());
    let visible = known.filter(|at| access.sees(&at.0)).cloned().collect();
    let partitions = client.whole_topics(visible).await?;
    let logs = client.log_bounds(partitions.iter().collect()).await?;
    let rows = partitions.iter().map(|at| {
        let (end, lag, member) = (logs.end(at), logs.unread(at, &committed), owners.get(at));
        json!({"topic": at.0, "partition": at.1, "committed": committed.get(at), "end": end, "lag": lag, "member": member})
    });
    Ok(rows.collect())
}
