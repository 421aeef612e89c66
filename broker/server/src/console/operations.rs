//! Damaged ranges, injected faults, pending deletions and reassignments.

use std::collections::BTreeSet;

use ringfence_client::{Bytes, ClientError};
use ringfence_core::faults::plan::sentence;
use ringfence_core::security::Access;
use ringfence_engine::types::ShardId;
use ringfence_protocol::native::scenario::{LocalRequest, ScenarioReport, ScenarioRequest, Started};
use ringfence_protocol::native::{InspectRequest, Inspection, NodeId, Request, Response};
use serde_json::{Value, json};

use super::cluster::{REQUEST_TIMEOUT, Snapshot};
use crate::partition_state::{ids, is_moving};

const MAX_ITEMS: usize = 1000;
const INSPECTED_AT_ONCE: usize = 5000;

/// Collects items from each broker. A broker that fails adds to `errors` instead.
async fn gather<T>(
    what: &str,
    nodes: BTreeSet<NodeId>,
    errors: &mut Vec<String>,
    load: impl AsyncFn(NodeId) -> Result<Vec<T>, ClientError>,
) -> Vec<T> {
    let mut items = Vec::new();
    for node in nodes {
        match tokio::time::timeout(REQUEST_TIMEOUT, load(node)).await {
            Ok(Ok(found)) => items.extend(found),
            Ok(Err(error)) => errors.push(format!("{what} of broker {node}: {error}")),
            Err(_) => errors.push(format!(
                "{what} of broker {node}: no response within {REQUEST_TIMEOUT:?}"
            )),
        }
    }
    items.truncate(MAX_ITEMS);
    items
}

pub(super) async fn get(snapshot: &Snapshot, access: &Access) -> Value {
    let with = |metrics: &[&str]| {
        metrics
            .iter()
            .flat_map(|name| snapshot.nonzero(name))
            .map(|(shard, _)| shard.node)
            .collect()
    };
    let mut errors: Vec<String> = snapshot
        .view
        .silent
        .iter()
        .map(|node| format!("broker {node} does not respond"))
        .collect();
    let damaged = with(&["damaged_ranges", "given_up_offsets"]);
    let mut damage = gather("damage", damaged, &mut errors, async |node| {
        damage(snapshot, access, node).await
    })
    .await;
    damage.sort_by(|a, b| {
        let by_topic = a["topic"].as_str().cmp(&b["topic"].as_str());
        by_topic.then(a["partition"].as_u64().cmp(&b["partition"].as_u64()))
    });
    let faults = gather("faults", with(&["fault_rules"]), &mut errors, async |node| {
        faults(snapshot, node).await
    })
    .await;
    let reports = gather(
        "scenarios",
        with(&["fault_injection"]),
        &mut errors,
        async |node| scenario_report(snapshot, node).await.map(Vec::from_iter),
    )
    .await;
    let reports = with_crashes(snapshot).await.map_or(reports, |whole| vec![whole]);
    let scenarios = scenarios(reports, access);
    let controller = snapshot.view.info.controller.into_iter().collect();
    let deletions = gather("deletions", controller, &mut errors, async |_| {
        deletions(snapshot, access).await
    })
    .await;
    let moving = snapshot
        .partitions()
        .filter(|(topic, status)| is_moving(status) && access.sees(topic));
    let reassignments = moving.take(MAX_ITEMS).map(|(topic, status)| {
        json!({
            "topic": topic,
            "partition": status.partition.index,
            "replicas": ids(&status.replicas),
            "adding": ids(&status.adding),
            "removing": ids(&status.removing),
        })
    });
    let reassignments: Vec<Value> = reassignments.collect();
    json!({"damage": damage, "faults": faults, "scenarios": scenarios, "deletions": deletions, "reassignments": reassignments, "errors": errors})
}

/// The topics and indexes of partitions with damage that was not given up. Only brokers that report damage are asked.
pub(super) async fn damaged_partitions(
    snapshot: &Snapshot,
    access: &Access,
    errors: &mut Vec<String>,
) -> BTreeSet<(String, u64)> {
    let nodes = snapshot.nonzero("damaged_ranges").map(|(shard, _)| shard.node);
    // One item per broker, so that no range is cut off.
    let found: Vec<Vec<Value>> = gather("damage", nodes.collect(), errors, async |node| {
        damage(snapshot, access, node).await.map(|ranges| vec![ranges])
    })
    .await;
    let ranges = found
        .iter()
        .flatten()
        .filter(|it| it["given_up"].as_bool() == Some(false));
    ranges
        .filter_map(|it| Some((it["topic"].as_str()?.to_owned(), it["partition"].as_u64()?)))
        .collect()
}

async fn damage(snapshot: &Snapshot, access: &Access, node: NodeId) -> Result<Vec<Value>, ClientError> {
    let connection = snapshot.client.shard_connection(node, ShardId(0)).await?;
    let hosted = snapshot
        .partitions()
        .filter(|(topic, status)| status.replicas.contains(&node) && access.sees(topic));
    let mut ranges = Vec::new();
    for chunk in hosted.collect::<Vec<_>>().chunks(INSPECTED_AT_ONCE) {
        let request: Request<Bytes> = Request::Inspect(InspectRequest {
            inspection: Inspection::Tell,
            since_ms: -1,
            partitions: chunk.iter().map(|(_, status)| status.partition).collect(),
        });
        let inspected = match connection.request(&request).await? {
            Response::Inspect(inspected) => inspected,
            other => return Err(connection.unexpected(&other)),
        };
        for ((topic, _), found) in chunk.iter().zip(&inspected) {
            ranges.extend(found.losses.iter().map(|loss| {
                json!({
                    "broker": node.0,
                    "topic": topic,
                    "partition": found.partition.index,
                    "from": loss.first.0,
                    "to": loss.next.0,
                    "since_ms": loss.since_ms,
                    "given_up": loss.given_up,
                    "cause": loss.cause,
                })
            }));
        }
    }
    Ok(ranges)
}

async fn faults(snapshot: &Snapshot, node: NodeId) -> Result<Vec<Value>, ClientError> {
    let connection = snapshot.client.shard_connection(node, ShardId(0)).await?;
    let plan = match connection.request(&Request::FaultList).await? {
        Response::FaultList(plan) => plan,
        other => return Err(connection.unexpected(&other)),
    };
    let rules = plan.rules.iter().map(|status| {
        let fired: u64 = status.counts.iter().map(|count| count.fired).sum();
        json!({"broker": node.0, "id": status.id, "rule": sentence(&status.rule), "fired": fired})
    });
    Ok(rules.collect())
}

async fn scenario_report(snapshot: &Snapshot, node: NodeId) -> Result<Option<ScenarioReport>, ClientError> {
    let Some(broker) = snapshot.view.info.brokers.iter().find(|it| it.node == node) else {
        return Ok(None);
    };
    let request = ScenarioRequest::Local(LocalRequest::List);
    let report = snapshot.client.scenarios_of(broker, &request, REQUEST_TIMEOUT);
    report.await.map(Some)
}

/// The report of the whole cluster, while a scenario may have taken a broker down. Only the other brokers know its address.
pub(super) async fn with_crashes(snapshot: &Snapshot) -> Option<ScenarioReport> {
    let (shard, _) = snapshot.nonzero("fault_injection").next()?;
    let own = scenario_report(snapshot, shard.node).await.ok()??;
    own.scenarios
        .iter()
        .find(|it| it.scenario.kind.is_crash() && !it.ended)?;
    let broker = snapshot
        .view
        .info
        .brokers
        .iter()
        .find(|it| it.node == shard.node)?;
    snapshot
        .client
        .scenarios_of(broker, &ScenarioRequest::List, REQUEST_TIMEOUT)
        .await
        .ok()
}

fn scenarios(reports: Vec<ScenarioReport>, access: &Access) -> Vec<Value> {
    let mut all = ScenarioReport::default();
    reports.into_iter().for_each(|report| all.merge(report));
    let is_visible = |it: &&Started| it.scenario.topic.as_ref().is_none_or(|topic| access.sees(topic));
    let row = |Started {
                   id, scenario, fired, ..
               }: &Started| {
        json!({"id": id, "scenario": scenario.kind, "broker": scenario.broker, "options": scenario.options(), "fired": fired})
    };
    all.scenarios.iter().filter(is_visible).map(row).collect()
}

async fn deletions(snapshot: &Snapshot, access: &Access) -> Result<Vec<Value>, ClientError> {
    let pending = snapshot.client.deletions_by_name().await?;
    let visible = pending
        .iter()
        .filter(|deletion| access.sees(&deletion.name))
        .map(|deletion| {
            json!({
                "topic": deletion.name,
                "partitions": deletion.partitions,
                "deleted_ms": deletion.deleted_ms,
                "deleting": ids(&deletion.deleting),
                "away": ids(&deletion.away),
            })
        });
    Ok(visible.collect())
}
