//! The released items of `features`.

pub use crate::core::features::incarnation_id;
