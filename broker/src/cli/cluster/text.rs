//! The text output of `ringfence cluster`.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_client::ClusterView;
use ringfence_client::broker_state::BrokerProblem;
use ringfence_core::metadata::view::UNRECONCILED;
use ringfence_core::util::text::joined;
use ringfence_protocol::native::{ClusterInfo, NodeId, PartitionStatus, ShardStatus};

use super::super::followers;
use super::super::output::{Table, or_dash};
use super::{metric_total, names};
use ringfence_server::partition_state::{State, is_moving, is_under_replicated, observed_state};

pub(super) fn cluster(view: &ClusterView, figures: bool) -> String {
    let info = &view.info;
    let mut text = headline(info);
    text += &listed_problems(view);
    text += &metadata_problems(info);
    text += &brokers(view);
    text.extend(view.slow_broker().map(|slow| slow.describe() + "\n"));
    text += &notices(info);
    let unclean = view.unclean_elections(|_| true);
    text.extend((unclean.total > 0).then(|| unclean.to_string()));
    text += &shortfall(info);
    text += &followers::text(info);
    if figures {
        text += &shards(&info.shards);
    }
    text += &fenced_shards(info);
    text + &partitions(rows(view))
}

pub(super) fn headline(info: &ClusterInfo) -> String {
    let count = |is: fn(&PartitionStatus) -> bool| info.partitions.iter().filter(|status| is(status)).count();
    format!(
        "cluster {}  controller {}  partitions {}  offline {}  under-replicated {}  moving {}\n",
        info.cluster,
        or_dash(info.controller),
        info.partitions.len(),
        count(|status| status.leader.is_none()),
        count(is_under_replicated),
        count(is_moving),
    )
}

/// Lines about what is unusual, but no fault.
pub(super) fn notices(info: &ClusterInfo) -> String {
    let mut text = String::new();
    if info.throttle > 0 {
        text += &format!(
            "each broker sends at most {} bytes per second to new replicas; `ringfence reassign --verify --plan FILE` removes the throttle\n",
            info.throttle
        );
    }
    if metric_total(info, "fault_injection").is_some_and(|shards| shards > 0) {
        text += &format!(
            "FAULT INJECTION is on, {} fault(s) fired so far; `ringfence fault list` shows the rules\n",
            metric_total(info, "faults_fired").unwrap_or(0)
        );
    }
    text
}

pub(super) fn shortfall(info: &ClusterInfo) -> String {
    match metric_total(info, "partitions_below_default_factor") {
        Some(short @ 1..) => format!(
            "{short} partition(s) have fewer replicas than the default replication factor; replicas are added as brokers join\n"
        ),
        _ => String::new(),
    }
}

/// A line for each cause in the brokers' lists of problems.
pub(super) fn listed_problems(view: &ClusterView) -> String {
    let mut brokers = BTreeMap::<_, Vec<NodeId>>::new();
    for (node, problem) in view
        .listed_problems()
        .filter(|(node, it)| !view.is_shown_by_shard(*node, it))
    {
        brokers.entry(problem).or_default().push(node);
    }
    let mut text = String::new();
    for (problem, mut nodes) in brokers {
        nodes.sort_unstable();
        text += &match problem.subject {
            ringfence_protocol::health::Subject::Mirror => format!("mirror: {problem}\n"),
            _ => format!("broker {}: {problem}\n", joined(&nodes)),
        };
    }
    text
}

pub(super) fn fenced_shards(info: &ClusterInfo) -> String {
    let mut text = String::new();
    for shard in info.shards.iter().filter(|shard| !shard.fenced.is_empty()) {
        text += &format!(
            "shard {}/{} refuses writes: {}\n",
            shard.node, shard.shard, shard.fenced
        );
    }
    text
}

/// Lines about an etcd restore and offline partitions.
pub(super) fn metadata_problems(info: &ClusterInfo) -> String {
    let mut text = String::new();
    let figures = info.shards.iter().flat_map(|shard| &shard.figures);
    let counts = figures
        .filter(|metric| metric.name == UNRECONCILED)
        .map(|metric| metric.value);
    if let Some(missing) = counts.max() {
        text += &format!(
            "etcd was restored, and retention and compaction are suspended until {missing} more broker(s) start or are forgotten\n"
        );
    }
    if info
        .partitions
        .iter()
        .any(|it| it.leader.is_none() && (it.replicas.len() > 1 || it.fenced.is_empty()))
    {
        text += "offline partitions wait for missing replicas; `ringfence elect --type unclean` goes on without them, and may lose records\n";
    }
    text
}

/// The table of live brokers, and of offline brokers that have replicas.
pub(super) fn brokers(view: &ClusterView) -> String {
    let info = &view.info;
    let mut table = Table::new(&[
        "BROKER", "ADDRESS", "SHARDS", "LEADS", "REPLICAS", "STATE", "VERSION",
    ]);
    let mut row = |node: NodeId, address: String, shards: String, state: &str| {
        let leads = info
            .partitions
            .iter()
            .filter(|status| status.leader == Some(node));
        let has = info
            .partitions
            .iter()
            .filter(|status| status.replicas.contains(&node));
        table.row(vec![
            node.to_string(),
            address,
            shards,
            leads.count().to_string(),
            has.count().to_string(),
            state.to_owned(),
            or_dash(view.version(node)),
        ]);
    };
    for node in view.nodes() {
        let Some(broker) = info.brokers.iter().find(|it| it.node == node) else {
            row(
                node,
                "-".to_owned(),
                "-".to_owned(),
                &BrokerProblem::Down.to_string(),
            );
            continue;
        };
        let problems = view.broker_problem_names(node).join(", ");
        let state = match problems.as_str() {
            "" if info.controller == Some(node) => "controller",
            "" => "ok",
            problems => problems,
        };
        row(
            node,
            format!("{}:{}", broker.host, broker.port),
            broker.shards.to_string(),
            state,
        );
    }
    table.text()
}

/// One row per metric and one column per shard, because the metrics would not fit on a line.
pub(super) fn shards(shards: &[ShardStatus]) -> String {
    if shards.is_empty() {
        return String::new();
    }
    let mut heads = vec!["SHARD".to_owned()];
    heads.extend(
        shards
            .iter()
            .map(|shard| format!("{}/{}", shard.node, shard.shard)),
    );
    let heads: Vec<&str> = heads.iter().map(String::as_str).collect();
    let mut table = Table::new(&heads);
    let figures = shards.iter().flat_map(|shard| &shard.figures);
    let names = figures.map(|metric| metric.name.as_str());
    for name in BTreeSet::from_iter(names) {
        let mut row = vec![name.to_owned()];
        for shard in shards {
            let metric = shard.figures.iter().find(|metric| metric.name == name);
            row.push(or_dash(metric.map(|metric| metric.value)));
        }
        table.row(row);
    }
    table.text()
}

/// A partition with its state and the name of its topic.
pub(super) type Row<'a> = (State, String, &'a PartitionStatus);

/// Unhealthy partitions first, then by topic and index.
pub(super) fn rows(view: &ClusterView) -> Vec<Row<'_>> {
    let info = &view.info;
    let names = names(info);
    let name = |status: &PartitionStatus| {
        let topic = status.partition.topic;
        names
            .get(&topic)
            .map_or_else(|| topic.to_string(), |name| (*name).to_owned())
    };
    let mut rows: Vec<Row<'_>> = info
        .partitions
        .iter()
        .map(|status| {
            (
                observed_state(status, &view.live, &view.silent),
                name(status),
                status,
            )
        })
        .collect();
    rows.sort_by(|(state, name, status), (other, others_name, others)| {
        let by_state = state.rank().cmp(&other.rank());
        let by_name = || name.cmp(others_name);
        by_state
            .then_with(by_name)
            .then(status.partition.index.cmp(&others.partition.index))
    });
    rows
}

pub(super) fn partitions(rows: Vec<Row<'_>>) -> String {
    let mut table = Table::new(&[
        "TOPIC",
        "PARTITION",
        "LEADER",
        "EPOCH",
        "REPLICAS",
        "IN-SYNC",
        "START",
        "HIGH",
        "DURABLE",
        "END",
        "STATE",
    ]);
    for (state, name, status) in rows {
        table.row(vec![
            name,
            status.partition.index.to_string(),
            or_dash(status.leader),
            status.leader_epoch.to_string(),
            joined(&status.replicas),
            joined(&status.isr),
            or_dash(status.log_start),
            or_dash(status.high_watermark),
            or_dash(status.durable_end),
            or_dash(status.log_end),
            state.to_string(),
        ]);
    }
    table.text()
}
