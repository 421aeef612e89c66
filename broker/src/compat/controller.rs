//! The released items of `controller`.

pub use crate::core::controller::{
    Controller, ControllerMetrics as Figures, Effect, ElectionCause as Occasion, Event, Outbox, Settings,
};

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
