//! Fetches from one broker of the source for all partitions that it leads, while earlier records are being imported.

use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringfence_client::{LeaderEpoch, Offset, TopicId, WireError};
use ringfence_core::mirror::Position;
use ringfence_protocol::kafka::records::{FetchRequest, FetchResponse, FetchTopic, FetchTopicPartition};

use super::partition::{Partition, Shared};
use super::site::{self, FETCH, Site, SiteError};
use crate::cli::wall_clock_ms;

/// A fetch grows between these sizes while it is quick. The larger one fills 100 ms at 160 MB/s.
const MIN_BYTES: usize = 256 << 10;
const MAX_BYTES: usize = 16 << 20;
const QUICK: Duration = Duration::from_secs(2);
/// No fetch begins while so much waits for its import.
const MAX_QUEUED_BYTES: usize = 64 << 20;
const LONG_POLL_MS: i32 = 500;
const PAUSE: Duration = Duration::from_millis(20);
const RETRY: Duration = Duration::from_millis(500);
/// After a small response, records may gather for this long per partition, because each request lists them all.
const LINGER_PER_PARTITION: Duration = Duration::from_micros(20);
const READ_COMMITTED: i8 = 1;

/// Where a partition is read, and under which epoch of its leader.
pub(super) fn wanted(
    id: TopicId,
    index: u32,
    (at, epoch): (Position, Option<LeaderEpoch>),
    max_bytes: usize,
) -> FetchTopic {
    let number = |epoch: Option<LeaderEpoch>| epoch.map_or(-1, |it| it.0.cast_signed());
    FetchTopic {
        id,
        partitions: vec![FetchTopicPartition {
            index: index.cast_signed(),
            current_epoch: number(epoch),
            offset: at.offset.0.cast_signed(),
            last_epoch: number(at.epoch),
            max_bytes: max_bytes as i32,
            ..FetchTopicPartition::default()
        }],
        ..FetchTopic::default()
    }
}

/// Each of `parts` has one partition.
pub(super) async fn fetch(
    site: &Site,
    address: &str,
    mut parts: Vec<FetchTopic>,
    (max_bytes, max_wait_ms): (usize, i32),
) -> site::Result<FetchResponse> {
    parts.dedup_by(|next, topic| {
        (next.id == topic.id)
            .then(|| topic.partitions.append(&mut next.partitions))
            .is_some()
    });
    let request = FetchRequest {
        max_wait_ms,
        min_bytes: 1,
        max_bytes: max_bytes as i32,
        isolation: READ_COMMITTED,
        topics: parts,
        ..FetchRequest::default()
    };
    let response: FetchResponse = site.call(address, FETCH, &request).await?;
    site.check(response.error, "a fetch").map(|()| response)
}

/// Whether this broker of the source still leads the partition under its topic's id.
pub(super) async fn exists(source: &Site, address: &str, partition: &Partition) -> bool {
    let (offset, epoch) = (Offset(i64::MAX.cast_unsigned()), None);
    let part = wanted(
        partition.source_id,
        partition.copy.index,
        (Position { offset, epoch }, None),
        1,
    );
    let response = fetch(source, address, vec![part], (1, 0)).await;
    let mut parts = response
        .iter()
        .flat_map(|it| &it.topics)
        .flat_map(|it| &it.partitions);
    parts.any(|it| it.error == WireError::OffsetOutOfRange.code())
}

struct Ready {
    partition: Rc<Partition>,
    at: Position,
    epoch: LeaderEpoch,
}

pub(super) struct Fetcher {
    shared: Rc<Shared>,
    node: i32,
    max_bytes: usize,
    /// The first partitions of a request can take all of its bytes, so they take turns.
    first: usize,
}

impl Fetcher {
    pub(super) async fn run(shared: Rc<Shared>, node: i32) {
        let what = format!("broker {node} of the source");
        let mut fetcher = Fetcher {
            shared: Rc::clone(&shared),
            node,
            max_bytes: 4 * MIN_BYTES,
            first: 0,
        };
        loop {
            let (ready, waits) = fetcher.ready();
            if ready.is_empty() {
                shared.log.forget(&what);
                _ = tokio::time::timeout(PAUSE, shared.progress.notified()).await;
            } else if shared
                .log
                .note(&what, fetcher.round(ready, waits).await)
                .is_none()
            {
                fetcher.max_bytes = MIN_BYTES;
                shared.outdated.notify_one();
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    /// The partitions to fetch now, and whether others will soon be ready.
    fn ready(&self) -> (Vec<Ready>, bool) {
        let (now_ms, mut ready, mut waits, mut queued) = (wall_clock_ms(), Vec::new(), false, 0);
        for partition in self
            .shared
            .partitions
            .borrow()
            .values()
            .flatten()
            .map(|it| &it.partition)
        {
            let copier = partition.copier.borrow();
            queued += copier.queued_bytes();
            let Some((_, epoch)) = partition.leader.get().filter(|(node, _)| *node == self.node) else {
                continue;
            };
            match copier
                .position(now_ms)
                .filter(|_| copier.queued_bytes() <= self.max_bytes)
            {
                Some(at) => ready.push(Ready {
                    partition: Rc::clone(partition),
                    at,
                    epoch,
                }),
                None => waits |= copier.stop().is_none(),
            }
        }
        if queued >= MAX_QUEUED_BYTES {
            ready.clear();
        }
        (ready, waits)
    }

    async fn round(&mut self, mut ready: Vec<Ready>, others_wait: bool) -> site::Result<()> {
        let address = self.shared.layout.borrow().brokers.get(&self.node).cloned();
        let address = address.ok_or_else(|| SiteError("it is not in the source's metadata".to_owned()))?;
        self.first %= ready.len();
        ready.rotate_left(self.first);
        let parts = ready.iter().map(|Ready { partition, at, epoch }| {
            let max_bytes =
                if partition.copier.borrow().is_in_trouble() { MIN_BYTES } else { self.max_bytes };
            wanted(
                partition.source_id,
                partition.copy.index,
                (*at, Some(*epoch)),
                max_bytes,
            )
        });
        let max_wait_ms = if others_wait { PAUSE.as_millis() as i32 } else { LONG_POLL_MS };
        let (began, asked_ms) = (Instant::now(), wall_clock_ms());
        let response = fetch(
            &self.shared.source,
            &address,
            parts.collect(),
            (self.max_bytes, max_wait_ms),
        )
        .await?;
        let bytes = self.deliver(asked_ms, &ready, &response);
        self.max_bytes = if began.elapsed() < QUICK {
            self.max_bytes.max(4 * bytes).min(MAX_BYTES)
        } else {
            (self.max_bytes / 2).max(MIN_BYTES)
        };
        let linger = LINGER_PER_PARTITION * if bytes < MIN_BYTES { ready.len() as u32 } else { 0 };
        match linger.max(Duration::from_millis(
            response.throttle_ms.max(0).unsigned_abs().into(),
        )) {
            Duration::ZERO => tokio::task::yield_now().await,
            pause => tokio::time::sleep(pause).await,
        }
        Ok(())
    }

    /// Returns the bytes of the records.
    fn deliver(&mut self, asked_ms: i64, ready: &[Ready], response: &FetchResponse) -> usize {
        let key = |it: &Ready| (it.partition.source_id, it.partition.copy.index.cast_signed());
        let places: HashMap<_, _> = ready
            .iter()
            .enumerate()
            .map(|(place, it)| (key(it), place))
            .collect();
        let (mut bytes, mut served) = (0, 0);
        for topic in &response.topics {
            for fetched in &topic.partitions {
                let Some(&place) = places.get(&(topic.id, fetched.index)) else {
                    continue;
                };
                let Ready { partition, at, epoch } = &ready[place];
                let mut copier = partition.copier.borrow_mut();
                if copier.on_fetched((asked_ms, wall_clock_ms()), (*at, *epoch), fetched) {
                    self.shared.outdated.notify_one();
                }
                partition.has_steps.notify_one();
                if copier.queued_bytes() > 0 && !fetched.records.is_empty() {
                    served = served.max(place + 1);
                }
                bytes += fetched.records.len();
            }
        }
        self.first += served.max(1);
        bytes
    }
}
