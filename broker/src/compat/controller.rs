//! The released items of `controller`.

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{Now, TopicId};

use crate::core::controller::Event as Current;
pub use crate::core::controller::{
    Controller, ControllerMetrics as Figures, Effect, ElectionCause as Occasion, Outbox, Settings,
};
use crate::core::metadata::page::TopicUpdate;
use crate::core::metadata::records::PartitionRecord;
use crate::core::metadata::topic::Topic;
use crate::core::metadata::{Commit, MetadataError};
use crate::core::wire::v1;
use crate::protocol::native::{Request, TopicState};
use crate::settings::TopicSettings;

/// An input to the controller.
#[derive(Debug)]
pub enum Event {
    /// Time passed. Must be delivered several times per session timeout.
    Tick,
    /// A request from a broker or client. `fresh` is a random id for a topic that it may create.
    Request {
        call: u64,
        request: Box<Request<BufSlice>>,
        fresh: TopicId,
    },
    /// The connection of a broker's session closed.
    Hung { node: u32, generation: u64 },
    /// The result of [`Effect::Probe`]: the port of this broker incarnation refuses connections.
    Refused { node: u32, generation: u64 },
    /// The store has lost writes of this term: it was restored from a backup. The driver checks `LAST_WRITE`
    /// before each commit, and from now on discards the transactions that write it.
    Restored,
    /// The result of [`Effect::Commit`].
    Committed {
        write: u64,
        result: Result<Commit, MetadataError>,
    },
}

impl Controller {
    /// Handles an event.
    pub fn step(&mut self, now: Now, event: Event, out: &mut Outbox) {
        let event = match event {
            Event::Tick => Current::Tick,
            Event::Request { call, request, fresh } => Current::Request { call, request, fresh },
            Event::Hung { node, generation } => Current::Hung { node, generation },
            Event::Refused { node, generation } => Current::Refused { node, generation },
            Event::Restored => Current::Restored,
            Event::Committed { write, result } => Current::Committed { write, result },
        };
        self.handle(now, event, out);
    }
}

impl TopicState {
    /// The wire form of a topic, without its partitions.
    #[must_use]
    pub fn of(topic: &Topic) -> TopicState {
        TopicUpdate::of(topic).into()
    }

    /// Adds a partition.
    pub fn add(&mut self, index: u32, record: &PartitionRecord) {
        self.partitions.push(v1::encode_partition(index, record));
    }

    /// Builds the topic over the receiving broker's `defaults`. Partitions that this update omits come from `known`.
    #[must_use]
    pub fn into_topic(self, known: Option<&Topic>, defaults: &TopicSettings) -> Topic {
        TopicUpdate::from(self).into_topic(known.cloned(), defaults)
    }
}

pub mod defaults {
    use crate::core::wire::{Profile, v1};
    use crate::protocol::native::ReplicaEnd;
    use crate::settings::TopicSettings;

    /// What a broker adds to the `ends` of each heartbeat: its topic defaults, and the largest batch that it can store.
    #[must_use]
    pub fn report(defaults: &TopicSettings, max_batch_bytes: usize) -> Vec<ReplicaEnd> {
        v1::encode_profile(&Profile::new(defaults, max_batch_bytes)).collect()
    }
}

pub mod election {
    pub use crate::core::controller::elections::rules::{begin_reassignment, elect, set_isr};
}

pub mod partition_machine {
    pub use crate::core::controller::partition_machine::PartitionStage;
}

pub mod records {
    pub use crate::core::metadata::view::{Records, Update};
}

pub mod replica_machine {
    pub use crate::core::controller::replica_machine::ReplicaStage;
}

pub mod suspects {
    pub use crate::core::replica::failed::FailedReplicas as Suspects;
}
