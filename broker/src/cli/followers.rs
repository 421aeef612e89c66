//! The lag of followers, as their leaders report it.

use std::collections::BTreeSet;

use ringfence_protocol::broker_report::FollowerLag;
use ringfence_protocol::native::ClusterInfo;
use ringfence_server::partition_state::out_of_sync;
use serde_json::{Value, json};

use super::output::Table;

/// Under load a healthy follower always lacks the newest records, but only for a round trip or so.
const BEHIND_AFTER_MS: u64 = 2000;

/// The followers that lag, and have either done so for a while or left an ISR.
pub(super) fn behind(info: &ClusterInfo) -> BTreeSet<u32> {
    let dropped: BTreeSet<_> = info.partitions.iter().flat_map(out_of_sync).collect();
    let is_behind = |lag: &FollowerLag| {
        lag.partitions > 0 && (dropped.contains(&lag.node) || lag.max_ms >= BEHIND_AFTER_MS)
    };
    info.followers()
        .into_values()
        .filter(is_behind)
        .map(|lag| lag.node.0)
        .collect()
}

/// A row for each follower, when there are any.
pub(super) fn text(info: &ClusterInfo) -> String {
    let (lags, behind) = (info.followers(), behind(info));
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
    for (node, lag) in lags {
        table.row(vec![
            node.to_string(),
            if behind.contains(&node.0) { "BEHIND" } else { "caught up" }.to_owned(),
            lag.partitions.to_string(),
            lag.bytes.to_string(),
            lag.max_records.to_string(),
            format!("{:.1} s", lag.max_ms as f64 / 1e3),
        ]);
    }
    table.text()
}

/// The same as JSON.
pub(super) fn objects(info: &ClusterInfo) -> Vec<Value> {
    let object = |lag: FollowerLag| {
        let metrics = FollowerLag::FIGURES.map(|(name, _, read)| (name, json!(read(&lag))));
        metrics.into_iter().chain([("node", json!(lag.node))]).collect()
    };
    info.followers().into_values().map(object).collect()
}

#[cfg(test)]
mod tests {
    use ringfence_protocol::broker_report::BrokerReport;
    use ringfence_protocol::native::NodeId;

    use super::*;

    #[test]
    fn metrics_are_aggregated_by_node() {
        let report = |bytes, max_ms| BrokerReport {
            followers: vec![FollowerLag {
                node: NodeId(2),
                bytes,
                max_ms,
                ..FollowerLag::default()
            }],
            ..BrokerReport::default()
        };
        let info = ClusterInfo {
            reports: vec![report(10, 7), report(5, 9)],
            ..ClusterInfo::default()
        };
        let expected = json!({
            "node": 2, "follower_lag_bytes": 15, "follower_max_lag_ms": 9,
            "follower_lagging_partitions": 0, "follower_max_lag_bytes": 0, "follower_max_lag_records": 0,
        });
        assert_eq!(objects(&info), [expected]);
    }
}
