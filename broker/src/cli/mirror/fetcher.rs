//! Fetches from one broker of the source for all partitions that it leads, while earlier records are being imported.

use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use ringfence_client::{LeaderEpoch, Offset, TopicId, WireError};
use ringfence_core::mirror::{FetchPlan, Position};
use ringfence_protocol::kafka::records::{FetchRequest, FetchResponse, FetchTopic, FetchTopicPartition};

use super::partition::{Partition, Shared};
use super::site::{self, FETCH, Site, SiteError};
use crate::cli::wall_clock_ms;

/// No fetch begins while so much waits for its import, and none for partitions in trouble while they have a quarter of that.
const MAX_QUEUED_BYTES: usize = 64 << 20;
/// A request has at most so many of those, and asks little for each, because that is probably wasted.
const TROUBLED_AT_ONCE: usize = 16;
const TROUBLED_BYTES: usize = 256 << 10;
/// A smaller response is followed by a pause.
const SMALL_BYTES: usize = 256 << 10;
/// A source that asks for a longer pause is asked again, so that its lag stays known.
const LONGEST_THROTTLE: Duration = Duration::from_secs(10);
const THROTTLED: &str = "the source throttles the mirror so much that nothing arrives; raise its quota there";
const NO_RECORDS: &str =
    "the source answers without the records that it has; check its tiered storage and its quotas";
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
    plan: FetchPlan,
}

impl Fetcher {
    pub(super) async fn run(shared: Rc<Shared>, node: i32) {
        let what = format!("broker {node} of the source");
        let mut fetcher = Fetcher {
            shared: Rc::clone(&shared),
            node,
            plan: FetchPlan::default(),
        };
        loop {
            let ((mut ready, waits), began_ms) = (fetcher.ready(), wall_clock_ms());
            if ready.is_empty() {
                shared.log.forget(&what);
                _ = tokio::time::timeout(PAUSE, shared.progress.notified()).await;
                continue;
            }
            let result = fetcher.round(&mut ready, waits).await;
            if let Err(error) = &result {
                fail(&ready, began_ms, &error.0);
                fetcher.plan.on_failure();
                shared.outdated.notify_one();
            }
            if shared.log.note(&what, result).is_none() {
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    /// The partitions to fetch now, and whether others will soon be ready.
    fn ready(&self) -> (Vec<Ready>, bool) {
        let (now_ms, mut waits) = (wall_clock_ms(), false);
        // The first of each is for partitions that are well.
        let (mut ready, mut queued) = ([Vec::new(), Vec::new()], [0, 0]);
        for partition in self
            .shared
            .partitions
            .borrow()
            .values()
            .flatten()
            .map(|it| &it.partition)
        {
            let copier = partition.copier.borrow();
            let class = usize::from(copier.is_in_trouble());
            queued[class] += copier.queued_bytes();
            let Some((_, epoch)) = partition.leader.get().filter(|(node, _)| *node == self.node) else {
                continue;
            };
            match copier
                .position(now_ms)
                .filter(|_| copier.queued_bytes() <= self.plan.max_bytes() + (1 << 20))
            {
                Some(at) => ready[class].push(Ready {
                    partition: Rc::clone(partition),
                    at,
                    epoch,
                }),
                None => waits |= copier.stop().is_none() && partition.tail.is_none(),
            }
        }
        let [mut well, mut troubled] = ready;
        let room = if queued[1] < MAX_QUEUED_BYTES / 4 { TROUBLED_AT_ONCE } else { 0 };
        troubled.sort_by_key(|it| it.partition.turn.get().served_ms());
        waits |= troubled.len() > room;
        well.extend(troubled.into_iter().take(room));
        if queued[0] >= MAX_QUEUED_BYTES {
            well.clear();
        }
        (well, waits)
    }

    async fn round(&mut self, ready: &mut [Ready], others_wait: bool) -> site::Result<()> {
        let address = self.shared.layout.borrow().brokers.get(&self.node).cloned();
        let address = address.ok_or_else(|| SiteError("it is not in the source's metadata".to_owned()))?;
        let mut limits = self.plan.arrange(ready, |it| it.partition.turn.get());
        let parts = ready
            .iter()
            .zip(&mut limits)
            .map(|(Ready { partition, at, epoch }, limit)| {
                if partition.copier.borrow().is_in_trouble() {
                    *limit = TROUBLED_BYTES.min(*limit);
                }
                wanted(
                    partition.source_id,
                    partition.copy.index,
                    (*at, Some(*epoch)),
                    *limit,
                )
            });
        let max_wait_ms = if others_wait { PAUSE.as_millis() as i32 } else { LONG_POLL_MS };
        let (asked_ms, most) = (wall_clock_ms(), (self.plan.max_bytes(), max_wait_ms));
        let response = fetch(&self.shared.source, &address, parts.collect(), most).await?;
        let bytes = self.deliver(asked_ms, (ready, &limits), &response);
        let throttle = Duration::from_millis(response.throttle_ms.max(0).unsigned_abs().into());
        self.plan
            .on_response((asked_ms, wall_clock_ms()), bytes, !throttle.is_zero());
        let linger = LINGER_PER_PARTITION * if bytes < SMALL_BYTES { ready.len() as u32 } else { 0 };
        match linger.max(throttle.min(LONGEST_THROTTLE)) {
            Duration::ZERO => tokio::task::yield_now().await,
            pause => tokio::time::sleep(pause).await,
        }
        if response.topics.is_empty() {
            fail(
                ready,
                asked_ms,
                if throttle.is_zero() { NO_RECORDS } else { THROTTLED },
            );
        }
        Ok(())
    }

    /// Returns the bytes of the records.
    fn deliver(
        &self,
        asked_ms: i64,
        (ready, limits): (&[Ready], &[usize]),
        response: &FetchResponse,
    ) -> usize {
        let key = |it: &Ready| (it.partition.source_id, it.partition.copy.index.cast_signed());
        let places: HashMap<_, _> = ready
            .iter()
            .enumerate()
            .map(|(place, it)| (key(it), place))
            .collect();
        let (now_ms, mut bytes) = (wall_clock_ms(), 0);
        for topic in &response.topics {
            for fetched in &topic.partitions {
                let Some(&place) = places.get(&(topic.id, fetched.index)) else {
                    continue;
                };
                let Ready { partition, at, epoch } = &ready[place];
                let (mut copier, mut turn) = (partition.copier.borrow_mut(), partition.turn.get());
                let had_stopped = copier.stop().is_some();
                if copier.on_fetched((asked_ms, now_ms), (*at, *epoch), fetched) {
                    self.shared.outdated.notify_one();
                }
                if turn.on_fetched(
                    now_ms,
                    (*at, limits[place], place == 0),
                    fetched,
                    copier.fetched(),
                ) {
                    copier.on_failure((asked_ms, now_ms), NO_RECORDS.to_owned());
                }
                partition.turn.set(turn);
                if copier.has_work() || had_stopped {
                    partition.has_steps.notify_one();
                }
                bytes += fetched.records.len();
            }
        }
        bytes
    }
}

fn fail(ready: &[Ready], began_ms: i64, cause: &str) {
    let times = (began_ms, wall_clock_ms());
    for it in ready {
        it.partition
            .copier
            .borrow_mut()
            .on_failure(times, cause.to_owned());
    }
}
