//! The cluster's problems, each with its cause and remedy.

use ringfence_client::ClusterView;
use ringfence_client::broker_state::BrokerProblem;
use ringfence_core::security::Access;
use ringfence_core::util::text::joined;
use ringfence_engine::io::uring::now;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::health::{Impact, Subject};
use ringfence_protocol::native::NodeId;
use serde::Serialize;
use serde_json::{Value, json};

use super::api::ApiRequest;
use super::cluster::{Cluster, Snapshot};
use crate::partition_state::{State, conditions, observed_state};

const MAX_EXAMPLES: usize = 10;
/// The threshold of the alert for slow syncs.
const SLOW_SYNC_US: u64 = 100_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    Critical,
    Warning,
    Ok,
}

impl Severity {
    fn of_impact(impact: Impact) -> Severity {
        if impact == Impact::Warning { Severity::Warning } else { Severity::Critical }
    }

    pub(super) fn of_broker(problem: BrokerProblem) -> Severity {
        match problem {
            BrokerProblem::Listed(_, impact) => Severity::of_impact(impact),
            BrokerProblem::Down | BrokerProblem::Slow(_) => Severity::Warning,
            BrokerProblem::Unresponsive | BrokerProblem::FailedDrive(_) | BrokerProblem::RefusesWrites => {
                Severity::Critical
            }
        }
    }

    pub(super) fn of(state: &State) -> Severity {
        match state {
            State::Offline { .. } | State::LeaderUnresponsive(_) | State::Fenced(_) => Severity::Critical,
            State::UnderReplicated { .. } | State::Unclean => Severity::Warning,
            State::Moving { .. } | State::Healthy => Severity::Ok,
        }
    }
}

#[derive(Debug, Serialize)]
struct Problem {
    severity: Severity,
    title: String,
    detail: String,
    partitions: Vec<Value>,
}

fn problem(severity: Severity, title: impl Into<String>, detail: impl Into<String>) -> Problem {
    Problem {
        severity,
        title: title.into(),
        detail: detail.into(),
        partitions: Vec::new(),
    }
}

fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Responds even when the cluster is unreachable.
pub(super) async fn get(cluster: &Cluster, request: &ApiRequest) -> Value {
    let (node, snapshot) = (cluster.own_node(), cluster.checked_snapshot().await);
    let not_ready = request.not_ready.iter().map(|why| {
        problem(
            Severity::Critical,
            format!("Broker {node} is not ready"),
            why.trim(),
        )
    });
    let mut problems: Vec<Problem> = not_ready.collect();
    problems.extend(of_lists(NodeId(node), request, snapshot.as_deref().ok()));
    match &snapshot {
        Ok(snapshot) => {
            let crashed = super::operations::with_crashes(snapshot)
                .await
                .unwrap_or_default()
                .down;
            problems.extend(of_brokers(snapshot, &crashed));
            problems.extend(of_partitions(snapshot, &request.access));
            problems.extend(of_moves(snapshot, &request.access));
            problems.extend(of_shards(snapshot));
            problems.extend(of_metrics(snapshot));
        }
        Err(error) => problems.push(problem(
            Severity::Critical,
            "The state of the cluster is unknown",
            error.to_string(),
        )),
    }
    problems.sort_by_key(|problem| problem.severity);
    let view = snapshot.as_ref().ok().map(|snapshot| &snapshot.view);
    let info = view.map(|view| &view.info);
    let unclean = view.map(|view| view.unclean_elections(|topic| request.access.sees(topic)));
    json!({
        "status": problems.first().map_or(Severity::Ok, |problem| problem.severity),
        "cluster": info.map(|info| info.cluster.to_string()),
        "broker": node,
        "version": env!("CARGO_PKG_VERSION"),
        "controller": info.and_then(|info| info.controller).map(|node| node.0),
        "time_ms": snapshot.as_ref().map_or_else(|_| now().wall_ms, |snapshot| snapshot.time_ms),
        "counts": view.map(counts),
        "problems": problems,
        "unclean_elections": unclean,
    })
}

fn counts(view: &ClusterView) -> Value {
    json!({
        "brokers": view.info.brokers.len(),
        "unresponsive": view.silent.len(),
        "topics": view.info.topics.len(),
        "partitions": view.info.partitions.len(),
    })
}

/// This broker's own list needs no snapshot.
fn of_lists(own: NodeId, request: &ApiRequest, snapshot: Option<&Snapshot>) -> Vec<Problem> {
    // What makes this broker unready has been named as the reason for that.
    let local = request.problems.iter().filter(|it| it.impact != Impact::Unready);
    let mut listed = Vec::from_iter(local.map(|it| (own, it.clone())));
    if let Some(Snapshot { view, .. }) = snapshot {
        listed.extend(
            view.listed_problems()
                .filter(|(node, it)| *node != own && it.subject != Subject::Mirror),
        );
        listed.retain(|(node, it)| !view.is_shown_by_shard(*node, it));
    }
    // The brokers share etcd, so one speaks for all.
    let witness = listed
        .iter()
        .find(|(_, it)| it.subject == Subject::Etcd)
        .map(|(node, _)| *node);
    let describe = |(node, found): (NodeId, ringfence_protocol::health::Problem)| {
        let title = match found.subject {
            Subject::Etcd if witness != Some(node) => return None,
            Subject::Etcd if node == own => "The cluster cannot fail over".to_owned(),
            Subject::Mirror => "The mirror does not protect everything".to_owned(),
            subject => format!("Broker {node} {}", subject.summary()),
        };
        Some(problem(
            Severity::of_impact(found.impact),
            title,
            found.to_string(),
        ))
    };
    listed.into_iter().filter_map(describe).collect()
}

fn of_brokers(snapshot: &Snapshot, crashed: &[u32]) -> impl Iterator<Item = Problem> {
    snapshot.view.nodes().into_iter().flat_map(move |node| {
        let problems = snapshot.view.broker_problems(node).into_iter();
        problems.filter_map(move |found| match found {
            BrokerProblem::Down if crashed.contains(&node.0) => Some(problem(
                Severity::of_broker(found),
                format!("Broker {node} is down"),
                "A fault scenario has crashed it. `ringfence fault clear` restarts it.",
            )),
            _ => of_broker(snapshot, node, found),
        })
    })
}

fn of_broker(snapshot: &Snapshot, node: NodeId, found: BrokerProblem) -> Option<Problem> {
    let severity = Severity::of_broker(found);
    Some(match found {
        BrokerProblem::Down => problem(
            severity,
            format!("Broker {node} is down"),
            "It has replicas but is not in the cluster. Start it, or move its replicas with `ringfence reassign`.",
        ),
        BrokerProblem::Unresponsive => {
            let is_controller = snapshot.view.info.controller == Some(node);
            let role = if is_controller { ", the controller," } else { "" };
            problem(
                severity,
                format!("Broker {node}{role} does not respond"),
                "It still counts as live. Check its process and the network to its native port.",
            )
        }
        BrokerProblem::FailedDrive(drive) => problem(
            severity,
            format!("Drive {drive} of broker {node} has failed"),
            "Restore or replace it. In a cluster, `ringfence cluster rebalance` moves its replicas to other brokers.",
        ),
        BrokerProblem::Slow(slow) => problem(
            severity,
            format!("Broker {node} has a slow {}", slow.part.name()),
            format!(
                "It has handed over its leadership and left the ISRs that can do without it. It returns once it is fast again. Check {}.",
                slow.suspects()
            ),
        ),
        // These are shown with their causes.
        BrokerProblem::RefusesWrites | BrokerProblem::Listed(..) => return None,
    })
}

/// One problem per kind of state.
fn of_partitions(snapshot: &Snapshot, access: &Access) -> Vec<Problem> {
    let states = snapshot.partitions().flat_map(|(topic, status)| {
        let worst = observed_state(status, &snapshot.view.live, &snapshot.view.silent);
        let all = conditions(worst, status).into_iter();
        all.map(move |state| (state, topic, status.partition.index))
    });
    let mut unhealthy: Vec<_> = states
        .filter(|(state, ..)| Severity::of(state) != Severity::Ok)
        .collect();
    // Take the examples from as many topics as possible, user topics first.
    unhealthy.sort_by_key(|(state, topic, index)| (state.rank(), *index, topic.starts_with("__"), *topic));
    let kinds = unhealthy.chunk_by(|a, b| a.0.rank() == b.0.rank()).map(|kind| {
        let visible = kind.iter().filter(|(_, topic, _)| access.sees(topic));
        let mut examples = Vec::from_iter(visible.take(MAX_EXAMPLES));
        examples.sort_by_key(|(_, topic, index)| (topic.starts_with("__"), *topic, *index));
        // The detail is about the first partition that the reader sees.
        let (what, detail) = explain(examples.first().map_or(&kind[0].0, |it| &it.0));
        Problem {
            partitions: examples
                .iter()
                .map(|(_, topic, index)| json!({"topic": topic, "partition": index}))
                .collect(),
            ..problem(
                Severity::of(&kind[0].0),
                format!("{} {what}", count(kind.len() as u64, "partition")),
                detail,
            )
        }
    });
    kinds.collect()
}

fn of_moves(snapshot: &Snapshot, access: &Access) -> Option<Problem> {
    let blocked: Vec<_> = snapshot.view.blocked_moves().collect();
    let example = |(partition, _): &(PartitionId, _)| {
        let mut topics = snapshot.view.info.topics.iter();
        let topic = topics
            .find(|it| it.id == partition.topic)
            .filter(|it| access.sees(&it.name))?;
        Some(json!({"topic": topic.name, "partition": partition.index}))
    };
    let title = format!("{} standing still", count(blocked.len() as u64, "move"));
    Some(Problem {
        partitions: blocked.iter().filter_map(example).take(MAX_EXAMPLES).collect(),
        ..problem(
            Severity::Warning,
            title,
            format!("The first waits because {}.", blocked.first()?.1),
        )
    })
}

fn why_offline(wait_for: &[NodeId], cause: &str) -> String {
    let noun = match wait_for {
        [] => {
            return "No replica of the first is known to be complete; see `ringfence elect --type unclean`."
                .to_owned();
        }
        [_] => "broker",
        _ => "brokers",
    };
    let colon = if cause.is_empty() { "" } else { ": " };
    format!("The first waits for {noun} {}{colon}{cause}.", joined(wait_for))
}

fn explain(state: &State) -> (&'static str, String) {
    match state {
        State::Offline { wait_for, cause } => (
            "offline",
            format!(
                "Nothing can be read or written there. {}",
                why_offline(wait_for, cause)
            ),
        ),
        State::LeaderUnresponsive(leader) => (
            "with an unresponsive leader",
            format!(
                "Broker {leader} leads the first. The controller elects another leader once the session expires."
            ),
        ),
        State::Fenced(why) => (
            "refusing writes",
            format!("The first says: {why}. See its leader's log."),
        ),
        State::Unclean => (
            "after an unclean election",
            "Committed records may have been lost. The epoch timeline shows which.".to_owned(),
        ),
        State::UnderReplicated { without } => (
            "under-replicated",
            format!(
                "Redundancy is reduced: the ISR of the first lacks broker {}. Its epoch timeline says why.",
                joined(without)
            ),
        ),
        State::Moving { .. } | State::Healthy => ("healthy", String::new()),
    }
}

fn of_shards(snapshot: &Snapshot) -> impl Iterator<Item = Problem> {
    let refusing = snapshot
        .view
        .info
        .shards
        .iter()
        .filter(|shard| !shard.fenced.is_empty());
    let refusing = refusing.map(|shard| {
        problem(
            Severity::Critical,
            format!("Shard {} of broker {} refuses writes", shard.shard, shard.node),
            &shard.fenced,
        )
    });
    let slow = snapshot
        .nonzero("journal_write_p99_us")
        .filter(|(_, micros)| *micros > SLOW_SYNC_US);
    refusing.chain(slow.map(|(shard, micros)| {
        let detail = format!(
            "Their p99 is {} ms. Check the device's load, and run `ringfence doctor` there.",
            micros / 1000
        );
        problem(
            Severity::Warning,
            format!("Slow syncs on shard {} of broker {}", shard.shard, shard.node),
            detail,
        )
    }))
}

/// Metric, severity, what it counts, the rest of the title, and the detail.
const ALARMING: [(&str, Severity, &str, &str, &str); 6] = [
    (
        "partitions_under_min_isr",
        Severity::Critical,
        "partition",
        "below min.insync.replicas",
        "Produces with acks=all are refused there. Bring a missing replica back.",
    ),
    (
        "damaged_ranges",
        Severity::Critical,
        "range",
        "of offsets damaged",
        "Other replicas repair them if they can. The operations page lists them; `ringfence repair` skips what is lost.",
    ),
    (
        "replicas_stopped",
        Severity::Critical,
        "replica",
        "stopped following",
        "A leader lacked committed records, and the follower refused to truncate them. See the broker's log.",
    ),
    (
        "partitions_fenced",
        Severity::Warning,
        "replica",
        "fenced",
        "A write failed or recovery found damage. They are resynced if another replica can lead.",
    ),
    (
        "partitions_below_default_factor",
        Severity::Warning,
        "partition",
        "below the default replication factor",
        "Their topics were created while there were too few brokers. Replicas are added as brokers join.",
    ),
    (
        "fault_rules",
        Severity::Warning,
        "injected fault rule",
        "active",
        "Rules count once per shard. The operations page lists them; `ringfence fault clear` removes them.",
    ),
];

fn of_metrics(snapshot: &Snapshot) -> impl Iterator<Item = Problem> {
    ALARMING
        .into_iter()
        .filter_map(|(name, severity, noun, what, detail)| {
            let total: u64 = snapshot.nonzero(name).map(|(_, value)| value).sum();
            (total > 0).then(|| problem(severity, format!("{} {what}", count(total, noun)), detail))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offline_partition_is_explained_in_a_sentence() {
        assert_eq!(why_offline(&[NodeId(2)], ""), "The first waits for broker 2.");
        assert_eq!(
            why_offline(&[NodeId(2), NodeId(3)], "a write failed"),
            "The first waits for brokers 2,3: a write failed."
        );
        assert!(why_offline(&[], "").contains("--type unclean"));
    }
}
