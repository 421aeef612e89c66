//! How nodes apply the controller's metadata: commands to their shards, and controlled shutdown.

use std::sync::Arc;

use ringfence_broker::event::{Event, Mail, Order, Peer};
use ringfence_broker::metadata::catalog::PRODUCER_BLOCK;
use ringfence_broker::metadata::catalog::Topic;
use ringfence_broker::metadata::producer_ids::ProducerIds;
use ringfence_broker::native::{NodeId, PartitionsDropped, SessionAnswer};
use ringfence_engine::io::rng::Rng;
use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::{LeaderEpoch, ShardId};

use super::control::Asker;
use super::{Cluster, Post, Process, SECOND};

/// How long a controlled shutdown waits for other replicas to take over leadership.
const LEAVE_NS: u64 = 2 * SECOND;

/// A replica deletion that not all shards of a node have finished.
pub(super) struct PendingDrop {
    said: PartitionsDropped,
    shards_left: usize,
}

impl Cluster {
    pub(super) fn order_shard(&mut self, delay: u64, node: u32, to: ShardId, order: Order) {
        let post = Post::Mail {
            node,
            generation: self.hosts[&node].generation,
            from: Peer::Control,
            to,
            mail: Mail::Order(order),
        };
        self.post(delay, post);
    }

    /// Sends a command to every shard of a node.
    fn order(&mut self, node: u32, order: impl Fn() -> Order) {
        for shard in self.shards(node) {
            self.order_shard(10_000, node, shard, order());
        }
    }

    /// Like `order`, but without a delay.
    fn order_now(&mut self, node: u32, order: impl Fn() -> Order) {
        for shard in self.shards(node) {
            let (from, mail) = (Peer::Control, Mail::Order(order()));
            self.step(node, shard, Event::Mail { from, mail });
        }
    }

    fn order_topics(&mut self, node: u32, topics: &[Arc<Topic>]) {
        self.tokens += 1;
        let token = self.tokens;
        self.order(node, || Order::Topics {
            token,
            epoch: LeaderEpoch(0),
            topics: topics.to_vec(),
        });
    }

    /// Sends a shard a new block of producer ids.
    pub(super) fn grant_producer_ids(&mut self, node: u32, shard: ShardId) {
        let host = self.hosts.get_mut(&node).expect("its shard asked");
        // The host's generation is not restored with its directory.
        let random = Rng::new(host.generation << 8 | u64::from(node)).bits();
        // Disks count from different numbers, so that only a restore exposes the canary.
        let block = i64::from(host.disk_id as u32) << 16 | host.past.producer_blocks;
        host.past.producer_blocks += 1;
        let ids = ProducerIds::new(random).block(block * PRODUCER_BLOCK);
        self.order_shard(10_000, node, shard, Order::ProducerIds(ids));
    }

    /// Applies a heartbeat response to a node and its shards.
    pub(super) fn hear(&mut self, to: Asker, answer: SessionAnswer) {
        let node = to.node;
        if !answer.asked.is_empty() {
            self.order(node, || Order::Ends(answer.asked.clone()));
        }
        let member = self.hosts.get_mut(&node).and_then(|host| host.member.as_mut());
        if let Some(until) = member.and_then(|member| member.in_session(to)) {
            let until = self.clock_of(node, until);
            self.order(node, || Order::InSession { until });
        }
        let Some(host) = self.hosts.get_mut(&node) else {
            return;
        };
        let Some(member) = host.member.as_mut() else {
            return;
        };
        if !member.hear(to, &answer) {
            return;
        }
        let revision = answer.store;
        let Some(update) = member.records.take(answer, &host.settings.config.topic_defaults) else {
            return;
        };
        let saved = member.copy.save(&mut host.past.store, &member.records, &update);
        saved.expect("memory does not fail");
        member.obeyed = (revision, self.store_operator.restores());
        if member.records.vouch_for(node) {
            host.past.boot.settle();
        }
        let renewed = member.suspects.begin_anew(node, &update.topics);
        let brokers = member.records.brokers().to_vec();
        let controller = NodeId(0);
        self.order(node, || Order::Brokers {
            brokers: brokers.clone(),
            controller,
        });
        let begun = renewed.iter().map(|dropped| dropped.partitions.len() as u64);
        self.summary.renewed += begun.sum::<u64>();
        for dropped in update.moved_away(node).into_iter().chain(renewed) {
            let partitions = dropped.partitions.clone();
            self.order_drop(node, dropped, partitions);
        }
        self.order_topics(node, &update.topics);
        let whole = |topic| PartitionsDropped {
            topic,
            partitions: Vec::new(),
        };
        for topic in update.forgotten {
            self.order_drop(node, whole(topic), Vec::new());
        }
        for gone in update.gone {
            self.order_drop(node, whole(gone.id), (0..gone.partitions).collect());
        }
    }

    /// Tells the shards to delete these partitions. `said` is reported to the controller when all have finished.
    fn order_drop(&mut self, node: u32, said: PartitionsDropped, partitions: Vec<u32>) {
        self.tokens += 1;
        let (token, shards_left) = (self.tokens, self.shards(node).len());
        self.order(node, || Order::Drop {
            token,
            topic: said.topic,
            partitions: partitions.clone(),
            forget: said.partitions.is_empty(),
        });
        self.drops.insert(token, PendingDrop { said, shards_left });
    }

    /// Handles a shard's completion of a command. A finished deletion is reported to the controller, and the topics are
    /// resent because the partition may be assigned to the node again.
    pub(super) fn on_ordered(&mut self, node: u32, token: u64, done: bool) {
        let Some(mut pending) = self.drops.remove(&token).filter(|_| done) else {
            return;
        };
        pending.shards_left -= 1;
        if pending.shards_left > 0 {
            self.drops.insert(token, pending);
            return;
        }
        let dropped = pending.said;
        let Some(member) = self.hosts.get_mut(&node).and_then(|host| host.member.as_mut()) else {
            return;
        };
        member.suspects.dropped(&dropped);
        member.has_dropped(dropped);
        let topics: Vec<_> = member.records.topics().cloned().collect();
        self.order_topics(node, &topics);
    }

    /// Starts a node's controlled shutdown.
    pub(super) fn leave(&mut self, node: u32) {
        let until = self.now + LEAVE_NS;
        if let Some(member) = self.hosts.get_mut(&node).and_then(|host| host.member.as_mut())
            && member.leaves_at.is_none()
        {
            member.leaves_at = Some(until);
            self.order_now(node, || Order::Leave);
        }
    }

    /// Stops a node in controlled shutdown once its leaderships have moved or the timeout has expired.
    pub(super) fn let_go(&mut self, node: u32) {
        let member = self.hosts.get(&node).and_then(|host| host.member.as_ref());
        let goes = member.is_some_and(|member| {
            let due = |until| self.now >= until || member.records.may_go(node);
            member.leaves_at.is_some_and(due)
        });
        if goes {
            self.order_now(node, || Order::Stop);
        }
    }

    /// Cuts the power of a process that has stopped cleanly: everything that it accepted must be durable.
    pub(super) fn look_whether_stopped(&mut self, node: u32) {
        if self.hosts[&node].life.as_ref().is_some_and(Process::is_stopped) {
            self.crash(node, Crash::Power);
            if self.healed || self.rng.odds(1, 2) {
                self.start(node);
            }
        }
    }
}
