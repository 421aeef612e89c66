//! The released items of `event`.

pub use crate::core::event::{
    CallRef, ControlCommand as Order, Event, Handover, Mail, Outbox, Peer, ShardEvent as News, Work,
    WorkDone, WorkKind, WorkResult,
};
