//! The consumer: long-polls the owning shards and returns verified batches, in order per partition.
//!
//! Each shard has at most one fetch in flight, for all assigned partitions that it leads. Responses are prefetched up
//! to a limit. [`Consumer::next`] drives all fetching; only offset lookups run in the background. Dropping the consumer
//! ends both.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringfence_engine::formats::batch::{self, BatchHeader};
use ringfence_engine::limits::MAX_BATCH_BYTES;
use ringfence_engine::types::{Offset, PartitionId, ShardId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{
    FetchPartition, FetchRequest, FetchedPartition, Isolation, NodeId, READS_SPARSE_BATCHES, Records,
    Request, Response, TIMESTAMP_EARLIEST, TIMESTAMP_LATEST,
};
use tokio::sync::mpsc;

use super::{Bytes, Client, ClientError, Leader, Lookups, StableOffsets, backoff};

/// Limit on a decompressed batch; no producer builds a larger one.
const MAX_DECOMPRESSED_BYTES: usize = 1 << 30;
const PIECE_BYTES: usize = 1 << 20;

/// How a consumer fetches.
#[derive(Debug, Clone)]
pub struct ConsumerConfig {
    /// How long the broker may wait for `min_bytes`.
    pub max_wait: Duration,
    /// Minimum bytes that the broker waits for before it responds.
    pub min_bytes: u32,
    /// Approximate maximum bytes per response.
    pub max_bytes: u32,
    /// Approximate maximum bytes per partition in a response.
    pub partition_max_bytes: u32,
    /// Fetching pauses while this many bytes are buffered.
    pub buffer_bytes: usize,
    /// Metadata is refreshed at least this often. A deposed leader that is partitioned from its cluster keeps returning
    /// empty responses.
    pub metadata_max_age: Duration,
}

impl Default for ConsumerConfig {
    fn default() -> ConsumerConfig {
        ConsumerConfig {
            max_wait: Duration::from_millis(500),
            min_bytes: 1,
            max_bytes: 8 << 20,
            partition_max_bytes: 2 << 20,
            buffer_bytes: 32 << 20,
            metadata_max_age: Duration::from_secs(30),
        }
    }
}

/// Where to begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartAt {
    /// The first readable record.
    Beginning,
    /// The end of what the consumer can read at the time of the lookup: the start of the first open transaction, or else
    /// the high watermark.
    End,
    /// This offset.
    Offset(Offset),
}

impl StartAt {
    /// Looks up the offset, with the high watermark as the end; may wait for the partition to have a leader.
    pub async fn resolve(self, client: &Client, partition: PartitionId) -> Result<Offset, ClientError> {
        let timestamp = match self {
            StartAt::Offset(offset) => return Ok(offset),
            StartAt::Beginning => TIMESTAMP_EARLIEST,
            StartAt::End => TIMESTAMP_LATEST,
        };
        Ok(client.offset_for(partition, timestamp).await?.unwrap_or_default())
    }
}

/// Checked batches of one partition.
#[derive(Debug, Clone)]
pub struct Fetched {
    /// The partition.
    pub partition: PartitionId,
    /// First offset wanted; the first batch may begin below it.
    pub from: Offset,
    /// Offset after the last batch; compaction may have removed the records before it.
    pub next: Offset,
    /// Whole, contiguous batches with verified checksums. Compressed batches are decompressed but keep their original
    /// checksum.
    pub batches: Bytes,
}

impl Fetched {
    /// The records from `from` on.
    pub fn records(&self) -> impl Iterator<Item = Result<batch::Record<'_>, ClientError>> {
        let damaged = |error: batch::BatchError| damaged(self.partition, self.from, error.to_string());
        batch::batches(&self.batches)
            .flat_map(move |found| {
                let records = found.and_then(|(_, bytes)| batch::records(bytes));
                let (records, failed) = match records {
                    Ok(records) => (Some(records), None),
                    Err(error) => (None, Some(Err(error))),
                };
                records.into_iter().flatten().chain(failed)
            })
            .map(move |record| record.map_err(damaged))
            .filter(|record| record.as_ref().map_or(true, |record| record.offset >= self.from))
    }
}

fn damaged(partition: PartitionId, offset: Offset, cause: String) -> ClientError {
    ClientError::Damaged {
        partition,
        offset,
        cause,
    }
}

/// The fetch position of a partition.
#[derive(Debug)]
struct Position {
    next: Offset,
    high_watermark: Option<Offset>,
    /// Retry state, while fetches fail.
    retry_state: Option<RetryState>,
}

#[derive(Debug)]
struct RetryState {
    since: Instant,
    tries: u32,
    retry_at: Instant,
}

type Group = (NodeId, ShardId);

/// The result of one shard's fetch, with the requested offsets.
struct Event {
    group: Group,
    requested: Vec<(PartitionId, Offset)>,
    response: Result<Response<Bytes>, ClientError>,
}

/// Reads partitions. By default it skips the records of aborted transactions, and waits for open ones to end.
pub struct Consumer {
    client: Client,
    config: ConsumerConfig,
    isolation: Isolation,
    stable: Rc<StableOffsets>,
    positions: BTreeMap<PartitionId, Position>,
    /// Partitions whose first offset is not known yet.
    starts: Lookups<Offset>,
    busy: HashSet<Group>,
    ready: VecDeque<Fetched>,
    ready_bytes: usize,
    stale: bool,
    /// When the metadata was last refreshed.
    refreshed_at: Instant,
    events: mpsc::UnboundedReceiver<Event>,
    event_sender: mpsc::UnboundedSender<Event>,
}

impl Consumer {
    /// Creates a consumer with no assigned partitions.
    #[must_use]
    pub fn new(client: &Client, config: ConsumerConfig) -> Consumer {
        let (event_sender, events) = mpsc::unbounded_channel();
        Consumer {
            client: client.clone(),
            config,
            isolation: Isolation::Committed,
            stable: Rc::new(StableOffsets::new(client)),
            positions: BTreeMap::new(),
            starts: Lookups::new(),
            busy: HashSet::new(),
            ready: VecDeque::new(),
            ready_bytes: 0,
            stale: false,
            refreshed_at: Instant::now(),
            events,
            event_sender,
        }
    }

    /// Skips the records of aborted transactions, and waits for open ones to end. This is the default.
    #[must_use]
    pub fn read_committed(mut self) -> Consumer {
        self.isolation = Isolation::Committed;
        self
    }

    /// Also returns the records of open and aborted transactions.
    #[must_use]
    pub fn read_uncommitted(mut self) -> Consumer {
        self.isolation = Isolation::Uncommitted;
        self
    }

    /// Assigns a partition, in place of an earlier assignment, and returns its start offset. Unless `start` is an offset, this waits for the partition's
    /// leader; for several partitions see [`Consumer::assign_deferred`].
    pub async fn assign(&mut self, partition: PartitionId, start: StartAt) -> Result<Offset, ClientError> {
        let next = self.look_up(partition, start).await?;
        self.unassign(partition);
        self.begin_at(partition, next);
        Ok(next)
    }

    /// Assigns a partition without waiting, so that a leaderless partition does not delay the others.
    ///
    /// The partition has no [`Consumer::position`] until its leader has resolved `start`. If that fails permanently,
    /// [`Consumer::next`] returns the error once and the partition is unassigned.
    pub fn assign_deferred(&mut self, partition: PartitionId, start: StartAt) {
        self.unassign(partition);
        let lookup = self.look_up(partition, start);
        self.starts.begin(partition, lookup);
    }

    /// A committed read from the high watermark would get only a part of an open transaction.
    fn look_up(
        &self,
        partition: PartitionId,
        start: StartAt,
    ) -> impl Future<Output = Result<Offset, ClientError>> + use<> {
        let (client, stable, isolation) = (self.client.clone(), Rc::clone(&self.stable), self.isolation);
        async move {
            match (start, isolation) {
                (StartAt::End, Isolation::Committed) => stable.get(partition).await,
                _ => start.resolve(&client, partition).await,
            }
        }
    }

    fn begin_at(&mut self, partition: PartitionId, next: Offset) {
        let position = Position {
            next,
            high_watermark: None,
            retry_state: None,
        };
        self.positions.insert(partition, position);
    }

    /// The offset from which [`Consumer::next`] continues in a partition. A later consumer can resume there.
    #[must_use]
    pub fn position(&self, partition: PartitionId) -> Option<Offset> {
        self.first_buffered(partition).or(self.fetch_offset(partition))
    }

    fn first_buffered(&self, partition: PartitionId) -> Option<Offset> {
        Some(self.ready.iter().find(|it| it.partition == partition)?.from)
    }

    fn fetch_offset(&self, partition: PartitionId) -> Option<Offset> {
        self.positions.get(&partition).map(|position| position.next)
    }

    /// The high watermark of a partition as of the last fetch response.
    #[must_use]
    pub fn high_watermark(&self, partition: PartitionId) -> Option<Offset> {
        self.positions.get(&partition)?.high_watermark
    }

    /// Unassigns a partition and drops its buffered batches.
    pub fn unassign(&mut self, partition: PartitionId) {
        self.starts.cancel(partition);
        self.positions.remove(&partition);
        self.ready.retain(|fetched| fetched.partition != partition);
        self.ready_bytes = self.ready.iter().map(|fetched| fetched.batches.len()).sum();
    }

    /// Waits for the next batches of any partition. Cancel-safe. Transient failures are retried until the client's
    /// retry deadline.
    pub async fn next(&mut self) -> Result<Fetched, ClientError> {
        loop {
            let now = Instant::now();
            while let Some((partition, start)) = self.starts.try_next() {
                self.begin_at(partition, start?);
            }
            while let Ok(event) = self.events.try_recv() {
                self.handle_response(event)?;
            }
            if self.ready_bytes < self.config.buffer_bytes {
                self.fetch(now).await?;
            }
            if let Some(fetched) = self.ready.pop_front() {
                self.ready_bytes -= fetched.batches.len();
                return Ok(fetched);
            }
            // A partition whose retry is due already has a fetch in flight, so it needs no timer.
            let retries = self
                .positions
                .values()
                .filter_map(|position| position.retry_state.as_ref());
            let retry = retries
                .map(|retry_state| retry_state.retry_at)
                .filter(|at| *at > now)
                .min();
            tokio::select! {
                Some(event) = self.events.recv() => self.handle_response(event)?,
                Some((partition, start)) = self.starts.next() => self.begin_at(partition, start?),
                () = tokio::time::sleep_until(retry.unwrap_or(now).into()), if retry.is_some() => {}
            }
        }
    }

    /// Sends a fetch to every shard that leads assigned partitions and has no fetch in flight.
    async fn fetch(&mut self, now: Instant) -> Result<(), ClientError> {
        self.stale |= now.duration_since(self.refreshed_at) > self.config.metadata_max_age;
        let lost = self.due(now).filter(|(_, leader)| self.stale || leader.is_none());
        let lost: Vec<PartitionId> = lost.map(|(partition, _)| partition).collect();
        if !lost.is_empty() {
            self.find_leaders(&lost).await?;
        }
        let mut groups: BTreeMap<Group, Vec<PartitionId>> = BTreeMap::new();
        for (partition, leader) in self.due(now) {
            if let Some(leader) = leader {
                groups
                    .entry((leader.node, leader.shard))
                    .or_default()
                    .push(partition);
            }
        }
        groups.retain(|group, _| !self.busy.contains(group));
        for (group, partitions) in groups {
            self.fetch_from(group, partitions).await?;
        }
        Ok(())
    }

    /// The partitions that are not backing off, with their leaders.
    fn due(&self, now: Instant) -> impl Iterator<Item = (PartitionId, Option<Leader>)> {
        let waits = move |position: &Position| {
            position
                .retry_state
                .as_ref()
                .is_some_and(|retry_state| retry_state.retry_at > now)
        };
        let due = self
            .positions
            .iter()
            .filter(move |(_, position)| !waits(position));
        due.map(|(partition, _)| (*partition, self.client.topology().leader(*partition)))
    }

    async fn find_leaders(&mut self, lost: &[PartitionId]) -> Result<(), ClientError> {
        let seen = self.client.topology().version();
        self.refreshed_at = Instant::now();
        match self.client.refresh_topology(seen, &[]).await {
            Ok(()) => {
                self.stale = false;
                let topology = self.client.topology();
                let leaderless: Vec<_> = lost
                    .iter()
                    .copied()
                    .filter(|partition| topology.leader(*partition).is_none())
                    .collect();
                drop(topology);
                for partition in leaderless {
                    self.schedule_retry(&[partition], &ClientError::NoLeader(partition))?;
                }
                Ok(())
            }
            Err(error) => self.schedule_retry(lost, &error),
        }
    }

    async fn fetch_from(&mut self, group: Group, partitions: Vec<PartitionId>) -> Result<(), ClientError> {
        let connection = match self.client.shard_connection(group.0, group.1).await {
            Ok(connection) => connection,
            Err(error) => return self.schedule_retry(&partitions, &error),
        };
        let requested: Vec<(PartitionId, Offset)> = partitions
            .iter()
            .filter_map(|partition| Some((*partition, self.fetch_offset(*partition)?)))
            .collect();
        let request = Request::Fetch(FetchRequest {
            max_wait_ms: u32::try_from(self.config.max_wait.as_millis()).unwrap_or(u32::MAX),
            min_bytes: self.config.min_bytes,
            max_bytes: self.config.max_bytes,
            isolation: self.isolation,
            replica: None,
            generation: READS_SPARSE_BATCHES,
            partitions: requested.iter().map(|requested| self.range(requested)).collect(),
        });
        self.busy.insert(group);
        let event_sender = self.event_sender.clone();
        connection.send(
            &request,
            Box::new(move |response| {
                // The consumer may have been dropped.
                let _ = event_sender.send(Event {
                    group,
                    requested,
                    response,
                });
            }),
        );
        Ok(())
    }

    fn range(&self, &(partition, offset): &(PartitionId, Offset)) -> FetchPartition {
        FetchPartition {
            partition,
            epoch: None,
            offset,
            max_bytes: self.config.partition_max_bytes,
            last_fetched_epoch: None,
            durable_end: None,
        }
    }

    fn handle_response(&mut self, event: Event) -> Result<(), ClientError> {
        self.busy.remove(&event.group);
        let partitions: Vec<PartitionId> = event.requested.iter().map(|(partition, _)| *partition).collect();
        let response = match event.response {
            Ok(Response::Fetch(response)) => response,
            Ok(Response::Refused(refusal)) => return self.schedule_retry(&partitions, &refusal.into()),
            Ok(_) => return Err(ClientError::wrong_response(&format!("broker {}", event.group.0))),
            Err(error) => return self.schedule_retry(&partitions, &error),
        };
        self.client.learn_leaders(response.leaders);
        for read in response.partitions {
            let leader = self.client.topology().leader(read.partition);
            let moved = leader.is_some_and(|leader| (leader.node, leader.shard) != event.group);
            if read.error == Some(WireError::NotLeaderOrFollower) && moved {
                // The next fetch goes to the new leader.
                continue;
            }
            let requested = event
                .requested
                .iter()
                .find(|(partition, _)| *partition == read.partition);
            // Ignore the response if the partition was unassigned or its position changed since the request.
            if let Some(&(partition, offset)) = requested
                && self.fetch_offset(partition) == Some(offset)
                && let Err(error) = self.handle_partition(offset, read)
                // The records before the error come first. A later fetch gets it again.
                && self.first_buffered(partition).is_none()
            {
                return Err(error);
            }
        }
        Ok(())
    }

    fn handle_partition(&mut self, from: Offset, read: FetchedPartition<Bytes>) -> Result<(), ClientError> {
        let partition = read.partition;
        let batches = read.records.into_iter().next().unwrap_or_default();
        // Valid records may precede the error. Return them first; the next fetch gets the error again.
        if let Some(error) = read.error
            && batches.is_empty()
        {
            let message = format!(
                "partition {} at offset {from}: {}",
                partition.index,
                error.message()
            );
            return self.schedule_retry(&[partition], &ClientError::refused(error, &message));
        }
        let (next, batches) = usable(partition, from, &batches)?;
        let Some(position) = self.positions.get_mut(&partition) else {
            return Ok(());
        };
        position.retry_state = None;
        position.high_watermark = read.high_watermark;
        position.next = next;
        if next > from {
            self.ready_bytes += batches.len();
            self.ready.push_back(Fetched {
                partition,
                from,
                next,
                batches,
            });
        }
        Ok(())
    }

    /// Schedules a retry for the partitions. Fails if the error is not retriable or has outlasted the retry deadline.
    fn schedule_retry(&mut self, partitions: &[PartitionId], error: &ClientError) -> Result<(), ClientError> {
        let is_transient = error.retriable() || error.wire().is_some_and(WireError::retriable);
        if !is_transient {
            return Err(error.clone());
        }
        self.stale = true;
        let now = Instant::now();
        let retry_deadline = self.client.config().retry_deadline;
        for partition in partitions {
            let Some(position) = self.positions.get_mut(partition) else {
                continue;
            };
            let (since, tries) = position
                .retry_state
                .as_ref()
                .map_or((now, 0), |old| (old.since, old.tries + 1));
            if now.duration_since(since) > retry_deadline {
                return Err(error.clone().gave_up(retry_deadline));
            }
            position.retry_state = Some(RetryState {
                since,
                tries,
                retry_at: now + backoff(tries),
            });
        }
        Ok(())
    }
}

/// Returns the next offset and the verified, decompressed batches from `from` on. Stops before a bad batch, which the
/// next fetch then reports.
fn usable(partition: PartitionId, from: Offset, bytes: &Bytes) -> Result<(Offset, Bytes), ClientError> {
    let (mut next, mut end) = (from, 0);
    let mut opened: Option<Vec<u8>> = None;
    for found in batch::batches(bytes) {
        let open = |(header, whole)| {
            let first = (end == 0).then_some(from);
            check(&header, whole, first, next)?;
            open(whole).map(|plain| (header, whole.len(), plain))
        };
        let (header, len, plain) = match found.map_err(|error| error.to_string()).and_then(open) {
            Ok(batch) => batch,
            Err(cause) if end == 0 => return Err(damaged(partition, from, cause)),
            Err(_) => break,
        };
        if matches!(plain, Cow::Owned(_)) && opened.is_none() {
            opened = Some(bytes[..end].to_vec());
        }
        if let Some(all) = &mut opened {
            all.extend_from_slice(&plain);
        }
        end += len;
        next = header.next_offset();
    }
    Ok((next, opened.map_or_else(|| bytes.cut(0..end), Bytes::from)))
}

/// Checks a batch's checksum and that it starts at `next`. The first batch may start below the requested offset.
fn check(header: &BatchHeader, whole: &[u8], first: Option<Offset>, next: Offset) -> Result<(), String> {
    let fits = match first {
        Some(from) => header.base_offset <= from && from < header.next_offset(),
        None => header.base_offset == next,
    };
    if !fits {
        return Err(format!(
            "a batch from {} where {next} was expected",
            header.base_offset
        ));
    }
    if batch::verify_crc(whole) { Ok(()) } else { Err("CRC-32C mismatch".to_owned()) }
}

/// Decompresses a batch. One that outgrows the format becomes several.
fn open(whole: &[u8]) -> Result<Cow<'_, [u8]>, String> {
    let plain = batch::plain(whole, MAX_DECOMPRESSED_BYTES).map_err(|error| error.to_string())?;
    if plain.len() > MAX_BATCH_BYTES {
        drop(plain);
        let pieces = batch::split(whole, Offset(0), PIECE_BYTES, MAX_DECOMPRESSED_BYTES);
        pieces.map(Cow::Owned).map_err(|error| error.to_string())
    } else {
        Ok(plain)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use ringfence_engine::formats::batch::{BatchBuilder, NewRecord};

    use super::*;

    #[test]
    fn what_comes_before_an_unusable_batch_is_handed_out() {
        let batch = |offset: u64| {
            let mut builder = BatchBuilder::new();
            let record = NewRecord {
                value: Some(b"value"),
                ..NewRecord::default()
            };
            builder.push(record).expect("it is small");
            let mut bytes = builder.finish().expect("a record");
            bytes[..8].copy_from_slice(&offset.to_be_bytes());
            bytes
        };
        let mut third = batch(2);
        *third.last_mut().expect("bytes") ^= 1;
        let good = [batch(0), batch(1)].concat();
        let partition = PartitionId::default();
        let all = Bytes::from([&good[..], &third].concat());
        let found = usable(partition, Offset(0), &all).expect("two batches");
        assert_eq!(found, (Offset(2), Bytes::from(good)));
        let error = usable(partition, Offset(2), &Bytes::from(third)).expect_err("it is damaged");
        assert_matches!(
            error,
            ClientError::Damaged {
                offset: Offset(2),
                ..
            },
            "{error}"
        );
    }
}
