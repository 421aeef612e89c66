//! The released items of `controller`.

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{Now, TopicId};

use crate::core::controller::Event as Current;
pub use crate::core::controller::{
    Controller, ControllerMetrics as Figures, Effect, ElectionCause as Occasion, Outbox, Settings,
};
use crate::core::metadata::{Commit, MetadataError};
use crate::protocol::native::Request;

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

pub mod defaults {
    pub use crate::core::controller::defaults::report;
}

pub mod election {
    pub use crate::core::controller::election::{begin_reassignment, elect, set_isr};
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
