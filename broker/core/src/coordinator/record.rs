//! The form of a record in an internal topic.

use ringfence_protocol::kafka::wire::{DecodeError, Field, Reader, Shape, Writer};

/// Upper bound of what a batch and a record in it add to key and value.
pub(crate) const BATCH_OVERHEAD: usize = 61;
pub(crate) const RECORD_OVERHEAD: usize = 20;

/// A record without a value is a tombstone.
#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) key: Vec<u8>,
    pub(crate) value: Option<Vec<u8>>,
}

impl Record {
    pub(crate) fn size(&self) -> usize {
        RECORD_OVERHEAD + self.key.len() + self.value.as_ref().map_or(0, Vec::len)
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("record type or version {0} is unknown; a newer release wrote it")]
    Unknown(i16),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error(transparent)]
    Batch(#[from] ringfence_engine::formats::batch::BatchError),
}

/// A record's value: a version, then a message.
pub(crate) trait Value: Field + Sized {
    const LATEST: i16 = 0;
    const FIRST_FLEXIBLE: i16 = 0;

    fn version(&self) -> i16 {
        Self::LATEST
    }

    fn encode(&self) -> Vec<u8> {
        let version = self.version();
        let mut out = Writer::new(Shape {
            version,
            flexible: version >= Self::FIRST_FLEXIBLE,
        });
        version.put(&mut out);
        self.put(&mut out);
        out.into_bytes()
    }

    fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let mut input = Reader::of_bytes(bytes, Shape::PLAIN);
        let version = i16::take(&mut input)?;
        if !(0..=Self::LATEST).contains(&version) {
            return Err(RecordError::Unknown(version));
        }
        input.shape = Shape {
            version,
            flexible: version >= Self::FIRST_FLEXIBLE,
        };
        Ok(Self::take(&mut input)?)
    }
}
