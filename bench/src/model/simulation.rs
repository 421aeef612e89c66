//! Producers in one closed loop over the stores of all shards.

use std::collections::VecDeque;

use ringfence_engine::config::StoreConfig;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::sim::{SimConfig, SimDisk};
use ringfence_engine::store::{AppendRequest, LogSettings, Outbox, Store, StoreEvent};
use ringfence_engine::types::{LeaderEpoch, Now, Offset, PartitionId, ShardId, TopicId};

use super::ModelArgs;
use super::drive::Drive;
use crate::batches::batch;
use crate::subject::Outcome;

const TOPIC: TopicId = TopicId([1; 16]);
const EPOCH: LeaderEpoch = LeaderEpoch(1);
const JOURNAL_FILE_BYTES: u64 = 16 << 20;
const START: Now = Now { mono: 0, wall_ms: 1 };

/// In MB/s, over all drives.
pub(super) struct Throughput {
    pub(super) payload: f64,
    pub(super) written: f64,
}

/// Warms up, then measures.
pub(super) fn run(model: &ModelArgs, drives: u16) -> Outcome<Throughput> {
    let mut simulation = Simulation::start(model, drives)?;
    let bytes = model.bytes.saturating_mul(model.shards().into());
    simulation.measure(bytes)?;
    simulation.measure(bytes)
}

struct Shard {
    store: Store,
    files: SimDisk,
    out: Outbox,
    drive: usize,
    /// As in the broker, a shard runs only for its own requests, completions and timers.
    is_awake: bool,
    wake_at: Option<u64>,
}

impl Shard {
    fn start(id: u16, drives: &[Drive<'_>]) -> Outcome<Shard> {
        let mut files = SimDisk::new(1, SimConfig::default());
        // A quarter of the default sizes, because the simulated disk keeps the empty journal in memory.
        let defaults = StoreConfig::new(1, ShardId(id));
        let config = StoreConfig {
            journal_file_bytes: JOURNAL_FILE_BYTES,
            checkpoint_bytes: defaults.checkpoint_bytes / 4,
            memory_bytes: defaults.memory_bytes / 4,
            dirty_bytes: defaults.dirty_bytes / 4,
            burst_bytes: defaults.burst_bytes / 4,
            ..defaults
        };
        let mut store = Store::recover(&mut files, config, START)?.0;
        let drive = usize::from(id) % drives.len();
        store.share_device(drives[drive].queue.clone());
        Ok(Shard {
            store,
            files,
            out: Outbox::default(),
            drive,
            is_awake: true,
            wake_at: None,
        })
    }
}

struct Simulation<'a> {
    model: &'a ModelArgs,
    drives: Vec<Drive<'a>>,
    shards: Vec<Shard>,
    now: Now,
    batch: BufSlice,
    sent: u64,
    acknowledged: u64,
    /// Ends of the batches that are not yet durable, by partition.
    waiting: Vec<VecDeque<Offset>>,
}

impl<'a> Simulation<'a> {
    fn start(model: &'a ModelArgs, drives: u16) -> Outcome<Simulation<'a>> {
        let drives = Vec::from_iter((0..drives).map(|_| Drive::new(model)));
        let shards = (0..model.shards()).map(|id| Shard::start(id, &drives));
        let mut shards = shards.collect::<Outcome<Vec<_>>>()?;
        for index in 0..model.partitions {
            let partition = PartitionId { topic: TOPIC, index };
            let Shard { store, out, .. } = &mut shards[usize::from(partition.shard(model.shards()).0)];
            store.create(partition, "model", LogSettings::default());
            store.begin_epoch(START, 0, partition, EPOCH, out);
        }
        Ok(Simulation {
            model,
            drives,
            shards,
            now: START,
            batch: batch(model.batch_bytes, 1000, 0),
            sent: 0,
            acknowledged: 0,
            waiting: vec![VecDeque::new(); model.partitions as usize],
        })
    }

    fn written(&self) -> u64 {
        self.drives.iter().map(|drive| drive.written).sum()
    }

    /// Runs until `bytes` more are acknowledged.
    fn measure(&mut self, bytes: u64) -> Outcome<Throughput> {
        let size = self.batch.len() as u64;
        let (start, first, written) = (self.now.mono, self.acknowledged, self.written());
        while self.acknowledged == first || (self.acknowledged - first) * size < bytes {
            while self.sent - self.acknowledged < u64::from(self.model.in_flight) {
                self.send();
            }
            self.submit()?;
            self.advance()?;
        }
        let micros = (self.now.mono - start) as f64 / 1000.0;
        Ok(Throughput {
            payload: ((self.acknowledged - first) * size) as f64 / micros,
            written: (self.written() - written) as f64 / micros,
        })
    }

    fn submit(&mut self) -> Outcome<()> {
        for (index, shard) in self
            .shards
            .iter_mut()
            .enumerate()
            .filter(|(_, shard)| shard.is_awake)
        {
            shard.store.turn_end(self.now, &mut shard.out);
            for (op, what) in shard.out.ops.drain(..) {
                self.drives[shard.drive].submit(self.now.mono, index, &mut shard.files, op, what)?;
            }
            (shard.is_awake, shard.wake_at) = (false, shard.store.next_wake());
        }
        Ok(())
    }

    /// Moves the clock to the next completion or timer, and delivers it.
    fn advance(&mut self) -> Outcome<()> {
        let timers = self.shards.iter().filter_map(|shard| shard.wake_at);
        let next = timers.chain(self.drives.iter().filter_map(Drive::next_at)).min();
        self.now.mono = next.ok_or("the stores wait for nothing")?.max(self.now.mono + 1);
        for drive in &mut self.drives {
            while let Some((index, completion)) = drive.complete(self.now.mono) {
                let shard = &mut self.shards[index];
                shard.store.handle(self.now, completion, &mut shard.out);
                shard.is_awake = true;
            }
        }
        let mut events = Vec::new();
        for shard in &mut self.shards {
            if shard.wake_at.is_some_and(|at| at <= self.now.mono) {
                shard.store.tick(self.now, &mut shard.out);
                shard.is_awake = true;
            }
            events.append(&mut shard.out.events);
        }
        events.into_iter().try_for_each(|event| self.take(event))
    }

    fn send(&mut self) {
        let index = (self.sent % self.waiting.len() as u64) as u32;
        let request = AppendRequest {
            token: self.sent,
            partition: PartitionId { topic: TOPIC, index },
            epoch: EPOCH,
            batch: self.batch.clone(),
            begins_anywhere: false,
            is_awaited: true,
        };
        let shard = &mut self.shards[usize::from(request.partition.shard(self.model.shards()).0)];
        shard.store.append(self.now, request, &mut shard.out);
        shard.is_awake = true;
        self.sent += 1;
    }

    fn take(&mut self, event: StoreEvent) -> Outcome<()> {
        match event {
            StoreEvent::Appended {
                partition, result, ..
            } => {
                let appended = result.map_err(|error| format!("{error}; lower --in-flight"))?;
                self.waiting[partition.index as usize].push_back(appended.end);
            }
            StoreEvent::Durable { partition, end } => {
                let waiting = &mut self.waiting[partition.index as usize];
                let count = waiting.partition_point(|own| *own <= end);
                self.acknowledged += waiting.drain(..count).len() as u64;
            }
            _ => {}
        }
        Ok(())
    }
}
