//! The history of a run: a file that only grows, one [`Event`] a line, so that memory stays bounded however long the
//! run is, and a violation stays evidence.
//!
//! The first line is `ringfence-torture 1` and the run's [`Header`] as JSON. The last is `Z`, the number of lines
//! before it and the CRC-32 of all bytes before it: a history without it was cut off.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::Path;

use crc32fast::Hasher;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::event::Event;

const MAGIC: &str = "ringfence-torture 1 ";

/// Longest line taken; lines are far shorter, but texts of errors have no bound of their own.
const LONGEST_LINE: u64 = 64 << 10;

/// Largest numbers of partitions and producers taken from a file.
pub(crate) const MOST: u32 = 100_000;

/// What a run was.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    /// Random number in every record of the run.
    pub(crate) run: u64,
    /// Seed of the load's choices.
    pub(crate) seed: u64,
    /// When it began, microseconds since 1970.
    pub(crate) started_us: u64,
    /// Addresses of the brokers.
    pub(crate) bootstrap: Vec<String>,
    /// The topic.
    pub(crate) topic: String,
    /// Its id, 32 hexadecimal digits.
    pub(crate) topic_id: String,
    /// Its settings.
    pub(crate) topic_config: Vec<String>,
    /// Its partitions.
    pub(crate) partitions: u32,
    /// Producers, each of all partitions.
    pub(crate) producers: u32,
    /// Consumers that follow all partitions.
    pub(crate) consumers: u32,
}

/// Why a history cannot be read or written.
#[derive(Debug, Error)]
pub(crate) enum HistoryError {
    /// The file cannot be read or written.
    #[error("history {path}: {cause}")]
    Io { path: String, cause: io::Error },
    /// It is something else.
    #[error("{0} is not a history of `ringfence-bench torture`")]
    NotOne(String),
    /// A line that torture never writes.
    #[error("line {line} of the history is malformed: {cause}")]
    Malformed { line: u64, cause: String },
    /// The bytes are not those that were written.
    #[error("the history was changed after it was written: checksum mismatch")]
    Changed,
}

fn failed(path: &Path, cause: io::Error) -> HistoryError {
    let path = path.display().to_string();
    HistoryError::Io { path, cause }
}

/// A history being written.
#[derive(Debug)]
pub(crate) struct History<W: Write> {
    out: W,
    crc: Hasher,
    lines: u64,
}

impl History<BufWriter<File>> {
    /// Begins a new file; an existing one is never written over.
    ///
    /// # Errors
    /// When the file is there already or cannot be written.
    pub(crate) fn create(path: &Path, header: &Header) -> Result<Self, HistoryError> {
        let file = File::create_new(path).map_err(|cause| failed(path, cause))?;
        History::begin(BufWriter::with_capacity(1 << 20, file), header).map_err(|cause| failed(path, cause))
    }
}

impl<W: Write> History<W> {
    /// Begins a history.
    ///
    /// # Errors
    /// When it cannot be written.
    pub(crate) fn begin(out: W, header: &Header) -> io::Result<History<W>> {
        let mut history = History {
            out,
            crc: Hasher::new(),
            lines: 0,
        };
        let header = serde_json::to_string(header).map_err(io::Error::other)?;
        history.write(&format!("{MAGIC}{header}"))?;
        Ok(history)
    }

    /// Adds an event.
    ///
    /// # Errors
    /// When it cannot be written.
    pub(crate) fn push(&mut self, event: &Event) -> io::Result<()> {
        self.write(&event.line())
    }

    fn write(&mut self, line: &str) -> io::Result<()> {
        self.lines += 1;
        for part in [line.as_bytes(), b"\n"] {
            self.crc.update(part);
            self.out.write_all(part)?;
        }
        Ok(())
    }

    /// Hands everything to what is behind the history.
    ///
    /// # Errors
    /// When it cannot be written.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }

    /// Writes the last line; the file behind the history.
    ///
    /// # Errors
    /// When it cannot be written.
    pub(crate) fn end(mut self) -> io::Result<W> {
        let crc = self.crc.finalize();
        writeln!(self.out, "Z {} {crc:08x}", self.lines)?;
        self.out.flush()?;
        Ok(self.out)
    }
}

/// What a scan saw beside the events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Scanned {
    /// The run.
    pub(crate) header: Header,
    /// Whether the last line is there; else the run was killed or the file cut.
    pub(crate) whole: bool,
}

/// Goes through a history once: calls `each` with the number of every line (the header is line 1) and its event.
///
/// # Errors
/// When it cannot be read, is none, or has a malformed line; or what `each` says about a line.
pub(crate) fn scan(
    path: &Path,
    mut each: impl FnMut(&Header, u64, Event) -> Result<(), String>,
) -> Result<Scanned, HistoryError> {
    let file = File::open(path).map_err(|cause| failed(path, cause))?;
    scan_from(BufReader::with_capacity(1 << 20, file), path, &mut each)
}

fn scan_from(
    mut input: impl BufRead,
    path: &Path,
    each: &mut impl FnMut(&Header, u64, Event) -> Result<(), String>,
) -> Result<Scanned, HistoryError> {
    let mut crc = Hasher::new();
    let mut bytes = Vec::new();
    let first = next_line(&mut input, &mut bytes, path)?.and_then(|line| line.strip_prefix(MAGIC));
    let header: Option<Header> = first.and_then(|json| serde_json::from_str(json).ok());
    let fits = |header: &Header| header.partitions.max(header.producers) <= MOST;
    let header = header
        .filter(fits)
        .ok_or_else(|| HistoryError::NotOne(path.display().to_string()))?;
    crc.update(&bytes);
    let mut number = 1;
    let mut whole = false;
    while let Some(line) = next_line(&mut input, &mut bytes, path)? {
        number += 1;
        let malformed = |cause: String| HistoryError::Malformed { line: number, cause };
        if whole {
            return Err(malformed("it comes after the end".into()));
        }
        if let Some(rest) = line.strip_prefix("Z ") {
            if rest != format!("{} {:08x}", number - 1, crc.clone().finalize()) {
                return Err(HistoryError::Changed);
            }
            whole = true;
            continue;
        }
        let event = Event::parse(line).ok_or_else(|| malformed("it is no event".into()))?;
        each(&header, number, event).map_err(malformed)?;
        crc.update(&bytes);
    }
    Ok(Scanned { header, whole })
}

/// The next whole line; what a killed run left of its last one does not count. `bytes` holds the line with its newline.
fn next_line<'a>(
    input: &mut impl BufRead,
    bytes: &'a mut Vec<u8>,
    path: &Path,
) -> Result<Option<&'a str>, HistoryError> {
    bytes.clear();
    let mut limited = io::Read::take(input, LONGEST_LINE);
    limited
        .read_until(b'\n', bytes)
        .map_err(|cause| failed(path, cause))?;
    match bytes.split_last() {
        Some((b'\n', line)) => {
            let line = std::str::from_utf8(line);
            line.map(Some)
                .map_err(|cause| failed(path, io::Error::other(cause)))
        }
        Some(_) if bytes.len() as u64 == LONGEST_LINE => {
            Err(failed(path, io::Error::other("a line is too long for a history")))
        }
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn header() -> Header {
        Header {
            run: 1,
            seed: 2,
            started_us: 3,
            bootstrap: vec!["127.0.0.1:9192".into()],
            topic: "t".into(),
            topic_id: "0".repeat(32),
            topic_config: Vec::new(),
            partitions: 1,
            producers: 1,
            consumers: 1,
        }
    }

    fn written() -> Vec<u8> {
        let mut history = History::begin(Vec::new(), &header()).unwrap();
        for at in 0..3 {
            let text = "t".repeat(at as usize);
            history.push(&Event::Note { at, text }).unwrap();
        }
        history.end().unwrap()
    }

    fn check(bytes: &[u8]) -> Result<(u64, bool), HistoryError> {
        let mut events = 0;
        let scanned = scan_from(bytes, Path::new("h"), &mut |head, _, event| {
            assert_eq!(*head, header());
            assert_eq!(event.at(), events);
            events += 1;
            Ok(())
        })?;
        Ok((events, scanned.whole))
    }

    #[test]
    fn a_history_is_read_back() {
        assert_eq!(check(&written()).unwrap(), (3, true));
    }

    #[test]
    fn a_truncated_history_is_read_up_to_its_last_whole_line() {
        let bytes = written();
        let head = bytes.iter().position(|byte| *byte == b'\n').unwrap() + 1;
        for len in head..bytes.len() {
            let (events, whole) = check(&bytes[..len]).unwrap();
            let lines = bytes[head..len].iter().filter(|byte| **byte == b'\n').count();
            assert_eq!((events, whole), (lines as u64, false), "{len} bytes");
        }
        for len in 0..head {
            assert_matches!(check(&bytes[..len]), Err(HistoryError::NotOne(_)));
        }
    }

    #[test]
    fn a_changed_history_is_no_evidence() {
        let text = String::from_utf8(written()).unwrap();
        let changed = text.replace("N 2 tt", "N 2 tz");
        assert_matches!(check(changed.as_bytes()), Err(HistoryError::Changed));
        let longer = text.clone() + "N 9 x\n";
        assert_matches!(check(longer.as_bytes()), Err(HistoryError::Malformed { .. }));
        let noise = text.replace("N 2 tt", "Q 2 tt");
        assert_matches!(check(noise.as_bytes()), Err(HistoryError::Malformed { .. }));
    }
}
