//! Drives a node through a seeded random workload and compares every result with the model.

mod events;
mod files;
mod operator;
mod reopen;
mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ringfence_engine::config::StoreConfig;
use ringfence_engine::error::ReadError;
use ringfence_engine::io::sim::{Crash, Fault, FaultKind, OpKind, Rng, SimConfig, SimDisk, When};
use ringfence_engine::io::{DiskError, FileClass};
use ringfence_engine::store::{LogSettings, ReadBytes, Store};
use ringfence_engine::types::{PartitionId, ShardId};

use super::model::{Partition, Sequence};
use super::node::Node;
use super::rot::Rot;
use super::script::{self, Script};
use super::{Profile, Summary, Violation};

/// The simulated time after which a pending command counts as hung.
const TIMEOUT_NS: u64 = 120_000_000_000;

/// The time until a Mark confirms the last frame: the Mark window and a slow write or two.
const QUIET_NS: u64 = 20_000_000;

/// Bytes that a start needs on a full disk.
const START_RESERVE: u64 = 64 << 10;

/// The parameters of a run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The seed.
    pub seed: u64,
    /// The faults.
    pub profile: Profile,
    /// Number of random workload steps; a script has its own.
    pub ops: u64,
    /// A fixed workload instead of the random one.
    pub script: Option<Script>,
    /// The only crash during a script: at this boundary of the disk.
    pub crash_at: Option<(u64, Crash)>,
    /// A second crash of the script, this many boundaries after the first restart.
    pub then_after: Option<u64>,
}

impl Plan {
    /// A random workload of `ops` steps.
    #[must_use]
    pub fn random(seed: u64, profile: Profile, ops: u64) -> Plan {
        Plan {
            seed,
            profile,
            ops,
            script: None,
            crash_at: None,
            then_after: None,
        }
    }

    /// Returns whether the data directory spans several file systems, and every start looks for missing files. Draws no
    /// random number, so that the recorded seeds keep their timelines.
    #[must_use]
    pub fn is_spread(&self) -> bool {
        self.seed % 16 == 12
    }

    /// Returns whether the store looks for returned files, and frees every deleted block as on a nearly full disk.
    fn tends_files(&self) -> bool {
        match self.script {
            Some(script) => matches!(script, Script::Trim | Script::PutBack | Script::Erase),
            None => self.seed.is_multiple_of(5),
        }
    }

    /// A script without faults, crashed at a boundary.
    #[must_use]
    pub fn scripted(script: Script, crash_at: Option<(u64, Crash)>) -> Plan {
        Plan {
            script: Some(script),
            crash_at,
            ..Plan::random(1, script.profile(), 0)
        }
    }
}

/// A command that has not completed.
#[derive(Debug)]
enum Waiting {
    Append {
        partition: PartitionId,
        bytes: Vec<u8>,
        time: i64,
        sequence: Option<Sequence>,
        /// The batch begins a new epoch of its producer, so its sequence must not be refused.
        fresh: bool,
        /// Original offsets, when this is a retry of a batch that is in the log.
        original: Option<(u64, u64)>,
    },
    Read {
        partition: PartitionId,
        offset: u64,
        limit: u64,
    },
    Time {
        partition: PartitionId,
        timestamp: i64,
        limit: u64,
    },
    Command {
        what: &'static str,
    },
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Waiting::Append { partition, bytes, .. } => {
                write!(f, "append of {} bytes to {partition}", bytes.len())
            }
            Waiting::Read {
                partition, offset, ..
            } => write!(f, "read of {partition} at {offset}"),
            Waiting::Time {
                partition, timestamp, ..
            } => write!(f, "lookup of time {timestamp} in {partition}"),
            Waiting::Command { what } => f.write_str(what),
        }
    }
}

/// The workload and its checks.
pub(super) struct Runner {
    plan: Plan,
    rng: Rng,
    /// `None` only while the process is down.
    node: Option<Node>,
    config: StoreConfig,
    shards: u16,
    partitions: BTreeMap<PartitionId, Partition>,
    /// Partitions whose deletion completed, and which must never reappear.
    gone: BTreeSet<PartitionId>,
    /// Producers that a partition forgot after a truncation. They continue with a new epoch.
    forgotten: BTreeSet<(PartitionId, i64)>,
    /// The highest epoch that each producer has used on a partition, whether or not the batch was kept.
    epochs_used: BTreeMap<(PartitionId, i64), i16>,
    waiting: BTreeMap<u64, (u64, Waiting)>,
    last_read: Option<(u64, Result<ReadBytes, ReadError>)>,
    next_token: u64,
    next_topic: u64,
    next_epoch: u32,
    shard_fenced: bool,
    /// The next incarnation crashes this many boundaries after its start.
    crash_again: Option<u64>,
    /// The corruption to inject at the next restart.
    rot: Option<Rot>,
    /// A file that gets another name at the next restart.
    renaming: Option<files::Renaming>,
    /// Segment allocations fail in the next incarnation.
    no_space: bool,
    /// The journal is corrupted at most once per run, because one flip could hide another.
    has_rotted: bool,
    /// Truncated partitions, each with the token of the epoch requested since. In profiles that lose writes, appends
    /// wait for that epoch. Then no offset is written twice in one epoch, and stale data left by a lost write is
    /// recognised by its epoch.
    awaiting_epoch: BTreeMap<PartitionId, Option<u64>>,
    summary: Summary,
}

impl Runner {
    /// Starts a node on an empty disk.
    pub(super) fn new(plan: Plan) -> Result<Runner, Violation> {
        let mut rng = Rng::new(plan.seed);
        let grain = match plan.script {
            Some(script) => script.grain(),
            None => *rng.pick(&[4096, 4096, 4096, 8192]),
        };
        let disk = SimConfig {
            grain,
            reserves_all: plan.seed % 2 == 1,
            ..SimConfig::default()
        };
        let mut disk = SimDisk::new(rng.bits(), disk);
        if plan.is_spread() {
            disk.spread_over_file_systems();
        }
        if plan.seed % 8 >= 4 {
            disk.require_space_for_renames();
        }
        disk.stop_at(plan.crash_at.map(|(at, _)| at));
        let (config, shards) = match plan.script {
            Some(script) => (script::store_config(script), 1),
            None => (store_config(&mut rng, grain), *rng.pick(&[1, 1, 1, 2])),
        };
        let config = StoreConfig {
            stall_ns: match plan.profile {
                Profile::Slow => *rng.pick(&[20_000_000, 100_000_000, 1_000_000_000]),
                // Other profiles disable stall detection, so requests wait for a slow disk and then succeed.
                _ => 0,
            },
            ..config
        };
        let mut runner = Runner {
            summary: Summary::new(plan.seed, plan.profile),
            plan,
            rng,
            node: None,
            config,
            shards,
            partitions: BTreeMap::new(),
            gone: BTreeSet::new(),
            forgotten: BTreeSet::new(),
            epochs_used: BTreeMap::new(),
            waiting: BTreeMap::new(),
            last_read: None,
            next_token: 1,
            next_topic: 1,
            next_epoch: 1,
            shard_fenced: false,
            crash_again: None,
            rot: None,
            renaming: None,
            no_space: false,
            has_rotted: false,
            awaiting_epoch: BTreeMap::new(),
        };
        runner.reopen(disk)?;
        Ok(runner)
    }

    /// Runs the workload, cuts the power, and checks on a healthy disk that everything is present and writable.
    pub(super) fn run(mut self) -> Result<Summary, Violation> {
        match self.plan.script {
            Some(script) => {
                script.play(&mut self)?;
                self.node()?.disk.stop_at(None);
                self.summary.script_boundaries = self.node()?.disk.boundaries();
            }
            None => self.play_random()?,
        }
        self.restart(Crash::Power, true)?;
        self.check_service_returned()?;
        let disk = &self.node()?.disk;
        let (trace, now, boundaries) = (disk.trace(), disk.now(), disk.boundaries());
        self.summary.trace = trace;
        self.summary.simulated_ns = now;
        self.summary.boundaries = boundaries;
        Ok(self.summary)
    }

    fn node(&mut self) -> Result<&mut Node, Violation> {
        self.node
            .as_mut()
            .ok_or_else(|| Violation("the node is down".to_owned()))
    }

    fn token(&mut self, waiting: Waiting) -> Result<u64, Violation> {
        let token = self.next_token;
        self.next_token += 1;
        let now = self.node()?.disk.now();
        self.waiting.insert(token, (now, waiting));
        Ok(token)
    }

    fn play_random(&mut self) -> Result<(), Violation> {
        for _ in 0..self.rng.between(1, 4) {
            self.create()?;
        }
        (0..self.plan.ops).try_for_each(|_| self.step())
    }

    fn step(&mut self) -> Result<(), Violation> {
        match self.rng.below(100) {
            0..55 => self.append_burst()?,
            55..66 => self.read()?,
            66..69 => self.seek_time()?,
            69..72 => self.begin_epoch_somewhere()?,
            72..76 => self.truncate()?,
            76..80 => self.set_log_start()?,
            80..82 => self.create()?,
            82..84 => self.drop_one()?,
            84..88 => self.retry_an_old_batch()?,
            88..92 => self.let_time_pass()?,
            92..94 if self.plan.profile == Profile::Decay => self.rot_journal()?,
            92..94 if self.plan.profile == Profile::Rot => {
                if self.rng.odds(1, 3) {
                    self.fill_or_free_disk()?;
                } else {
                    self.rot_in_a_segment()?;
                }
            }
            92..94 => self.fill_or_free_disk()?,
            94..95 => self.stop_cleanly()?,
            95..97 => self.drain()?,
            _ => self.crash_soon()?,
        }
        if self.shard_fenced && self.rng.odds(1, 8) {
            self.die_after_failure()?;
        }
        self.operate()?;
        if self.rng.odds(2, 3) {
            let turns = self.rng.between(1, 6);
            for _ in 0..turns {
                self.turn()?;
            }
        }
        Ok(())
    }

    /// Kills the process, so that the next one sees the remains of a failed sync or write, and cuts the power soon
    /// after.
    fn die_after_failure(&mut self) -> Result<(), Violation> {
        self.restart(Crash::Kill, false)?;
        for _ in 0..self.rng.below(4) {
            self.turn()?;
        }
        self.restart(Crash::Power, false)
    }

    /// One loop turn of the node, with all its checks.
    fn turn(&mut self) -> Result<(), Violation> {
        let node = self.node()?;
        let limit = node.disk.now() + 200_000;
        node.turn(limit);
        self.take_events()?;
        self.crash_if_due()
    }

    /// Follows a store call: handles its events, may end the turn, and crashes if a planned crash is due.
    fn after_call(&mut self) -> Result<(), Violation> {
        self.take_events()?;
        if self.rng.odds(1, 2) {
            self.node()?.end_turn();
            self.take_events()?;
        }
        self.crash_if_due()
    }

    fn crash_if_due(&mut self) -> Result<(), Violation> {
        if self.node()?.disk.stopped() {
            let kind = self.crash_kind();
            self.restart(kind, false)?;
        }
        Ok(())
    }

    fn crash_kind(&mut self) -> Crash {
        if let Some((_, kind)) = self.plan.crash_at {
            return kind;
        }
        *self.rng.pick(&[Crash::Kill, Crash::Power])
    }

    /// Checks that appends and truncations succeed or fail promptly on a full disk, and never wait for space.
    fn check_full_disk_responds(&mut self) -> Result<(), Violation> {
        const SOON_NS: u64 = 30_000_000_000;
        let start = self.node()?.disk.now();
        loop {
            self.node()?.end_turn();
            self.take_events()?;
            let pending = self.waiting.values().find(|(_, waiting)| {
                matches!(
                    waiting,
                    Waiting::Append { .. } | Waiting::Command { what: "truncate" }
                )
            });
            let pending = pending.map(|(_, waiting)| format!("{waiting:.80?}"));
            let node = self.node()?;
            let now = node.disk.now();
            match pending {
                Some(_) if !node.disk.stopped() && now <= start + SOON_NS => node.turn(now + SOON_NS),
                Some(waiting) if !node.disk.stopped() => {
                    return Err(Violation(format!("waits for space: {waiting}")));
                }
                _ => return Ok(()),
            }
        }
    }

    fn waits_for_drop(&self) -> bool {
        let mut waiting = self.waiting.values();
        waiting.any(|(_, waiting)| matches!(waiting, Waiting::Command { what: "drop" }))
    }

    /// Checks that deleting a partition frees its space, however full the disk is.
    fn check_drop_frees_space(&mut self) -> Result<(), Violation> {
        let soon = 60_000_000_000 + self.config.delete_delay_ms * 1_000_000;
        let victim = self.partitions.keys().next().copied();
        let Some(victim) = victim.filter(|id| !self.has_waiting_append(*id)) else {
            return Ok(());
        };
        self.drop_partition(victim)?;
        let start = self.node()?.disk.now();
        loop {
            self.node()?.end_turn();
            self.take_events()?;
            // The store may have refused the drop because it was busy with an earlier command.
            let is_known = self.partitions.contains_key(&victim);
            let refused = is_known && !self.waits_for_drop();
            let disk = &self.node()?.disk;
            let names = disk.names("logs").unwrap_or_default();
            let left = names.iter().find(|entry| entry.name.contains(&victim.dir_name()));
            let forgotten = !is_known && left.is_some_and(|left| left.name == victim.dir_name());
            match left {
                _ if disk.stopped() => return Ok(()),
                // The process crashed and the store has forgotten the drop. Repeat it, as the broker does.
                Some(_) if forgotten => {
                    let again = Partition::new(victim, "", LogSettings::default());
                    self.partitions.insert(victim, again);
                    self.drop_partition(victim)?;
                }
                None => return Ok(()),
                _ if refused => return Ok(()),
                Some(left) if disk.now() > start + soon => {
                    return Err(Violation(format!(
                        "deleted, but it keeps its space: {}",
                        left.name
                    )));
                }
                Some(_) => self.node()?.turn(start + soon + 1),
            }
        }
    }

    /// Frees the disk, and waits until every command has completed and every change is durable.
    pub(super) fn drain(&mut self) -> Result<(), Violation> {
        if self.plan.profile == Profile::Enospc {
            self.check_full_disk_responds()?;
            self.check_drop_frees_space()?;
        }
        // Accepted batches may be waiting for space.
        self.node()?.disk.set_capacity(None);
        let start = self.node()?.disk.now();
        loop {
            self.node()?.end_turn();
            self.take_events()?;
            if self.node()?.disk.stopped() {
                self.crash_if_due()?;
                continue;
            }
            if self.is_at_rest() {
                return Ok(());
            }
            let now = self.node()?.disk.now();
            let idle = self.node()?.next_at().is_none();
            if idle || now > start + TIMEOUT_NS {
                let waiting: Vec<String> = self.waiting.values().map(|(_, w)| w.to_string()).collect();
                let unsettled = self.partitions.values().filter(|p| !p.is_settled());
                let unsettled: Vec<String> = unsettled.map(|p| p.id.to_string()).collect();
                return Err(Violation(format!(
                    "no rest after {} s (nothing due: {idle}); waiting: {}; not durable: {}",
                    (now - start) / 1_000_000_000,
                    waiting.join("; "),
                    unsettled.join(" ")
                )));
            }
            self.node()?.turn(start + TIMEOUT_NS + 1);
        }
    }

    fn is_at_rest(&self) -> bool {
        let mut stores = self.node.iter().flat_map(Node::stores);
        let stalled = stores.any(|store| store.stalled().is_some());
        let fenced = |p: &Partition| p.fence_seen || self.shard_fenced;
        !stalled && self.waiting.is_empty() && self.partitions.values().all(|p| p.is_settled() || fenced(p))
    }

    pub(super) fn stop_cleanly(&mut self) -> Result<(), Violation> {
        self.drain()?;
        self.node()?.call_all(|store, _, _| store.begin_stop());
        let start = self.node()?.disk.now();
        while !self.node()?.stores().iter().all(|store| store.is_stopped()) {
            let node = self.node()?;
            if node.disk.now() > start + TIMEOUT_NS {
                return Err(Violation("a clean stop does not end".to_owned()));
            }
            node.turn(start + TIMEOUT_NS + 1);
            self.take_events()?;
            if self.node()?.disk.stopped() {
                return self.crash_if_due();
            }
        }
        self.summary.stops += 1;
        self.restart(Crash::Power, false)
    }

    /// Waits until all accepted data is durable and confirmed by a Mark, then flips a bit of the journal while the
    /// process is down.
    fn rot_journal(&mut self) -> Result<(), Violation> {
        if std::mem::replace(&mut self.has_rotted, true) {
            return Ok(());
        }
        self.rot_after_quiet(Rot::Journal)
    }

    pub(super) fn rot_after_quiet(&mut self, rot: Rot) -> Result<(), Violation> {
        loop {
            let before = (self.summary.starts, self.summary.log_start_moves);
            self.drain()?;
            self.pass_time(QUIET_NS)?;
            // Repeat if a planned crash intervened, or retention wrote a journal record.
            if before == (self.summary.starts, self.summary.log_start_moves) {
                break;
            }
        }
        self.rot = Some(rot);
        let kind = self.crash_kind();
        self.restart(kind, false)
    }

    /// Cuts the power, and makes segment allocations fail in the next incarnation.
    pub(in crate::sim) fn restart_without_space(&mut self) -> Result<(), Violation> {
        self.no_space = true;
        self.restart(Crash::Power, false)
    }

    /// Crashes and restarts the process. `heal` removes the disk's faults and its capacity limit.
    pub(super) fn restart(&mut self, kind: Crash, heal: bool) -> Result<(), Violation> {
        let Some(node) = self.node.take() else {
            return Err(Violation("the node is down".to_owned()));
        };
        self.summary.count(kind);
        for stats in node.stores().iter().map(Store::stats) {
            self.summary.scrub_rounds += stats.scrub_rounds;
            self.summary.scrub_found += stats.scrub_found;
            self.summary.scrub_mended += stats.scrub_mended + stats.scrub_healed;
        }
        for (what, times) in node.disk.fired() {
            *self.summary.faults.entry(what.clone()).or_default() += times;
        }
        let mut disk = node.crash(kind, self.rng.bits());
        if let Some(rot) = self.rot.take() {
            rot.spoil(&mut disk, &mut self.rng);
            *self.summary.faults.entry(format!("{rot:?}")).or_default() += 1;
        }
        disk.clear_faults();
        if let Some(renaming) = self.renaming.take() {
            renaming.apply(&mut disk);
        }
        if std::mem::take(&mut self.no_space) {
            let full = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
            disk.add_fault(full.kind(OpKind::Allocate).class(FileClass::Segment));
        }
        if !heal {
            self.crash_again = self.plan.then_after.take();
        }
        if heal {
            disk.set_capacity(None);
        } else {
            for fault in self.plan.profile.faults(&mut self.rng) {
                disk.add_fault(fault);
            }
        }
        self.reopen(disk)
    }

    fn reopen(&mut self, mut disk: SimDisk) -> Result<(), Violation> {
        // A command that did not complete may or may not have taken effect.
        self.waiting.clear();
        self.awaiting_epoch.clear();
        self.shard_fenced = false;
        self.partitions.values_mut().for_each(|p| p.fence_seen = false);
        for attempt in 0.. {
            if attempt < 4 && self.plan.script.is_none() && self.rng.odds(1, 4) {
                let ahead = self.rng.between(1, 60);
                disk.stop_at(Some(disk.boundaries() + ahead));
            }
            if attempt >= 4 {
                disk.clear_faults();
                disk.set_capacity(None);
            }
            if self.plan.script.is_none() && self.rng.odds(1, 8) {
                // A different shard count needs space for new journals.
                let before = std::mem::replace(&mut self.shards, *self.rng.pick(&[1, 2, 3]));
                self.summary.reshards += u64::from(before != self.shards && self.summary.starts > 0);
                disk.set_capacity(None);
            }
            // The broker reserves some space for its start.
            disk.keep_room(START_RESERVE);
            match Node::start(disk, self.shards, &self.config) {
                Ok(node) if node.disk.stopped() => {
                    self.summary.crashes_in_recovery += 1;
                    disk = node.crash(self.crash_kind(), self.rng.bits());
                }
                Ok(mut node) => {
                    // Like `is_spread`, this takes no random number.
                    if self.plan.seed % 64 >= 32 && self.plan.script.is_none() {
                        let device = ringfence_engine::io::scheduler::DeviceQueue::default();
                        device.set_small_writes_per_second(2_000);
                        node.call_all(|store, _, _| {
                            store.share_device(device.clone());
                            store.set_ample_space(true);
                        });
                    }
                    if !self.plan.seed.is_multiple_of(3) && self.plan.script.is_none() {
                        let memory =
                            || ringfence_engine::io::sim::SimIdleMemory::new(3 << 20, self.plan.seed, 4);
                        node.call_all(|store, _, _| store.use_idle_memory(Box::new(memory())));
                    }
                    if self.plan.is_spread() || self.plan.script == Some(Script::Erase) {
                        node.call_all(|store, _, _| store.check_files());
                    }
                    if self.plan.tends_files() {
                        node.call_all(|store, _, _| {
                            store.watch_for_returned_files();
                            store.reclaim_space(true);
                        });
                    }
                    if self.plan.script.is_none() {
                        node.disk.stop_at(None);
                    }
                    if let Some(after) = self.crash_again.take() {
                        let at = node.disk.boundaries() + after;
                        node.disk.stop_at(Some(at));
                    }
                    self.node = Some(node);
                    return self.check_reopened();
                }
                Err((failed, error)) => {
                    let died = failed.stopped();
                    if !died && (attempt >= 4 || !self.plan.profile.may_fence()) {
                        return Err(Violation(format!("the node does not start: {error}")));
                    }
                    self.summary.crashes_in_recovery += u64::from(died);
                    self.summary.failed_starts += u64::from(!died);
                    disk = failed.crash(self.crash_kind(), self.rng.bits());
                }
            }
        }
        unreachable!("the attempts end by a start or a violation")
    }
}

/// Draws a store configuration small enough to wrap its journal and to checkpoint often.
fn store_config(rng: &mut Rng, grain: usize) -> StoreConfig {
    let journal_file_bytes = *rng.pick(&[65, 129, 257]) * grain as u64;
    let journal_files = rng.between(5, 8) as usize;
    // These settings use a separate generator, so that they do not shift the random numbers of recorded seeds.
    let mut own = Rng::new(rng.clone().bits());
    StoreConfig {
        journal_file_bytes,
        journal_files,
        frame_bytes: *rng.pick(&[8 << 10, 32 << 10, 128 << 10]),
        linger_ns: *rng.pick(&[0, 0, 0, 300_000]),
        checkpoint_bytes: journal_file_bytes * rng.between(1, 2),
        memory_bytes: 16 << 20,
        dirty_bytes: 1 << 20,
        write_back_bytes: *rng.pick(&[4 << 10, 64 << 10]),
        write_back_depth: rng.between(1, 8) as usize,
        delete_delay_ms: *rng.pick(&[10, 1_000, 60_000]),
        retention_check_ms: *rng.pick(&[20, 200, 5_000]),
        epoch_entries: *rng.pick(&[3, 100]),
        producers: 100,
        burst_bytes: *own.pick(&[0, 0, 100 << 10]),
        extent_bytes: *own.pick(&[0, 16 << 10, 64 << 10, usize::MAX]),
        scrub_bytes_per_second: *own.pick(&[0, 1 << 20, 64 << 20]),
        scrub_interval_ms: *own.pick(&[1_000, 20_000]),
        calm_bytes: *own.pick(&[4 << 10, 128 << 10]),
        ..StoreConfig::new(7, ShardId(0))
    }
}
