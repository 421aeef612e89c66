//! Backslash escapes in arguments, since a tab is hard to type in a shell.

use std::str::Chars;

/// Reads what follows a backslash.
pub(super) fn escape(rest: &mut Chars<'_>) -> Option<u8> {
    Some(match rest.next()? {
        'n' => b'\n',
        'r' => b'\r',
        't' => b'\t',
        '\\' => b'\\',
        'x' => hex::decode(String::from_iter(rest.take(2))).ok()?.pop()?,
        _ => return None,
    })
}

fn unescape(text: &str) -> Option<Vec<u8>> {
    let (mut rest, mut bytes) = (text.chars(), Vec::new());
    while let Some(next) = rest.next() {
        match next {
            '\\' => bytes.push(escape(&mut rest)?),
            other => bytes.extend(other.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    Some(bytes)
}

/// The value of `--key-separator`.
#[derive(Debug, Clone)]
pub(super) struct Separator {
    pub(super) typed: String,
    pub(super) bytes: Vec<u8>,
}

impl From<String> for Separator {
    /// Backslashes stay as they are unless one of them stands for a character that is hard to type.
    fn from(typed: String) -> Separator {
        let has_escape = [r"\t", r"\n", r"\r", r"\x"].iter().any(|it| typed.contains(it));
        let bytes = unescape(&typed).filter(|_| has_escape);
        Separator {
            bytes: bytes.unwrap_or_else(|| typed.clone().into_bytes()),
            typed,
        }
    }
}

impl Separator {
    /// The spelling that comes first in a line. The input may have the typed characters themselves.
    pub(super) fn spelling_in(&self, line: &[u8]) -> Option<&[u8]> {
        let spellings = [self.bytes.as_slice(), self.typed.as_bytes()];
        (0..line.len()).find_map(|at| spellings.into_iter().find(|it| line[at..].starts_with(it)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_separator_with_an_escape_is_unescaped() {
        for (typed, meant) in [
            (r"\t", "\t"),
            (r"é\x1f\r\n", "é\x1f\r\n"),
            (r"\\t", r"\t"),
            (r"\", r"\"),
            (r"\\", r"\\"),
            (r"\|", r"\|"),
            (r"\xyz", r"\xyz"),
        ] {
            assert_eq!(
                Separator::from(typed.to_owned()).bytes,
                meant.as_bytes(),
                "{typed}"
            );
        }
    }
}
