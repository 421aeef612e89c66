//! Open transactions.

use ringfence_core::security::Access;
use ringfence_engine::io::uring::now;
use ringfence_protocol::acl::{AclOperation, ResourceType};
use ringfence_protocol::kafka::transactions::DescribedTransaction;
use serde_json::{Value, json};

use super::api::{ApiError, Query};
use super::cluster::Cluster;

const MAX_PARTITIONS: usize = 10;

pub(super) async fn list(cluster: &Cluster, access: &Access, query: &Query) -> Result<Value, ApiError> {
    let all = cluster.transactions().await?;
    let is_listed = |id: &str| {
        query.matches(id) && access.allows(AclOperation::Describe, ResourceType::TransactionalId, id)
    };
    let listed: Vec<_> = all
        .transactions
        .iter()
        .filter(|open| is_listed(&open.transactional_id))
        .collect();
    let page = Vec::from_iter(query.page(&listed)?.map(|open| summary(open, access)));
    Ok(json!({"total": listed.len(), "transactions": page, "errors": all.errors}))
}

fn summary(open: &DescribedTransaction, access: &Access) -> Value {
    let topics: Vec<_> = open
        .topics
        .iter()
        .filter(|topic| access.sees(&topic.name))
        .collect();
    let partitions = topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|index| json!({"topic": topic.name, "partition": index}))
    });
    let started_ms = Some(open.started_ms).filter(|ms| *ms >= 0);
    json!({
        "id": open.transactional_id,
        "state": open.state,
        // JavaScript would round a number of 63 bits.
        "producer_id": open.producer_id.to_string(),
        "producer_epoch": open.producer_epoch,
        "started_ms": started_ms,
        "age_ms": started_ms.map(|ms| (now().wall_ms - ms).max(0)),
        "timeout_ms": open.timeout_ms,
        "partition_count": topics.iter().map(|topic| topic.partitions.len()).sum::<usize>(),
        "partitions": Vec::from_iter(partitions.take(MAX_PARTITIONS)),
    })
}
