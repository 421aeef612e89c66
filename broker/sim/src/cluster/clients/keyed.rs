//! The workload of a compacted topic: keys, tombstones and all codecs, and late retries.

use ringfence_engine::formats::batch::{self, BatchBuilder, NewRecord};
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::PartitionId;

use super::producer::{Session, Workload};
use super::role::{Context, Next};
use crate::Violation;
use crate::cluster::compaction::{Profile, Written};
use crate::cluster::{EPOCH_MS, MS};

#[derive(Clone)]
struct Batch {
    base: u64,
    count: u64,
    records: Vec<Written>,
    codec: u16,
    attempt: u32,
    /// The batch was acknowledged before.
    is_duplicate: bool,
}

impl Batch {
    /// The key of each header is the number of the attempt.
    fn encode(&self) -> Vec<u8> {
        let (mut builder, attempt) = (BatchBuilder::new(), self.attempt.to_string());
        let (id, sequence) = self.records[0].producer;
        builder.producer(id, 0, sequence);
        for record in &self.records {
            let header = record
                .header
                .as_deref()
                .map(|value| (attempt.as_bytes(), Some(value)));
            let new = NewRecord {
                timestamp: record.timestamp,
                key: record.key.as_deref().map(str::as_bytes),
                value: record.value.as_deref(),
                headers: header.as_slice(),
            };
            builder.push(new).expect("the batch is small");
        }
        let plain = builder.finish().expect("it has records");
        batch::compress(&plain, self.codec).expect("a known codec")
    }
}

#[derive(Default)]
pub(super) struct KeyedRecords {
    pending: Option<Batch>,
    /// The last batch of each earlier producer id. Brokers must detect its retry even after its records were compacted
    /// away.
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

impl Workload for KeyedRecords {
    fn pending(&self) -> Option<u64> {
        self.pending.as_ref().map(|batch| batch.base)
    }

    fn next_attempt(&mut self) -> Option<Vec<u8>> {
        let batch = self.pending.as_mut()?;
        batch.attempt += 1;
        Some(batch.encode())
    }

    fn refused(&self, cx: &mut Context<'_>, partition: PartitionId, code: i16) {
        if let Some(batch) = self.pending.as_ref().filter(|batch| !batch.is_duplicate) {
            let keyed = cx.judge.keyed.as_mut().expect("this run compacts");
            keyed.history(partition).refuse(batch.base, batch.attempt, code);
        }
    }

    fn begin(&mut self, cx: &mut Context<'_>, session: &Session, id: i64) {
        let (keyed, rng) = (cx.judge.keyed.as_mut().expect("this run compacts"), &mut *cx.rng);
        let (profile, keyless) = (keyed.profile, keyed.keyless(session.partition));
        let history = keyed.history(session.partition);
        let (base, count) = (history.end(), rng.between(1, 6) * (1 + cx.judge.extra_records));
        let mut records = Vec::new();
        for offset in base..base + count {
            let mut value = rng.bits().to_be_bytes().to_vec();
            value.resize(rng.below(profile.max_value_bytes) as usize, offset as u8);
            let record = Written {
                key: (offset >= keyless || rng.odds(2, 3)).then(|| key(rng, &profile, offset)),
                value: rng.odds(2, 3).then_some(value),
                header: (rng.odds(1, 4) || offset == base).then(|| offset.to_be_bytes().to_vec()),
                timestamp: EPOCH_MS + (cx.now / MS) as i64 - rng.below(50) as i64,
                producer: (id, session.sequence + (offset - base) as i32),
                sent_at: cx.now,
            };
            records.push(record.clone());
            history.push(record);
        }
        let codec = *rng.pick(&[0, 0, 0, 0, 1, 2, 2, 3, 3, 4]);
        self.pending = Some(Batch {
            base,
            count,
            records,
            codec,
            attempt: 0,
            is_duplicate: false,
        });
    }

    fn acknowledged(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut Session,
        base: u64,
    ) -> Result<Next, Violation> {
        let batch = self.pending.take().expect("it waits for this response");
        let partition = session.partition;
        tracing::debug!(from = cx.node.0, %partition, base, batch.count, "acknowledged");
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
        session.sequence += batch.count as i32;
        if cx.rng.odds(1, 60) {
            session.id = None;
            self.retire(cx, partition, batch);
        } else if cx.rng.odds(1, 30) && !self.retired.is_empty() {
            self.pending = Some(cx.rng.pick(&self.retired).clone());
        }
        Ok(Next::Continue)
    }
}

impl KeyedRecords {
    /// Keeps a batch for a late retry. Skips batches that could be deleted along with their producer state, and large
    /// or keyless ones, which the broker would now reject.
    fn retire(&mut self, cx: &Context<'_>, partition: PartitionId, batch: Batch) {
        let keyed = cx.judge.keyed.as_ref().expect("this run compacts");
        if !keyed.profile.deletes && batch.count <= 6 && batch.base >= keyed.keyless(partition) {
            self.retired.push(Batch {
                is_duplicate: true,
                ..batch
            });
        }
    }
}
