//! A consumer. It follows one partition's leader or stays with one node, and fetches all of its assignment that this node leads.

use std::collections::BTreeMap;

use ringfence_engine::types::PartitionId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::NodeId;

use super::calls::{Call, Fetched, Position, Reply};
use super::role::{Context, Next, Role, Route, retry};
use crate::cluster::compaction::{Reading, Scan};
use crate::{Violation, batch};

#[derive(Default)]
struct Progress {
    next: u64,
    /// The leader epoch and high watermark of the last response.
    seen: (u32, u64),
    /// The leader epoch and low watermark of the last deletion that was acknowledged before the fetch was sent.
    deleted: (u32, u64),
    /// For a compacted topic: the current scan, its start time until it reaches the end, and the send time of the last
    /// fetch.
    scan: Scan,
    began_at: Option<u64>,
    requested_at: u64,
}

pub(super) struct Consumer {
    route: Route,
    /// The partition that it fetches whatever the metadata says.
    first: Option<PartitionId>,
    assignment: BTreeMap<PartitionId, Progress>,
    /// The partitions whose log start it asks for next.
    resetting: Vec<PartitionId>,
}

impl Consumer {
    pub(super) fn new(first: PartitionId, assignment: &[PartitionId]) -> Consumer {
        Consumer {
            route: Route::LeaderOf(first),
            first: Some(first),
            ..Consumer::of_node(NodeId(0), assignment)
        }
    }

    pub(super) fn of_node(node: NodeId, assignment: &[PartitionId]) -> Consumer {
        Consumer {
            route: Route::Node(node),
            first: None,
            assignment: assignment.iter().map(|at| (*at, Progress::default())).collect(),
            resetting: Vec::new(),
        }
    }

    /// One that reads from any replica.
    pub(super) fn with_rack(at: PartitionId) -> Consumer {
        Consumer {
            route: Route::AnyNode,
            ..Consumer::new(at, &[at])
        }
    }

    fn skip_to(&mut self, cx: &mut Context<'_>, at: PartitionId, start: u64) {
        let progress = self.assignment.entry(at).or_default();
        progress.next = progress.next.max(start);
        let highest = cx.judge.listed_starts.entry(at).or_default();
        *highest = start.max(*highest);
    }

    fn consume(&mut self, cx: &mut Context<'_>, at: PartitionId, fetched: &Fetched) -> Result<(), Violation> {
        let progress = self.assignment.entry(at).or_default();
        if let Some(epoch) = fetched.epoch {
            cx.judge.led(at, epoch, cx.node, fetched.high_watermark)?;
            progress
                .check(epoch, fetched)
                .map_err(|what| Violation(format!("{at}: in epoch {epoch} {what}")))?;
        }
        if cx.judge.keyed.is_some() {
            let scanned = progress.scan(cx, at, fetched);
            return scanned
                .map_err(|what| Violation(format!("{at}: for a consumer of node {} {what}", cx.node)));
        }
        let mut records = batch::records(&fetched.batches);
        records.retain(|record| record.offset.0 >= progress.next);
        cx.judge.consumed(at, progress.next, &records)?;
        progress.next += records.len() as u64;
        cx.summary.consumed += records.len() as u64;
        let furthest = cx.judge.positions.entry(at).or_default();
        *furthest = progress.next.max(*furthest);
        if cx.judge.rewinds && cx.rng.odds(1, 10) {
            progress.next = if cx.rng.odds(1, 3) { *furthest } else { cx.rng.between(0, *furthest) };
        }
        if self.has_rack() {
            cx.judge.served(
                at,
                records
                    .last()
                    .map_or(0, |last| last.offset.0 + 1)
                    .max(fetched.high_watermark),
            );
        }
        Ok(())
    }
}

impl Progress {
    /// Continues the scan of a compacted log, and sometimes starts over at its end.
    fn scan(&mut self, cx: &mut Context<'_>, at: PartitionId, fetched: &Fetched) -> Result<(), String> {
        let keyed = cx.judge.keyed.as_mut().expect("this run compacts");
        let reading = Reading {
            requested_at: self.requested_at,
            received_at: cx.now,
            leader_epoch: fetched.epoch,
            server: Some(cx.node),
            has_gaps: fetched.has_gaps,
        };
        self.scan.next = self.next;
        cx.summary.consumed += self.scan.read(keyed, at, &fetched.batches, reading)?;
        self.next = self.scan.next;
        if self.next < fetched.high_watermark {
            return Ok(());
        }
        if let Some(began_at) = self.began_at.take() {
            keyed.scan_ended(at, began_at, cx.summary);
        }
        if keyed.is_settled() || cx.rng.odds(1, 50) {
            (self.scan, self.next, self.began_at) = (Scan::default(), fetched.log_start, Some(cx.now));
        }
        Ok(())
    }

    fn check(&mut self, epoch: u32, fetched: &Fetched) -> Result<(), String> {
        let (watermark, start) = (fetched.high_watermark, fetched.log_start);
        let before = std::mem::replace(&mut self.seen, (epoch, watermark));
        if epoch == before.0 && watermark < before.1 {
            return Err(format!("the watermark fell from {} to {watermark}", before.1));
        }
        if epoch >= self.deleted.0 && start < self.deleted.1 {
            return Err(format!(
                "the log starts at {start}, though records below {} were deleted",
                self.deleted.1
            ));
        }
        Ok(())
    }
}

impl Role for Consumer {
    fn route(&self) -> Route {
        self.route
    }

    fn has_rack(&self) -> bool {
        self.route == Route::AnyNode
    }

    fn call(&mut self, cx: &mut Context<'_>) -> Option<Call> {
        if self.first.is_none() && (!self.resetting.is_empty() || cx.rng.odds(1, 10)) {
            self.resetting = cx.leads.iter().map(|led| led.partition).collect();
        }
        if !self.resetting.is_empty() {
            return Some(Call::LogStarts(self.resetting.clone()));
        }
        let positions = self.assignment.iter_mut().filter_map(|(&partition, progress)| {
            let epoch = cx
                .leads
                .iter()
                .find(|led| led.partition == partition)
                .map(|led| led.epoch);
            progress.requested_at = cx.now;
            progress.deleted = cx.judge.deletions.of(partition).promised();
            (epoch.is_some() || Some(partition) == self.first).then_some(Position {
                partition,
                epoch,
                offset: progress.next,
            })
        });
        let positions = Some(Vec::from_iter(positions)).filter(|it| !it.is_empty())?;
        let (min_bytes, max_bytes) = if cx.plain {
            (1, 200_000)
        } else {
            *cx.rng
                .pick(&[(1, 200_000), (1, 200_000), (1, 1_000), (10_000, 200_000)])
        };
        Some(Call::Fetch {
            positions,
            min_bytes,
            max_bytes,
        })
    }

    fn on_reply(&mut self, cx: &mut Context<'_>, reply: Reply) -> Result<Next, Violation> {
        let mut next = Next::Continue;
        let resetting = std::mem::take(&mut self.resetting);
        match reply {
            Reply::Fetched(parts) => {
                for (at, part) in parts {
                    match part {
                        Ok(fetched) => self.consume(cx, at, &fetched)?,
                        // The records were deleted, or a deposed leader lacks the newest ones.
                        Err(WireError::OffsetOutOfRange) => {
                            (self.resetting, next) = (vec![at], Next::Reconnect);
                        }
                        Err(error) => next = retry(cx, "a consumer", at, &Reply::Failed(error))?,
                    }
                }
            }
            Reply::LogStarts(starts) => {
                for (at, start) in resetting.into_iter().zip(starts) {
                    match start {
                        Ok(start) => self.skip_to(cx, at, start),
                        Err(error) => next = retry(cx, "a consumer", at, &Reply::Failed(error))?,
                    }
                }
            }
            other => next = retry(cx, "a consumer", self.first.unwrap_or_default(), &other)?,
        }
        Ok(next)
    }

    fn unfinished(&self) -> Option<String> {
        None
    }

    fn writes(&self) -> bool {
        false
    }
}
