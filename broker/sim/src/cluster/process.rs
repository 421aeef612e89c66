//! A running broker process: its shards, the disk that they share, and its admin service.

use std::cell::OnceCell;
use std::sync::Arc;

use ringfence_core::host::clock::NodeClock;
use ringfence_core::host::drives::ShardStore;
use ringfence_core::limits::budget::Budgets;
use ringfence_core::limits::tuning::Tuning;
use ringfence_core::mailbox::step::{Event, Outbox};
use ringfence_core::metadata::boot::Boot;
use ringfence_core::metadata::directory::Directory;
use ringfence_core::metadata::drives::DriveIds;
use ringfence_core::metadata::shutdown::StoppedLogs;
use ringfence_core::metadata_cache::NodeInfo;
use ringfence_core::settings::Config;
use ringfence_core::shard::{NodeResources, Shard};
use ringfence_core::stats::ShardStats;
use ringfence_core::tier::claim::{Claimant, Site};
use ringfence_engine::config::StoreConfig;
use ringfence_engine::io::scheduler::DeviceQueue;
use ringfence_engine::io::sim::SimDisk;
use ringfence_engine::io::{Completion, ConnId, Disk};
use ringfence_engine::recovery::{RecoverError, open_drive_set, open_set};
use ringfence_engine::store::{PartitionView, Store};
use ringfence_engine::types::{Now, PartitionId, ShardId};

use super::compaction::Keyed;
use super::persisted::{Admin, PersistedState};
use super::{Plan, groups};
use crate::shared_disk::{self, ShardPort};

/// Recovers a store for each of the node's `shards` that is on `drive` of `drives`, however many the disk had before.
pub(super) fn recover(
    disk: &mut SimDisk,
    config: &StoreConfig,
    shards: u16,
    (drive, drives): (u16, u16),
    now: Now,
) -> Result<Vec<Store>, RecoverError> {
    let set = match (drives, disk.grain()) {
        (1, _) => open_set(disk, config, shards, now)?,
        (_, grain) => open_drive_set(disk, config, (shards / drives, drives), grain, now)?,
    };
    let store = |shard| {
        let config = StoreConfig {
            shard: ShardId(shard / drives),
            term: set.term,
            generation: set.generation,
            ..config.clone()
        };
        Ok(Store::recover(&mut ShardPort::new(disk, ShardId(shard)), config, now)?.0)
    };
    (drive..shards).step_by(drives.into()).map(store).collect()
}

/// Small enough that its rings wrap.
const CACHE_BYTES: usize = 192 << 10;

/// The server's steps between recovery and serving, with the sizes of this run.
pub(super) fn prepare(store: &mut Store, plan: Plan, keyed: Option<&Keyed>) {
    // Half of the seeds stand for a broker with so many partitions that the check comes too late; not with compaction,
    // whose judge looks for leftover files.
    if plan.seed.is_multiple_of(2) || plan.compaction.is_some() {
        store.check_files();
    }
    store.watch_for_returned_files();
    // The others stand for a broker with an explicit limit.
    if !plan.seed.is_multiple_of(3) && plan.scenario.is_none() {
        store.use_idle_memory(Box::new(ringfence_engine::io::sim::SimIdleMemory::new(
            CACHE_BYTES,
            plan.seed,
            4,
        )));
    }
    store.reclaim_space(plan.has_scarce_space());
    if plan.has_load() {
        store.set_ample_space(true);
    }
    if let Some(keyed) = keyed {
        store.set_cleaner_memory(keyed.profile.map_bytes);
    }
    if plan.transactions.is_some() && plan.seed % 8 >= 4 {
        store.set_cleaner_memory(groups::SMALL_CLEANER_BYTES);
    }
}

/// The server samples the free space, and can be out of date. So here it counts as ample even while a disk is full. Runs
/// without this stand for a disk with little space, where first writes wait for their files.
pub(super) fn share_drives(stores: &mut [Option<&mut Store>], drives: u16, seed: u64) {
    let queues: Vec<_> = (0..drives).map(|_| DeviceQueue::default()).collect();
    let budget = [200, 5_000][seed as usize / 17 % 2] * stores.len() as u64;
    for (store, queue) in stores.iter_mut().zip(queues.iter().cycle()) {
        queue.set_small_writes_per_second(budget);
        if let Some(store) = store {
            store.share_device(queue.clone());
            store.set_ample_space(true);
        }
    }
}

/// Returns the shard that owns a connection from [`Process::next_conn`].
pub(super) fn shard_of(conn: ConnId) -> ShardId {
    ShardId((conn.generation - 1) as u16)
}

struct Core {
    shard: Shard,
    stats: Arc<ShardStats>,
    out: Outbox,
    /// The arrival time of the last message from another shard.
    message_at: u64,
    /// The ranges that the shard had repaired when it was last asked.
    repairs: u64,
    /// The shard has had an event since its last turn ended. A real shard turns only after an event.
    is_turning: bool,
    /// Caches `Shard::next_wake` until the shard changes, because every event of the cluster queries every shard.
    wake: OnceCell<Option<u64>>,
}

impl Core {
    fn next_wake(&self) -> Option<u64> {
        *self.wake.get_or_init(|| self.shard.next_wake().map(|it| it.0))
    }
}

pub(super) struct Process {
    pub(super) disk: SimDisk,
    /// The drives after the first.
    pub(super) other_disks: Vec<SimDisk>,
    pub(super) drive_ids: DriveIds,
    pub(super) boot: Boot,
    pub(super) admin: Admin,
    pub(super) clock: NodeClock,
    pub(super) failed_in_recovery: Vec<PartitionId>,
    cores: Vec<Core>,
    owners: u16,
    connections: u32,
}

impl Process {
    pub(super) fn new(
        (disk, other_disks): (SimDisk, Vec<SimDisk>),
        stores: Vec<ShardStore>,
        info: &NodeInfo,
        config: &Config,
        (persisted, now): (&PersistedState, Now),
        tuning: Tuning,
        site: Site,
    ) -> Process {
        let (boot, mut admin) = persisted.boot(info, config, &stores);
        let directory =
            Directory::note_start(admin.store_mut(), persisted.directory).expect("memory does not fail");
        let budgets = Budgets::new(info.config.memory);
        let clock = NodeClock::new(now, persisted.last_time.clone(), true);
        let resources = NodeResources::new(info.clone(), config.limits.clone(), stores.len() as u16, budgets)
            .with_claimant(Claimant::new(info.node, boot.lives.clone(), directory, site))
            .with_clock(&clock)
            .with_tuning(tuning);
        let cores = (0..).zip(stores).map(|(id, store)| {
            let stats = Arc::new(ShardStats::default());
            Core {
                shard: Shard::new(ShardId(id), store, Arc::clone(&stats), resources.clone()),
                stats,
                out: Outbox::default(),
                message_at: 0,
                repairs: 0,
                is_turning: true,
                wake: OnceCell::new(),
            }
        });
        let cores = Vec::from_iter(cores);
        Process {
            disk,
            other_disks,
            drive_ids: DriveIds::of(&info.space),
            boot,
            admin,
            clock,
            failed_in_recovery: cores
                .iter()
                .flat_map(|core| core.shard.failed_replicas())
                .collect(),
            cores,
            owners: info.shards,
            connections: 0,
        }
    }

    pub(super) fn disks(&mut self) -> impl Iterator<Item = &mut SimDisk> {
        std::iter::once(&mut self.disk).chain(&mut self.other_disks)
    }

    pub(super) fn next_completion_at(&self) -> Option<u64> {
        let others = self.other_disks.iter().filter_map(SimDisk::next_at);
        others.chain(self.disk.next_at()).min()
    }

    pub(super) fn next_completion(&mut self, now: u64) -> Option<Completion> {
        self.disks()
            .filter(|disk| disk.now() <= now)
            .find_map(|disk| disk.step(now))
    }

    fn core(&mut self, shard: ShardId) -> &mut Core {
        let core = &mut self.cores[usize::from(shard.0)];
        core.wake.take();
        core
    }

    pub(super) fn step(&mut self, shard: ShardId, now: Now, event: Event<'_>) {
        let core = self.core(shard);
        core.is_turning = true;
        core.shard.step(now, event, &mut core.out);
    }

    /// The first shard, counting from `from`, that is in a turn.
    pub(super) fn next_turning(&self, from: u16) -> Option<ShardId> {
        (from..self.cores.len() as u16)
            .find(|at| self.cores[usize::from(*at)].is_turning)
            .map(ShardId)
    }

    pub(super) fn turn_end(&mut self, shard: ShardId, now: Now) {
        let core = self.core(shard);
        core.is_turning = false;
        core.shard.turn_end(now, &mut core.out);
    }

    /// Whether a shard has repaired a damaged range since the last call.
    pub(super) fn has_repaired(&mut self, shard: ShardId) -> bool {
        let core = &mut self.cores[usize::from(shard.0)];
        let repairs = core.shard.repaired_ranges();
        std::mem::replace(&mut core.repairs, repairs) != repairs
    }

    /// Submits a shard's disk operations; returns its messages and network operations, if it has any.
    pub(super) fn flush(&mut self, shard: ShardId) -> Option<Outbox> {
        let out = &mut self.cores[usize::from(shard.0)].out;
        assert!(out.disk.events.is_empty(), "the shard takes its store's events");
        let other = (usize::from(shard.0) % (self.other_disks.len() + 1)).checked_sub(1);
        let disk = other.map_or(&mut self.disk, |at| &mut self.other_disks[at]);
        shared_disk::submit(disk, shard, out.disk.ops.drain(..));
        (!out.messages.is_empty() || !out.net.is_empty()).then(|| std::mem::take(out))
    }

    /// Returns the arrival time of a message that is due at `at`, delayed if needed to keep the mailbox in order.
    pub(super) fn message_arrival(&mut self, to: ShardId, at: u64) -> u64 {
        let core = self.core(to);
        core.message_at = core.message_at.max(at);
        core.message_at
    }

    /// Returns a connection id that is unique in the process and encodes its shard.
    pub(super) fn next_conn(&mut self, shard: ShardId) -> ConnId {
        self.connections += 1;
        ConnId {
            slot: self.connections,
            generation: u32::from(shard.0) + 1,
        }
    }

    pub(super) fn next_wake(&self) -> Option<u64> {
        self.cores.iter().filter_map(Core::next_wake).min()
    }

    /// The first shard, counting from `from`, whose tick is due.
    pub(super) fn next_due(&self, from: u16, mono: u64) -> Option<ShardId> {
        let is_due = |at: &u16| {
            self.cores[usize::from(*at)]
                .next_wake()
                .is_some_and(|wake| wake <= mono)
        };
        (from..self.cores.len() as u16).find(is_due).map(ShardId)
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.cores.iter().all(|core| core.shard.is_stopped())
    }

    /// Records a clean shutdown.
    pub(super) fn shut_down(&mut self) {
        let mut logs = StoppedLogs::default();
        self.cores
            .iter()
            .for_each(|core| logs.merge(core.shard.stopped_logs()));
        self.admin.shut_down(logs);
    }

    pub(super) fn view(&self, at: PartitionId) -> Option<PartitionView> {
        self.cores.iter().find_map(|core| core.shard.view(at))
    }

    pub(super) fn share_token(
        &self,
        at: PartitionId,
        group: &str,
    ) -> Option<ringfence_protocol::native::transaction::Stamp> {
        self.cores
            .iter()
            .find_map(|core| core.shard.shares().token(at, group))
    }

    pub(super) fn roll_and_checkpoint(&mut self, at: PartitionId) {
        let core = self.core(at.shard(self.owners));
        let store = core.shard.store_mut();
        store.begin_segment(at, &mut core.out.disk);
        store.request_checkpoint();
    }

    pub(super) fn owner(&self, at: PartitionId) -> &Shard {
        &self.cores[usize::from(at.shard(self.owners).0)].shard
    }

    pub(super) fn store(&self, at: PartitionId) -> &Store {
        self.owner(at).store()
    }

    pub(super) fn set_first_producer_epoch(&mut self, epoch: i16) {
        self.cores
            .iter_mut()
            .for_each(|core| core.shard.set_first_producer_epoch(epoch));
    }

    pub(super) fn suspects(&self) -> Vec<PartitionId> {
        self.cores
            .iter()
            .flat_map(|core| core.shard.failed_replicas())
            .collect()
    }

    pub(super) fn shard(&self, shard: ShardId) -> &Shard {
        &self.cores[usize::from(shard.0)].shard
    }

    /// Of the owners.
    pub(super) fn stats(&self) -> impl Iterator<Item = &ShardStats> {
        self.cores[..self.owners.into()].iter().map(|core| &*core.stats)
    }

    pub(super) fn shared_stats(&self) -> Vec<Arc<ShardStats>> {
        self.cores.iter().map(|core| Arc::clone(&core.stats)).collect()
    }

    /// A metric, summed over the shards.
    pub(super) fn total(&self, metric: impl Fn(&ShardStats) -> u64) -> u64 {
        self.cores.iter().map(|core| metric(&core.stats)).sum()
    }
}
