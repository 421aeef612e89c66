//! The released items of `replica`.

pub mod follower {
    pub use crate::core::replica::follower::{Follower, Stage, Step};
}

pub mod leader {
    pub use crate::core::replica::leader::{
        FollowerIdentity as Asker, Leader, ReplicaLag as Behind, divergence,
    };
}

pub mod strangers {
    pub use crate::core::replica::unknown_producers::UnknownProducers as Strangers;
}

pub mod throttle {
    pub use crate::core::replica::throttle::Throttle;
}
