//! Shared bytes of a received frame or a batch to send.

use std::ops::{Deref, Range};

use ringfence_protocol::native::Records;

/// A cheaply cloned view of immutable bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bytes(bytes::Bytes);

impl From<Vec<u8>> for Bytes {
    fn from(data: Vec<u8>) -> Bytes {
        Bytes(data.into())
    }
}

impl Deref for Bytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Records for Bytes {
    fn cut(&self, range: Range<usize>) -> Self {
        Bytes(self.0.slice(range))
    }
}
