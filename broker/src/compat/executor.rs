//! The released items of `executor`.

pub use crate::client::executor::run;
