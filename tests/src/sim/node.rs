//! One node on a simulated disk: a store per shard, driven the way the broker's shards drive theirs.

use ringfence_engine::config::StoreConfig;
use ringfence_engine::io::sim::{Crash, SimDisk};
use ringfence_engine::recovery::{RecoverError, RecoveryReport, open_set};
use ringfence_engine::store::{Outbox, Store, StoreEvent};
use ringfence_engine::types::{Now, PartitionId, ShardId};

use crate::shared_disk::{self, ShardPort};

/// Wall clock at simulated time 0, milliseconds since 1970.
const EPOCH_MS: i64 = 1_700_000_000_000;

#[derive(Debug)]
pub(super) struct Node {
    pub disk: SimDisk,
    stores: Vec<Store>,
    reports: Vec<RecoveryReport>,
    events: Vec<StoreEvent>,
    out: Outbox,
    /// Turns since the clock last advanced.
    turns_at_once: u32,
}

impl Node {
    /// Starts `shards` stores on `disk`, whatever their number was before. On failure, returns the disk in its current
    /// state along with the error.
    pub(super) fn start(
        mut disk: SimDisk,
        shards: u16,
        config: &StoreConfig,
    ) -> Result<Node, (Box<SimDisk>, RecoverError)> {
        let (mut stores, mut reports) = (Vec::new(), Vec::new());
        let now = now_of(&disk);
        let set = match open_set(&mut disk, config, shards, now) {
            Ok(set) => set,
            Err(error) => return Err((Box::new(disk), error)),
        };
        for shard in 0..shards {
            let config = StoreConfig {
                shard: ShardId(shard),
                term: set.term,
                generation: set.generation,
                ..config.clone()
            };
            let now = now_of(&disk);
            let mut port = ShardPort::new(&mut disk, ShardId(shard));
            match Store::recover(&mut port, config, now) {
                Ok((store, report)) => {
                    stores.push(store);
                    reports.push(report);
                }
                Err(error) => return Err((Box::new(disk), error)),
            }
        }
        Ok(Node {
            disk,
            stores,
            reports,
            events: Vec::new(),
            out: Outbox::default(),
            turns_at_once: 0,
        })
    }

    #[must_use]
    pub(super) fn now(&self) -> Now {
        now_of(&self.disk)
    }

    /// The store that owns `partition`.
    #[must_use]
    pub(super) fn store_of(&self, partition: PartitionId) -> &Store {
        &self.stores[self.shard_of(partition)]
    }

    #[must_use]
    pub(super) fn stores(&self) -> &[Store] {
        &self.stores
    }

    #[must_use]
    pub(super) fn reports(&self) -> &[RecoveryReport] {
        &self.reports
    }

    fn shard_of(&self, partition: PartitionId) -> usize {
        usize::from(partition.shard(self.stores.len() as u16).0)
    }

    /// Calls a command of the store that owns `partition`, as part of the current turn.
    pub(super) fn call(
        &mut self,
        partition: PartitionId,
        command: impl FnOnce(&mut Store, Now, &mut Outbox),
    ) {
        let shard = self.shard_of(partition);
        self.with(shard, command);
    }

    pub(super) fn call_all(&mut self, mut command: impl FnMut(&mut Store, Now, &mut Outbox)) {
        for shard in 0..self.stores.len() {
            self.with(shard, &mut command);
        }
    }

    fn with(&mut self, shard: usize, command: impl FnOnce(&mut Store, Now, &mut Outbox)) {
        let now = self.now();
        command(&mut self.stores[shard], now, &mut self.out);
        self.flush(shard);
    }

    /// Takes the events that the stores have emitted since the last call.
    pub(super) fn take_events(&mut self) -> Vec<StoreEvent> {
        std::mem::take(&mut self.events)
    }

    /// Collects events before it submits operations, so a crash during the submission comes after the responses.
    fn flush(&mut self, shard: usize) {
        self.events.append(&mut self.out.events);
        shared_disk::submit(&mut self.disk, ShardId(shard as u16), self.out.ops.drain(..));
    }

    /// Returns the time of the next completion or timer, or `None` if nothing is pending.
    #[must_use]
    pub(super) fn next_at(&self) -> Option<u64> {
        let wakes = self.stores.iter().filter_map(Store::next_wake);
        wakes
            .chain(self.disk.next_at())
            .min()
            .map(|at| at.max(self.disk.now()))
    }

    pub(super) fn end_turn(&mut self) {
        self.call_all(|store, now, out| store.turn_end(now, out));
    }

    /// Runs one loop turn at the time of the next event, or at `limit` if that is earlier.
    pub(super) fn turn(&mut self, limit: u64) {
        let before = self.disk.now();
        let until = self.next_at().unwrap_or(limit).min(limit);
        // A turn collects what completed close together, as a real loop turn does.
        let mut deadline = until;
        while let Some(done) = self.disk.step(deadline) {
            deadline = self.disk.now() + 2_000;
            let (shard, done) = shared_disk::route(done);
            self.with(usize::from(shard.0), |store, now, out| {
                store.handle(now, done, out);
            });
        }
        let now = self.disk.now();
        for shard in 0..self.stores.len() {
            if self.stores[shard].next_wake().is_some_and(|at| at <= now) {
                self.with(shard, |store, now, out| store.tick(now, out));
            }
        }
        self.end_turn();
        self.turns_at_once = if now > before { 0 } else { self.turns_at_once + 1 };
        assert!(
            self.turns_at_once < 1_000,
            "a store asks to be woken at once, again and again"
        );
    }

    /// Ends the process, and returns the disk as the next start finds it.
    #[must_use]
    pub(super) fn crash(self, kind: Crash, seed: u64) -> SimDisk {
        self.disk.crash(kind, seed)
    }
}

fn now_of(disk: &SimDisk) -> Now {
    Now {
        mono: disk.now(),
        wall_ms: EPOCH_MS + (disk.now() / 1_000_000) as i64,
    }
}
