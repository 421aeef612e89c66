//! The idempotent producer of a compacted topic: keys, tombstones and all codecs. It retries each batch until it is acknowledged.

use ringfence_broker::error::WireError;
use ringfence_engine::batch::{self, BatchBuilder, NewRecord};
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::PartitionId;

use super::calls::{Call, Reply};
use super::role::{Context, Next, Role, Route, retry};
use crate::cluster::compaction::{Profile, Written};
use crate::cluster::{EPOCH_MS, MS};
use crate::sim::Violation;

#[derive(Clone)]
struct Batch {
    base: u64,
    count: u64,
    bytes: Vec<u8>,
    /// It was acknowledged before.
    is_duplicate: bool,
}

pub(super) struct KeyedProducer {
    partition: PartitionId,
    id: Option<i64>,
    sequence: i32,
    pending: Option<Batch>,
    /// The last batch of each earlier producer id. Brokers must recognise it when its records are long gone.
    retired: Vec<Batch>,
}

/// A few keys are written all the time; the others only around one offset, so their last record stays the latest.
fn key(rng: &mut Rng, profile: &Profile, offset: u64) -> String {
    match rng.below(8) {
        kind if kind < profile.short_lived => format!("short-{}", offset / 8 + rng.below(24)),
        7 => format!("warm-{}", rng.below(24)),
        _ => format!("hot-{}", rng.below(6)),
    }
}

impl KeyedProducer {
    pub(super) fn new(partition: PartitionId) -> KeyedProducer {
        KeyedProducer {
            partition,
            id: None,
            sequence: 0,
            pending: None,
            retired: Vec::new(),
        }
    }

    fn build(&self, cx: &mut Context<'_>, id: i64) -> Batch {
        let (keyed, rng) = (cx.judge.keyed.as_mut().expect("this run compacts"), &mut *cx.rng);
        let (profile, keyless) = (keyed.profile, keyed.keyless(self.partition));
        let history = keyed.history(self.partition);
        let (base, count) = (history.end(), rng.between(1, 6));
        let mut builder = BatchBuilder::new();
        builder.producer(id, 0, self.sequence);
        for offset in base..base + count {
            let mut value = rng.bits().to_be_bytes().to_vec();
            value.resize(rng.below(profile.max_value_bytes) as usize, offset as u8);
            let record = Written {
                key: (offset >= keyless || rng.odds(2, 3)).then(|| key(rng, &profile, offset)),
                value: rng.odds(2, 3).then_some(value),
                header: rng.odds(1, 4).then(|| offset.to_be_bytes().to_vec()),
                timestamp: EPOCH_MS + (cx.now / MS) as i64 - rng.below(50) as i64,
                producer: (id, self.sequence + (offset - base) as i32),
                sent_at: cx.now,
            };
            let header = record
                .header
                .as_deref()
                .map(|value| (&b"offset"[..], Some(value)));
            let new = NewRecord {
                timestamp: record.timestamp,
                key: record.key.as_deref().map(str::as_bytes),
                value: record.value.as_deref(),
                headers: header.as_slice(),
            };
            builder.push(new).expect("the batch is small");
            history.push(record);
        }
        let plain = builder.finish().expect("it has records");
        let codec = *rng.pick(&[0, 0, 0, 0, 1, 2, 2, 3, 3, 4]);
        Batch {
            base,
            count,
            bytes: batch::compress(&plain, codec).expect("a known codec"),
            is_duplicate: false,
        }
    }

    fn acknowledged(&mut self, cx: &mut Context<'_>, base: u64) -> Result<Next, Violation> {
        let batch = self.pending.take().expect("it waits for this response");
        let partition = self.partition;
        tracing::debug!(from = cx.node, %partition, base, batch.count, "acknowledged");
        if base != batch.base {
            return Err(Violation(format!(
                "{partition}: the batch for offset {} is acknowledged at {base}",
                batch.base
            )));
        }
        if batch.is_duplicate {
            *cx.summary.cleaning.entry("late retries recognised").or_default() += 1;
            return Ok(Next::Continue);
        }
        cx.judge.deletions.of(partition).produced(base + batch.count);
        cx.summary.acknowledged += batch.count;
        self.sequence += batch.count as i32;
        if cx.rng.odds(1, 60) {
            self.id = None;
            self.retire(cx, batch);
        } else if cx.rng.odds(1, 30) && !self.retired.is_empty() {
            self.pending = Some(cx.rng.pick(&self.retired).clone());
        }
        Ok(Next::Continue)
    }

    /// A deleted batch is forgotten with its producer, and one without keys is refused by now.
    fn retire(&mut self, cx: &Context<'_>, batch: Batch) {
        let keyed = cx.judge.keyed.as_ref().expect("this run compacts");
        if !keyed.profile.deletes && batch.base >= keyed.keyless(self.partition) {
            self.retired.push(Batch {
                is_duplicate: true,
                ..batch
            });
        }
    }
}

impl Role for KeyedProducer {
    fn route(&self) -> Route {
        self.id
            .map_or(Route::AnyNode, |_| Route::LeaderOf(self.partition))
    }

    fn call(&mut self, cx: &mut Context<'_>) -> Option<Call> {
        let Some(id) = self.id else {
            return Some(Call::InitProducer);
        };
        if self.pending.is_none() && cx.judge.deletions.of(self.partition).begin_produce() {
            self.pending = Some(self.build(cx, id));
        }
        Some(Call::Produce {
            partition: self.partition,
            epoch: cx.epoch,
            batch: self.pending.as_ref()?.bytes.clone(),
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
        let batch = self.pending.as_ref()?;
        Some(format!(
            "offset {} of {} is not acknowledged",
            batch.base, self.partition
        ))
    }

    fn writes(&self) -> bool {
        true
    }
}
