//! Whether this broker is in its ISRs, for `/readyz/in-sync`.

use std::cell::RefCell;
use std::sync::Arc;

use ringfence_core::metadata::topic::Topic;
use ringfence_core::metadata::unreached::UnreachedBrokers;
use ringfence_core::stats::ShardStats;
use ringfence_protocol::native::NodeId;

/// This broker's id and its latest metadata. A single node never sets them: it is always in sync.
#[derive(Debug, Default)]
pub(crate) struct IsrMembership(RefCell<(u32, Vec<Arc<Topic>>)>);

impl IsrMembership {
    pub(crate) fn update(&self, node: u32, topics: Vec<Arc<Topic>>) {
        self.0.replace((node, topics));
    }

    /// A line while replicas have to catch up; else empty. It names no topic, because probes need no login.
    pub(super) fn lagging(&self, shards: &[Arc<ShardStats>]) -> String {
        if shards.iter().any(|it| it.unreached.get() > 0) {
            return format!("{}\n", UnreachedBrokers::ADVICE);
        }
        // It rejoins as soon as the next broker stops, and would otherwise hold up a rollout for as long as it is slow.
        if shards
            .iter()
            .all(|it| it.evicted_keeps_up.get() > 0 || it.connection_shards.get() > 0)
        {
            return String::new();
        }
        let (node, topics) = &*self.0.borrow();
        let records = topics.iter().flat_map(|topic| &topic.partitions);
        match records.filter(|record| record.must_rejoin(NodeId(*node))).count() {
            0 => String::new(),
            count => format!("outside the ISR of {count} partition(s); `ringfence cluster` lists them\n"),
        }
    }
}
