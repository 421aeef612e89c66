//! The wire protocols and their error codes. Pure codecs, which depend on nothing else in the broker.

pub(crate) mod error;
pub(crate) mod kafka;
pub(crate) mod native;
pub(crate) mod sasl;
