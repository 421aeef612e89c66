//! Validation of where new partitions go: manual replica assignments, and failed drives.
//!
//! An assignment lists the replicas of each new partition in index order, preferred leader first. An empty one leaves
//! the placement to the cluster.

use std::collections::BTreeSet;
use std::ops::Range;

use ringfence_engine::io::rng::Rng;
use ringfence_protocol::native::CreateTopic;
use ringfence_protocol::topic_name::is_internal_topic;

use crate::metadata::validation::TopicError;
use crate::{NodeId, PartitionId, TopicId};

/// Enough to hit each of 32 drives.
const ID_ATTEMPTS: usize = 1_000;

fn refuse<T>(message: String) -> Result<T, TopicError> {
    Err(TopicError::Assignment(message))
}

/// The brokers that an assignment of new partitions may name.
#[derive(Debug)]
pub(crate) struct Assignable {
    /// Those that can lead a new partition.
    pub(crate) live: Vec<NodeId>,
    /// Those that are registered, but down or shutting down.
    pub(crate) absent: Vec<NodeId>,
}

impl Assignable {
    pub(crate) fn only(node: NodeId) -> Assignable {
        Assignable {
            live: vec![node],
            absent: Vec::new(),
        }
    }
}

/// Refuses new partitions for which there is no working drive.
pub(crate) fn check_drives(
    topic: TopicId,
    mut new: Range<u32>,
    has_drive: impl Fn(PartitionId) -> bool,
) -> Result<(), TopicError> {
    match new.find(|&index| !has_drive(PartitionId { topic, index })) {
        Some(index) => refuse(format!(
            "partition {index} would be on a failed drive, because partitions take the drives in turn; ask for fewer \
             partitions, or restore the drive that `ringfence cluster` names"
        )),
        None => Ok(()),
    }
}

/// The id of a new topic, which decides its drives: `preferred`, or another if that puts a partition on a failed one.
pub(crate) fn id_on_working_drives(
    name: &str,
    preferred: TopicId,
    partitions: u32,
    has_drive: impl Fn(PartitionId) -> bool,
) -> Result<TopicId, TopicError> {
    let check = |id| check_drives(id, 0..partitions, &has_drive);
    let Err(error) = check(preferred) else {
        return Ok(preferred);
    };
    let bits = u128::from_be_bytes(preferred.0);
    let mut rng = Rng::new(bits as u64);
    let mut others = (0..ID_ATTEMPTS).map(|_| TopicId((bits ^ u128::from(rng.bits())).to_be_bytes()));
    // Without its topic no group or transaction would work, instead of those on the working drives.
    let fallback = is_internal_topic(name).then_some(preferred);
    others.find(|id| check(*id).is_ok()).or(fallback).ok_or(error)
}

/// Checks that `replicas` are distinct and all among `available`.
pub(crate) fn check_brokers(replicas: &[NodeId], available: &[NodeId]) -> Result<(), TopicError> {
    let distinct: BTreeSet<NodeId> = replicas.iter().copied().collect();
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
        if !replicas.iter().any(|node| brokers.live.contains(node)) {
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
