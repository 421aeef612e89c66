//! Makes a record of each line, and sends it.

use std::io::IsTerminal;
use std::time::Duration;

use indicatif::ProgressBar;
use ringfence_client::{ClientError, Partitioner, Producer, Topic, payload_bytes};
use ringfence_engine::formats::batch::{HEADER_BYTES, NewRecord};
use ringfence_engine::limits::MAX_BATCH_BYTES;

use super::json::JsonRecord;
use super::lines::{Marks, read_stdin, split};
use super::options::{Compression, Input, Produce};
use super::rules::TopicRules;
use super::timestamps::TimestampWarnings;
use crate::cli::output::progress_bar;
use crate::cli::wall_clock_ms;

/// The minimum overhead of a record besides its key and value.
const MIN_RECORD_OVERHEAD: usize = 7;

/// JSON takes up to six bytes for one, as in `\u0000`.
const MAX_JSON_LINE_BYTES: usize = 6 * MAX_BATCH_BYTES;

/// The state of one run.
pub(super) struct Job<'a> {
    options: &'a Produce,
    /// Those of `--header`.
    headers: Vec<(&'a [u8], Option<&'a [u8]>)>,
    marks: Marks,
    /// The spelling of `--key-separator` in the first line that has it.
    separator: Option<&'a [u8]>,
    timestamps: TimestampWarnings,
    has_noted_partitions: bool,
    partitioner: Partitioner,
    producer: &'a Producer,
    rules: TopicRules,
    topic: Topic,
    lines: u64,
    blank_lines: u64,
    bytes: u64,
}

pub(super) struct Summary {
    pub(super) records: u64,
    pub(super) acknowledged: u64,
    pub(super) blank_lines: u64,
    pub(super) bytes: u64,
    pub(super) took: Duration,
}

impl<'a> Job<'a> {
    pub(super) fn new(
        options: &'a Produce,
        producer: &'a Producer,
        topic: Topic,
        rules: TopicRules,
    ) -> Job<'a> {
        Job {
            options,
            headers: options
                .header
                .iter()
                .map(|(name, value)| (name.as_bytes(), options.unless_null(value.as_bytes())))
                .collect(),
            marks: Marks::new(options.strip || options.input == Input::Json),
            separator: None,
            timestamps: TimestampWarnings::default(),
            has_noted_partitions: false,
            partitioner: Partitioner::new(topic.partitions),
            producer,
            rules,
            topic,
            lines: 0,
            blank_lines: 0,
            bytes: 0,
        }
    }

    pub(super) async fn send_all(&mut self) -> Result<(), String> {
        let mut chunks = match self.options.input {
            Input::Text => read_stdin(MAX_BATCH_BYTES, self.options.strip),
            Input::Json => read_stdin(MAX_JSON_LINE_BYTES, true),
        };
        let progress = if std::io::stdin().is_terminal() {
            self.options.note("type one record per line, and end with Ctrl-D");
            ProgressBar::hidden()
        } else {
            progress_bar(0, "{spinner} {pos} records, {msg}, {elapsed}")
        };
        while let Some(chunk) = chunks.recv().await {
            let chunk = chunk.map_err(|fault| format!("line {} {fault}", self.lines + 1))?;
            for line in split(&chunk) {
                self.send_line(line)
                    .await
                    .map_err(|fault| format!("line {} {fault}", self.lines))?;
            }
            progress.set_position(self.lines);
            progress.set_message(format!("{:.1} MB", self.bytes as f64 / 1e6));
            // After a failure more lines would only fail too.
            if self.producer.totals().first_error.is_some() {
                break;
            }
        }
        progress.finish_and_clear();
        Ok(())
    }

    /// An error continues the sentence "line N ...".
    async fn send_line(&mut self, line: &[u8]) -> Result<(), String> {
        let options = self.options;
        let (line, notice) = self.marks.inspect(line, self.lines == 0);
        if let Some(notice) = notice {
            options.note(notice);
        }
        self.lines += 1;
        let (key, value) = match self.separator(line).and_then(|it| split_key(line, it)) {
            Some((key, value)) => (options.unless_null(key), value),
            None if options.key_separator.is_none() && options.input == Input::Text => (None, line),
            None if line.trim_ascii().is_empty() => {
                self.blank_lines += 1;
                return Ok(());
            }
            None if options.input == Input::Json => return self.send_json(line).await,
            None => return Err("has no key separator; add it, or leave out --key-separator".to_owned()),
        };
        if self.lines == 1 && JsonRecord::is_printed_by_a_consumer(line) {
            options.note(
                "the lines look like records in JSON, but each becomes a value unless you add --input json",
            );
        }
        let now_ms = wall_clock_ms();
        let record = NewRecord {
            timestamp: now_ms,
            key,
            value: options.unless_null(value),
            headers: &[],
        };
        self.send(record, None, now_ms).await?;
        self.bytes += line.len() as u64;
        Ok(())
    }

    fn separator(&mut self, line: &[u8]) -> Option<&'a [u8]> {
        let given = self.options.key_separator.as_ref()?;
        if self.separator.is_none() {
            self.separator = given.spelling_in(line);
            if self.separator.is_some_and(|it| it != given.bytes) {
                self.options.note(&format!(
                    "the input has the characters {} themselves, so lines are split at those",
                    given.typed
                ));
            }
        }
        self.separator
    }

    async fn send_json(&mut self, line: &[u8]) -> Result<(), String> {
        let parsed = JsonRecord::parse(line).map_err(|why| format!("is not a record: {why}"))?;
        let headers: Vec<_> = parsed
            .headers
            .iter()
            .map(|(name, value)| (name.as_slice(), value.as_deref()))
            .collect();
        let now_ms = wall_clock_ms();
        let record = NewRecord {
            timestamp: parsed.timestamp.unwrap_or(now_ms),
            key: parsed.key.as_deref(),
            value: parsed.value.as_deref(),
            headers: &headers,
        };
        if let Some(warning) = self.timestamps.check(record.timestamp, &self.rules, now_ms) {
            self.options
                .tell("warning", &format!("line {} {warning}", self.lines));
        }
        self.send(record, parsed.partition, now_ms).await?;
        self.bytes += payload_bytes(&record) as u64;
        Ok(())
    }

    /// Applies `--key` and `--header`. `named` is the partition in the input.
    async fn send(&mut self, record: NewRecord<'_>, named: Option<u32>, now_ms: i64) -> Result<(), String> {
        let options = self.options;
        let key = options
            .key
            .as_ref()
            .map_or(record.key, |key| options.unless_null(key.as_bytes()));
        let index = self.choose_partition(key, named)?;
        let headers = [record.headers, self.headers.as_slice()].concat();
        let record = NewRecord {
            key,
            headers: &headers,
            ..record
        };
        let (size, limit) = (
            HEADER_BYTES + MIN_RECORD_OVERHEAD + payload_bytes(&record),
            self.rules.max_batch_bytes,
        );
        // The limit applies to the compressed size, which the broker checks.
        if size > limit && options.compression == Compression::None {
            return Err(format!(
                "makes a batch of {size} bytes, the topic takes {limit} (max.message.bytes)"
            ));
        }
        // A broker refuses whole batches. Sent alone, a bad record takes no good one with it, and its line is known.
        let is_alone = self.rules.may_refuse(&record, now_ms);
        if is_alone {
            let flushed = self.producer.flush().await;
            flushed.map_err(|error| format!("is not sent, because an earlier one failed: {error}"))?;
        }
        let failed = |error: ClientError| format!("failed: {error}");
        self.producer
            .send_record(self.topic.partition(index), record)
            .await
            .map_err(failed)?;
        if is_alone {
            self.producer.flush().await.map_err(failed)?;
        }
        Ok(())
    }

    fn choose_partition(&mut self, key: Option<&[u8]>, named: Option<u32>) -> Result<u32, String> {
        let count = self.topic.partitions;
        let index = match (self.options.partition, named) {
            (Some(fixed), _) => return Ok(fixed),
            (_, Some(named)) if self.options.keep_partitions && named >= count => {
                return Err(format!(
                    "names partition {named}, but the topic has {count}; add partitions, or leave out --keep-partitions"
                ));
            }
            // Records without a key keep their order.
            (_, Some(named)) if self.options.keep_partitions || key.is_none() => named % count.max(1),
            _ => self.partitioner.choose(key),
        };
        if named.is_some_and(|named| named != index && named < count) && !self.has_noted_partitions {
            self.has_noted_partitions = true;
            self.options.note("records go to the partitions of their keys, not to those that they name, unless you add --keep-partitions");
        }
        Ok(index)
    }

    pub(super) fn summary(&self, took: Duration) -> Summary {
        let totals = self.producer.totals();
        Summary {
            records: totals.records,
            acknowledged: totals.acknowledged,
            blank_lines: self.blank_lines,
            bytes: self.bytes,
            took,
        }
    }
}

/// Key and value around the first separator.
fn split_key<'a>(line: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let at = line
        .windows(separator.len())
        .position(|window| window == separator)?;
    Some((&line[..at], &line[at + separator.len()..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_ends_at_the_first_separator() {
        assert_eq!(
            split_key(b"a::b::c", b"::"),
            Some((b"a".as_slice(), b"b::c".as_slice()))
        );
        assert_eq!(split_key(b"::", b"::"), Some((b"".as_slice(), b"".as_slice())));
        assert_eq!(split_key(b"abc", b"::"), None);
    }
}
