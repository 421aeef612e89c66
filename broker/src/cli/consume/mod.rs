//! `ringfence consume`: records of a topic to stdout.

mod format;
mod member;
mod reader;

use std::io::{BufWriter, Write};

use clap::Args;
use ringfence_client::{Client, Fetched, StartAt, TOPIC_MAX_AGE, Topic};
use ringfence_engine::formats::batch::Record;
use ringfence_engine::types::{Offset, PartitionId};
use serde_json::{Map, Value, json};

use super::Remote;
use super::escapes::Separator;
use super::names::TopicName;
use super::output::CliError;
use super::position::Position;
use format::Format;
use member::Member;
use reader::Reader;

/// Print the records of a topic
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence consume events
  ringfence consume events --partition 3 --from 1000 --max 10 --json
  ringfence consume events --from -10
  ringfence consume events --from 2026-12-01T00:00:00Z
  ringfence consume events --from -1h --until -30m --format '%I %p:%o %k %v\\n'
  ringfence consume events --from end --follow
  ringfence consume events --group billing --follow
  ringfence consume payments --isolation uncommitted
  ringfence consume profiles --key-separator ':' --null-marker NULL

Stops at the end offsets that it found at startup, or at an open transaction, unless --follow is given. Records of aborted
transactions are left out. Records of one partition come in order.
Partitions without a leader do not hold up the others; the command fails if one has none for 30 s.")]
pub(super) struct Consume {
    #[command(flatten)]
    topic: TopicName,
    /// Only these partitions [default: all]
    #[arg(long, short, alias = "partitions", value_name = "P", value_delimiter = ',')]
    partition: Vec<u32>,
    /// Where to begin in each partition: beginning, end, an offset, -N for the last N offsets, a time (UTC unless it has a zone), or an age such as -1h
    #[arg(
        long,
        short = 'o',
        alias = "offset",
        value_name = "beginning|end|OFFSET|-N|TIME",
        default_value = "beginning",
        allow_hyphen_values = true
    )]
    from: Position,
    /// The default, as kafka-console-consumer spells it
    #[arg(long = "from-beginning", hide = true, conflicts_with = "from")]
    _from_beginning: bool,
    /// The default, as kcat spells it
    #[arg(short = 'e', hide = true, conflicts_with = "follow")]
    _exit_at_end: bool,
    /// Stop in each partition before this offset, or before the first record at or after this time
    #[arg(
        long,
        visible_alias = "to",
        value_name = "end|OFFSET|-N|TIME",
        allow_hyphen_values = true
    )]
    until: Option<Position>,
    /// Print each record by this template: %t topic, %p partition, %o offset, %k key, %v value, %h headers, %K and %V
    /// lengths, %T timestamp in ms, %I time in UTC, \n newline. {hex} or {base64} may follow %k, %v and %h. `json` is the same as --json
    #[arg(long, short, value_name = "TEMPLATE", conflicts_with_all = ["json", "key_separator"])]
    format: Option<Format>,
    /// Consume as a member of this group, from its committed offsets (--from where it has none), and commit what is printed
    #[arg(long, short, short_alias = 'G', conflicts_with = "partition", value_parser = super::groups::group_id)]
    group: Option<String>,
    /// Stop after this many records
    #[arg(long, short = 'n', visible_short_alias = 'c', aliases = ["max-messages", "num"], value_name = "N")]
    max: Option<u64>,
    /// Wait for new records when the end is reached
    #[arg(long)]
    follow: bool,
    /// Whether to print the records of open and aborted transactions
    #[arg(long, alias = "isolation-level", value_enum, default_value = "committed")]
    isolation: Isolation,
    /// Print the key and this text before each value; \t is a tab, \xNN a byte and \\t a backslash with a t
    #[arg(long, short = 'K', value_name = "S")]
    key_separator: Option<Separator>,
    /// Print this text for a null key or value, such as a tombstone's [default: nothing]
    #[arg(long, value_name = "S")]
    null_marker: Option<String>,
    #[command(flatten)]
    remote: Remote,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Isolation {
    /// Every record
    #[value(alias = "read_uncommitted")]
    Uncommitted,
    /// No aborted record, and none from the first open transaction on
    #[value(alias = "read_committed")]
    Committed,
}

/// What to read of a topic.
#[derive(Clone, Copy)]
struct Scope {
    until: Option<Position>,
    follow: bool,
    isolation: Isolation,
}

impl Consume {
    fn check_range(&self) -> Result<(), CliError> {
        let message = match self.until {
            Some(until) if self.from.is_after(until) => "--from is after --until; swap them",
            Some(Position::Time(ms)) if self.follow && ms > super::wall_clock_ms() => {
                "--follow cannot wait for a time in the future; give --until an offset, or run the command under `timeout`"
            }
            _ => return Ok(()),
        };
        Err(CliError::Usage(message.to_owned()))
    }

    fn prints_json(&self) -> bool {
        match self.format.as_ref().and_then(Format::name).as_deref() {
            Some("json" | "jsonl" | "ndjson") => true,
            Some(_) => {
                eprintln!(
                    r"note: --format takes json or a template such as '%k %v\n'; this word is printed for each record"
                );
                false
            }
            None => self.remote.json,
        }
    }

    pub(super) async fn run(self) -> Result<(), CliError> {
        self.check_range()?;
        let client = self.remote.connect().await?;
        let topic = client.topic(self.topic.as_str()).await?;
        let (id, name) = (topic.id, topic.name.clone());
        self.read(client, topic)
            .await
            .map_err(|error| error.naming(id, &name))
    }

    async fn read(self, client: Client, topic: Topic) -> Result<(), CliError> {
        let mut printer = Printer {
            out: BufWriter::new(super::output::stdout()),
            json: self.prints_json(),
            topic: &topic.name,
            format: self.format.as_ref(),
            key_separator: self.key_separator.as_ref().map(|it| it.bytes.as_slice()),
            null_marker: self.null_marker.as_deref().unwrap_or_default().as_bytes(),
            left: self.max.unwrap_or(u64::MAX),
        };
        let scope = Scope {
            until: self.until,
            follow: self.follow,
            isolation: self.isolation,
        };
        if let Some(group) = &self.group {
            return Member::new(&client, &topic, group)
                .await?
                .run(&mut printer, self.from, scope)
                .await;
        }
        let positions = choose_partitions(&topic, &self.partition)?
            .into_iter()
            .map(|partition| (partition, self.from));
        let mut reader = Reader::open(&client, positions, scope).await?;
        let follows_topic = self.follow && self.until.is_none() && self.partition.is_empty();
        let mut known = topic.partitions;
        let mut growth = Box::pin(more_partitions(&client, &topic, known));
        while printer.left > 0 {
            tokio::select! {
                next = reader.next() => match next? {
                    Some((fetched, end)) => _ = printer.print(&fetched, end)?,
                    None => break,
                },
                count = &mut growth, if follows_topic => {
                    (known..count).for_each(|index| reader.begin(topic.partition(index), Position::At(StartAt::Beginning)));
                    known = count;
                    growth = Box::pin(more_partitions(&client, &topic, known));
                }
            }
        }
        Ok(printer.out.flush()?)
    }
}

/// Waits until the topic has more than `known` partitions, and returns their number.
async fn more_partitions(client: &Client, topic: &Topic, known: u32) -> u32 {
    loop {
        tokio::time::sleep(TOPIC_MAX_AGE).await;
        // The reader reports what is wrong with the cluster or the topic.
        match client.topic(&topic.name).await {
            Ok(now) if now.id == topic.id && now.partitions > known => return now.partitions,
            _ => {}
        }
    }
}

/// The partitions with these numbers, or all.
pub(super) fn choose_partitions(topic: &Topic, numbers: &[u32]) -> Result<Vec<PartitionId>, CliError> {
    let mut wanted = numbers.to_vec();
    if wanted.is_empty() {
        wanted = (0..topic.partitions).collect();
    }
    wanted.sort_unstable();
    wanted.dedup();
    wanted
        .into_iter()
        .map(|index| Ok(topic.checked_partition(index)?))
        .collect()
}

struct Printer<'a> {
    out: BufWriter<Box<dyn Write>>,
    json: bool,
    topic: &'a str,
    format: Option<&'a Format>,
    key_separator: Option<&'a [u8]>,
    null_marker: &'a [u8],
    left: u64,
}

impl Printer<'_> {
    /// Prints the records below `end`, as many as are left to print. Returns the offset to continue from.
    fn print(&mut self, fetched: &Fetched, end: Option<Offset>) -> Result<Offset, CliError> {
        let mut next = fetched.next;
        for record in fetched.records() {
            let record = record?;
            if self.left == 0 || end.is_some_and(|end| record.offset >= end) {
                next = record.offset;
                break;
            }
            self.left -= 1;
            if self.json {
                let object = record_object(fetched.partition.index, &record);
                writeln!(self.out, "{object}")?;
            } else if let Some(format) = self.format {
                format.write(
                    &mut self.out,
                    (self.topic, fetched.partition.index),
                    &record,
                    self.null_marker,
                )?;
            } else {
                self.plain(&record)?;
            }
        }
        // Flush, so that a reader of the output sees records as they arrive.
        self.out.flush()?;
        Ok(next)
    }

    fn plain(&mut self, record: &Record<'_>) -> Result<(), CliError> {
        if let Some(separator) = self.key_separator {
            self.out.write_all(record.key.unwrap_or(self.null_marker))?;
            self.out.write_all(separator)?;
        }
        self.out.write_all(record.value.unwrap_or(self.null_marker))?;
        self.out.write_all(b"\n")?;
        Ok(())
    }
}

/// A record as JSON. Bytes that are not UTF-8 go into `key_hex` or `value_hex` instead.
fn record_object(partition: u32, record: &Record<'_>) -> Value {
    let mut object = Map::new();
    object.insert("partition".to_owned(), json!(partition));
    object.insert("offset".to_owned(), json!(record.offset.0));
    object.insert("timestamp".to_owned(), json!(record.timestamp));
    insert_bytes(&mut object, "key", record.key);
    insert_bytes(&mut object, "value", record.value);
    let headers: Vec<Value> = record
        .headers
        .clone()
        .map(|(key, value)| {
            let mut header = Map::new();
            insert_bytes(&mut header, "key", Some(key));
            insert_bytes(&mut header, "value", value);
            Value::Object(header)
        })
        .collect();
    if !headers.is_empty() {
        object.insert("headers".to_owned(), Value::Array(headers));
    }
    Value::Object(object)
}

fn insert_bytes(object: &mut Map<String, Value>, name: &str, bytes: Option<&[u8]>) {
    match bytes.map(|bytes| (bytes, std::str::from_utf8(bytes))) {
        None => object.insert(name.to_owned(), Value::Null),
        Some((_, Ok(text))) => object.insert(name.to_owned(), json!(text)),
        Some((bytes, Err(_))) => object.insert(format!("{name}_hex"), json!(hex::encode(bytes))),
    };
}
