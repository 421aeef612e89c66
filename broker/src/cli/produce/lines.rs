//! Splits stdin into lines.

use std::io::Read;

use tokio::sync::mpsc;

/// Bytes read from stdin at once.
const CHUNK: usize = 256 << 10;

/// Chunks read ahead of the producer.
const CHUNKS_AHEAD: usize = 4;

/// Reads stdin on a thread of its own (reads of a terminal or pipe block); each chunk holds whole lines.
pub(super) fn read_stdin(max_line_bytes: usize, accepts_cr: bool) -> mpsc::Receiver<Result<Vec<u8>, String>> {
    let (sender, receiver) = mpsc::channel(CHUNKS_AHEAD);
    std::thread::spawn(move || {
        let mut lines = Lines {
            accepts_cr,
            ..Lines::default()
        };
        let mut input = std::io::stdin().lock();
        loop {
            let chunk = match lines.read(&mut input, max_line_bytes) {
                Ok(Some(chunk)) => Ok(chunk),
                Ok(None) => return,
                Err(error) => Err(error),
            };
            let stop = chunk.is_err();
            // The receiver is gone when the command ends early.
            if sender.blocking_send(chunk).is_err() || stop {
                return;
            }
        }
    });
    receiver
}

/// Splits a stream into chunks of whole lines.
#[derive(Default)]
struct Lines {
    partial: Vec<u8>,
    accepts_cr: bool,
    /// The byte that ends a line, once the input has shown it.
    ending: Option<u8>,
}

impl Lines {
    /// Tells whether an input without a newline so far is text whose lines end in CR. Binary data stays as it is.
    fn has_cr_lines(&self) -> bool {
        let is_text = |byte: &u8| *byte >= b' ' || matches!(byte, b'\r' | b'\t');
        let inner = self.partial.split_last().map_or(&[][..], |(_, inner)| inner);
        self.ending.is_none() && inner.contains(&b'\r') && self.partial.iter().all(is_text)
    }

    fn adopt_cr(&mut self) -> Result<(), String> {
        if !self.accepts_cr {
            return Err("ends in CR alone, and the input has no newline; add --strip to read each such line as a record".to_owned());
        }
        self.ending = Some(b'\r');
        Ok(())
    }

    fn translate(&mut self, from: usize) {
        if self.ending == Some(b'\r') {
            let ends = self.partial[from..].iter_mut().filter(|byte| **byte == b'\r');
            ends.for_each(|byte| *byte = b'\n');
        }
    }

    /// The next piece; the last one may lack its newline. `None` at the end.
    fn read(&mut self, input: &mut impl Read, max_line_bytes: usize) -> Result<Option<Vec<u8>>, String> {
        loop {
            let mut filled = self.partial.len();
            if filled > max_line_bytes && !self.has_cr_lines() {
                return Err(format!(
                    "is longer than {max_line_bytes} bytes, the most a record batch can hold"
                ));
            }
            self.partial.resize(filled + CHUNK, 0);
            let count = match input.read(&mut self.partial[filled..]) {
                Ok(count) => count,
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {
                    self.partial.truncate(filled);
                    continue;
                }
                Err(error) => return Err(format!("cannot be read from stdin: {error}")),
            };
            self.partial.truncate(filled + count);
            // A first line may have a CR inside, so only the end of the input or of the limit decides.
            if (count == 0 || filled > max_line_bytes) && self.has_cr_lines() {
                self.adopt_cr()?;
                filled = 0;
            }
            self.translate(filled);
            if count == 0 {
                return Ok(Some(std::mem::take(&mut self.partial)).filter(|rest| !rest.is_empty()));
            }
            if let Some(end) = self.partial[filled..].iter().rposition(|byte| *byte == b'\n') {
                self.ending.get_or_insert(b'\n');
                let rest = self.partial.split_off(filled + end + 1);
                return Ok(Some(std::mem::replace(&mut self.partial, rest)));
            }
        }
    }
}

/// Byte order marks and CRLF, which are usually the editor's and not meant as data.
pub(super) struct Marks {
    strips: bool,
    has_warned: bool,
}

impl Marks {
    const BOM: &[u8] = "\u{feff}".as_bytes();

    pub(super) fn new(strips: bool) -> Marks {
        Marks {
            strips,
            has_warned: false,
        }
    }

    /// The line to write, and a notice for the first one that keeps a mark.
    pub(super) fn inspect<'a>(&mut self, line: &'a [u8], is_first: bool) -> (&'a [u8], Option<&'static str>) {
        let unmarked = line.strip_prefix(Marks::BOM).filter(|_| is_first);
        let bare = unmarked.unwrap_or(line);
        let bare = bare.strip_suffix(b"\r").unwrap_or(bare);
        let notice = match line {
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] if is_first => Some(
                "the input starts with a UTF-16 byte order mark and is written as it is; convert it with `iconv -f utf-16 -t utf-8`",
            ),
            _ if self.strips || bare.len() == line.len() => return (bare, None),
            _ => {
                Some("the input has a byte order mark or CRLF, which the records keep unless you add --strip")
            }
        };
        (
            line,
            notice.filter(|_| !std::mem::replace(&mut self.has_warned, true)),
        )
    }
}

/// The lines of a piece, without their newlines.
pub(super) fn split(chunk: &[u8]) -> impl Iterator<Item = &[u8]> {
    let whole = chunk.strip_suffix(b"\n").unwrap_or(chunk);
    whole.split(|byte| *byte == b'\n')
}

#[cfg(test)]
mod tests {
    use ringfence_engine::limits::MAX_BATCH_BYTES;

    use super::*;

    #[test]
    fn marks_are_kept_and_named_once_or_stripped() {
        let lines: [&[u8]; 3] = [b"\xef\xbb\xbfa\r", b"b\r", b"\xef\xbb\xbfc"];
        let run = |strips| {
            let mut marks = Marks::new(strips);
            let seen = [0, 1, 2].map(|at| marks.inspect(lines[at], at == 0));
            (
                seen.map(|(line, _)| line),
                seen.map(|(_, notice)| notice.is_some()),
            )
        };
        assert_eq!(run(false), (lines, [true, false, false]));
        assert_eq!(run(true), ([b"a", b"b", lines[2]], [false; 3]));
    }

    /// Hands out its pieces one by one, as a pipe does.
    struct Pieces(Vec<&'static [u8]>);

    impl Read for Pieces {
        fn read(&mut self, buf: &mut [u8]) -> std::io::Result<usize> {
            if self.0.is_empty() {
                return Ok(0);
            }
            let piece = self.0.remove(0);
            buf[..piece.len()].copy_from_slice(piece);
            Ok(piece.len())
        }
    }

    fn check_lines(pieces: &[&'static [u8]], expect: &[&str]) {
        let mut input = Pieces(pieces.to_vec());
        let mut lines = Lines::default();
        let mut found = Vec::new();
        while let Some(chunk) = lines.read(&mut input, MAX_BATCH_BYTES).unwrap() {
            found.extend(split(&chunk).map(|line| String::from_utf8(line.to_vec()).unwrap()));
        }
        assert_eq!(found, expect);
    }

    #[test]
    fn lines_survive_any_cut_and_a_missing_last_newline() {
        check_lines(&[b"one\ntwo\n"], &["one", "two"]);
        check_lines(&[b"on", b"e\ntw", b"o"], &["one", "two"]);
        check_lines(&[b"one\n\n", b"\ntwo"], &["one", "", "", "two"]);
        check_lines(&[b"\n"], &[""]);
        check_lines(&[], &[]);
    }

    #[test]
    fn lines_that_end_in_cr_are_split_or_refused() {
        let read = |accepts_cr, limit, pieces: &[&'static [u8]]| {
            let (mut input, mut all) = (Pieces(pieces.to_vec()), Vec::new());
            let mut lines = Lines {
                accepts_cr,
                ..Lines::default()
            };
            while let Some(chunk) = lines.read(&mut input, limit)? {
                all.extend(split(&chunk).map(<[u8]>::to_vec));
            }
            Ok::<_, String>(all)
        };
        for limit in [3, 100] {
            let pieces: [&[u8]; 3] = [b"a\rb\r", b"c\rd", b"\r"];
            assert_eq!(read(true, limit, &pieces).unwrap(), [b"a", b"b", b"c", b"d"]);
            assert!(read(false, limit, &pieces).unwrap_err().contains("--strip"));
        }
        check_lines(&[b"a\rb", b"\nc\rd"], &["a\rb", "c\rd"]);
        check_lines(&[b"a\r"], &["a\r"]);
        check_lines(&[b"\0\r\0"], &["\0\r\0"]);
    }
}
