//! Who causes the load, and the throughput of one topic.

use ringfence_core::security::Access;
use ringfence_protocol::native::traffic::{Row, Sort, TrafficRequest};
use serde_json::{Value, json};

use super::api::{ApiError, Query};
use super::cluster::{Cluster, TRAFFIC_ROWS};

pub(super) async fn get(cluster: &Cluster, access: &Access, query: &Query) -> Result<Value, ApiError> {
    let limit = query.limit(10, 100)?;
    let report = cluster.traffic(query.sort).await?;
    let (traffic, errors) = &*report;
    let busiest = |rows: &[Row]| {
        let visible = rows
            .iter()
            .filter(|row| row.source.topic.as_ref().is_none_or(|topic| access.sees(topic)));
        json!(visible.take(limit).collect::<Vec<_>>())
    };
    Ok(json!({
        "topics": busiest(&traffic.topics),
        "clients": busiest(&traffic.clients),
        "users": busiest(&traffic.users),
        "connections": busiest(&traffic.connections),
        "open_connections": traffic.open_connections,
        "errors": errors,
    }))
}

pub(super) async fn of_topic(cluster: &Cluster, name: &str) -> Result<Value, ApiError> {
    let snapshot = cluster.snapshot().await?;
    snapshot.client.topic(name).await?;
    let mut report = cluster.traffic(Sort::Bytes).await?;
    // A shard may have left this topic out of the shared report.
    if report.0.topics.len() >= TRAFFIC_ROWS {
        let request = TrafficRequest {
            limit: 1,
            sort: Sort::Bytes,
            topic: Some(name.to_owned()),
        };
        report = snapshot.traffic(&request).await?.into();
    }
    let (traffic, errors) = &*report;
    let row = traffic
        .topics
        .iter()
        .find(|row| row.source.topic.as_deref() == Some(name));
    let usage = row.map(|row| row.usage).unwrap_or_default();
    Ok(json!({"per_second": usage.per_second, "total": usage.total, "errors": errors}))
}
