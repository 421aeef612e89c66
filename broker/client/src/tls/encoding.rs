//! Takes DER sequences apart and puts them together, for structures that no library here exposes.

use x509_cert::der::{AnyRef, Decode, Encode, Tag, TagNumber};

/// The fields of a sequence.
pub(super) fn fields(der: &[u8]) -> Option<Vec<AnyRef<'_>>> {
    Vec::from_der(der).ok()
}

pub(super) fn wrap(tag: Tag, parts: &[&[u8]]) -> Option<Vec<u8>> {
    AnyRef::new(tag, &parts.concat()).ok()?.to_der().ok()
}

pub(super) const fn explicit(number: u32) -> Tag {
    Tag::ContextSpecific {
        constructed: true,
        number: TagNumber(number),
    }
}
