//! Text files as editors save them: UTF-8 or UTF-16, with or without a byte order mark.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};
use java_properties::PropertiesIter;

/// The encoding of a file that begins with these bytes, and the length of its mark. All our formats begin in ASCII.
pub fn encoding_of(start: &[u8]) -> (&'static Encoding, usize) {
    Encoding::for_bom(start).unwrap_or(match start {
        [1..=0x7f, 0, ..] => (UTF_16LE, 0),
        [0, 1..=0x7f, ..] => (UTF_16BE, 0),
        _ => (UTF_8, 0),
    })
}

pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (encoding, mark) = encoding_of(bytes);
    let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes[mark..]);
    let invalid = || format!("it is not valid {}; save it as UTF-8", encoding.name());
    text.map(Into::into)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, invalid()))
}

/// Like [`decode`], but also takes Latin-1, in which Java writes properties.
pub fn decode_properties(bytes: &[u8]) -> io::Result<String> {
    match (decode(bytes), encoding_of(bytes)) {
        (Err(_), (encoding, 0)) if encoding == UTF_8 => Ok(bytes.iter().copied().map(char::from).collect()),
        (result, _) => result,
    }
}

pub fn read(path: &Path) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

/// Parses Java properties. As in Java, the last value of a duplicate key wins.
pub fn properties(text: &str) -> Result<BTreeMap<String, String>, java_properties::PropertiesError> {
    let mut entries = BTreeMap::new();
    PropertiesIter::new_with_encoding(text.as_bytes(), encoding_rs::UTF_8)
        .read_into(|key, value| drop(entries.insert(key, value)))?;
    Ok(entries)
}

/// A text in each encoding that [`decode`] takes.
pub fn variants(text: &str) -> Vec<Vec<u8>> {
    let encode = |text: String| {
        let wide = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
        [
            wide(u16::to_le_bytes),
            wide(u16::to_be_bytes),
            text.clone().into_bytes(),
        ]
    };
    [text.to_owned(), format!("\u{feff}{text}")]
        .into_iter()
        .flat_map(encode)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_gives_the_same_text() {
        for bytes in variants("a=Bücher\n") {
            assert_eq!(decode(&bytes).unwrap(), "a=Bücher\n");
        }
        assert_eq!(decode_properties(b"a=B\xfccher").unwrap(), "a=Bücher");
    }

    #[test]
    fn damaged_text_is_refused() {
        assert!(decode(b"a=\xfc").unwrap_err().to_string().contains("UTF-8"));
        assert!(
            decode_properties(b"\xff\xfea\0b")
                .unwrap_err()
                .to_string()
                .contains("UTF-16LE")
        );
    }
}
