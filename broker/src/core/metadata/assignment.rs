//! Validation of manual replica assignments for new partitions.
//!
//! An assignment lists the replicas of each new partition in index order, preferred leader first. An empty one leaves
//! the placement to the cluster.

use std::collections::BTreeSet;

use crate::core::metadata::validation::TopicError;
use crate::protocol::native::{CreateTopic, NodeId};

fn refuse<T>(message: String) -> Result<T, TopicError> {
    Err(TopicError::Assignment(message))
}

/// The brokers that an assignment of new partitions may name.
#[derive(Debug)]
pub(crate) struct Assignable {
    /// Those that can lead a new partition.
    pub(crate) live: Vec<u32>,
    /// Those that are registered, but down or shutting down.
    pub(crate) absent: Vec<u32>,
}

impl Assignable {
    pub(crate) fn only(node: u32) -> Assignable {
        Assignable {
            live: vec![node],
            absent: Vec::new(),
        }
    }
}

/// Checks that `replicas` are distinct and all among `available`.
pub(crate) fn check_brokers(replicas: &[NodeId], available: &[u32]) -> Result<(), TopicError> {
    let distinct: BTreeSet<u32> = replicas.iter().map(|node| node.0).collect();
    let named = || {
        let named: Vec<String> = replicas.iter().map(NodeId::to_string).collect();
        named.join(", ")
    };
    if distinct.len() < replicas.len() {
        return refuse(format!("a broker is named twice in {}", named()));
    }
    match distinct.iter().find(|node| !available.contains(node)) {
        Some(node) => refuse(format!(
            "broker {node} is not in the cluster, or is offline or being decommissioned"
        )),
        None => Ok(()),
    }
}

/// Checks an assignment for partitions of `factor` replicas each.
fn check(assignment: &[Vec<NodeId>], factor: usize, brokers: &Assignable) -> Result<(), TopicError> {
    if let Some(other) = assignment.iter().find(|replicas| replicas.len() != factor) {
        let count = other.len();
        return refuse(format!(
            "one partition has {count} replicas and another {factor}; all must have the same number"
        ));
    }
    let registered = [&brokers.live[..], &brokers.absent].concat();
    for (index, replicas) in assignment.iter().enumerate() {
        check_brokers(replicas, &registered)?;
        if !replicas.iter().any(|node| brokers.live.contains(&node.0)) {
            return refuse(format!(
                "all brokers of entry {index} of the assignment are offline; start one, or name a live broker"
            ));
        }
    }
    Ok(())
}

/// Returns the partition count and replication factor that a new topic's assignment implies, if it has one.
///
/// # Errors
/// When the request also sets either number, or the assignment is invalid.
pub(crate) fn of_new(request: &CreateTopic, brokers: &Assignable) -> Result<Option<(u32, u16)>, TopicError> {
    let Some(first) = request.assignment.first() else {
        return Ok(None);
    };
    if (request.partitions, request.replication_factor) != (0, 0) {
        return Err(TopicError::Counted);
    }
    if first.is_empty() {
        return refuse("a partition has no replicas".to_owned());
    }
    check(&request.assignment, first.len(), brokers)?;
    // Replicas are distinct brokers, so their count fits. `check_partitions` bounds the partition count.
    Ok(Some((request.assignment.len() as u32, first.len() as u16)))
}

/// Checks the assignment, if there is one, of `added` partitions of a topic with `factor` replicas.
///
/// # Errors
/// When it covers a different number of partitions, or is invalid.
pub(crate) fn check_added(
    assignment: &[Vec<NodeId>],
    added: u32,
    factor: u16,
    brokers: &Assignable,
) -> Result<(), TopicError> {
    if ![0, added as usize].contains(&assignment.len()) {
        let named = assignment.len();
        return refuse(format!(
            "{added} partitions are added, but replicas are named for {named}"
        ));
    }
    check(assignment, usize::from(factor), brokers)
}
