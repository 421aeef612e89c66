//! What is wrong with a broker. The commands and the console's pages all take it from here.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;

use ringfence_protocol::health::{Impact, Problem, Subject};
use ringfence_protocol::native::{ClusterInfo, NodeId, ShardStatus};
use ringfence_protocol::slow_broker::SlowBroker;
use ringfence_protocol::unclean::UncleanHistory;

use super::ClusterView;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrokerProblem {
    Down,
    /// It counts as live, but has not responded.
    Unresponsive,
    /// One of several, by number.
    FailedDrive(u64),
    /// For another reason than a failed drive.
    RefusesWrites,
    /// From its own list.
    Listed(Subject, Impact),
    Slow(SlowBroker),
}

impl fmt::Display for BrokerProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BrokerProblem::Down => f.write_str("down"),
            BrokerProblem::Unresponsive => f.write_str("does not respond"),
            BrokerProblem::FailedDrive(drive) => write!(f, "drive {drive} failed"),
            BrokerProblem::RefusesWrites => f.write_str("refuses writes"),
            BrokerProblem::Listed(subject, _) => f.write_str(subject.summary()),
            BrokerProblem::Slow(slow) => write!(f, "slow {}", slow.part.name()),
        }
    }
}

pub fn metric(shard: &ShardStatus, name: &str) -> Option<u64> {
    shard.figures.iter().find(|it| it.name == name).map(|it| it.value)
}

fn failed_drive(shard: &ShardStatus) -> Option<u64> {
    metric(shard, "drive").filter(|_| metric(shard, "drive_online") == Some(0))
}

/// Names the failed drive in the status of each partition that is led from it, or waits for it.
pub(super) fn name_failed_drives(info: &mut ClusterInfo) {
    for shard in info.shards.iter().filter(|it| !it.fenced.is_empty()) {
        let node = shard.node;
        let broker = info.brokers.iter().find(|it| it.node == node);
        let Some((broker, drive)) = broker.zip(failed_drive(shard)) else {
            continue;
        };
        for status in &mut info.partitions {
            let is_awaited = || status.isr.contains(&node) || status.eligible.contains(&node);
            if status.partition.shard(broker.shards) == shard.shard
                && status.leader.map_or_else(is_awaited, |leader| leader == node)
            {
                status.fenced = format!("drive {drive} of broker {node} has failed");
            }
        }
    }
}

impl ClusterView {
    /// The live brokers, and the others that have replicas.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        let holders = self.info.partitions.iter().flat_map(|it| &it.replicas).copied();
        holders
            .chain(self.info.brokers.iter().map(|it| it.node))
            .collect()
    }

    /// The lists of problems of all brokers that responded. The copies are the same for all, so the first speaks of them.
    pub fn listed_problems(&self) -> impl Iterator<Item = (NodeId, Problem)> {
        let reports = self.info.reports.iter();
        let first = reports.clone().map(|it| it.node).min();
        let all = reports.flat_map(|report| report.problems.iter().map(|it| (report.node, it.clone())));
        all.filter(move |(node, it)| it.subject != Subject::Mirror || Some(*node) == first)
    }

    /// Names only the topics that the reader `sees`.
    pub fn unclean_elections(&self, sees: impl Fn(&str) -> bool) -> UncleanHistory {
        UncleanHistory::of(&self.info.reports, &self.info.topics, &self.nodes(), sees)
    }

    /// Whether the broker's shards give this as their reason to refuse writes.
    pub fn is_shown_by_shard(&self, node: NodeId, problem: &Problem) -> bool {
        problem.subject == Subject::Drive
            && self
                .info
                .shards
                .iter()
                .any(|it| it.node == node && !it.fenced.is_empty())
    }

    /// The most severe first.
    pub fn broker_problems(&self, node: NodeId) -> Vec<BrokerProblem> {
        if self.info.brokers.iter().all(|it| it.node != node) {
            return vec![BrokerProblem::Down];
        }
        let shards = || self.info.shards.iter().filter(|it| it.node == node);
        let mut problems = Vec::from_iter(self.silent.contains(&node).then_some(BrokerProblem::Unresponsive));
        let drives = BTreeSet::from_iter(shards().filter_map(failed_drive));
        problems.extend(drives.into_iter().map(BrokerProblem::FailedDrive));
        let refuses = shards().any(|it| !it.fenced.is_empty() && failed_drive(it).is_none());
        problems.extend(refuses.then_some(BrokerProblem::RefusesWrites));
        // etcd and the copies are problems of the whole cluster.
        let is_own = |it: &Problem| {
            !matches!(it.subject, Subject::Etcd | Subject::Mirror) && !self.is_shown_by_shard(node, it)
        };
        let listed = self
            .listed_problems()
            .filter_map(|(of, it)| (of == node).then_some(it));
        let (mut own, mut seen): (Vec<_>, _) = (listed.filter(is_own).collect(), BTreeSet::new());
        own.sort_by_key(|it| Reverse(it.impact));
        own.retain(|it| seen.insert(it.subject));
        problems.extend(own.iter().map(|it| BrokerProblem::Listed(it.subject, it.impact)));
        problems.extend(
            self.slow_broker()
                .filter(|it| it.node == node)
                .map(BrokerProblem::Slow),
        );
        problems
    }

    /// The same in words.
    pub fn broker_problem_names(&self, node: NodeId) -> Vec<String> {
        self.broker_problems(node)
            .iter()
            .map(BrokerProblem::to_string)
            .collect()
    }
}
