//! What people change in the cluster itself, and in no topic: a broker that is gone for good is forgotten, copies are paced.
//!
//! A broker that is away counts as one that comes back: deletions wait for it, and new topics get replicas on it. Forgetting it takes its
//! record away, in one transaction, and with it whatever it had to do. It must hold no replica then, so no copy that others may need is
//! given up. Should it come back after all it is a new broker: what it has of topics that nobody gives it is neither served nor deleted.

use super::brokers::Standing;
use super::changes::Item;
use super::defaults::Profile;
use super::{Controller, Outbox};
use crate::error::WireError;
use crate::metadata::records::{PartitionRecord, THROTTLE, ThrottleRecord, broker_key, encode};
use crate::metadata::{Transaction, Version};
use crate::native::Refusal;

fn refuse<T>(message: String) -> Result<T, Refusal> {
    Err(Refusal::because(WireError::InvalidRequest, message))
}

impl Controller {
    /// Whether nothing is being written or has to be: then the records at hand are all that will be of what was asked for so far.
    pub(super) fn is_quiet(&self) -> bool {
        self.dirty.is_empty() && self.writes.in_flight() == 0
    }

    /// What removes a broker from the records.
    pub(super) fn way_to_forget(&self, node: u32) -> Result<Transaction, Refusal> {
        let broker = self.brokers.get(node);
        if broker.is_none() && !self.recovery.pending.contains(&node) {
            return refuse(format!("there is no broker {node} in the cluster metadata"));
        }
        if broker.is_some_and(|broker| broker.standing != Standing::Gone) {
            return refuse(format!(
                "broker {node} is running; move its replicas away, stop it, and retry"
            ));
        }
        if let Some((held, first)) = self.places_of(node) {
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
        Ok(transaction)
    }

    /// How many partitions have a replica on a broker, and the name of the first.
    fn places_of(&self, node: u32) -> Option<(usize, String)> {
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

    /// The store has no record of a broker any more.
    pub(super) fn on_forgotten(&mut self, node: u32, out: &mut Outbox) {
        tracing::info!(node, "broker forgotten");
        self.brokers.forget(node);
        self.take_profile(node, Profile::default());
        self.stop_awaiting(node, out);
        self.exempt_former_members();
        // It may have had copies to delete of partitions that were moved away.
        self.touch(node);
    }

    /// What writes down how fast copies may be.
    pub(super) fn way_to_throttle(bytes_per_second: u64) -> Transaction {
        let mut transaction = Transaction::default();
        match bytes_per_second {
            0 => transaction.remove(THROTTLE),
            _ => transaction.put(THROTTLE, encode(ThrottleRecord { bytes_per_second })),
        }
        transaction
    }

    /// The store has it.
    pub(super) fn on_throttled(&mut self, bytes_per_second: u64) {
        tracing::info!(bytes_per_second, "replication throttle changed");
        self.throttle = bytes_per_second;
        // It is told with them.
        self.changes.note(Item::Brokers);
    }
}
