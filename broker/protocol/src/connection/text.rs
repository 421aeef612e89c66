//! Text files: UTF-8, or UTF-16 after a byte order mark.

use std::collections::BTreeMap;
use std::io;

use encoding_rs::UTF_8;
use java_properties::PropertiesIter;

/// What invalid bytes become, and what UTF-16 without its mark is full of.
const INVALID: [char; 2] = [char::REPLACEMENT_CHARACTER, '\0'];

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not valid text; save it as UTF-8")]
pub struct InvalidText {
    line: usize,
}

impl From<InvalidText> for io::Error {
    fn from(error: InvalidText) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// For a format without comments.
pub fn decode(bytes: &[u8]) -> Result<String, InvalidText> {
    decode_for(bytes, str::to_owned)
}

/// Refuses an invalid byte only if it affects what `parse` makes of the text, so one in a comment does no harm.
pub fn decode_for<T: PartialEq>(bytes: &[u8], parse: impl Fn(&str) -> T) -> Result<String, InvalidText> {
    let (text, _, has_errors) = UTF_8.decode(bytes);
    if has_errors || text.contains('\0') {
        let meaning = parse(&text);
        let ends = Vec::from_iter(text.match_indices(INVALID).map(|(at, found)| at + found.len()));
        let harmless = ends
            .partition_point(|end| parse(&(text[..*end].replace(INVALID, "_") + &text[*end..])) == meaning);
        if let Some(end) = ends.get(harmless) {
            let line = text[..*end].lines().count();
            return Err(InvalidText { line });
        }
    }
    Ok(text.into_owned())
}

/// Parses Java properties. As in Java, the last value of a duplicate key wins.
pub fn properties(text: &str) -> Result<BTreeMap<String, String>, java_properties::PropertiesError> {
    let mut entries = BTreeMap::new();
    PropertiesIter::new_with_encoding(text.as_bytes(), UTF_8)
        .read_into(|key, value| drop(entries.insert(key, value)))?;
    Ok(entries)
}

/// A text in each encoding that [`decode`] takes.
#[cfg(any(test, feature = "samples"))]
pub fn variants(text: &str) -> [Vec<u8>; 4] {
    let marked = format!("\u{feff}{text}");
    let wide = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
    [
        wide(u16::to_le_bytes),
        wide(u16::to_be_bytes),
        marked.into(),
        text.into(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn invalid_line(bytes: &[u8]) -> Option<usize> {
        let decoded = decode_for(bytes, |text| properties(text).ok());
        decoded.err().map(|error| error.line)
    }

    #[test]
    fn every_encoding_gives_the_same_text() {
        for bytes in variants("a=Bücher\u{fffd}\n") {
            assert_eq!(decode(&bytes).unwrap(), "a=Bücher\u{fffd}\n");
        }
        assert_eq!(properties("\u{feff}a=b").unwrap()["a"], "b");
    }

    #[test]
    fn an_invalid_byte_in_a_comment_does_no_harm() {
        assert_eq!(invalid_line(b"# B\xfccher\na=b\n! \xff\xff"), None);
    }

    #[test]
    fn damaged_text_is_refused_with_its_line() {
        assert_eq!(invalid_line(b"# \xfc\na=b\nc=\xfc\nd=\xfc\n"), Some(3));
        assert_eq!(invalid_line(b"a=b\r\n\xfc=c\r\n"), Some(2));
        assert_eq!(invalid_line(b"a=b\\\n  # \xfc"), Some(2));
        assert_eq!(invalid_line(b"\xff\xfea\0b"), Some(1));
        assert_eq!(
            decode(b"a\n# \xfc").unwrap_err().to_string(),
            "line 2 is not valid text; save it as UTF-8"
        );
    }

    #[test]
    fn utf16_without_a_mark_is_refused() {
        assert_eq!(invalid_line(b"a\0=\0b\0"), Some(1));
        assert_eq!(invalid_line(b"\0a\0=\0b"), Some(1));
    }
}
