//! The flags of `ringfence produce`.

use clap::builder::{NonEmptyStringValueParser, TypedValueParser};
use clap::{Args, ValueEnum};
use ringfence_core::settings::units;
use ringfence_engine::limits::MAX_BATCH_BYTES;
use ringfence_protocol::native::Acks;

use crate::cli::Remote;
use crate::cli::escapes::Separator;
use crate::cli::names::TopicName;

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
pub(crate) struct Produce {
    #[command(flatten)]
    pub(super) topic: TopicName,
    /// Write all records to this partition
    #[arg(long, short, value_name = "P")]
    pub(super) partition: Option<u32>,
    /// What a line holds
    #[arg(long, short = 'f', alias = "format", value_enum, default_value_t = Input::Text)]
    pub(super) input: Input,
    /// With --input json, write each record to the partition that it names
    #[arg(long, conflicts_with = "partition")]
    pub(super) keep_partitions: bool,
    /// Give every record this key
    #[arg(long, short, conflicts_with = "key_separator", allow_negative_numbers = true)]
    pub(super) key: Option<String>,
    /// Add this header to every record; may be repeated
    #[arg(long, short = 'H', value_name = "NAME=VALUE", value_parser = header)]
    pub(super) header: Vec<(String, String)>,
    /// Split each line into key and value at this text, in which \t is a tab and \xNN a byte; blank lines are skipped
    #[arg(long, short = 'K', value_name = "S", value_parser = NonEmptyStringValueParser::new().map(Separator::from))]
    pub(super) key_separator: Option<Separator>,
    /// Write a key, value or header value that equals this text as null; in a compacted topic a null value deletes its key
    #[arg(long, value_name = "S")]
    pub(super) null_marker: Option<String>,
    /// Remove a byte order mark from the start of the input, and a carriage return from the end of each line; also accept lines that end in CR alone
    #[arg(long)]
    pub(super) strip: bool,
    /// What an acknowledgement means: synced on all in-sync replicas, synced on the leader, or none is awaited
    #[arg(long, value_enum, default_value_t = AcksArg::All, allow_negative_numbers = true)]
    pub(super) acks: AcksArg,
    /// Compress each batch
    #[arg(long, short = 'z', aliases = ["compression-codec", "compression-type"], value_name = "CODEC", value_enum, default_value_t = Compression::None)]
    pub(super) compression: Compression,
    /// Maximum batch size
    #[arg(long, value_name = "N", default_value_t = 256 << 10, value_parser = batch_bytes)]
    pub(super) batch_bytes: usize,
    /// How long a batch that is not full waits for more records
    #[arg(long, value_name = "MS", default_value_t = 5, value_parser = units::duration::<u64, 1000>)]
    pub(super) linger_ms: u64,
    #[command(flatten)]
    pub(super) remote: Remote,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Input {
    /// The value, or with --key-separator the key and the value
    Text,
    /// An object with value, key, headers and timestamp, as `consume --json` or `kcat -J` prints it
    Json,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum AcksArg {
    #[value(alias = "-1")]
    All,
    #[value(name = "1")]
    Leader,
    #[value(name = "0")]
    None,
}

/// Numbered as in a batch's attributes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Compression {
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
