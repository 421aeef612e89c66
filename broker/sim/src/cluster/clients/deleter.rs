//! An administrator who deletes records up to any offset, and retries until that is acknowledged.

use ringfence_engine::types::PartitionId;
use ringfence_protocol::error::WireError;

use super::calls::{Call, Reply};
use super::role::{Context, Next, Role, Route, retry};
use crate::Violation;
use crate::cluster::MS;

/// An offset beyond the end of every log.
const FAR: u64 = 1 << 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Target {
    Offset(u64),
    HighWatermark,
    OutOfRange,
}

pub(super) struct Deleter {
    partition: PartitionId,
    target: Option<Target>,
}

impl Deleter {
    pub(super) fn new(partition: PartitionId) -> Deleter {
        Deleter {
            partition,
            target: None,
        }
    }

    /// It begins with this offset.
    pub(super) fn up_to(partition: PartitionId, offset: u64) -> Deleter {
        Deleter {
            partition,
            target: Some(Target::Offset(offset)),
        }
    }

    fn choose(&self, cx: &mut Context<'_>) -> Target {
        let known = cx.judge.deletions.of(self.partition);
        let (start, end) = (known.promised().1, known.end());
        let offset = match cx.rng.below(10) {
            0 => return Target::OutOfRange,
            1 if known.request_all() => return Target::HighWatermark,
            2 => end,
            3 => end.saturating_sub(1),
            4 | 5 => cx.rng.between(0, end),
            _ => cx.rng.between(start.min(end), end),
        };
        known.request(offset);
        Target::Offset(offset)
    }
}

impl Role for Deleter {
    fn route(&self) -> Route {
        Route::LeaderOf(self.partition)
    }

    fn call(&mut self, cx: &mut Context<'_>) -> Option<Call> {
        let target = self.target.unwrap_or_else(|| self.choose(cx));
        self.target = Some(target);
        let before = match target {
            Target::Offset(offset) => Some(offset),
            Target::HighWatermark => None,
            Target::OutOfRange => Some(FAR),
        };
        Some(Call::DeleteRecords {
            partition: self.partition,
            before,
            timeout_ms: *cx.rng.pick(&[1, 100, 1_000]),
        })
    }

    fn on_reply(&mut self, cx: &mut Context<'_>, reply: Reply) -> Result<Next, Violation> {
        let min_offset = match self.target {
            Some(Target::Offset(offset)) => offset,
            Some(Target::HighWatermark) => 0,
            _ => FAR,
        };
        match reply {
            Reply::Deleted(low) if low >= min_offset => {
                tracing::debug!(from = cx.node.0, partition = %self.partition, low, "deleted");
                cx.judge
                    .deletions
                    .of(self.partition)
                    .acknowledged(cx.epoch.unwrap_or(0), low);
                *cx.summary.faults.entry("DeleteRecords").or_default() += 1;
            }
            Reply::Failed(WireError::OffsetOutOfRange) if min_offset == FAR => {}
            // A new leader's high watermark may lag.
            Reply::Failed(WireError::OffsetOutOfRange) => return Ok(Next::Reconnect),
            other => {
                return retry(
                    cx,
                    &format!("deleting up to {:?}", self.target),
                    self.partition,
                    &other,
                );
            }
        }
        self.target = None;
        Ok(Next::Sleep(cx.rng.between(10, 1_500) * MS))
    }

    fn unfinished(&self) -> Option<String> {
        self.target
            .map(|target| format!("deleting {} up to {target:?} is not acknowledged", self.partition))
    }

    fn deletes(&self) -> bool {
        true
    }

    fn writes(&self) -> bool {
        true
    }
}
