//! The stores of all shards on their drives, and the simulated clock.

use ringfence_engine::config::StoreConfig;
use ringfence_engine::io::sim::{SimConfig, SimDisk};
use ringfence_engine::store::{LogSettings, Outbox, Store, StoreEvent};
use ringfence_engine::types::{LeaderEpoch, Now, PartitionId, ShardId, TopicId};

use super::device::Spec;
use super::drive::{Drive, Traffic};
use crate::subject::Outcome;

pub(super) const EPOCH: LeaderEpoch = LeaderEpoch(1);
const JOURNAL_FILE_BYTES: u64 = 16 << 20;
const START: Now = Now { mono: 0, wall_ms: 1 };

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
    fn start(id: u16, drives: &[Drive]) -> Outcome<Shard> {
        let mut files = SimDisk::new(1, SimConfig::default());
        // A quarter of the default sizes, because the simulated disk keeps the empty journal in memory.
        let defaults = StoreConfig::new(1, ShardId(id));
        let config = StoreConfig {
            journal_file_bytes: JOURNAL_FILE_BYTES,
            checkpoint_bytes: defaults.checkpoint_bytes / 4,
            memory_bytes: defaults.memory_bytes / 4,
            dirty_bytes: defaults.dirty_bytes / 4,
            burst_bytes: defaults.burst_bytes / 4,
            delete_delay_ms: 0,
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

pub(super) struct Host {
    drives: Vec<Drive>,
    shards: Vec<Shard>,
    now: Now,
}

impl Host {
    pub(super) fn start(spec: Spec, drives: u16, shards: u16) -> Outcome<Host> {
        let drives: Vec<_> = (0..drives).map(|_| Drive::new(spec)).collect();
        let shards = (0..shards).map(|id| Shard::start(id, &drives));
        Ok(Host {
            shards: shards.collect::<Outcome<_>>()?,
            drives,
            now: START,
        })
    }

    pub(super) fn now(&self) -> u64 {
        self.now.mono
    }

    pub(super) fn shards(&self) -> u16 {
        self.shards.len() as u16
    }

    /// Of all drives.
    pub(super) fn traffic(&self, of: fn(&Traffic) -> u64) -> u64 {
        self.drives.iter().map(|drive| of(&drive.traffic)).sum()
    }

    pub(super) fn create(&mut self, topic: TopicId, partitions: u32) {
        for index in 0..partitions {
            let partition = PartitionId { topic, index };
            self.call(partition, |store, now, out| {
                store.create(partition, "model", LogSettings::default());
                store.begin_epoch(now, 0, partition, EPOCH, out);
            });
        }
    }

    /// Runs a request on the partition's shard.
    pub(super) fn call(
        &mut self,
        partition: PartitionId,
        request: impl FnOnce(&mut Store, Now, &mut Outbox),
    ) {
        let number = usize::from(partition.shard(self.shards()).0);
        let shard = &mut self.shards[number];
        request(&mut shard.store, self.now, &mut shard.out);
        shard.is_awake = true;
    }

    /// Moves the clock to the next completion or timer, but not beyond `until`. Returns what has happened.
    pub(super) fn step(&mut self, until: u64) -> Outcome<Vec<StoreEvent>> {
        self.submit()?;
        if self.shards.iter().all(|shard| shard.out.events.is_empty()) {
            self.advance(until)?;
        }
        let events = self
            .shards
            .iter_mut()
            .flat_map(|shard| shard.out.events.drain(..));
        Ok(events.collect())
    }

    fn submit(&mut self) -> Outcome<()> {
        for (index, shard) in self.shards.iter_mut().enumerate() {
            if !std::mem::take(&mut shard.is_awake) {
                continue;
            }
            shard.store.turn_end(self.now, &mut shard.out);
            for (op, what) in shard.out.ops.drain(..) {
                self.drives[shard.drive].submit(self.now.mono, index, &mut shard.files, op, what)?;
            }
            shard.wake_at = shard.store.next_wake();
        }
        Ok(())
    }

    fn advance(&mut self, until: u64) -> Outcome<()> {
        let timers = self.shards.iter().filter_map(|shard| shard.wake_at);
        let next = timers.chain(self.drives.iter().filter_map(Drive::next_at)).min();
        let next = next.ok_or("the stores wait for nothing")?;
        self.now.mono = next.min(until).max(self.now.mono + 1);
        for drive in &mut self.drives {
            while let Some((index, completion)) = drive.complete(self.now.mono) {
                let shard = &mut self.shards[index];
                shard.store.handle(self.now, completion, &mut shard.out);
                shard.is_awake = true;
            }
        }
        for shard in &mut self.shards {
            if shard.wake_at.is_some_and(|at| at <= self.now.mono) {
                shard.store.tick(self.now, &mut shard.out);
                shard.is_awake = true;
            }
        }
        Ok(())
    }
}
