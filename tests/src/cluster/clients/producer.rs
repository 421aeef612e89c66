//! An idempotent producer that retries each batch until it is acknowledged. Records are numbered in the order of their offsets.

use ringfence_broker::error::WireError;
use ringfence_engine::types::PartitionId;

use super::calls::{Call, Reply};
use super::role::{Context, Next, Role, Route, retry};
use crate::batch;
use crate::sim::Violation;

/// The value of a record by its number, of a length that depends on it.
fn value(number: u64) -> Vec<u8> {
    let len = 8 + (number * 2_654_435_761 % 1500) as usize;
    let mut value = number.to_be_bytes().to_vec();
    value.resize(len, number as u8);
    value
}

/// The number in a record's value; `None` when the value is not what was written.
pub(in crate::cluster) fn number(found: &[u8]) -> Option<u64> {
    let number = u64::from_be_bytes(*found.first_chunk()?);
    (value(number) == found).then_some(number)
}

/// A batch that is not acknowledged yet.
struct Batch {
    count: u64,
    bytes: Vec<u8>,
}

pub(super) struct Producer {
    partition: PartitionId,
    id: Option<i64>,
    sequence: i32,
    /// The number of the first record that is not acknowledged.
    next: u64,
    batch: Option<Batch>,
}

impl Producer {
    /// Without an `id` it requests one.
    pub(super) fn new(partition: PartitionId, id: Option<i64>, first: u64) -> Producer {
        Producer {
            partition,
            id,
            sequence: 0,
            next: first,
            batch: None,
        }
    }

    fn build(&self, id: i64, count: u64) -> Batch {
        let values: Vec<Vec<u8>> = (self.next..self.next + count).map(value).collect();
        let values: Vec<&[u8]> = values.iter().map(Vec::as_slice).collect();
        let producer = batch::Producer {
            id,
            epoch: 0,
            sequence: self.sequence,
        };
        Batch {
            count,
            bytes: batch::build(&values, 1_700_000_000_000, producer),
        }
    }

    fn acknowledged(&mut self, cx: &mut Context<'_>, base: u64) -> Result<Next, Violation> {
        let count = self.batch.take().expect("it waits for this response").count;
        let (partition, first) = (self.partition, self.next);
        tracing::debug!(from = cx.node, %partition, base, first, "acknowledged");
        cx.judge.acknowledged(partition, base, first, count)?;
        cx.judge.deletions.of(partition).produced(base + count);
        cx.summary.acknowledged += count;
        self.sequence += count as i32;
        self.next += count;
        if !cx.plain && cx.rng.odds(1, 60) {
            self.id = None;
        }
        Ok(Next::Continue)
    }
}

impl Role for Producer {
    fn route(&self) -> Route {
        self.id
            .map_or(Route::AnyNode, |_| Route::LeaderOf(self.partition))
    }

    fn call(&mut self, cx: &mut Context<'_>) -> Option<Call> {
        let Some(id) = self.id else {
            return Some(Call::InitProducer);
        };
        if self.batch.is_none() && cx.judge.deletions.of(self.partition).begin_produce() {
            self.batch = Some(self.build(id, cx.rng.between(1, 4)));
        }
        Some(Call::Produce {
            partition: self.partition,
            epoch: cx.epoch,
            batch: self.batch.as_ref()?.bytes.clone(),
        })
    }

    fn on_reply(&mut self, cx: &mut Context<'_>, reply: Reply) -> Result<Next, Violation> {
        match reply {
            Reply::ProducerId(id) => {
                cx.judge.producer_id(id)?;
                (self.id, self.sequence) = (Some(id), 0);
                Ok(Next::Continue)
            }
            Reply::Produced(base) => self.acknowledged(cx, base),
            // A replica that never had any of its records accepts it after a pause.
            Reply::Failed(WireError::UnknownProducerId)
                if cx.judge.deletions.of(self.partition).may_be_empty() =>
            {
                Ok(Next::Reconnect)
            }
            other => retry(cx, "the producer", self.partition, &other),
        }
    }

    fn unfinished(&self) -> Option<String> {
        self.batch
            .as_ref()
            .map(|_| format!("record {} of {} is not acknowledged", self.next, self.partition))
    }

    fn writes(&self) -> bool {
        true
    }
}
