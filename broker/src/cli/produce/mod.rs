//! `ringfence produce`: lines of stdin become records.

mod json;
mod raw;
mod rules;
mod timestamps;

use std::convert::Infallible;
use std::io::{IsTerminal, Read, Write};
use std::time::{Duration, Instant};

use clap::builder::{NonEmptyStringValueParser, TypedValueParser};
use clap::{Args, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use ringfence_client::{ClientError, Partitioner, Producer, ProducerConfig, Topic, payload_bytes};
use ringfence_core::settings::units;
use ringfence_engine::formats::batch::{HEADER_BYTES, NewRecord};
use ringfence_engine::limits::MAX_BATCH_BYTES;
use ringfence_protocol::native::Acks;
use serde_json::json;
use tokio::sync::mpsc;

use super::escapes::Separator;
use super::names::TopicName;
use super::output::CliError;
use super::{Remote, wall_clock_ms};
use json::JsonRecord;
use rules::TopicRules;
use timestamps::TimestampWarnings;

/// Write the lines of stdin into a topic, one record each
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  echo hello | ringfence produce events
  ringfence produce events --partition 3 --acks 1 < lines.txt
  ringfence produce events --key-separator '\\t' --compression zstd < keyed.tsv
  echo 'user-7:NULL' | ringfence produce profiles --key-separator ':' --null-marker NULL
  echo paid | ringfence produce orders --key order-7 --header source=shop
  ringfence consume orders --json | ringfence produce orders-copy --input json
  echo '{\"key\":7,\"value\":{\"total\":9.90},\"headers\":{\"a\":\"b\"}}' | ringfence produce orders -f json

Records without a key go to the partitions in turn; records with one go where Kafka's clients put them.
A summary goes to stderr (one JSON object with --json).")]
pub(super) struct Produce {
    #[command(flatten)]
    topic: TopicName,
    /// Write all records to this partition
    #[arg(long, short, value_name = "P")]
    partition: Option<u32>,
    /// What a line holds
    #[arg(long, short = 'f', alias = "format", value_enum, default_value_t = Input::Text)]
    input: Input,
    /// With --input json, write each record to the partition that it names
    #[arg(long, conflicts_with = "partition")]
    keep_partitions: bool,
    /// Give every record this key
    #[arg(long, short, conflicts_with = "key_separator", allow_negative_numbers = true)]
    key: Option<String>,
    /// Add this header to every record; may be repeated
    #[arg(long, short = 'H', value_name = "NAME=VALUE", value_parser = header)]
    header: Vec<(String, String)>,
    /// Split each line into key and value at this text, in which \t is a tab and \xNN a byte; blank lines are skipped
    #[arg(long, short = 'K', value_name = "S", value_parser = NonEmptyStringValueParser::new().map(Separator::from))]
    key_separator: Option<Separator>,
    /// Write a key, value or header value that equals this text as null; in a compacted topic a null value deletes its key
    #[arg(long, value_name = "S")]
    null_marker: Option<String>,
    /// Remove a byte order mark from the start of the input, and a carriage return from the end of each line; also accept lines that end in CR alone
    #[arg(long)]
    strip: bool,
    /// What an acknowledgement means: synced on all in-sync replicas, synced on the leader, or none is awaited
    #[arg(long, value_enum, default_value_t = AcksArg::All, allow_negative_numbers = true)]
    acks: AcksArg,
    /// Compress each batch
    #[arg(long, short = 'z', aliases = ["compression-codec", "compression-type"], value_name = "CODEC", value_enum, default_value_t = Compression::None)]
    compression: Compression,
    /// Maximum batch size
    #[arg(long, value_name = "N", default_value_t = 256 << 10, value_parser = batch_bytes)]
    batch_bytes: usize,
    /// How long a batch that is not full waits for more records
    #[arg(long, value_name = "MS", default_value_t = 5, value_parser = units::duration::<u64, 1000>)]
    linger_ms: u64,
    #[command(flatten)]
    remote: Remote,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Input {
    /// The value, or with --key-separator the key and the value
    Text,
    /// An object with value, key, headers and timestamp, as `consume --json` or `kcat -J` prints it
    Json,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum AcksArg {
    #[value(alias = "-1")]
    All,
    #[value(name = "1")]
    Leader,
    #[value(name = "0")]
    None,
}

/// Numbered as in a batch's attributes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Compression {
    #[value(alias = "uncompressed")]
    None = 0,
    Gzip = 1,
    Snappy = 2,
    Lz4 = 3,
    Zstd = 4,
}

impl From<AcksArg> for Acks {
    fn from(acks: AcksArg) -> Acks {
        match acks {
            AcksArg::All => Acks::All,
            AcksArg::Leader => Acks::Leader,
            AcksArg::None => Acks::None,
        }
    }
}

fn header(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text
        .split_once('=')
        .filter(|(name, _)| !name.is_empty())
        .ok_or("expected NAME=VALUE, for instance source=shop")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn batch_bytes(text: &str) -> Result<usize, String> {
    match units::size::<usize, 1>(text) {
        Ok(bytes) if (1..=MAX_BATCH_BYTES).contains(&bytes) => Ok(bytes),
        _ => Err(format!(
            "expected a number of bytes between 1 and {MAX_BATCH_BYTES}"
        )),
    }
}

/// How long records are retried before the error is shown.
const REPORT_AFTER: Duration = Duration::from_secs(5);

/// The minimum overhead of a record besides its key and value.
const MIN_RECORD_OVERHEAD: usize = 7;

/// JSON takes up to six bytes for one, as in `\u0000`.
const MAX_JSON_LINE_BYTES: usize = 6 * MAX_BATCH_BYTES;

/// Bytes read from stdin at once.
const CHUNK: usize = 256 << 10;

/// Chunks read ahead of the producer.
const CHUNKS_AHEAD: usize = 4;

impl Produce {
    pub(super) async fn run(self) -> Result<(), CliError> {
        self.check_flags()?;
        let client = self.remote.connect().await?;
        let topic = client.topic(self.topic.as_str()).await?;
        self.check_partition(&topic)?;
        let rules = TopicRules::read(&client, self.topic.as_str(), self.input == Input::Json).await?;
        if rules.replaces_timestamps && self.input == Input::Json {
            self.note("the topic replaces timestamps, because its message.timestamp.type is LogAppendTime");
        }
        let producer = Producer::new(
            &client,
            ProducerConfig {
                acks: self.acks.into(),
                batch_bytes: self.batch_bytes.min(rules.max_batch_bytes),
                linger: Duration::from_millis(self.linger_ms),
                ..ProducerConfig::default()
            },
        )
        .await?
        .compressing(self.compression as u16);
        let mut job = Job {
            options: &self,
            headers: Vec::from_iter(
                self.header
                    .iter()
                    .map(|(name, value)| (name.as_bytes(), self.unless_null(value.as_bytes()))),
            ),
            marks: Marks::new(self.strip || self.input == Input::Json),
            separator: None,
            timestamps: TimestampWarnings::default(),
            has_noted_partitions: false,
            partitioner: Partitioner::new(topic.partitions),
            producer: &producer,
            rules,
            topic,
            lines: 0,
            blank_lines: 0,
            bytes: 0,
        };
        let began = Instant::now();
        let work = async {
            let sent = job.send_all().await;
            // Flush even after an error, so that the summary is accurate.
            let flushed = producer.flush().await;
            sent.and(flushed.map_err(|error| error.to_string()))
        };
        let sent = tokio::select! {
            sent = work => sent,
            never = self.report_retries(&producer) => match never {},
        };
        let summary = job.summary(began.elapsed());
        self.print(&summary)?;
        sent.map_err(|cause| {
            CliError::failed(format!(
                "{cause}; {} record(s) were written",
                summary.acknowledged
            ))
        })
    }

    fn check_flags(&self) -> Result<(), CliError> {
        let message = match self.input {
            Input::Text if self.keep_partitions => "--keep-partitions needs --input json",
            Input::Json if self.key_separator.is_some() || self.null_marker.is_some() => {
                "--input json has its own keys and nulls; leave out --key-separator and --null-marker"
            }
            _ => return Ok(()),
        };
        Err(CliError::Usage(message.to_owned()))
    }

    fn unless_null<'a>(&self, field: &'a [u8]) -> Option<&'a [u8]> {
        (self.null_marker.as_deref().map(str::as_bytes) != Some(field)).then_some(field)
    }

    fn note(&self, notice: &str) {
        self.tell("note", notice);
    }

    fn tell(&self, level: &str, notice: &str) {
        match self.remote.json {
            true => eprintln!("{}", json!({ "notice": notice })),
            false => eprintln!("{level}: {notice}"),
        }
    }

    /// Prints the errors that are being retried, whenever the error changes.
    async fn report_retries(&self, producer: &Producer) -> Infallible {
        let mut reported = String::new();
        loop {
            tokio::time::sleep(REPORT_AFTER / 5).await;
            let Some(obstacle) = producer.obstacle(REPORT_AFTER) else {
                continue;
            };
            let obstacle = obstacle.to_string();
            if obstacle != reported {
                match self.remote.json {
                    true => eprintln!("{}", json!({ "trying_again": obstacle })),
                    false => eprintln!("trying again: {obstacle}"),
                }
                reported = obstacle;
            }
        }
    }

    fn check_partition(&self, topic: &Topic) -> Result<(), CliError> {
        match self.partition {
            Some(partition) if partition >= topic.partitions => Err(ClientError::UnknownPartition {
                topic: topic.name.clone(),
                partition,
                count: topic.partitions,
            }
            .into()),
            _ => Ok(()),
        }
    }

    fn print(&self, summary: &Summary) -> Result<(), CliError> {
        let seconds = summary.took.as_secs_f64();
        let megabytes = summary.bytes as f64 / 1e6;
        let rate = megabytes / seconds.max(1e-9);
        let mut err = std::io::stderr().lock();
        if self.remote.json {
            let object = json!({
                "topic": self.topic.as_str(),
                "records": summary.records,
                "acknowledged": summary.acknowledged,
                "blank_lines": summary.blank_lines,
                "bytes": summary.bytes,
                "seconds": seconds,
            });
            writeln!(err, "{object}")?;
        } else {
            let skipped = match summary.blank_lines {
                0 => String::new(),
                count => format!("; {count} blank line(s) skipped"),
            };
            writeln!(
                err,
                "{} of {} records ({megabytes:.1} MB) written to {} in {seconds:.2} s, {rate:.1} MB/s{skipped}",
                summary.acknowledged,
                summary.records,
                self.topic.as_str()
            )?;
        }
        Ok(())
    }
}

/// The work of one run.
struct Job<'a> {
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

struct Summary {
    records: u64,
    acknowledged: u64,
    blank_lines: u64,
    bytes: u64,
    took: Duration,
}

impl<'a> Job<'a> {
    async fn send_all(&mut self) -> Result<(), String> {
        let mut chunks = match self.options.input {
            Input::Text => read_stdin(MAX_BATCH_BYTES, self.options.strip),
            Input::Json => read_stdin(MAX_JSON_LINE_BYTES, true),
        };
        if std::io::stdin().is_terminal() {
            self.options.note("type one record per line, and end with Ctrl-D");
        }
        let progress = progress();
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
        let headers = Vec::from_iter(
            parsed
                .headers
                .iter()
                .map(|(name, value)| (name.as_slice(), value.as_deref())),
        );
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

    fn summary(&self, took: Duration) -> Summary {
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

/// A spinner on a terminal; nothing in a pipe, or where the user types the lines.
fn progress() -> ProgressBar {
    if !std::io::stderr().is_terminal() || std::io::stdin().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new_spinner();
    if let Ok(style) = ProgressStyle::with_template("{spinner} {pos} records, {msg}, {elapsed}") {
        bar.set_style(style);
    }
    bar
}

/// Reads stdin on a thread of its own (reads of a terminal or pipe block); each chunk holds whole lines.
fn read_stdin(max_line_bytes: usize, accepts_cr: bool) -> mpsc::Receiver<Result<Vec<u8>, String>> {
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
struct Marks {
    strips: bool,
    has_warned: bool,
}

impl Marks {
    const BOM: &[u8] = "\u{feff}".as_bytes();

    fn new(strips: bool) -> Marks {
        Marks {
            strips,
            has_warned: false,
        }
    }

    /// The line to write, and a notice for the first one that keeps a mark.
    fn inspect<'a>(&mut self, line: &'a [u8], is_first: bool) -> (&'a [u8], Option<&'static str>) {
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
fn split(chunk: &[u8]) -> impl Iterator<Item = &[u8]> {
    let whole = chunk.strip_suffix(b"\n").unwrap_or(chunk);
    whole.split(|byte| *byte == b'\n')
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
