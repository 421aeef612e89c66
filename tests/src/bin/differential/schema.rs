//! Encodes and decodes messages as JSON values, driven by the schemas in Kafka's own jar.
//!
//! The `kafka-protocol` crate lags behind Kafka's newest versions, and its types cannot be compared field by field.
//! UUIDs are hexadecimal strings here, and records are arrays of bytes.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;

use serde_json::{Map, Value, json};

use crate::json::{int, items, text};

/// The request and response schemas of all of Kafka's APIs, by message name.
pub(crate) struct Schemas(BTreeMap<String, Value>);

impl Schemas {
    pub(crate) fn load(directory: &Path) -> io::Result<Schemas> {
        let mut schemas = BTreeMap::new();
        for entry in directory.read_dir()? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "json") {
                let source = std::fs::read_to_string(path)?;
                let lines = source.lines().filter(|line| !line.trim_start().starts_with("//"));
                let schema: Value = serde_json::from_str(&lines.collect::<String>())?;
                schemas.insert(text(&schema["name"]).to_owned(), schema);
            }
        }
        Ok(Schemas(schemas))
    }

    pub(crate) fn api_name(&self, key: &Value) -> Option<&str> {
        let mut with_key = self.0.iter().filter(|(_, schema)| schema["apiKey"] == *key);
        with_key.find_map(|(name, _)| name.strip_suffix("Request"))
    }

    /// A request frame. Fields that `version` lacks are left out; fields that `body` lacks have their defaults.
    pub(crate) fn encode(&self, api: &str, version: i16, correlation: i32, body: &Value) -> Vec<u8> {
        let codec = Codec::new(&self.0[&format!("{api}Request")], version);
        let mut out = Vec::new();
        put_int(&mut out, 2, int(&codec.message["apiKey"]));
        put_int(&mut out, 2, version.into());
        put_int(&mut out, 4, correlation.into());
        out.extend(b"\0\x04test");
        if codec.flexible {
            out.push(0);
        }
        codec.put_struct(&mut out, items(&codec.message["fields"]), body);
        [&(out.len() as u32).to_be_bytes()[..], &out].concat()
    }

    /// The correlation id and body of a response frame.
    pub(crate) fn decode(&self, api: &str, version: i16, mut frame: &[u8]) -> io::Result<(i64, Value)> {
        let codec = Codec::new(&self.0[&format!("{api}Response")], version);
        let correlation = take_int(&mut frame, 4)?;
        if api != "ApiVersions" {
            codec.take_struct(&mut frame, &[])?;
        }
        let body = codec.take_struct(&mut frame, items(&codec.message["fields"]))?;
        match frame.len() {
            0 => Ok((correlation, body)),
            left => Err(io::Error::other(format!("{left} bytes after the response"))),
        }
    }
}

/// One version of one message.
struct Codec<'a> {
    message: &'a Value,
    version: i16,
    flexible: bool,
}

impl<'a> Codec<'a> {
    fn new(message: &'a Value, version: i16) -> Codec<'a> {
        Codec {
            message,
            version,
            flexible: covers(&message["flexibleVersions"], version),
        }
    }

    /// The fields of this version: positional ones, and tagged ones.
    fn split(&self, fields: &'a [Value]) -> (Vec<&'a Value>, Vec<&'a Value>) {
        let present = fields
            .iter()
            .filter(|field| covers(&field["versions"], self.version));
        present.partition(|field| field["tag"].is_null())
    }

    fn members(&self, field: &'a Value, kind: &str) -> &'a [Value] {
        let mut shared = items(&self.message["commonStructs"]).iter();
        let definition = shared.find(|shared| shared["name"] == kind).unwrap_or(field);
        assert!(
            definition["fields"].is_array(),
            "type {kind} is not supported yet"
        );
        items(&definition["fields"])
    }

    fn put_struct(&self, out: &mut Vec<u8>, fields: &'a [Value], value: &Value) {
        for name in value.as_object().into_iter().flat_map(Map::keys) {
            assert!(
                fields.iter().any(|field| field["name"] == *name),
                "the schema has no field {name}"
            );
        }
        let given = |field: &Value| value.get(text(&field["name"]));
        let put = |out: &mut Vec<u8>, field: &'a Value| {
            self.put(
                out,
                field,
                text(&field["type"]),
                given(field).unwrap_or(&default(field)),
            );
        };
        let (positional, mut tagged) = self.split(fields);
        positional.into_iter().for_each(|field| put(out, field));
        if self.flexible {
            tagged.retain(|field| given(field).is_some());
            put_varint(out, tagged.len() as u64);
            for field in tagged {
                let mut bytes = Vec::new();
                put(&mut bytes, field);
                put_varint(out, int(&field["tag"]) as u64);
                put_varint(out, bytes.len() as u64);
                out.extend(bytes);
            }
        }
    }

    fn put(&self, out: &mut Vec<u8>, field: &'a Value, kind: &str, value: &Value) {
        if let Some(element) = element(kind) {
            self.put_length(out, 4, value.as_array().map(Vec::len));
            return items(value)
                .iter()
                .for_each(|item| self.put(out, field, element, item));
        }
        match (kind, int_width(kind)) {
            (_, Some(width)) => put_int(out, width, int(value)),
            ("float64", _) => out.extend(value.as_f64().unwrap_or_default().to_be_bytes()),
            ("bool", _) => out.push((*value == true).into()),
            ("uuid", _) => out.extend(
                u128::from_str_radix(text(value), 16)
                    .expect("a UUID")
                    .to_be_bytes(),
            ),
            ("string", _) => {
                self.put_length(out, 2, value.as_str().map(str::len));
                out.extend(text(value).bytes());
            }
            _ if self.is_nullable_struct(field, kind) && value.is_null() => out.push(0xff),
            _ if self.is_nullable_struct(field, kind) => {
                out.push(1);
                self.put_struct(out, self.members(field, kind), value);
            }
            _ => self.put_struct(out, self.members(field, kind), value),
        }
    }

    fn is_nullable_struct(&self, field: &Value, kind: &str) -> bool {
        field["type"] == kind && covers(&field["nullableVersions"], self.version)
    }

    fn put_length(&self, out: &mut Vec<u8>, width: usize, length: Option<usize>) {
        let length = length.map_or(-1, |length| length as i64);
        if self.flexible {
            put_varint(out, (length + 1) as u64);
        } else {
            put_int(out, width, length);
        }
    }

    fn take_struct(&self, input: &mut &[u8], fields: &'a [Value]) -> io::Result<Value> {
        let (positional, tagged) = self.split(fields);
        let mut value = json!({});
        for field in positional {
            value[text(&field["name"])] = self.take(input, field, text(&field["type"]))?;
        }
        let tags = if self.flexible { take_varint(input)? } else { 0 };
        for _ in 0..tags {
            let (tag, length) = (take_varint(input)?, take_varint(input)?);
            let field = tagged.iter().find(|field| field["tag"] == tag);
            let field = field.ok_or_else(|| io::Error::other(format!("unknown tag {tag}")))?;
            let mut bytes = take_bytes(input, length as usize)?;
            value[text(&field["name"])] = self.take(&mut bytes, field, text(&field["type"]))?;
        }
        Ok(value)
    }

    fn take(&self, input: &mut &[u8], field: &'a Value, kind: &str) -> io::Result<Value> {
        if let Some(element) = element(kind) {
            return match self.take_length(input, 4, field)? {
                Some(count) => (0..count).map(|_| self.take(input, field, element)).collect(),
                None => Ok(Value::Null),
            };
        }
        Ok(match (kind, int_width(kind)) {
            (_, Some(width)) => json!(take_int(input, width)?),
            ("float64", _) => json!(f64::from_bits(take_int(input, 8)? as u64)),
            ("bool", _) => json!(take_int(input, 1)? != 0),
            ("uuid", _) => {
                let mut bytes = [0; 16];
                input.read_exact(&mut bytes)?;
                json!(format!("{:x}", u128::from_be_bytes(bytes)))
            }
            ("string", _) => match self.take_length(input, 2, field)? {
                Some(length) => json!(String::from_utf8_lossy(take_bytes(input, length)?)),
                None => Value::Null,
            },
            _ if self.is_nullable_struct(field, kind) && take_int(input, 1)? < 0 => Value::Null,
            _ => self.take_struct(input, self.members(field, kind))?,
        })
    }

    fn take_length(&self, input: &mut &[u8], width: usize, field: &Value) -> io::Result<Option<usize>> {
        let length = if self.flexible { take_varint(input)? - 1 } else { take_int(input, width)? };
        if length < 0 && !covers(&field["nullableVersions"], self.version) {
            return Err(io::Error::other(format!("{} is null", field["name"])));
        }
        Ok(usize::try_from(length).ok())
    }
}

/// Whether a range such as `3`, `3+`, `3-5` or `none` holds `version`.
fn covers(range: &Value, version: i16) -> bool {
    let range = text(range);
    let (first, last) = range.split_once(['-', '+']).unwrap_or((range, range));
    first
        .parse()
        .is_ok_and(|first: i16| (first..=last.parse().unwrap_or(i16::MAX)).contains(&version))
}

fn element(kind: &str) -> Option<&str> {
    match kind {
        "bytes" | "records" => Some("int8"),
        _ => kind.strip_prefix("[]"),
    }
}

fn int_width(kind: &str) -> Option<usize> {
    Some(kind.strip_prefix("int")?.parse::<usize>().ok()? / 8)
}

fn default(field: &Value) -> Value {
    match (&field["default"], text(&field["type"])) {
        (Value::String(stated), _) => match stated.strip_prefix("0x") {
            Some(digits) => json!(i64::from_str_radix(digits, 16).ok()),
            None => serde_json::from_str(stated).unwrap_or_else(|_| json!(stated)),
        },
        (Value::Null, "string") => json!(""),
        (Value::Null, "uuid") => json!("0"),
        (Value::Null, kind) if element(kind).is_some() => json!([]),
        (stated, _) => stated.clone(),
    }
}

fn put_int(out: &mut Vec<u8>, width: usize, value: i64) {
    out.extend(&value.to_be_bytes()[8 - width..]);
}

pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn take_bytes<'a>(input: &mut &'a [u8], length: usize) -> io::Result<&'a [u8]> {
    input
        .split_off(..length)
        .ok_or_else(|| io::Error::other("the response is truncated"))
}

fn take_int(input: &mut &[u8], width: usize) -> io::Result<i64> {
    let mut bytes = [0; 8];
    bytes[..width].copy_from_slice(take_bytes(input, width)?);
    Ok(i64::from_be_bytes(bytes) >> (64 - 8 * width))
}

fn take_varint(input: &mut &[u8]) -> io::Result<i64> {
    let mut value = 0;
    for shift in (0..35).step_by(7) {
        let byte = take_int(input, 1)?;
        value |= (byte & 0x7f) << shift;
        if byte >= 0 {
            return Ok(value);
        }
    }
    Err(io::Error::other("a varint is too long"))
}
