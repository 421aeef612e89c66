//! Follower lag, from the leaders' metrics named `name/node`.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_protocol::native::{ClusterInfo, ShardStatus};
use ringfence_protocol::slow_broker::SlowBroker;
use serde_json::{Map, Value, json};

use super::output::Table;
use ringfence_server::partition_state::out_of_sync;

/// Under load a healthy follower always lacks the newest records, but only for a round trip or so.
const BEHIND_AFTER_MS: u64 = 2000;

/// Metrics by follower and name, over all shards.
type Lags<'a> = BTreeMap<u32, BTreeMap<&'a str, u64>>;

/// Whether a metric is reported per follower.
pub(super) fn is_by_node(name: &str) -> bool {
    name.contains('/')
}

fn lags(shards: &[ShardStatus]) -> Lags<'_> {
    let mut lags = Lags::new();
    for figure in shards.iter().flat_map(|shard| &shard.figures) {
        let Some((name, node)) = figure.name.split_once('/') else {
            continue;
        };
        let Some(node) = node
            .parse()
            .ok()
            .filter(|_| !name.starts_with(SlowBroker::FIGURE))
        else {
            continue;
        };
        let value = lags.entry(node).or_default().entry(name).or_default();
        *value = if name.contains("_max_") {
            figure.value.max(*value)
        } else {
            figure.value.saturating_add(*value)
        };
    }
    lags
}

/// The followers that lag, and have either done so for a while or left an ISR.
pub(super) fn behind(info: &ClusterInfo) -> BTreeSet<u32> {
    let dropped = BTreeSet::from_iter(info.partitions.iter().flat_map(out_of_sync).map(|node| node.0));
    let mut lags = lags(&info.shards);
    lags.retain(|node, figures| {
        let of = |name: &str| figures.get(name).copied().unwrap_or_default();
        of("follower_lagging_partitions") > 0
            && (dropped.contains(node) || of("follower_max_lag_ms") >= BEHIND_AFTER_MS)
    });
    lags.into_keys().collect()
}

/// A row for each follower, when there are any.
pub(super) fn text(info: &ClusterInfo) -> String {
    let (lags, behind) = (lags(&info.shards), behind(info));
    if lags.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&[
        "FOLLOWER",
        "STATE",
        "PARTITIONS BEHIND",
        "BYTES BEHIND",
        "MAX RECORDS",
        "LONGEST",
    ]);
    for (node, figures) in lags {
        let of = |name| figures.get(name).copied().unwrap_or_default();
        let partitions = of("follower_lagging_partitions");
        table.row(vec![
            node.to_string(),
            if behind.contains(&node) { "BEHIND" } else { "caught up" }.to_owned(),
            partitions.to_string(),
            of("follower_lag_bytes").to_string(),
            of("follower_max_lag_records").to_string(),
            format!("{:.1} s", of("follower_max_lag_ms") as f64 / 1e3),
        ]);
    }
    table.text()
}

/// The same as JSON.
pub(super) fn objects(shards: &[ShardStatus]) -> Vec<Value> {
    let object = |(node, figures): (u32, BTreeMap<&str, u64>)| {
        let mut object = Map::from_iter([("node".to_owned(), json!(node))]);
        object.extend(
            figures
                .into_iter()
                .map(|(name, value)| (name.to_owned(), json!(value))),
        );
        Value::Object(object)
    };
    lags(shards).into_iter().map(object).collect()
}

#[cfg(test)]
mod tests {
    use ringfence_protocol::native::{MetricValue, NodeId};

    use super::*;

    #[test]
    fn metrics_are_aggregated_by_node() {
        let figure = |name: &str, value| MetricValue {
            name: name.into(),
            value,
        };
        let shard = |shard, figures| ShardStatus {
            node: NodeId(1),
            shard: ringfence_engine::types::ShardId(shard),
            fenced: String::new(),
            figures,
        };
        let shards = [
            shard(
                0,
                vec![
                    figure("follower_lag_bytes/2", 10),
                    figure("follower_max_lag_ms/2", 7),
                ],
            ),
            shard(
                1,
                vec![
                    figure("follower_lag_bytes/2", 5),
                    figure("follower_max_lag_ms/2", 9),
                    figure("partitions", 3),
                ],
            ),
        ];
        let objects = objects(&shards);
        assert_eq!(
            objects,
            [json!({"node": 2, "follower_lag_bytes": 15, "follower_max_lag_ms": 9})]
        );
    }
}
