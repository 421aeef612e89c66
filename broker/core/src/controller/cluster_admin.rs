//! Admin requests about the cluster itself: forgetting a broker, and the replication throttle.
//!
//! A broker that is down is expected back: deletions wait for it, and new topics may get replicas on it. Forgetting it
//! removes its record in one transaction, and with it its pending deletions. It must hold no replica, so no data is
//! given up. If it returns, it is a new broker, and its files of unassigned topics are neither served nor deleted.

use std::collections::VecDeque;

use ringfence_protocol::native::Refusal;

use super::admin::Outcome;
use super::brokers::BrokerState;
use super::changes::Item;
use super::jobs::Finish;
use super::registrar::Registrar;
use super::{Controller, Outbox};
use crate::metadata::records::{PartitionRecord, THROTTLE, ThrottleRecord, broker_key, encode};
use crate::metadata::{Transaction, Version};
use crate::{NodeId, WireError};

fn refuse<T>(message: String) -> Result<T, Refusal> {
    Err(Refusal::because(WireError::InvalidRequest, message))
}

impl Controller {
    pub(super) fn forget(&mut self, call: u64, node: NodeId, out: &mut Outbox) -> Result<Outcome, Refusal> {
        // A pending write may assign it a replica.
        if !self.is_quiet() {
            return Ok(Outcome::Busy);
        }
        let steps = VecDeque::from([(self.forget_transaction(node)?, Vec::new())]);
        self.brokers.set_removing(node, true);
        self.begin(call, steps, Finish::Forget(node), out);
        Ok(Outcome::Started)
    }

    pub(super) fn set_throttle(&mut self, call: u64, bytes_per_second: u64, out: &mut Outbox) -> Outcome {
        // Concurrent writes could commit in either order.
        if !self.is_quiet() {
            return Outcome::Busy;
        }
        let steps = VecDeque::from([(Controller::throttle_transaction(bytes_per_second), Vec::new())]);
        self.begin(call, steps, Finish::Throttle(bytes_per_second), out);
        Outcome::Started
    }

    /// Whether no write is pending or in flight, so that the records in memory reflect all earlier requests.
    pub(super) fn is_quiet(&self) -> bool {
        self.elections.dirty().is_empty() && self.writes.in_flight() == 0
    }

    /// The transaction that removes a broker's record.
    fn forget_transaction(&self, node: NodeId) -> Result<Transaction, Refusal> {
        let broker = self.brokers.get(node);
        if broker.is_none() && !self.restore.awaited().contains(&node) {
            return Err(Refusal::unknown_broker(node));
        }
        if broker.is_some_and(|broker| broker.state != BrokerState::Gone) {
            return refuse(format!(
                "broker {node} is running; move its replicas away, stop it, and retry"
            ));
        }
        if let Some((held, first)) = self.replicas_on(node) {
            return refuse(format!(
                "broker {node} still has replicas of {held} partition(s), starting with {first}: move them \
                 to other brokers (`ringfence reassign`), or delete topics that have no other replica"
            ));
        }
        let mut transaction = Transaction::default();
        transaction.guard(
            broker_key(node),
            broker.map_or(Version(0), |broker| broker.version),
        );
        transaction.remove(broker_key(node));
        Registrar::mark_removed(node, &mut transaction);
        Ok(transaction)
    }

    /// How many partitions have a replica on a broker, and the name of the first.
    fn replicas_on(&self, node: NodeId) -> Option<(usize, String)> {
        let has = |record: &PartitionRecord| record.replicas.contains(&node);
        let held = self.topics.values().flat_map(|held| {
            let partitions = (0u32..).zip(&held.topic.partitions);
            let held_here = partitions.filter(|(_, record)| has(record));
            held_here.map(|(index, _)| (&held.topic.name, index))
        });
        let held: Vec<(&String, u32)> = held.collect();
        let (topic, index) = held.iter().min()?;
        Some((held.len(), format!("{topic} partition {index}")))
    }

    /// Applies the committed removal of a broker.
    pub(super) fn on_forgotten(&mut self, node: NodeId, out: &mut Outbox) {
        tracing::info!(node = node.0, "broker forgotten");
        self.brokers.forget(node);
        self.changes.note(Item::Brokers);
        if self.defaults.remove(node) {
            self.refresh_topic_settings();
        }
        self.stop_awaiting(node, out);
        self.exempt_former_members();
        self.registrar.on_broker_removed(node);
        // Partitions may be waiting for it to delete replicas that were reassigned away.
        self.mark_broker_dirty(node);
    }

    /// The transaction that stores the replication throttle.
    fn throttle_transaction(bytes_per_second: u64) -> Transaction {
        let mut transaction = Transaction::default();
        match bytes_per_second {
            0 => transaction.remove(THROTTLE),
            _ => transaction.put(THROTTLE, encode(ThrottleRecord { bytes_per_second })),
        }
        transaction
    }

    /// Applies a committed throttle.
    pub(super) fn on_throttled(&mut self, bytes_per_second: u64) {
        tracing::info!(bytes_per_second, "replication throttle changed");
        self.throttle = bytes_per_second;
        // The throttle is sent with the broker list.
        self.changes.note(Item::Brokers);
    }
}
