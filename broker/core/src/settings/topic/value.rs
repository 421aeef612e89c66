//! The types of topic settings: how each is parsed, shown, and ranked between brokers.

use std::str::FromStr;

use ringfence_engine::formats::batch::{HEADER_BYTES, TimestampType};
use ringfence_engine::limits::{BLOCK, MAX_BATCH_BYTES, MAX_SEGMENT_BYTES};

use super::Durability;
use crate::settings::compaction::Cleanup;
use crate::settings::parse::{INT_MAX, LONG_MAX, number};
use crate::settings::tier::LocalLimit;

/// Values of `compression.type`, in the order of the codecs' numbers in a batch.
const CODECS: [&str; 5] = ["uncompressed", "gzip", "snappy", "lz4", "zstd"];

/// The default of `max.decompressed.message.bytes`: Java's largest array.
pub(super) const NO_RECORD_LIMIT: usize = 2_147_483_639;

/// A value as its row's parser reads it.
pub(super) trait Show {
    fn show(&self) -> String;
}

/// A value as a number that is larger for the value that keeps or accepts more data. Ranks are sent and stored.
pub(super) trait Rank {
    fn rank(&self) -> u64;
    fn of_rank(rank: u64) -> Self;
}

impl Show for LocalLimit {
    fn show(&self) -> String {
        match self {
            LocalLimit::AsTotal => "-2".to_owned(),
            LocalLimit::Unlimited => "-1".to_owned(),
            LocalLimit::Most(most) => most.to_string(),
        }
    }
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl Show for $integer {
            fn show(&self) -> String {
                self.to_string()
            }
        }

        #[allow(clippy::cast_lossless, reason = "one cast serves all widths")]
        impl Rank for $integer {
            fn rank(&self) -> u64 {
                *self as _
            }

            fn of_rank(rank: u64) -> Self {
                rank as _
            }
        }
    )*};
}

integers!(u32, u64, usize, i64);

impl Show for bool {
    fn show(&self) -> String {
        self.to_string()
    }
}

/// For a flag that risks data: it is off unless all brokers have it on.
impl Rank for bool {
    fn rank(&self) -> u64 {
        (!*self).into()
    }

    fn of_rank(rank: u64) -> bool {
        rank == 0
    }
}

/// Kafka's maximum is one block above ours, so the value is clamped.
pub(super) fn segment_bytes(text: &str) -> Result<u64, String> {
    Ok(number::<u64>(text, BLOCK as u64, INT_MAX)?.min(MAX_SEGMENT_BYTES))
}

/// Kafka takes any size. No record fits the smallest batch, and the largest stands for all that the journal takes.
pub(super) fn batch_bytes(text: &str) -> Result<usize, String> {
    Ok(number::<usize>(text, 0, INT_MAX)?.clamp(HEADER_BYTES, MAX_BATCH_BYTES))
}

/// The value in effect. It is what gets stored.
pub(super) fn shown<T: Show>(text: &str, parse: fn(&str) -> Result<T, String>) -> String {
    parse(text).map_or_else(|_| text.to_owned(), |value| value.show())
}

/// As in Kafka, every negative size is unlimited.
pub(super) fn size_limit(text: &str) -> Result<Option<u64>, String> {
    match i64::from_str(text) {
        Ok(..0) => Ok(None),
        _ => limit(text),
    }
}

/// -1 is unlimited.
pub(super) fn limit(text: &str) -> Result<Option<u64>, String> {
    match i64::from_str(text) {
        Ok(-1) => Ok(None),
        Ok(value) if value >= 0 => Ok(Some(value.unsigned_abs())),
        _ => Err("expected a number of at least 0, or -1 for unlimited".to_owned()),
    }
}

impl Show for Option<u64> {
    fn show(&self) -> String {
        self.map_or_else(|| "-1".to_owned(), |value| value.to_string())
    }
}

impl Rank for Option<u64> {
    fn rank(&self) -> u64 {
        self.unwrap_or(LONG_MAX)
    }

    fn of_rank(rank: u64) -> Option<u64> {
        (rank < LONG_MAX).then_some(rank)
    }
}

pub(super) fn timestamp_type(text: &str) -> Result<TimestampType, String> {
    match text {
        "CreateTime" => Ok(TimestampType::CreateTime),
        "LogAppendTime" => Ok(TimestampType::LogAppendTime),
        _ => Err("expected CreateTime or LogAppendTime".to_owned()),
    }
}

impl Show for TimestampType {
    fn show(&self) -> String {
        match self {
            TimestampType::CreateTime => "CreateTime".to_owned(),
            TimestampType::LogAppendTime => "LogAppendTime".to_owned(),
        }
    }
}

impl Rank for TimestampType {
    fn rank(&self) -> u64 {
        (*self == TimestampType::CreateTime).into()
    }

    fn of_rank(rank: u64) -> TimestampType {
        match rank {
            0 => TimestampType::LogAppendTime,
            _ => TimestampType::CreateTime,
        }
    }
}

pub(super) fn durability(text: &str) -> Result<Durability, String> {
    match text {
        "sync" => Ok(Durability::Sync),
        "memory" => Ok(Durability::Memory),
        _ => Err("expected sync or memory".to_owned()),
    }
}

/// `commit.rule`: which replicas must have synced a record before it is committed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CommitRule {
    #[default]
    Isr,
    Quorum,
}

impl CommitRule {
    pub(super) fn parse(text: &str) -> Result<CommitRule, String> {
        match text {
            "isr" => Ok(CommitRule::Isr),
            "quorum" => Ok(CommitRule::Quorum),
            _ => Err("expected isr or quorum".to_owned()),
        }
    }
}

impl Show for CommitRule {
    fn show(&self) -> String {
        match self {
            CommitRule::Isr => "isr".to_owned(),
            CommitRule::Quorum => "quorum".to_owned(),
        }
    }
}

impl Rank for CommitRule {
    fn rank(&self) -> u64 {
        (*self == CommitRule::Isr).into()
    }

    fn of_rank(rank: u64) -> CommitRule {
        match rank {
            0 => CommitRule::Quorum,
            _ => CommitRule::Isr,
        }
    }
}

impl Show for Durability {
    fn show(&self) -> String {
        match self {
            Durability::Sync => "sync".to_owned(),
            Durability::Memory => "memory".to_owned(),
        }
    }
}

impl Rank for Durability {
    fn rank(&self) -> u64 {
        (*self == Durability::Sync).into()
    }

    fn of_rank(rank: u64) -> Durability {
        match rank {
            0 => Durability::Memory,
            _ => Durability::Sync,
        }
    }
}

impl Show for Cleanup {
    fn show(&self) -> String {
        match (self.compacts, self.deletes) {
            (true, true) => "compact,delete".to_owned(),
            (true, false) => "compact".to_owned(),
            (false, true) => "delete".to_owned(),
            (false, false) => String::new(),
        }
    }
}

/// A bit for each way of deleting that is off. These ranks have no order: see [`crate::settings::agreement::combine`].
impl Rank for Cleanup {
    fn rank(&self) -> u64 {
        u64::from(!self.deletes) << 1 | u64::from(!self.compacts)
    }

    fn of_rank(rank: u64) -> Cleanup {
        Cleanup {
            compacts: rank & 1 == 0,
            deletes: rank & 2 == 0,
        }
    }
}

/// The number of a codec; `None` keeps the producer's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Compression(pub(crate) Option<u16>);

impl Compression {
    pub(super) fn parse(text: &str) -> Result<Compression, String> {
        match (0..).zip(CODECS).find(|(_, name)| *name == text) {
            None if text != "producer" => Err(format!("expected producer, {}", CODECS.join(", "))),
            found => Ok(Compression(found.map(|(codec, _)| codec))),
        }
    }
}

impl Show for Compression {
    fn show(&self) -> String {
        self.0
            .map_or("producer", |codec| CODECS[usize::from(codec)])
            .to_owned()
    }
}

/// `producer` ranks highest, because it makes no batch too large.
impl Rank for Compression {
    fn rank(&self) -> u64 {
        self.0.map_or(LONG_MAX, u64::from)
    }

    fn of_rank(rank: u64) -> Compression {
        Compression((rank < CODECS.len() as u64).then_some(rank as u16))
    }
}

/// A number from 0 to 1.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Ratio(pub(crate) f64);

/// The parser refuses NaN.
impl Eq for Ratio {}

impl Ratio {
    pub(super) fn parse(text: &str) -> Result<Ratio, String> {
        // Java allows the letter of the type after a number.
        let ratio = f64::from_str(text.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(text))
            .ok()
            .filter(|ratio| (0.0..=1.0).contains(ratio));
        Ok(Ratio(ratio.ok_or("expected a number between 0 and 1")?))
    }

    /// Always with a fraction.
    pub(super) fn canonical(text: &str) -> String {
        Ratio::parse(text).map_or_else(|_| text.to_owned(), |Ratio(ratio)| format!("{ratio:?}"))
    }
}

impl Show for Ratio {
    fn show(&self) -> String {
        self.0.to_string()
    }
}

/// Non-negative floats sort like their bit patterns.
impl Rank for Ratio {
    fn rank(&self) -> u64 {
        self.0.abs().to_bits()
    }

    fn of_rank(rank: u64) -> Ratio {
        Ratio(f64::from_bits(rank))
    }
}
