//! A place in a partition, as `--from`, `--until` and `--before` name it.

use std::str::FromStr;

use ringfence_client::{Client, ClientError, StartAt};
use ringfence_engine::types::{Offset, PartitionId};

use crate::cli::timestamp;

/// From here on a number could be a date such as 20261201, or seconds or milliseconds since 1970.
pub(super) const LEAST_NUMERIC_TIME: i64 = 19_700_101;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    At(StartAt),
    /// This many offsets before the end.
    Last(u64),
    /// The first record at or after this time, in milliseconds since 1970.
    Time(i64),
}

impl FromStr for Position {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Position, &'static str> {
        match (text, text.parse::<i64>()) {
            ("beginning" | "earliest" | "start", _) => Ok(Position::At(StartAt::Beginning)),
            ("end" | "latest", _) => Ok(Position::At(StartAt::End)),
            (_, Ok(count)) if text.starts_with('-') => Ok(Position::Last(count.unsigned_abs())),
            (_, Ok(offset)) => Ok(Position::At(StartAt::Offset(Offset(offset.unsigned_abs())))),
            _ => timestamp(text).map(Position::Time).ok_or("expected beginning, end, an offset, -N for the last N, or a time such as 2026-12-01T00:00:00Z or -1h"),
        }
    }
}

impl Position {
    /// False if that depends on the records.
    pub(super) fn is_after(self, other: Position) -> bool {
        match (self, other) {
            (Position::At(StartAt::Offset(own)), Position::At(StartAt::Offset(other))) => own > other,
            (Position::Last(own), Position::Last(other)) => own < other,
            (Position::Time(own), Position::Time(other)) => own > other,
            _ => false,
        }
    }

    /// `stable` takes the place of the high watermark as the end.
    pub(super) async fn resolve(
        self,
        client: &Client,
        partition: PartitionId,
        stable: Option<Offset>,
    ) -> Result<Offset, ClientError> {
        let end = stable.map_or(StartAt::End, StartAt::Offset);
        match self {
            Position::At(StartAt::End) => end.resolve(client, partition).await,
            Position::At(start) => start.resolve(client, partition).await,
            Position::Last(count) => {
                let end = end.resolve(client, partition).await?;
                Ok(Offset(end.0.saturating_sub(count))
                    .max(StartAt::Beginning.resolve(client, partition).await?))
            }
            Position::Time(ms) => {
                // The end first, so that a record that arrives in between is not skipped.
                let end = end.resolve(client, partition).await?;
                Ok(client.offset_for(partition, ms).await?.unwrap_or(end))
            }
        }
    }
}
