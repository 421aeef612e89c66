//! A partition's health as one state with its reason. The most severe condition wins.

use std::collections::BTreeSet;
use std::fmt;

use ringfence_client::ClusterView;
use ringfence_core::metadata::records::awaited_replicas;
use ringfence_core::util::text::joined;
use ringfence_engine::types::TopicId;
use ringfence_protocol::native::{NodeId, PartitionStatus};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// There is no leader. One is elected when the listed replicas have returned.
    Offline {
        wait_for: Vec<NodeId>,
        /// Why one of them cannot lead although its broker runs; may be empty.
        cause: String,
    },
    /// The leader does not respond, and no other leader has been elected yet.
    LeaderUnresponsive(NodeId),
    /// The leader refuses writes.
    Fenced(String),
    /// These replicas are not in the ISR.
    UnderReplicated {
        without: Vec<NodeId>,
    },
    /// A reassignment is in progress.
    Moving {
        to: Vec<NodeId>,
        from: Vec<NodeId>,
    },
    /// The leader was elected although other replicas may have had more records.
    Unclean,
    Healthy,
}

impl State {
    /// Sort key, most severe first.
    pub fn rank(&self) -> u8 {
        match self {
            State::Offline { .. } => 0,
            State::LeaderUnresponsive(_) => 1,
            State::Fenced(_) => 2,
            State::UnderReplicated { .. } => 3,
            State::Moving { .. } => 4,
            State::Unclean => 5,
            State::Healthy => 6,
        }
    }
}

/// Like [`state`], but also reports a leader that is among the `silent` brokers.
pub fn observed_state(status: &PartitionStatus, live: &BTreeSet<NodeId>, silent: &BTreeSet<NodeId>) -> State {
    let leader = status.leader.filter(|leader| silent.contains(leader));
    leader.map_or_else(|| state(status, live), State::LeaderUnresponsive)
}

/// The state according to the partition's metadata and its leader's report.
pub fn state(status: &PartitionStatus, live: &BTreeSet<NodeId>) -> State {
    if status.leader.is_none() {
        return State::Offline {
            wait_for: awaited(status, live),
            cause: status.fenced.clone(),
        };
    }
    if !status.fenced.is_empty() {
        return State::Fenced(status.fenced.clone());
    }
    let without = out_of_sync(status);
    if !without.is_empty() {
        return State::UnderReplicated { without };
    }
    let (to, from) = (status.adding.clone(), status.removing.clone());
    match to.is_empty() && from.is_empty() {
        true if status.unclean => State::Unclean,
        true => State::Healthy,
        false => State::Moving { to, from },
    }
}

/// The `worst` state of a partition, and the milder ones that it hides but that are counted too.
pub fn conditions(worst: State, status: &PartitionStatus) -> Vec<State> {
    let without = out_of_sync(status);
    let hidden = [
        (!without.is_empty()).then_some(State::UnderReplicated { without }),
        status.unclean.then_some(State::Unclean),
    ];
    let rank = worst.rank();
    let mut all = vec![worst];
    all.extend(hidden.into_iter().flatten().filter(|it| it.rank() > rank));
    all
}

fn awaited(status: &PartitionStatus, live: &BTreeSet<NodeId>) -> Vec<NodeId> {
    let candidates = [status.isr.as_slice(), &status.eligible].concat();
    let missing = awaited_replicas(&candidates, &status.replicas, |node| live.contains(&node));
    // A candidate may have failed although its broker runs.
    let is_for_missing = !candidates.is_empty() && !missing.is_empty() && status.fenced.is_empty();
    Vec::from_iter(BTreeSet::from_iter(if is_for_missing {
        missing
    } else {
        candidates
    }))
}

/// Replicas outside the ISR, except those that a reassignment is adding.
pub fn out_of_sync(status: &PartitionStatus) -> Vec<NodeId> {
    let there = |node: &&NodeId| !status.isr.contains(node) && !status.adding.contains(node);
    status.replicas.iter().filter(there).copied().collect()
}

/// Whether the partition is under-replicated, regardless of more severe conditions.
pub fn is_under_replicated(status: &PartitionStatus) -> bool {
    !out_of_sync(status).is_empty()
}

/// Whether a reassignment is in progress, regardless of more severe conditions.
pub fn is_moving(status: &PartitionStatus) -> bool {
    !status.adding.is_empty() || !status.removing.is_empty()
}

/// The leader's report of its replica; `None` without a leader that responded.
pub fn leader_report<'a>(view: &'a ClusterView, status: &PartitionStatus) -> Option<&'a PartitionStatus> {
    view.replica(status.partition, status.leader?)
}

/// The size of one copy of a topic, given that of its leaders' replicas. Records that the bucket has too count once.
pub fn with_bucket(view: &ClusterView, topic: TopicId, local_bytes: u64) -> u64 {
    let tier = view.info.tier_usage(topic);
    local_bytes.max(tier.map_or(0, |it| it.remote_bytes + it.upload_lag_bytes))
}

pub fn ids(nodes: &[NodeId]) -> Vec<u32> {
    nodes.iter().map(|node| node.0).collect()
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            State::Offline { wait_for, .. } if wait_for.is_empty() => f.write_str(
                "offline, no replica is known to be complete: see `ringfence elect --type unclean`",
            ),
            State::Offline { wait_for, cause } if !cause.is_empty() => {
                write!(f, "offline, waits for {}: {cause}", joined(wait_for))
            }
            State::Offline { wait_for, .. } => write!(f, "offline, waits for {}", joined(wait_for)),
            State::LeaderUnresponsive(leader) => write!(f, "its leader, {leader}, does not respond"),
            State::Fenced(why) => f.write_str(why),
            State::UnderReplicated { without } => write!(f, "without {}", joined(without)),
            State::Moving { to, from } => {
                let parts = [("to", to), ("away from", from)]
                    .into_iter()
                    .filter(|(_, nodes)| !nodes.is_empty());
                let parts: Vec<String> = parts
                    .map(|(word, nodes)| format!("{word} {}", joined(nodes)))
                    .collect();
                write!(f, "moves {}", parts.join(" and "))
            }
            State::Unclean => f.write_str("unclean election, records may be lost"),
            State::Healthy => f.write_str("ok"),
        }
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::{LeaderEpoch, PartitionId, ShardId};

    use super::*;

    fn nodes(ids: &[u32]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn status(leader: Option<u32>, replicas: &[u32], isr: &[u32]) -> PartitionStatus {
        PartitionStatus {
            partition: PartitionId {
                topic: TopicId([1; 16]),
                index: 0,
            },
            leader: leader.map(NodeId),
            leader_epoch: LeaderEpoch(1),
            partition_epoch: 1,
            shard: ShardId(0),
            replicas: nodes(replicas),
            isr: nodes(isr),
            eligible: Vec::new(),
            unclean: false,
            adding: Vec::new(),
            removing: Vec::new(),
            log_start: None,
            high_watermark: None,
            durable_end: None,
            log_end: None,
            bytes: 0,
            fenced: String::new(),
        }
    }

    #[test]
    fn an_unresponsive_leader_is_reported() {
        let whole = status(Some(1), &[1, 2], &[1, 2]);
        let reported = |silent: &[u32]| {
            observed_state(&whole, &BTreeSet::new(), &nodes(silent).into_iter().collect()).to_string()
        };
        assert_eq!(reported(&[2]), "ok");
        assert_eq!(reported(&[1]), "its leader, 1, does not respond");
    }

    #[test]
    fn a_partition_waits_for_the_brokers_that_are_missing() {
        for (eligible, live, awaited) in [
            (&[2][..], &[1, 2][..], "3"),
            (&[2], &[1], "2"),
            (&[2, 3], &[2], "3"),
        ] {
            let offline = PartitionStatus {
                eligible: nodes(eligible),
                ..status(None, &[1, 2, 3], &[])
            };
            let shown = state(&offline, &nodes(live).into_iter().collect()).to_string();
            assert_eq!(shown, format!("offline, waits for {awaited}"));
        }
    }

    fn ranks(status: &PartitionStatus) -> Vec<u8> {
        let all = conditions(state(status, &BTreeSet::new()), status);
        all.iter().map(State::rank).collect()
    }

    #[test]
    fn an_offline_partition_counts_as_under_replicated_too() {
        assert_eq!(ranks(&status(None, &[1, 2], &[1])), [0, 3]);
        assert_eq!(ranks(&status(Some(1), &[1, 2], &[1])), [3]);
        assert_eq!(ranks(&status(Some(1), &[1, 2], &[1, 2])), [6]);
    }

    #[test]
    fn a_missing_replica_hides_no_unclean_election() {
        let unclean = PartitionStatus {
            unclean: true,
            ..status(Some(1), &[1, 2], &[1])
        };
        assert_eq!(ranks(&unclean), [3, 5]);
    }

    #[test]
    fn the_worst_state_is_reported() {
        let whole = status(Some(1), &[1, 2], &[2, 1]);
        let short = status(Some(1), &[1, 2, 3], &[1]);
        let moving = PartitionStatus {
            adding: nodes(&[4]),
            removing: nodes(&[2]),
            ..status(Some(1), &[1, 4, 2], &[1, 2])
        };
        let unclean = PartitionStatus {
            unclean: true,
            ..whole.clone()
        };
        let fenced = PartitionStatus {
            fenced: "a write failed".to_owned(),
            ..short.clone()
        };
        let offline = PartitionStatus {
            eligible: nodes(&[2]),
            ..status(None, &[1, 2, 3], &[3])
        };
        let reported = [
            (&offline, "offline, waits for 2,3"),
            (&fenced, "a write failed"),
            (&short, "without 2,3"),
            (&moving, "moves to 4 and away from 2"),
            (&unclean, "unclean election, records may be lost"),
            (&whole, "ok"),
        ];
        let state = |status| state(status, &BTreeSet::new());
        for (status, text) in reported {
            assert_eq!(state(status).to_string(), text);
        }
        assert!(
            reported
                .windows(2)
                .all(|pair| state(pair[0].0).rank() < state(pair[1].0).rank())
        );
        assert!(is_moving(&moving) && !is_under_replicated(&moving) && is_under_replicated(&offline));
    }
}
