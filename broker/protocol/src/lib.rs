//! The wire protocols and their error codes. Pure codecs, which depend on nothing else in the broker.

#![forbid(unsafe_code)]

pub mod acl;
pub mod broker_report;
pub mod connection;
pub mod drives;
pub mod error;
pub mod exchange;
pub mod group_error;
pub mod health;
pub mod history;
pub mod kafka;
pub mod native;
pub mod origin;
mod pieces;
pub mod sasl;
pub mod scram;
pub mod slow_broker;
pub mod timeline;
pub mod topic_name;
pub mod unclean;

use self::native::{FrameError, HEADER, Header};

/// The protocol of a connection, which determines its framing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protocol {
    /// Ringfence's own protocol.
    #[default]
    Native,
    /// Kafka's protocol.
    Kafka,
}

impl Protocol {
    /// The number of bytes needed to determine a frame's length.
    pub fn head(self) -> usize {
        match self {
            Protocol::Native => HEADER,
            Protocol::Kafka => kafka::LENGTH,
        }
    }

    /// Length of the frame that begins with `start`; `None` while that is too short to tell.
    #[inline]
    pub fn frame_len(self, start: &[u8], max: usize) -> Result<Option<usize>, FrameError> {
        match self {
            Protocol::Native => Ok(Header::peek(start, max)?.map(|header| header.frame_len())),
            Protocol::Kafka => kafka::frame_len(start, max),
        }
    }
}
