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

use super::control::HeartbeatId;
use super::{Cluster, Process, SECOND, SimEvent};

/// How long a controlled shutdown waits for other replicas to take over leadership.
const SHUTDOWN_TIMEOUT_NS: u64 = 2 * SECOND;

/// A replica deletion that not all shards of a node have finished.
pub(super) struct PendingDrop {
    report: PartitionsDropped,
    shards_left: usize,
}

impl Cluster {
    pub(super) fn order_shard(&mut self, delay: u64, node: u32, to: ShardId, order: Order) {
        let event = SimEvent::Mail {
            node,
            generation: self.hosts[&node].generation,
            from: Peer::Control,
            to,
            mail: Mail::Order(order),
        };
        self.schedule(delay, event);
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

    pub(super) fn grant_producer_ids(&mut self, node: u32, shard: ShardId) {
        let host = self.hosts.get_mut(&node).expect("its shard asked");
        // The host's generation is not restored with its directory.
        let random = Rng::new(host.generation << 8 | u64::from(node)).bits();
        // Disks count from different numbers, so that only a restore exposes the canary.
        let block = i64::from(host.disk_id as u32) << 16 | host.persisted.producer_blocks;
        host.persisted.producer_blocks += 1;
        let ids = ProducerIds::new(random).block(block * PRODUCER_BLOCK);
        self.order_shard(10_000, node, shard, Order::ProducerIds(ids));
    }

    pub(super) fn on_heartbeat_response(&mut self, to: HeartbeatId, response: SessionAnswer) {
        let node = to.node;
        if !response.asked.is_empty() {
            self.order(node, || Order::Ends(response.asked.clone()));
        }
        let session = self.hosts.get_mut(&node).and_then(|host| host.session.as_mut());
        if let Some(until) = session.and_then(|session| session.in_session(to)) {
            let until = self.clock_of(node, until);
            self.order(node, || Order::InSession { until });
        }
        let Some(host) = self.hosts.get_mut(&node) else {
            return;
        };
        let Some(session) = host.session.as_mut() else {
            return;
        };
        if !session.on_response(to, &response) {
            return;
        }
        let revision = response.store;
        let Some(update) = session
            .records
            .take(response, &host.settings.config.topic_defaults)
        else {
            return;
        };
        let saved = session
            .copy
            .save(&mut host.persisted.store, &session.records, &update);
        saved.expect("memory does not fail");
        session.applied = (revision, self.store_operator.restores());
        if session.records.vouch_for(node) {
            host.persisted.boot.settle();
        }
        let renewed = session.suspects.begin_anew(node, &update.topics);
        let brokers = session.records.brokers().to_vec();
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

    /// Tells the shards to delete these partitions. `report` goes to the controller when all have finished.
    fn order_drop(&mut self, node: u32, report: PartitionsDropped, partitions: Vec<u32>) {
        self.tokens += 1;
        let (token, shards_left) = (self.tokens, self.shards(node).len());
        self.order(node, || Order::Drop {
            token,
            topic: report.topic,
            partitions: partitions.clone(),
            forget: report.partitions.is_empty(),
        });
        self.drops.insert(token, PendingDrop { report, shards_left });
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
        let dropped = pending.report;
        let Some(session) = self.hosts.get_mut(&node).and_then(|host| host.session.as_mut()) else {
            return;
        };
        session.suspects.dropped(&dropped);
        session.has_dropped(dropped);
        let topics: Vec<_> = session.records.topics().cloned().collect();
        self.order_topics(node, &topics);
    }

    pub(super) fn begin_shutdown(&mut self, node: u32) {
        let until = self.now + SHUTDOWN_TIMEOUT_NS;
        if let Some(session) = self.hosts.get_mut(&node).and_then(|host| host.session.as_mut())
            && session.shutdown_deadline.is_none()
        {
            session.shutdown_deadline = Some(until);
            self.order_now(node, || Order::Leave);
        }
    }

    /// Stops a node in controlled shutdown once its leaderships have moved or the timeout has expired.
    pub(super) fn finish_shutdown(&mut self, node: u32) {
        let session = self.hosts.get(&node).and_then(|host| host.session.as_ref());
        let goes = session.is_some_and(|session| {
            let due = |until| self.now >= until || session.records.may_go(node);
            session.shutdown_deadline.is_some_and(due)
        });
        if goes {
            self.order_now(node, || Order::Stop);
        }
    }

    /// Cuts the power of a process that has stopped cleanly: everything that it accepted must be durable.
    pub(super) fn reap_if_stopped(&mut self, node: u32) {
        if self.hosts[&node]
            .process
            .as_ref()
            .is_some_and(Process::is_stopped)
        {
            self.crash(node, Crash::Power);
            if self.healed || self.rng.odds(1, 2) {
                self.start(node);
            }
        }
    }
}
