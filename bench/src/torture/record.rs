//! The records of a torture run: each says which run, producer, partition and number it belongs to, and carries a
//! checksum, so that a reader can tell it from every other record and from one whose bytes changed.
//!
//! Value, little-endian: `RFtt`, run (u64), producer (u32), partition (u32), number (u64), CRC-32 of key and value
//! without this field (u32), then filler made from all of that. Key: producer and number.

use crc32fast::Hasher;
use serde::{Deserialize, Serialize};

const MAGIC: &[u8; 4] = b"RFtt";
const CRC_AT: usize = 28;

/// Bytes of the smallest value.
pub(crate) const SMALLEST: usize = 32;

/// What a record says about itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Label {
    /// Number of the producer.
    pub(crate) producer: u32,
    /// Partition it was sent to.
    pub(crate) partition: u32,
    /// How many records this producer had sent to this partition before.
    pub(crate) number: u64,
}

/// Why a record is none of this run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Foreign {
    /// It does not look like a record of any run.
    Format,
    /// It looks like one, but its checksum does not fit.
    Checksum,
    /// It belongs to another run.
    Run,
    /// It was sent to another partition.
    Partition,
}

/// A small generator of pseudo-random numbers (splitmix64); the same seed gives the same row.
#[derive(Debug, Clone)]
pub(crate) struct Dice(u64);

impl Dice {
    /// A generator with this seed.
    #[must_use]
    pub(crate) fn new(seed: u64) -> Dice {
        Dice(seed)
    }

    /// The next number.
    pub(crate) fn roll(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// A number below `limit` (at least 1).
    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.roll() % limit.max(1)
    }
}

/// The key of a record.
#[must_use]
pub(crate) fn key(label: Label) -> [u8; 12] {
    let mut key = [0; 12];
    key[..4].copy_from_slice(&label.producer.to_le_bytes());
    key[4..].copy_from_slice(&label.number.to_le_bytes());
    key
}

/// The value of a record: from [`SMALLEST`] to `largest` bytes, always the same ones for the same arguments.
#[must_use]
pub(crate) fn value(run: u64, label: Label, largest: usize) -> Vec<u8> {
    let mut dice = Dice::new(run ^ label.number.rotate_left(20) ^ u64::from(label.producer).rotate_left(48));
    dice.0 ^= u64::from(label.partition).rotate_left(34);
    let room = largest.saturating_sub(SMALLEST) as u64;
    let len = SMALLEST + dice.below(room + 1) as usize;
    let mut value = Vec::with_capacity(len + 8);
    value.extend_from_slice(MAGIC);
    value.extend_from_slice(&run.to_le_bytes());
    value.extend_from_slice(&label.producer.to_le_bytes());
    value.extend_from_slice(&label.partition.to_le_bytes());
    value.extend_from_slice(&label.number.to_le_bytes());
    value.extend_from_slice(&[0; 4]);
    while value.len() < len {
        value.extend_from_slice(&dice.roll().to_le_bytes());
    }
    value.truncate(len);
    let crc = checksum(&key(label), &value);
    value[CRC_AT..SMALLEST].copy_from_slice(&crc.to_le_bytes());
    value
}

/// CRC-32 of key and value without the value's own checksum.
fn checksum(key: &[u8], value: &[u8]) -> u32 {
    let mut hasher = Hasher::new();
    hasher.update(key);
    hasher.update(&value[..CRC_AT]);
    hasher.update(&value[SMALLEST..]);
    hasher.finalize()
}

/// A fingerprint of all bytes of a record, for the history. Null counts as empty.
#[must_use]
pub(crate) fn digest(key: Option<&[u8]>, value: Option<&[u8]>) -> u32 {
    let mut hasher = Hasher::new();
    for part in [key, value] {
        let part = part.unwrap_or_default();
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    hasher.finalize()
}

/// What a record found in `partition` says about itself.
///
/// # Errors
/// When it is none of this run; see [`Foreign`].
pub(crate) fn label(
    run: u64,
    partition: u32,
    key: Option<&[u8]>,
    value: Option<&[u8]>,
) -> Result<Label, Foreign> {
    let (key, value) = (key.unwrap_or_default(), value.unwrap_or_default());
    if value.len() < SMALLEST || !value.starts_with(MAGIC) {
        return Err(Foreign::Format);
    }
    let four = |at: usize| u32::from_le_bytes([value[at], value[at + 1], value[at + 2], value[at + 3]]);
    let eight = |at: usize| u64::from(four(at)) | u64::from(four(at + 4)) << 32;
    if four(CRC_AT) != checksum(key, value) {
        return Err(Foreign::Checksum);
    }
    if eight(4) != run {
        return Err(Foreign::Run);
    }
    let found = Label {
        producer: four(12),
        partition: four(16),
        number: eight(20),
    };
    if found.partition == partition { Ok(found) } else { Err(Foreign::Partition) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LABEL: Label = Label {
        producer: 3,
        partition: 5,
        number: 1 << 40,
    };

    #[test]
    fn a_record_says_what_it_is() {
        for largest in [0, SMALLEST, 100, 4096] {
            let value = value(7, LABEL, largest);
            assert!(value.len() >= SMALLEST && value.len() <= largest.max(SMALLEST));
            assert_eq!(label(7, 5, Some(&key(LABEL)), Some(&value)), Ok(LABEL));
            assert_eq!(
                label(7, 6, Some(&key(LABEL)), Some(&value)),
                Err(Foreign::Partition)
            );
            assert_eq!(label(8, 5, Some(&key(LABEL)), Some(&value)), Err(Foreign::Run));
        }
        assert_eq!(label(7, 5, None, None), Err(Foreign::Format));
    }

    #[test]
    fn every_flipped_bit_is_seen() {
        let (key, value) = (key(LABEL), value(7, LABEL, 60));
        let whole = digest(Some(&key), Some(&value));
        for bit in 0..value.len() * 8 {
            let mut flipped = value.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(label(7, 5, Some(&key), Some(&flipped)).is_err(), "bit {bit}");
            assert_ne!(digest(Some(&key), Some(&flipped)), whole, "bit {bit}");
        }
        let mut other = key;
        other[0] ^= 1;
        assert_eq!(label(7, 5, Some(&other), Some(&value)), Err(Foreign::Checksum));
    }
}
