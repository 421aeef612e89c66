//! The released items of `space`.

pub use crate::core::space::DiskSpace;
