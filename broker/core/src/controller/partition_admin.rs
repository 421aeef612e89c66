//! Admin requests about partitions: elections and reassignments.

use ringfence_protocol::native::{ElectRequest, ReassignRequest, Refusal};

use super::admin::{Outcome, Result, refuse};
use super::elections::rules::without;
use super::writes::Waiter;
use super::{Controller, Outbox, shortfall};
use crate::metadata::assignment::check_brokers;
use crate::metadata::drives::FailedDrives;
use crate::metadata::records::PartitionRecord;
use crate::settings::goal::MIN_ISR;
use crate::{NodeId, PartitionId, WireError};

impl Controller {
    /// The partitions that a request names; all when it names none.
    fn named(&self, name: &str, partitions: &[u32]) -> Result<Vec<PartitionId>> {
        let topic = &self.find(name)?.topic;
        let count = topic.partitions.len() as u32;
        if let Some(wrong) = partitions.iter().find(|index| **index >= count) {
            let message = format!("topic '{name}' has {count} partitions, no partition {wrong}");
            return Err(Refusal::because(WireError::UnknownTopicOrPartition, message));
        }
        let all = (0..count).filter(|index| partitions.is_empty() || partitions.contains(index));
        Ok(all
            .map(|index| PartitionId {
                topic: topic.id,
                index,
            })
            .collect())
    }

    pub(super) fn elect(&mut self, call: u64, request: &ElectRequest) -> Result<Outcome> {
        let partitions = self.named(&request.topic, &request.partitions)?;
        let (elections, mut cx) = self.elections();
        for at in &partitions {
            elections.elect(&mut cx, *at, request.kind);
        }
        self.waiters
            .push(Waiter::elections(call, request.kind, partitions));
        Ok(Outcome::Started)
    }

    pub(super) fn reassign(
        &mut self,
        call: u64,
        request: &ReassignRequest,
        out: &mut Outbox,
    ) -> Result<Outcome> {
        let indexes: Vec<u32> = request.moves.iter().map(|wanted| wanted.partition).collect();
        if indexes.is_empty() {
            let message = "no partition is named";
            return Err(Refusal::because(WireError::InvalidRequest, message));
        }
        self.named(&request.topic, &indexes)?;
        let stored = self.find(&request.topic)?;
        // Its minimum ISR may be changing.
        if stored.busy {
            return Ok(Outcome::Busy);
        }
        let topic = &stored.topic;
        let id = topic.id;
        let mut counts: Vec<_> = topic
            .partitions
            .iter()
            .map(|record| record.target_replica_count())
            .collect();
        let (live, failed) = (self.assignable().live, self.brokers.failed_drives());
        let mut moves = Vec::new();
        for wanted in &request.moves {
            let target = wanted.replicas.clone();
            let record = &topic.partitions[wanted.partition as usize];
            if target.is_empty() && record.adding.is_empty() && record.removing.is_empty() {
                return Err(Refusal::of(WireError::NoReassignmentInProgress));
            }
            counts[wanted.partition as usize] = replica_count_after(record, &target);
            // An existing replica may stay even if its broker is down.
            let able = [&live[..], &record.replicas].concat();
            check_brokers(&wanted.replicas, &able).map_err(|error| refuse(&error))?;
            let at = PartitionId {
                topic: id,
                index: wanted.partition,
            };
            check_drives(&without(&target, &record.replicas), at, &failed)?;
            moves.push((at, target));
        }
        let reduces = |(at, target): &(PartitionId, Vec<NodeId>)| {
            target.len() < topic.partitions[at.index as usize].target_replica_count().into()
        };
        let (mut config, mut least) = (topic.config.clone(), topic.settings.min_insync_replicas);
        // An inherited minimum falls with the factor, but not for partitions that keep their replicas.
        let most = counts.iter().max().map_or(least, |most| u32::from(*most).max(1));
        if most < least && !config.is_chosen(MIN_ISR) {
            least = most;
            config.derive_min_isr(least);
        }
        for index in indexes.iter().map(|index| *index as usize) {
            // A partition that has fewer already may keep them.
            let least = least.min(topic.partitions[index].full_replica_count().into());
            check_count(counts[index].into(), least)?;
        }
        // Otherwise the replicas would be added again.
        let goal = if moves.iter().any(reduces) { shortfall::overruled(topic) } else { topic.state.goal };
        if config != topic.config || goal != topic.state.goal {
            self.store_config(id, config, goal, out);
            return Ok(Outcome::Busy);
        }
        let partitions: Vec<PartitionId> = moves.iter().map(|(at, _)| *at).collect();

        self.elections.reassign(moves);
        self.waiters.push(Waiter::moves(call, partitions));
        Ok(Outcome::Started)
    }
}

/// An empty `target` cancels a move.
fn replica_count_after(record: &PartitionRecord, target: &[NodeId]) -> u16 {
    let count = match target.len() {
        0 if !record.before.is_empty() => record.before.len(),
        0 => record.replicas.len() - record.adding.len(),
        count => count,
    };
    u16::try_from(count).unwrap_or(u16::MAX)
}

/// A move to a failed drive would never end.
fn check_drives(added: &[NodeId], at: PartitionId, failed: &FailedDrives) -> Result<()> {
    added
        .iter()
        .find(|node| failed.holds(**node, at))
        .map_or(Ok(()), |node| {
            let message = format!(
                "partition {} would be on a failed drive of broker {node}; choose another broker",
                at.index
            );
            Err(Refusal::because(WireError::InvalidReplicaAssignment, message))
        })
}

/// With fewer replicas than `min.insync.replicas`, every `acks=all` write would be refused.
fn check_count(count: u32, least: u32) -> Result<()> {
    if count >= least {
        return Ok(());
    }
    let message = format!(
        "{count} replicas would be fewer than the topic's min.insync.replicas ({least}), which is 2 by default with \
         three replicas: lower it first"
    );
    Err(Refusal::because(WireError::InvalidReplicaAssignment, message))
}
