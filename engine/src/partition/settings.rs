//! Settings of a log.

use crate::formats::batch::TimestampType;

/// Settings of one partition's log; from the topic's settings under Kafka's names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSettings {
    /// `segment.bytes`: a segment rolls before it would grow beyond this.
    pub segment_bytes: u64,
    /// `segment.ms`: a segment whose first batch is older than this rolls at the next append.
    pub segment_ms: u64,
    /// `retention.bytes` per partition; `None` is unlimited.
    pub retention_bytes: Option<u64>,
    /// `retention.ms`; `None` is unlimited.
    pub retention_ms: Option<u64>,
    /// Whether `retention_ms` counts from a record's append at the earliest, however old its timestamp is.
    pub ages_from_append: bool,
    /// `max.message.bytes`: the largest batch, header included.
    pub max_message_bytes: usize,
    /// `message.timestamp.type`.
    pub timestamp_type: TimestampType,
    /// `durability=memory`: readers and acks may run ahead of the journal.
    pub memory: bool,
}

impl Default for LogSettings {
    /// Kafka's defaults.
    fn default() -> LogSettings {
        LogSettings {
            segment_bytes: 1 << 30,
            segment_ms: 7 * 86_400_000,
            retention_bytes: None,
            retention_ms: Some(7 * 86_400_000),
            ages_from_append: false,
            max_message_bytes: 1_048_588,
            timestamp_type: TimestampType::CreateTime,
            memory: false,
        }
    }
}
