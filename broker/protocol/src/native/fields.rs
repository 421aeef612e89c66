//! Named fields: a MessagePack map whose encoding serde derives. A reader skips the names that it does not know.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::wire::{DecodeError, Reader, Wire};

/// No message is nested half as deep, and skipping an unknown value takes stack for each level.
const MAX_DEPTH: usize = 32;

/// An encoded value of a type that only the broker's core knows. In a frame, it takes the rest of the head.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fields(#[serde(with = "serde_bytes")] Vec<u8>);

impl Fields {
    pub fn of(value: &impl Serialize) -> Fields {
        let mut bytes = Vec::new();
        put(value, &mut bytes);
        Fields(bytes)
    }

    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, DecodeError> {
        parse(&self.0)
    }

    pub fn size(&self) -> usize {
        self.0.len()
    }
}

pub(super) fn put(value: &impl Serialize, out: &mut Vec<u8>) {
    rmp_serde::encode::write_named(out, value).expect("a message has only numbers, text, lists and maps");
}

pub(super) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let mut input = rmp_serde::Deserializer::from_read_ref(bytes);
    input.set_max_depth(MAX_DEPTH);
    T::deserialize(&mut input).map_err(|error| DecodeError::Fields(error.to_string()))
}

impl Wire for Fields {
    const MIN: usize = 0;

    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn take(input: &mut Reader<'_>) -> Result<Fields, DecodeError> {
        Ok(Fields(input.rest().to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default)]
    struct Message {
        known: u8,
        missing: u8,
    }

    #[test]
    fn an_unknown_field_is_skipped_and_a_wrong_one_is_an_error() {
        let later = Fields::of(&json!({"added": {"list": [1, "a"]}, "known": 7}));
        assert_eq!(later.parse(), Ok(Message { known: 7, missing: 0 }));
        assert!(Fields::of(&json!({"known": "a"})).parse::<Message>().is_err());
    }

    #[test]
    fn deep_nesting_and_a_count_without_items_are_refused() {
        let deep = [&b"\x81\xa1x"[..], &[0x91; 100_000], &[0]].concat();
        assert!(Fields(deep).parse::<Message>().is_err());
        assert!(
            Fields(vec![0xdd, 0xff, 0xff, 0xff, 0xff])
                .parse::<Vec<Value>>()
                .is_err()
        );
    }
}
