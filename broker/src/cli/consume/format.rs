//! `--format`: a template for each record, with kcat's letters and rpk's for the value and timestamp.

use std::io::{self, Write};
use std::str::{Chars, FromStr};
use std::time::{Duration, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine};
use ringfence_engine::formats::batch::Record;

use crate::cli::escapes::escape;

/// RFC 3339 ends before it.
const YEAR_10000_MS: u64 = 253_402_300_800_000;

#[derive(Debug, Clone)]
pub(super) struct Format(Vec<Part>);

#[derive(Debug, Clone, Copy)]
enum Part {
    Char(char),
    Byte(u8),
    Topic,
    Partition,
    Offset,
    Timestamp,
    Time,
    Key(Encoding),
    Value(Encoding),
    Headers(Encoding),
    KeyLength,
    ValueLength,
}

#[derive(Debug, Clone, Copy)]
enum Encoding {
    Raw,
    Hex,
    Base64,
}

impl FromStr for Format {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Format, &'static str> {
        let (mut rest, mut parts) = (text.chars(), Vec::new());
        while let Some(next) = rest.next() {
            parts.push(match next {
                '%' => Part::field(&mut rest).ok_or(
                    "expected one of t p o k v s h K V S T d I after %; write %% for a percent sign",
                )?,
                '\\' => escape(&mut rest)
                    .map(Part::Byte)
                    .ok_or(r"expected \n, \r, \t, \xNN or \\ at a backslash")?,
                other => Part::Char(other),
            });
        }
        Ok(Format(parts))
    }
}

impl Part {
    fn field(rest: &mut Chars<'_>) -> Option<Part> {
        Some(match rest.next()? {
            '%' => Part::Char('%'),
            't' => Part::Topic,
            'p' => Part::Partition,
            'o' => Part::Offset,
            'T' | 'd' => Part::Timestamp,
            'I' => Part::Time,
            'k' => Part::Key(Encoding::take(rest)),
            'v' | 's' => Part::Value(Encoding::take(rest)),
            'h' => Part::Headers(Encoding::take(rest)),
            'K' => Part::KeyLength,
            'V' | 'S' => Part::ValueLength,
            _ => return None,
        })
    }
}

impl Encoding {
    fn take(rest: &mut Chars<'_>) -> Encoding {
        for (name, encoding) in [("{hex}", Encoding::Hex), ("{base64}", Encoding::Base64)] {
            if let Some(after) = rest.as_str().strip_prefix(name) {
                *rest = after.chars();
                return encoding;
            }
        }
        Encoding::Raw
    }

    fn write(self, out: &mut impl Write, bytes: Option<&[u8]>, null_marker: &[u8]) -> io::Result<()> {
        match (bytes, self) {
            (None, _) => out.write_all(null_marker),
            (Some(bytes), Encoding::Raw) => out.write_all(bytes),
            (Some(bytes), Encoding::Hex) => out.write_all(hex::encode(bytes).as_bytes()),
            (Some(bytes), Encoding::Base64) => out.write_all(BASE64_STANDARD.encode(bytes).as_bytes()),
        }
    }
}

impl Format {
    /// The template if it is one word, which is more likely meant as the name of a format.
    pub(super) fn name(&self) -> Option<String> {
        let letter = |part: &Part| match part {
            Part::Char(c) if c.is_ascii_alphabetic() => Some(c.to_ascii_lowercase()),
            _ => None,
        };
        let word: Option<String> = self.0.iter().map(letter).collect();
        word.filter(|it| it.len() > 1)
    }

    pub(super) fn write(
        &self,
        out: &mut impl Write,
        (topic, partition): (&str, u32),
        record: &Record<'_>,
        null_marker: &[u8],
    ) -> io::Result<()> {
        let length = |bytes: Option<&[u8]>| bytes.map_or(-1, |bytes| bytes.len().cast_signed());
        self.0.iter().try_for_each(|part| match *part {
            Part::Char(c) => write!(out, "{c}"),
            Part::Byte(byte) => out.write_all(&[byte]),
            Part::Topic => out.write_all(topic.as_bytes()),
            Part::Partition => write!(out, "{partition}"),
            Part::Offset => write!(out, "{}", record.offset),
            Part::Timestamp => write!(out, "{}", record.timestamp),
            Part::Time => out.write_all(time(record.timestamp).as_bytes()),
            Part::Key(encoding) => encoding.write(out, record.key, null_marker),
            Part::Value(encoding) => encoding.write(out, record.value, null_marker),
            Part::KeyLength => write!(out, "{}", length(record.key)),
            Part::ValueLength => write!(out, "{}", length(record.value)),
            Part::Headers(encoding) => {
                record
                    .headers
                    .clone()
                    .enumerate()
                    .try_for_each(|(at, (key, value))| {
                        if at > 0 {
                            out.write_all(b",")?;
                        }
                        out.write_all(key)?;
                        out.write_all(b"=")?;
                        encoding.write(out, value, null_marker)
                    })
            }
        })
    }
}

/// A timestamp that is no date stays a number.
fn time(timestamp: i64) -> String {
    match u64::try_from(timestamp) {
        Ok(ms @ ..YEAR_10000_MS) => {
            humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
        }
        _ => timestamp.to_string(),
    }
}
