//! The wire protocols and their error codes. Pure codecs, which depend on nothing else in the broker.

pub(crate) mod acl;
pub(crate) mod error;
pub(crate) mod group_error;
pub(crate) mod kafka;
pub(crate) mod native;
mod pieces;
pub(crate) mod sasl;
pub(crate) mod timeline;

/// The protocol of a connection, which determines its framing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protocol {
    /// Ringfence's own protocol.
    #[default]
    Native,
    /// Kafka's protocol.
    Kafka,
}
