//! The released items of `shard`.

pub use crate::core::shard::{Envelope, KAFKA_LISTENER, NodeInfo, Shard};
