//! Why the controller changed a partition's leader or ISR, in words for the epoch timeline.

use std::collections::BTreeSet;

use ringfence_protocol::slow_broker::SlowPart;

use super::rules::IsrChangeRequest;
use crate::controller::brokers::Brokers;
use crate::metadata::records::PartitionRecord;
use crate::wire::IsrRequest;
use crate::{NodeId, PartitionId};

pub(super) fn explain(
    before: &PartitionRecord,
    after: &PartitionRecord,
    at: PartitionId,
    brokers: &Brokers,
    request: Option<&IsrChangeRequest>,
) -> String {
    let claim = request.filter(|it| it.is_claim(before) && after.leader_epoch != before.leader_epoch);
    if let Some(claim) = claim.filter(|it| !it.disputes()) {
        return format!("broker {} could not read the leader's newest records", claim.from);
    }
    if let Some(claim) = claim.filter(|it| after.leader == Some(it.from)) {
        return format!(
            "broker {} had committed records that the leader lacked",
            claim.from
        );
    }
    if let Some(request) = request.filter(|it| {
        matches!(it.change.request, IsrRequest::Yield(_)) && after.leader_epoch != before.leader_epoch
    }) {
        return format!(
            "broker {} handed over: its followers could not reach it or read its log, or one that served its consumers was down",
            request.from
        );
    }
    if after.truncated && before.leader_epoch != after.leader_epoch {
        return "an operator had the records truncated that clients wrote into the copy".to_owned();
    }
    let is_requested = request.is_some_and(|it| it.proposed_isr().is_some());
    let replaced = before
        .leader
        .filter(|_| before.leader_epoch != after.leader_epoch);
    let left = before
        .isr
        .iter()
        .copied()
        .filter(|node| !after.isr.contains(node));
    let mut causes = Vec::new();
    for node in left.chain(replaced).collect::<BTreeSet<NodeId>>() {
        let lagged =
            (is_requested && !after.isr.contains(&node)).then_some("lagged for replica.lag.time.max.ms");
        let cause = trouble(node, after, at, brokers).or(lagged);
        causes.extend(cause.map(|cause| format!("broker {node} {cause}")));
    }
    if before.leader_epoch == after.leader_epoch {
        let joined = after.isr.iter().filter(|node| !before.isr.contains(node));
        causes.extend(joined.map(|node| format!("broker {node} caught up")));
    } else if causes.is_empty() || after.unclean || after.leader.is_none() {
        causes.push(election(before, after).to_owned());
    }
    if causes.is_empty() {
        "a replica could no longer be counted on".to_owned()
    } else {
        causes.join("; ")
    }
}

fn trouble(
    node: NodeId,
    after: &PartitionRecord,
    at: PartitionId,
    brokers: &Brokers,
) -> Option<&'static str> {
    Some(if !after.replicas.contains(&node) {
        "was reassigned away"
    } else if brokers.is_shutting_down(node) {
        "began a controlled shutdown"
    } else if brokers.is_drained(node) && after.isr.contains(&node) && after.leader != Some(node) {
        "was drained"
    } else if !brokers.is_alive(node) {
        "was down or unreachable"
    } else if brokers.has_lost_records(node, at) {
        "returned without its records"
    } else if brokers.is_arriving(node) || brokers.awaits_epoch(node, at) {
        "restarted"
    } else if !brokers.is_replica_online(node, at) {
        "had a failed replica or a stalled disk"
    } else if brokers.is_exhausted(node, at) {
        "could not write for lack of space or another resource"
    } else if brokers.is_silent(node) {
        "did not respond"
    } else if brokers.newcomers().is_overdue(node) {
        "was not reached by the other brokers"
    } else {
        match brokers.slow().filter(|slow| slow.covers(node, at))?.part {
            SlowPart::Disk => "had a slow disk",
            SlowPart::Link => "had a slow link",
        }
    })
}

fn election(before: &PartitionRecord, after: &PartitionRecord) -> &'static str {
    match (before.leader, after.leader) {
        (_, None) if after.has_voters() => "the voters' logs had to be compared",
        (_, None) => "no replica could be elected cleanly",
        _ if after.unclean => "no replica was known to have all committed records",
        (None, _) => "an eligible replica became available",
        _ if (&before.replicas, &before.adding, &before.removing)
            != (&after.replicas, &after.adding, &after.removing) =>
        {
            "reassignment"
        }
        _ if before.leader == after.leader => "a replica restarted or needed a resync",
        _ => "preferred leader election",
    }
}
