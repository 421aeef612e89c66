//! What commands print, and how they fail.

use std::fmt::Write as _;
use std::io::{self, ErrorKind, IsTerminal, Write};

use indicatif::{ProgressBar, ProgressStyle};
use ringfence_client::{ClientError, name_topic};
use ringfence_engine::types::TopicId;
use serde::Serialize;

/// One long name, which a client may choose, does not widen all rows.
const MAX_COLUMN_WIDTH: usize = 255;

/// How a command ends when it does not succeed.
#[derive(Debug)]
pub(super) enum CliError {
    /// The reader of stdout is gone; nothing went wrong.
    Gone,
    /// Exit status 2.
    Usage(String),
    /// Exit status 1.
    Failed(String),
    /// The broker failed to start or hit a fatal error.
    Broke { status: u8, message: String },
}

impl CliError {
    /// Fails unless the code of a Kafka response is 0.
    pub(super) fn check(code: i16, message: Option<&String>) -> Result<(), CliError> {
        match code {
            0 => Ok(()),
            _ => Err(CliError::Failed(
                message.cloned().unwrap_or_else(|| format!("Kafka error {code}")),
            )),
        }
    }

    pub(super) fn no_topic(name: &str) -> CliError {
        CliError::Failed(format!(
            "topic '{name}' does not exist; `ringfence topics list` shows those that do"
        ))
    }

    pub(super) fn naming(self, id: TopicId, name: &str) -> CliError {
        match self {
            CliError::Failed(message) => CliError::Failed(name_topic(&message, id, name)),
            other => other,
        }
    }

    pub(super) fn failed(message: impl Into<String>) -> CliError {
        CliError::Failed(message.into())
    }
}

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> CliError {
        CliError::Failed(error.to_string())
    }
}

/// Writing to stdout failed.
impl From<io::Error> for CliError {
    fn from(error: io::Error) -> CliError {
        match error.kind() {
            ErrorKind::BrokenPipe => CliError::Gone,
            _ => CliError::Failed(format!("cannot write the output: {error}")),
        }
    }
}

/// Standard output. A terminal gets no control but tab and newline, because clients choose names and records.
pub(super) fn stdout() -> Box<dyn Write> {
    let out = io::stdout().lock();
    if out.is_terminal() { Box::new(Escaping(out)) } else { Box::new(out) }
}

/// Each write must consist of whole characters.
struct Escaping<W>(W);

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_all(escaped(bytes).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Text that is safe for a terminal. JSON stays valid.
pub(super) fn escaped(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if controls_terminal(c) && !matches!(c, '\n' | '\t') {
                text += &format!("\\u{:04x}", u32::from(c));
            } else {
                text.push(c);
            }
        }
        text.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    text
}

/// Prints text without adding a newline.
pub(super) fn print(text: &str) -> Result<(), CliError> {
    stdout().write_all(text.as_bytes())?;
    Ok(())
}

/// Prints one line of text.
pub(super) fn line(text: &str) -> Result<(), CliError> {
    writeln!(stdout(), "{text}")?;
    Ok(())
}

/// Prints one JSON document on one line.
pub(super) fn json(value: &impl Serialize) -> Result<(), CliError> {
    let text = serde_json::to_string(value)
        .map_err(|error| CliError::failed(format!("cannot write JSON: {error}")))?;
    line(&escaped(text.as_bytes()))
}

/// A bar on standard error; hidden unless that is a terminal.
pub(super) fn progress_bar(length: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(length).with_style(style)
}

/// A result in both forms.
pub(super) struct Done {
    /// Without the last newline.
    pub(super) text: String,
    pub(super) object: serde_json::Value,
}

impl Done {
    pub(super) fn print(&self, as_json: bool) -> Result<(), CliError> {
        if as_json { json(&self.object) } else { line(&self.text) }
    }
}

/// Control characters, and those that change the direction of text.
pub(super) fn controls_terminal(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Columns of text, aligned; numbers to the right.
#[derive(Debug, Default)]
pub(super) struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(super) fn new(heads: &[&str]) -> Table {
        let heads = heads.iter().map(|head| (*head).to_owned()).collect();
        Table { rows: vec![heads] }
    }

    pub(super) fn row(&mut self, cells: Vec<String>) {
        self.rows.push(cells);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.len() <= 1
    }

    pub(super) fn text(&self) -> String {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let column = |at: usize| self.rows.iter().filter_map(move |row| row.get(at));
        let widths: Vec<usize> = (0..columns)
            .map(|at| column(at).map(|cell| cell.chars().count()).max().unwrap_or(0))
            .map(|width| width.min(MAX_COLUMN_WIDTH))
            .collect();
        let right: Vec<bool> = (0..columns)
            .map(|at| {
                column(at)
                    .skip(1)
                    .all(|cell| cell == "-" || cell.parse::<f64>().is_ok())
            })
            .collect();
        let mut text = String::new();
        for row in &self.rows {
            let mut line = String::new();
            for ((cell, width), right) in row.iter().zip(&widths).zip(&right) {
                // Writing to a string cannot fail.
                let _ =
                    if *right { write!(line, "{cell:>width$}  ") } else { write!(line, "{cell:<width$}  ") };
            }
            text.push_str(line.trim_end());
            text.push('\n');
        }
        text
    }

    pub(super) fn print(&self) -> Result<(), CliError> {
        print(&self.text())
    }
}

/// A number, or a dash.
pub(super) fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_partition_is_called_by_the_name_of_its_topic() {
        let topic = TopicId([7; 16]);
        let partition = ringfence_engine::types::PartitionId { topic, index: 3 };
        let error = CliError::from(ClientError::NoLeader(partition)).naming(topic, "orders");
        assert_matches!(error, CliError::Failed(it) if it.starts_with("partition orders-3 has no leader"));
    }

    #[test]
    fn a_terminal_gets_text_and_no_controls() {
        let mut screen = Escaping(Vec::new());
        screen
            .write_all("é\t\x1b[2J\u{9b}\u{202e}\r\n".as_bytes())
            .unwrap();
        screen.write_all(b"\x9b").unwrap();
        assert_eq!(screen.0, "é\t\\u001b[2J\\u009b\\u202e\\u000d\n\\x9b".as_bytes());
    }
}
