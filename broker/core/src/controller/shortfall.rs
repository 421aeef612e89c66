//! Adds replicas to topics that were created with fewer than their default factor, as brokers join.
//!
//! It starts ordinary reassignments, and keeps no state but the [`ReplicaGoal`] in the topic's record.

use ringfence_protocol::topic_name::is_internal_topic;

use super::placement::Load;
use super::topics::replica_lists;
use super::{Controller, MS, Outbox, chunk_of};
use crate::coordinator::topic::missing_settings;
use crate::metadata::topic::Topic;
use crate::settings::TopicConfig;
use crate::settings::goal::ReplicaGoal;
use crate::{MonoTime, NodeId, PartitionId, TopicId};

const CHECK_INTERVAL_NS: u64 = 1_000 * MS;

/// Times the check for shortfalls. It waits until the set of live brokers is stable, since brokers tend to start
/// together.
#[derive(Debug, Default)]
pub(super) struct Shortfalls {
    next_check_at: MonoTime,
    live: Vec<NodeId>,
}

impl Shortfalls {
    fn is_due(&mut self, now: MonoTime, live: impl FnOnce() -> Vec<NodeId>) -> bool {
        if now < self.next_check_at {
            return false;
        }
        self.next_check_at = now + CHECK_INTERVAL_NS;
        let before = std::mem::replace(&mut self.live, live());
        before == self.live
    }
}

/// The smallest replica count of any partition, without replicas that are still being added.
fn settled_factor(topic: &Topic) -> u16 {
    let counts = topic
        .partitions
        .iter()
        .map(|record| record.settled_replica_count());
    counts.min().unwrap_or(0)
}

/// The goal of a topic after an operator has reduced its replicas, or has cancelled a move.
pub(super) fn overruled(topic: &Topic) -> Option<ReplicaGoal> {
    is_internal_topic(&topic.name).then_some(ReplicaGoal::NONE)
}

impl Controller {
    pub(super) fn make_up_shortfalls(&mut self, now: MonoTime, out: &mut Outbox) {
        let live = || self.brokers.live().map(|broker| broker.info.node).collect();
        if !self.has_taken_over() || !self.shortfalls.is_due(now, live) {
            return;
        }
        let may_be_short = |topic: &&Topic| topic.state.goal.is_some() || is_internal_topic(&topic.name);
        let topics: Vec<TopicId> = self.topics().filter(may_be_short).map(|topic| topic.id).collect();
        let mut short = Vec::new();
        for id in topics {
            let stored = &self.topics[&id];
            let (config, goal) = self.config_due(&stored.topic);
            if config != stored.topic.config || goal != stored.topic.state.goal {
                self.store_config(id, config, goal, out);
            } else if let Some(goal) = goal.filter(|_| !stored.busy) {
                short.push((id, usize::from(goal.replicas)));
            }
        }
        if !short.is_empty() {
            self.refresh_load();
            // The moves are committed later, but each topic has to make up for those before it.
            let mut load = self.load.clone();
            for (id, factor) in short {
                self.add_replicas(id, factor, &mut load);
            }
        }
    }

    /// The topic's configuration with the goal and minimum ISR that fit its present replicas, and what an upgrade adds.
    fn config_due(&self, topic: &Topic) -> (TopicConfig, Option<ReplicaGoal>) {
        let (mut config, factor) = (topic.config.clone(), settled_factor(topic));
        for (key, value) in missing_settings(topic) {
            config.set(key, value).expect("these settings are valid");
        }
        let (min_isr, derived) = (
            topic.settings.min_insync_replicas,
            self.defaults.min_isr().for_factor(&topic.name, factor),
        );
        let goal = match topic.state.goal {
            Some(goal) if goal.replicas == 0 => return (config, Some(goal)),
            Some(goal) if !is_internal_topic(&topic.name) => goal,
            // The offsets topic's goal follows the settings, even if an earlier release created the topic.
            stored => ReplicaGoal {
                derives_min_isr: stored.map_or(min_isr == derived, |goal| goal.derives_min_isr),
                ..self.factors().goal(&topic.name)
            },
        };
        // Earlier releases stored the value as an override, and noted in the goal that nobody chose it.
        if goal.derives_min_isr && min_isr < derived {
            config.derive_min_isr(derived);
        }
        (config, (factor < goal.replicas).then_some(goal))
    }

    /// The partitions that have fewer than `factor` replicas, and can get more now.
    fn short_partitions(&self, topic: &Topic, factor: usize) -> Vec<u32> {
        let is_short = |&index: &u32| {
            let at = PartitionId {
                topic: topic.id,
                index,
            };
            let record = &topic.partitions[index as usize];
            let is_changing = !record.adding.is_empty()
                || !record.removing.is_empty()
                || self.elections.is_moving(at)
                || self.writes.is_writing(chunk_of(at));
            let has_room = || {
                self.brokers
                    .live()
                    .any(|it| !record.replicas.contains(&it.info.node))
            };
            !is_changing && record.leader.is_some() && record.replicas.len() < factor && has_room()
        };
        (0..topic.partitions.len() as u32).filter(is_short).collect()
    }

    fn add_replicas(&mut self, id: TopicId, factor: usize, load: &mut Load) {
        let topic = &self.topics[&id].topic;
        let short = self.short_partitions(topic, factor);
        if short.is_empty() {
            return;
        }
        let (mut placement, mut moves) = (self.placement(topic), Vec::new());
        let targets = placement.assign(load, &replica_lists(topic), &short, factor);
        for (index, mut target) in short.into_iter().zip(targets) {
            let at = PartitionId { topic: id, index };
            let record = &topic.partitions[index as usize];
            // An offline broker or drive gets its replica when it is back.
            target.retain(|node| record.replicas.contains(node) || placement.takes(*node, at));
            if target.len() > record.replicas.len() {
                load.replace(at, &record.replicas, &target);
                moves.push((at, target));
            }
        }
        if !moves.is_empty() {
            tracing::info!(topic = %topic.name, partitions = moves.len(), factor, "adding replicas to reach the default replication factor");
        }

        moves.iter().for_each(|(at, _)| self.balancer.adopt(*at));
        self.elections.reassign(moves);
    }
}
