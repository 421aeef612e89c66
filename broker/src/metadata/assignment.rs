//! Replicas that people choose for new partitions, instead of leaving that to the cluster.
//!
//! An assignment has the brokers of each new partition in order of index, the preferred leader first; an empty one chooses nothing.

use std::collections::BTreeSet;

use super::catalog::TopicError;
use crate::native::{CreateTopic, NodeId};

fn refuse<T>(message: String) -> Result<T, TopicError> {
    Err(TopicError::Assignment(message))
}

/// Checks that a partition can be on these brokers, `homes` being all that take new ones.
pub(crate) fn check_brokers(replicas: &[NodeId], homes: &[u32]) -> Result<(), TopicError> {
    let distinct: BTreeSet<u32> = replicas.iter().map(|node| node.0).collect();
    let named = || {
        let named: Vec<String> = replicas.iter().map(NodeId::to_string).collect();
        named.join(", ")
    };
    if distinct.len() < replicas.len() {
        return refuse(format!("a broker is named twice in {}", named()));
    }
    match distinct.iter().find(|node| !homes.contains(node)) {
        Some(node) => refuse(format!("broker {node} is not in the cluster, or is offline")),
        None => Ok(()),
    }
}

/// Checks an assignment for partitions of `factor` replicas each.
fn check(assignment: &[Vec<NodeId>], factor: usize, homes: &[u32]) -> Result<(), TopicError> {
    if let Some(other) = assignment.iter().find(|replicas| replicas.len() != factor) {
        let count = other.len();
        return refuse(format!(
            "one partition has {count} replicas and another {factor}; all must have the same number"
        ));
    }
    assignment
        .iter()
        .try_for_each(|replicas| check_brokers(replicas, homes))
}

/// The number of partitions and of replicas that a new topic's assignment comes to, if it has one.
///
/// # Errors
/// When the request counts them too, or its replicas cannot be there.
pub(crate) fn of_new(request: &CreateTopic, homes: &[u32]) -> Result<Option<(u32, u16)>, TopicError> {
    let Some(first) = request.assignment.first() else {
        return Ok(None);
    };
    if (request.partitions, request.replication_factor) != (0, 0) {
        return Err(TopicError::Counted);
    }
    if first.is_empty() {
        return refuse("a partition has no replicas".to_owned());
    }
    check(&request.assignment, first.len(), homes)?;
    // No more than brokers, which are distinct; `check_partitions` sees to the other one.
    Ok(Some((request.assignment.len() as u32, first.len() as u16)))
}

/// Checks the assignment, if there is one, of `added` partitions of a topic with `factor` replicas.
///
/// # Errors
/// When it is for another number of them, or its replicas cannot be there.
pub(crate) fn check_added(
    assignment: &[Vec<NodeId>],
    added: u32,
    factor: u16,
    homes: &[u32],
) -> Result<(), TopicError> {
    if ![0, added as usize].contains(&assignment.len()) {
        let named = assignment.len();
        return refuse(format!(
            "{added} partitions are added, but replicas are named for {named}"
        ));
    }
    check(assignment, usize::from(factor), homes)
}
