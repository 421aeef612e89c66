//! The released items of `listener`.

pub use crate::core::listener::{Incoming, Left, Listener, Protocol, Seq};
