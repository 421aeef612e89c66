//! Reads one partition in either direction, a fetch at a time, and keeps the records that match.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use ringfence_client::{Client, ClientError, Consumer, ConsumerConfig, Fetched, StartAt};
use ringfence_engine::formats::batch::{self, Record};
use ringfence_engine::types::{Offset, PartitionId};
use serde_json::Value;

use super::request::{Order, PageRequest};
use crate::console::records::{is_damage, losses, view};

/// Every partition gets a first fetch, so that one is small.
const FIRST_FETCH_BYTES: u32 = 32 << 10;
const MAX_FETCH_BYTES: u32 = 512 << 10;
/// The index finds only the first record of a time or later. Earlier times are sought in this many offsets from there.
const LOOK_AHEAD: u64 = 100;

pub(super) struct Match {
    pub(super) partition: PartitionId,
    pub(super) offset: u64,
    timestamp: i64,
    pub(super) may_be_aborted: bool,
    pub(super) view: Value,
}

pub(super) struct Reader {
    client: Client,
    request: Rc<PageRequest>,
    pub(super) partition: PartitionId,
    /// `None` until the leader has responded.
    unread: Option<Range<u64>>,
    pub(super) matches: VecDeque<Match>,
    /// The timestamp of the record read last.
    reached_ms: Option<i64>,
    /// How many offsets the next backward fetch tries to cover.
    step: u64,
    fetch_bytes: u32,
    pub(super) bytes_read: usize,
    pub(super) error: Option<String>,
    /// The offsets that it has passed over.
    pub(super) damaged: Vec<Range<u64>>,
}

impl Reader {
    pub(super) fn new(client: &Client, request: &Rc<PageRequest>, partition: PartitionId) -> Reader {
        Reader {
            client: client.clone(),
            request: Rc::clone(request),
            partition,
            unread: None,
            matches: VecDeque::new(),
            reached_ms: None,
            step: request.limit as u64,
            fetch_bytes: FIRST_FETCH_BYTES,
            bytes_read: 0,
            error: None,
            damaged: Vec::new(),
        }
    }

    /// Finds where to begin, and reads once, so that every request makes progress.
    pub(super) async fn open(&mut self, position: Option<u64>) -> Result<(), ClientError> {
        let start = StartAt::Beginning.resolve(&self.client, self.partition).await?.0;
        let end = StartAt::End.resolve(&self.client, self.partition).await?.0;
        let position = match (position, self.request.time_ms) {
            (None, Some(time)) => {
                let found = self.client.offset_for(self.partition, time).await?;
                let first = found.map_or(end, |at| at.0);
                Some(match self.request.order {
                    Order::Oldest => first,
                    Order::Newest if self.request.from_end => end,
                    Order::Newest => first.saturating_add(LOOK_AHEAD),
                })
            }
            _ => position,
        };
        let position = position.map(|at| at.max(start).min(end));
        self.unread = Some(match self.request.order {
            Order::Oldest => position.unwrap_or(start)..end,
            Order::Newest => start..position.unwrap_or(end),
        });
        self.read().await
    }

    /// Where the next page continues.
    pub(super) fn position(&self) -> Option<u64> {
        let (unread, next) = (self.unread.as_ref()?, self.matches.front());
        Some(match self.request.order {
            Order::Oldest => next.map_or(unread.start, |next| next.offset),
            Order::Newest => next.map_or(unread.end, |next| next.offset + 1),
        })
    }

    /// The offsets that later pages cover.
    pub(super) fn remaining(&self) -> u64 {
        let known = self
            .unread
            .as_ref()
            .zip(self.position())
            .filter(|_| self.error.is_none());
        known.map_or(0, |(unread, position)| match self.request.order {
            Order::Oldest => unread.end - position,
            Order::Newest => position - unread.start,
        })
    }

    /// The reader with the lowest rank has the next record, or must read on to tell.
    pub(super) fn rank(&self) -> Option<i64> {
        let time = self
            .matches
            .front()
            .map(|next| next.timestamp)
            .or(self.reached_ms)?;
        Some(match self.request.order {
            Order::Oldest => time,
            Order::Newest => time.saturating_neg(),
        })
    }

    /// Reads on by at least one offset. Safe to cancel.
    pub(super) async fn read(&mut self) -> Result<(), ClientError> {
        let Err(error) = self.read_above(0).await else {
            return Ok(());
        };
        let (Some(unread), true) = (self.unread.clone(), is_damage(&error)) else {
            return Err(error);
        };
        let mut losses = losses(&self.client, self.partition)
            .await
            .into_iter()
            .filter(|it| it.start < unread.end && it.end > unread.start);
        let (nearest, rest) = match self.request.order {
            Order::Oldest => losses
                .next()
                .filter(|it| it.start <= unread.start)
                .map(|it| (it.clone(), it.end.min(unread.end)..unread.end)),
            Order::Newest => match losses.next_back() {
                Some(it) if it.end < unread.end => return self.read_above(it.end).await,
                it => it.map(|it| (it.clone(), unread.start..it.start.max(unread.start))),
            },
        }
        .ok_or(error)?;
        self.damaged.push(nearest);
        self.unread = Some(rest);
        Ok(())
    }

    /// Reads nothing below `floor`.
    async fn read_above(&mut self, floor: u64) -> Result<(), ClientError> {
        let Some(unread) = self.unread.clone().filter(|unread| !unread.is_empty()) else {
            return Ok(());
        };
        let fetched = match self.request.order {
            Order::Oldest => self.fetch(unread.start).await?,
            Order::Newest => self.fetch_end(&(unread.start.max(floor)..unread.end)).await?,
        };
        self.fetch_bytes = (2 * self.fetch_bytes).min(MAX_FETCH_BYTES);
        let stopped_at = self.keep_matches(&fetched, &unread)?;
        self.unread = Some(match self.request.order {
            Order::Oldest => stopped_at.map_or(fetched.next.0.min(unread.end), |at| at + 1)..unread.end,
            Order::Newest => unread.start..stopped_at.unwrap_or(fetched.from.0),
        });
        Ok(())
    }

    /// Fetches go forwards only, so this looks for a start from which one reaches the end of `unread`.
    async fn fetch_end(&mut self, unread: &Range<u64>) -> Result<Fetched, ClientError> {
        loop {
            let from = unread.end.saturating_sub(self.step).max(unread.start);
            let mut fetched = self.fetch(from).await?;
            let covered = fetched.next.0.saturating_sub(from);
            if fetched.next.0 < unread.end {
                self.step = covered.min(unread.end - fetched.next.0).max(1);
                continue;
            }
            // A little less than fitted this time, unless there was room to spare.
            let has_room = fetched.batches.len() < self.fetch_bytes as usize / 2;
            self.step = if has_room { covered.saturating_mul(2) } else { covered - covered / 8 };
            // The first batch may begin earlier, and would otherwise be fetched again.
            fetched.from = Offset(unread.start);
            let first = fetched
                .records()
                .next()
                .transpose()?
                .map_or(from, |record| record.offset.0);
            fetched.from = Offset(first.min(from));
            return Ok(fetched);
        }
    }

    async fn fetch(&mut self, from: u64) -> Result<Fetched, ClientError> {
        let config = ConsumerConfig {
            max_wait: Duration::from_millis(100),
            partition_max_bytes: self.fetch_bytes,
            // No read-ahead.
            buffer_bytes: 1,
            ..ConsumerConfig::default()
        };
        let mut consumer = Consumer::new(&self.client, config).read_uncommitted();
        consumer
            .assign(self.partition, StartAt::Offset(Offset(from)))
            .await?;
        let fetched = consumer.next().await?;
        self.bytes_read += fetched.batches.len();
        Ok(fetched)
    }

    /// Keeps at most a page of matches. If that is full, returns the offset of its last.
    fn keep_matches(&mut self, fetched: &Fetched, unread: &Range<u64>) -> Result<Option<u64>, ClientError> {
        let PageRequest {
            order,
            limit,
            ref search,
            ..
        } = *self.request;
        let (mut kept, mut times) = (VecDeque::new(), None);
        for record in fetched.records() {
            let record = record?;
            if record.offset.0 >= unread.end || (order == Order::Oldest && kept.len() == limit) {
                break;
            }
            times.get_or_insert((record.timestamp, record.timestamp)).1 = record.timestamp;
            match order {
                _ if !self.request.covers(record.timestamp) || !contains(&record, search) => {}
                Order::Oldest => kept.push_back(record),
                Order::Newest => kept.push_front(record),
            }
            kept.truncate(limit);
        }
        self.reached_ms = times.map(|(first, last)| if order == Order::Oldest { last } else { first });
        let may_be_aborted = batch::batches(&fetched.batches)
            .flatten()
            .any(|(header, _)| header.is_transactional());
        self.matches.extend(kept.into_iter().map(|record| Match {
            partition: fetched.partition,
            offset: record.offset.0,
            timestamp: record.timestamp,
            may_be_aborted,
            view: view(record),
        }));
        Ok(self.matches.get(limit - 1).map(|last| last.offset))
    }
}

fn contains(record: &Record<'_>, lower_case: &str) -> bool {
    let headers = record.headers.clone().flat_map(|(key, value)| [Some(key), value]);
    let mut fields = [record.key, record.value].into_iter().chain(headers).flatten();
    lower_case.is_empty()
        || fields.any(|field| String::from_utf8_lossy(field).to_lowercase().contains(lower_case))
}
