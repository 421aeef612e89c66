//! Reads several partitions, each as soon as its start and end offsets are known.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ringfence_client::{
    Client, ClientError, Consumer, ConsumerConfig, Fetched, Lookups, StableOffsets, StartAt,
};
use ringfence_core::util::text::joined;
use ringfence_engine::types::{Offset, PartitionId};
use ringfence_protocol::error::WireError;
use tokio::time::{Instant, sleep_until, timeout};

use super::{Isolation, Scope};
use crate::cli::output::CliError;
use crate::cli::position::{LEAST_NUMERIC_TIME, Position};

/// Reading starts once no lookup has finished for this long. In a healthy cluster all are done by then, so a wrong
/// `--from` is refused before anything is printed.
const GRACE: Duration = Duration::from_millis(250);
/// After this time, the partitions that are still pending are reported on stderr.
const NOTICE_AFTER: Duration = Duration::from_secs(3);

/// What to read of a partition.
struct Span {
    begin: Offset,
    /// `None` with `--follow` and no `--until`.
    end: Option<Offset>,
}

impl Span {
    /// `stable_offsets` is given for a committed read.
    async fn look_up(
        client: Client,
        partition: PartitionId,
        from: Position,
        until: Option<Position>,
        follow: bool,
        stable_offsets: Option<Rc<StableOffsets>>,
    ) -> Result<Span, ClientError> {
        // In this order, records that arrive in between do not look like an open transaction.
        let high_watermark = StartAt::End.resolve(&client, partition).await?;
        let stable = match stable_offsets {
            Some(offsets) => Some(offsets.get(partition).await?),
            None => None,
        };
        let begin = from.resolve(&client, partition, stable).await?;
        let limit = match until {
            Some(until) => Some(until.resolve(&client, partition, stable).await?.max(begin)),
            None => None,
        };
        if follow {
            return Ok(Span { begin, end: limit });
        }
        let mut end = StartAt::End.resolve(&client, partition).await?;
        if let Some(limit) = limit.filter(|it| *it > end && it.0 >= LEAST_NUMERIC_TIME.unsigned_abs()) {
            eprintln!(
                "partition {}: offset {limit} is past the end; write a time like 2026-12-01T00:00:00Z",
                partition.index
            );
        }
        if let Some(stable) = stable {
            // A start beyond the end of the log remains an error.
            end = end.min(stable.max(begin));
            if stable < high_watermark && limit.is_none_or(|limit| limit >= end) {
                eprintln!(
                    "partition {}: stopping at a transaction that is open since offset {stable}; --follow waits for it",
                    partition.index
                );
            }
        }
        Ok(Span {
            begin,
            end: Some(limit.map_or(end, |limit| limit.min(end))),
        })
    }
}

pub(super) struct Reader {
    client: Client,
    consumer: Consumer,
    /// For a committed read.
    stable: Option<Rc<StableOffsets>>,
    until: Option<Position>,
    follow: bool,
    lookups: Lookups<Span>,
    /// Partitions being read, and where they end.
    reading: BTreeMap<PartitionId, Option<Offset>>,
    /// Reported after the other partitions have been read.
    unavailable: BTreeMap<PartitionId, ClientError>,
    notice_at: Option<Instant>,
}

impl Reader {
    pub(super) async fn open(
        client: &Client,
        positions: impl IntoIterator<Item = (PartitionId, Position)>,
        scope: Scope,
    ) -> Result<Reader, CliError> {
        let consumer = Consumer::new(client, ConsumerConfig::default());
        let (consumer, stable) = match scope.isolation {
            Isolation::Committed => (consumer, Some(Rc::new(StableOffsets::new(client)))),
            Isolation::Uncommitted => (consumer.read_uncommitted(), None),
        };
        let mut reader = Reader {
            client: client.clone(),
            consumer,
            stable,
            until: scope.until,
            follow: scope.follow,
            lookups: Lookups::new(),
            reading: BTreeMap::new(),
            unavailable: BTreeMap::new(),
            notice_at: Some(Instant::now() + NOTICE_AFTER),
        };
        for (partition, from) in positions {
            reader.begin(partition, from);
        }
        while let Ok(Some((partition, span))) = timeout(GRACE, reader.lookups.next()).await {
            reader.add(partition, span).await?;
        }
        Ok(reader)
    }

    pub(super) fn begin(&mut self, partition: PartitionId, from: Position) {
        let (client, stable) = (self.client.clone(), self.stable.clone());
        let lookup = Span::look_up(client, partition, from, self.until, self.follow, stable);
        self.lookups.begin(partition, lookup);
    }

    /// The next batches, and the offset at which their partition ends; `None` when everything has been read.
    pub(super) async fn next(&mut self) -> Result<Option<(Fetched, Option<Offset>)>, CliError> {
        while !self.reading.is_empty() || self.lookups.pending().len() > 0 {
            let notice = sleep_until(self.notice_at.unwrap_or_else(Instant::now));
            tokio::select! {
                biased;
                Some((partition, span)) = self.lookups.next() => self.add(partition, span).await?,
                () = notice, if self.notice_at.is_some() => self.name_pending(),
                fetched = self.consumer.next() => return Ok(Some(self.advance(fetched?))),
            }
        }
        let Some(error) = self.unavailable.values().next() else {
            return Ok(None);
        };
        let missing = indexes(self.unavailable.keys().copied());
        let way_out = match error.wire() {
            Some(WireError::OffsetNotAvailable) if self.stable.is_some() => {
                ". --isolation uncommitted reads without that"
            }
            _ => "",
        };
        Err(CliError::failed(format!(
            "partition(s) {missing} could not be read: {error}{way_out}"
        )))
    }

    async fn add(&mut self, partition: PartitionId, span: Result<Span, ClientError>) -> Result<(), CliError> {
        match span {
            Err(error) if self.follow => return Err(error.into()),
            Err(error) => {
                self.unavailable.insert(partition, error);
            }
            Ok(Span {
                begin,
                end: Some(end),
            }) if begin > end => {
                return Err(CliError::failed(format!(
                    "offset {begin} is beyond the end {end} of partition {}; choose a lower one",
                    partition.index
                )));
            }
            Ok(Span { begin, end }) if end == Some(begin) => {}
            Ok(Span { begin, end }) => {
                self.consumer.assign(partition, StartAt::Offset(begin)).await?;
                self.reading.insert(partition, end);
            }
        }
        Ok(())
    }

    fn advance(&mut self, fetched: Fetched) -> (Fetched, Option<Offset>) {
        let end = self.reading.get(&fetched.partition).copied().flatten();
        if end.is_some_and(|end| fetched.next >= end) {
            self.reading.remove(&fetched.partition);
            self.consumer.unassign(fetched.partition);
        }
        (fetched, end)
    }

    fn name_pending(&mut self) {
        self.notice_at = None;
        let pending = indexes(self.lookups.pending());
        if !pending.is_empty() {
            eprintln!(
                "trying again: no leader responds for partition(s) {pending}; `ringfence cluster` shows why"
            );
        }
    }
}

fn indexes(partitions: impl Iterator<Item = PartitionId>) -> String {
    joined(&partitions.map(|partition| partition.index).collect::<Vec<_>>())
}
