//! JSON values as they were written, so that numbers, the order of keys and duplicates survive.
//!
//! serde_json's own `RawValue` must be UTF-8, and kcat puts a record's bytes between quotes as they are.

use std::fmt;

use serde::de::{Deserializer as _, IgnoredAny, Visitor};
use serde_json::Deserializer;

/// One well-formed value, without space around it.
#[derive(Clone, Copy)]
pub(super) struct Raw<'a>(&'a [u8]);

impl<'a> Raw<'a> {
    pub(super) fn parse(text: &'a [u8]) -> serde_json::Result<Raw<'a>> {
        serde_json::from_slice(text).map(|IgnoredAny| Raw(text.trim_ascii()))
    }

    pub(super) fn text(self) -> &'a [u8] {
        self.0
    }

    pub(super) fn is_null(self) -> bool {
        self.0 == b"null"
    }

    pub(super) fn is_string(self) -> bool {
        self.0.starts_with(b"\"")
    }

    pub(super) fn is_object(self) -> bool {
        self.0.starts_with(b"{")
    }

    pub(super) fn is_array(self) -> bool {
        self.0.starts_with(b"[")
    }

    /// The items of an array, or the names and values of an object in turn.
    pub(super) fn children(self) -> Vec<Raw<'a>> {
        let (mut rest, mut children) = (self.0.get(1..self.0.len() - 1).unwrap_or_default(), Vec::new());
        while let Some(start) = rest.iter().position(|byte| !b" \t\r\n,:".contains(byte)) {
            let mut values = Deserializer::from_slice(&rest[start..]).into_iter();
            let Some(Ok(IgnoredAny)) = values.next() else {
                break;
            };
            let (child, after) = rest[start..].split_at(values.byte_offset());
            children.push(Raw(child));
            rest = after;
        }
        children
    }

    /// The content of a string, nothing for null, and the text of any other value.
    pub(super) fn bytes(self) -> serde_json::Result<Option<Vec<u8>>> {
        if !self.is_string() {
            return Ok((!self.is_null()).then(|| self.0.to_vec()));
        }
        // Only the way through `String` refuses half a surrogate pair.
        match std::str::from_utf8(self.0) {
            Ok(text) => serde_json::from_str(text).map(String::into_bytes),
            Err(_) => Deserializer::from_slice(self.0).deserialize_bytes(AnyBytes),
        }
        .map(Some)
    }
}

struct AnyBytes;

impl Visitor<'_> for AnyBytes {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
        Ok(bytes.to_vec())
    }
}
