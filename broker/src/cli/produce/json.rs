//! `--input json`: a record as `consume --json` or `kcat -J` prints it, or as people write it.

use std::collections::BTreeMap;
use std::str::FromStr;

use super::raw::Raw;

/// They say where a record was read, or how kcat decoded it.
const IGNORED: [&str; 6] = [
    "offset",
    "topic",
    "tstype",
    "broker",
    "key_schema_id",
    "value_schema_id",
];
const RECORD_FORM: &str = r#"a record looks like {"key":"k","value":"v","headers":{"h":"text"}}; without --input json, the whole line is the value"#;
const HEADERS_FORM: &str =
    r#"`headers` must look like {"h":"text"}, [{"key":"h","value":"text"}] or ["h","text"]"#;

/// A name and its value, which may be null.
pub(super) type Header = (Vec<u8>, Option<Vec<u8>>);

pub(super) struct JsonRecord {
    pub(super) partition: Option<u32>,
    pub(super) timestamp: Option<i64>,
    pub(super) key: Option<Vec<u8>>,
    pub(super) value: Option<Vec<u8>>,
    pub(super) headers: Vec<Header>,
}

impl JsonRecord {
    pub(super) fn is_printed_by_a_consumer(line: &[u8]) -> bool {
        JsonRecord::parse(line).is_ok_and(|it| it.partition.is_some() && it.timestamp.is_some())
    }

    pub(super) fn parse(line: &[u8]) -> Result<JsonRecord, String> {
        let mut fields = Fields::of(object(line)?)?;
        if !fields.has("payload") && std::str::from_utf8(line).is_err() {
            return Err("it is not UTF-8; convert it with `iconv`, or give bytes as `value_hex`".to_owned());
        }
        if fields.has("key_error") || fields.has("payload_error") {
            return Err("kcat could not decode it; run kcat without -s".to_owned());
        }
        fields.rename("payload", "value")?;
        fields.rename("ts", "timestamp")?;
        fields.0.retain(|name, _| !IGNORED.contains(&name.as_str()));
        // Null differs from absent, so that no tombstone is written by accident.
        let has_value = fields.has("value") || fields.0.get("value_hex").is_some_and(|it| !it.is_null());
        let record = JsonRecord {
            partition: fields.number("partition", 0, "a number from 0")?,
            timestamp: fields.number("timestamp", -1, "whole milliseconds since 1970, or -1 for none")?,
            key: fields.bytes("key")?,
            value: fields.bytes("value")?,
            headers: fields.take("headers").map_or(Ok(Vec::new()), headers)?,
        };
        fields.finish(RECORD_FORM)?;
        if has_value {
            Ok(record)
        } else {
            Err(r#"`value` is missing (a tombstone has "value":null)"#.to_owned())
        }
    }
}

fn object(line: &[u8]) -> Result<Raw<'_>, String> {
    if !line.trim_ascii_start().starts_with(b"{") {
        return Err(r#"expected one object per line, such as {"key":"k","value":"v"}"#.to_owned());
    }
    Raw::parse(line).map_err(|error| {
        let cause = error.to_string().replace(" at line 1 column ", " at column ");
        if error.is_eof() {
            format!("{cause}; expected one object per line, as `jq -c` prints them")
        } else {
            cause
        }
    })
}

fn content(raw: Raw<'_>) -> Result<Option<Vec<u8>>, String> {
    raw.bytes().map_err(|_| {
        r"a string has half of a surrogate pair (\ud800 to \udfff); give such bytes as `value_hex`".to_owned()
    })
}

fn headers(raw: Raw<'_>) -> Result<Vec<Header>, String> {
    if !raw.is_object() && !raw.is_array() {
        return Err(HEADERS_FORM.to_owned());
    }
    let items = raw.children();
    if items.iter().all(|it| it.is_object()) {
        return items.into_iter().map(header).collect();
    }
    // kcat's list alternates between names and values, as an object does.
    let pair = |pair: &[Raw<'_>]| match *pair {
        [name, value] if name.is_string() => Ok((content(name)?.unwrap_or_default(), content(value)?)),
        _ => Err(HEADERS_FORM.to_owned()),
    };
    items.chunks(2).map(pair).collect()
}

fn header(object: Raw<'_>) -> Result<Header, String> {
    let mut fields = Fields::of(object)?;
    let (name, value) = (fields.bytes("key")?, fields.bytes("value")?);
    fields.finish(HEADERS_FORM)?;
    Ok((name.ok_or("a header has no `key`")?, value))
}

/// The members of an object that have not been read yet.
struct Fields<'a>(BTreeMap<String, Raw<'a>>);

impl<'a> Fields<'a> {
    fn of(object: Raw<'a>) -> Result<Fields<'a>, String> {
        let mut fields = Fields(BTreeMap::new());
        for &[name, value] in object.children().as_chunks().0 {
            let name = String::from_utf8_lossy(&content(name)?.unwrap_or_default()).into_owned();
            if fields.has(&name) {
                return Err(format!("duplicate field `{name}`"));
            }
            fields.0.insert(name, value);
        }
        Ok(fields)
    }

    fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), String> {
        match self
            .0
            .remove(from)
            .and_then(|it| self.0.insert(to.to_owned(), it))
        {
            Some(_) => Err(format!("it has both `{to}` and `{from}`")),
            None => Ok(()),
        }
    }

    /// Null counts as absent.
    fn take(&mut self, name: &str) -> Option<Raw<'a>> {
        self.0.remove(name).filter(|it| !it.is_null())
    }

    fn number<T: FromStr + PartialOrd>(
        &mut self,
        name: &str,
        min: T,
        form: &str,
    ) -> Result<Option<T>, String> {
        let parse = |raw: Raw<'_>| {
            let number = String::from_utf8_lossy(raw.text()).parse().ok();
            number
                .filter(|it: &T| *it >= min)
                .ok_or_else(|| format!("`{name}` must be {form}"))
        };
        self.take(name).map(parse).transpose()
    }

    /// From `name` or `name_hex`.
    fn bytes(&mut self, name: &str) -> Result<Option<Vec<u8>>, String> {
        match (self.take(name), self.take(&format!("{name}_hex"))) {
            (None, None) => Ok(None),
            (Some(raw), None) => content(raw),
            (None, Some(hex)) => serde_json::from_slice(hex.text())
                .ok()
                .and_then(|digits: String| hex::decode(digits).ok())
                .map(Some)
                .ok_or_else(|| format!("`{name}_hex` must be pairs of hexadecimal digits")),
            (Some(_), Some(_)) => Err(format!("it has both `{name}` and `{name}_hex`")),
        }
    }

    fn finish(self, form: &str) -> Result<(), String> {
        match self.0.keys().next() {
            Some(name) => Err(format!("unknown field `{name}` ({form})")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(name: &str, value: Option<&str>) -> Header {
        (name.into(), value.map(Vec::from))
    }

    #[test]
    fn json_as_key_or_value_stays_as_it_was_written() {
        for text in [
            r#"{"z":1.10, "a":[1e999,-0,12345678901234567890123],"z":"\u00e9\/,:}"}"#,
            "[ ]",
            "{}",
            "0.10",
            "7",
            "false",
        ] {
            let line = format!(r#" {{"key":{text} , "value" : {text}}} "#);
            let record = JsonRecord::parse(line.as_bytes()).unwrap();
            assert_eq!([record.key, record.value], [Some(text.into()), Some(text.into())]);
        }
    }

    #[test]
    fn headers_keep_their_order_in_each_form() {
        for form in [
            r#"{"z":"1","a":null,"z":2.0}"#,
            r#"["z","1","a",null,"z","2.0"]"#,
            r#"[{"key":"z","value":"1"},{"key":"a"},{"key_hex":"7a","value":2.0}]"#,
        ] {
            let record = JsonRecord::parse(format!(r#"{{"value":"","headers":{form}}}"#).as_bytes());
            let expected = [
                header("z", Some("1")),
                header("a", None),
                header("z", Some("2.0")),
            ];
            assert_eq!(record.unwrap().headers, expected, "{form}");
        }
    }

    #[test]
    fn kcats_records_are_read_with_their_bytes() {
        let line = [
            br#"{"topic":"t","partition":2,"offset":0,"tstype":"create","ts":1798934400000,"broker":1,"#
                .as_slice(),
            br#""headers":["h","v","n",null],"key":null,"payload":"\u0000\"\n"#,
            b"\xff\x80\"}",
        ];
        let record = JsonRecord::parse(&line.concat()).unwrap();
        assert_eq!(
            (record.partition, record.timestamp),
            (Some(2), Some(1_798_934_400_000))
        );
        assert_eq!((record.key, record.value), (None, Some(b"\0\"\n\xff\x80".into())));
        assert_eq!(record.headers, [header("h", Some("v")), header("n", None)]);
        assert_eq!(JsonRecord::parse(br#"{"payload":null}"#).unwrap().value, None);
    }

    #[test]
    fn what_would_lose_something_is_refused() {
        for (line, cause) in [
            (
                br#"{"value":1,"payload":2}"#.as_slice(),
                "both `value` and `payload`",
            ),
            (br#"{"value":1,"value":2}"#, "duplicate field `value`"),
            (br#"{"value_hex":null}"#, "`value` is missing"),
            (br#"{"value_hex":12}"#, "hexadecimal"),
            (br#"{"id":1}"#, "without --input json"),
            (br#"{"payload":null,"payload_error":"short"}"#, "could not decode"),
            (br#"{"value":1,"headers":["h"]}"#, "`headers` must"),
            (br#"{"value":1,"headers":"h=v"}"#, "`headers` must"),
            (br#"{"value":1,"headers":[{"h":"v"}]}"#, "unknown field `h`"),
            (br#"{"value":1,"timestamp":1.5}"#, "whole milliseconds"),
            (br#"{"value":1,"ts":-2}"#, "whole milliseconds"),
            (br#"{"value":1,"partition":-1}"#, "from 0"),
            (br#"{"value":"\ud800"}"#, "surrogate"),
            (b"{\"value\":\"\xe9\"}", "not UTF-8"),
            (br#"{"value":1}{"value":2}"#, "column 12"),
            (b"{", "jq -c"),
        ] {
            let error = JsonRecord::parse(line).err().unwrap_or_default();
            assert!(error.contains(cause), "{cause}: {error}");
        }
    }
}
