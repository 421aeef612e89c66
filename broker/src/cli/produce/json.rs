//! `--input json`: a record in the form that `consume --json` prints.

use serde::{Deserialize, Deserializer};

/// A name and its value, which may be null.
pub(super) type Header = (Vec<u8>, Option<Vec<u8>>);

pub(super) struct JsonRecord {
    pub(super) partition: Option<u32>,
    pub(super) timestamp: Option<i64>,
    pub(super) key: Option<Vec<u8>>,
    pub(super) value: Option<Vec<u8>>,
    pub(super) headers: Vec<Header>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RecordFields {
    key: Option<String>,
    key_hex: Option<String>,
    /// Null differs from absent, so that no tombstone is written by accident.
    #[serde(default, deserialize_with = "present")]
    value: Option<Option<String>>,
    value_hex: Option<String>,
    headers: Option<Vec<HeaderFields>>,
    timestamp: Option<i64>,
    partition: Option<u32>,
    #[serde(rename = "offset")]
    _offset: Option<u64>,
    #[serde(rename = "topic")]
    _topic: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a header with a key and a value")]
struct HeaderFields {
    key: Option<String>,
    key_hex: Option<String>,
    value: Option<String>,
    value_hex: Option<String>,
}

fn present<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Option<String>>, D::Error> {
    Option::deserialize(input).map(Some)
}

impl JsonRecord {
    pub(super) fn parse(line: &[u8]) -> Result<JsonRecord, String> {
        if !line.trim_ascii_start().starts_with(b"{") {
            return Err(r#"expected one object per line, such as {"key":"k","value":"v"}"#.to_owned());
        }
        let fields: RecordFields = serde_json::from_slice(line).map_err(|error| explain(&error))?;
        if fields.value.is_none() && fields.value_hex.is_none() {
            return Err(r#"`value` is missing (a tombstone has "value":null)"#.to_owned());
        }
        if fields.timestamp.is_some_and(|ms| ms < -1) {
            return Err("`timestamp` must be milliseconds since 1970, or -1 for none".to_owned());
        }
        let headers = fields.headers.into_iter().flatten().map(|it| {
            let key = bytes("key", it.key, it.key_hex)?.ok_or("a header has no `key`")?;
            Ok((key, bytes("value", it.value, it.value_hex)?))
        });
        Ok(JsonRecord {
            partition: fields.partition,
            timestamp: fields.timestamp,
            key: bytes("key", fields.key, fields.key_hex)?,
            value: bytes("value", fields.value.flatten(), fields.value_hex)?,
            headers: headers.collect::<Result<_, String>>()?,
        })
    }
}

fn explain(error: &serde_json::Error) -> String {
    let cause = error.to_string().replace(" at line 1 column ", " at column ");
    match error.is_data() {
        true => format!(
            r#"{cause} (a record looks like {{"key":"k","value":"text","headers":[{{"key":"h","value":"text"}}]}})"#
        ),
        false => cause,
    }
}

fn bytes(name: &str, text: Option<String>, hex: Option<String>) -> Result<Option<Vec<u8>>, String> {
    match (text, hex) {
        (text, None) => Ok(text.map(String::into_bytes)),
        (None, Some(hex)) => crate::cli::hex::decode(&hex)
            .map(Some)
            .ok_or_else(|| format!("`{name}_hex` must be pairs of hexadecimal digits")),
        (Some(_), Some(_)) => Err(format!("it has both `{name}` and `{name}_hex`")),
    }
}
