//! The released items of `error`.

pub use crate::protocol::error::WireError;
