//! A broker's copy of the metadata travels in its stored form, compressed.

use serde::de::Error as _;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::ByteBuf;

use crate::metadata::copy::MetadataCopy;
use crate::metadata::records::{decode, encode};

const MAX_BYTES: usize = 1 << 30;

pub(super) fn pack(copy: &MetadataCopy) -> Result<Vec<u8>, snap::Error> {
    snap::raw::Encoder::new().compress_vec(&encode(copy))
}

pub(super) fn unpack(packed: &[u8]) -> Option<Box<MetadataCopy>> {
    snap::raw::decompress_len(packed)
        .ok()
        .filter(|len| *len <= MAX_BYTES)?;
    decode("copy", &snap::raw::Decoder::new().decompress_vec(packed).ok()?).ok()
}

pub(super) fn serialize<S: Serializer>(copy: &Option<Box<MetadataCopy>>, out: S) -> Result<S::Ok, S::Error> {
    let packed = copy.as_deref().map(pack).transpose().map_err(S::Error::custom)?;
    packed.map(ByteBuf::from).serialize(out)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    input: D,
) -> Result<Option<Box<MetadataCopy>>, D::Error> {
    let read = |packed: ByteBuf| {
        unpack(&packed).ok_or_else(|| D::Error::custom("the copy of the metadata is unreadable"))
    };
    Option::deserialize(input)?.map(read).transpose()
}
