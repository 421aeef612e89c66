//! `ringfence-bench model`: one shard's store on a modelled NVMe drive, in simulated time.
//!
//! The drive has power-loss protection, so a flush is free. It serves one operation at a time, for its bytes or for one I/O, whichever
//! takes longer, and the latency follows. Syncing new blocks of a segment also commits the file system's metadata. The processor and
//! the network take no time, so the result is what the write path allows, not what a host reaches.

use std::collections::{BTreeMap, VecDeque};

use clap::{Args, value_parser};
use ringfence_engine::config::StoreConfig;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::sim::{SimConfig, SimDisk};
use ringfence_engine::io::{Completion, Disk, DiskOp, Done, OpId};
use ringfence_engine::store::{AppendRequest, LogSettings, Outbox, Store, StoreEvent};
use ringfence_engine::types::{LeaderEpoch, Now, Offset, PartitionId, ShardId, TopicId};

use crate::batches::batch;
use crate::figure::Target;
use crate::flags;
use crate::subject::Outcome;

const TOPIC: TopicId = TopicId([1; 16]);
const EPOCH: LeaderEpoch = LeaderEpoch(1);
const TARGET: Target = Target::AtLeast(0.75);
/// What a commit of the file system writes.
const METADATA_BYTES: usize = 8 << 10;
const JOURNAL_FILE_BYTES: u64 = 16 << 20;

/// Options of `model`.
#[derive(Debug, Clone, Args)]
#[non_exhaustive]
pub struct ModelArgs {
    /// Write bandwidth of the drive, in MB/s.
    #[arg(long, default_value_t = 2000, value_parser = crate::flags::bandwidth)]
    bandwidth: u32,
    /// Its writes per second.
    #[arg(long, default_value_t = 200_000, value_parser = value_parser!(u32).range(1..))]
    iops: u32,
    /// Latency of one write, in microseconds.
    #[arg(long, default_value_t = 30, value_parser = crate::flags::duration::<u32, 1>)]
    latency: u32,
    /// Partitions, which take the batches in turn.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..=100_000))]
    partitions: u32,
    /// Size of a batch.
    #[arg(long, default_value = "16KiB", value_parser = flags::size_within::<usize, 1, 128, 1_000_000>)]
    batch_bytes: usize,
    /// Batches in flight; each acknowledgement sends the next.
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(1..=100_000))]
    in_flight: u32,
    /// Bytes to measure, after as many to warm up.
    #[arg(long, default_value = "2GiB", value_parser = flags::size::<u64, 1>)]
    bytes: u64,
}

/// Times the operations. Written bytes are dropped; the simulated disk does the rest.
struct Drive<'a> {
    model: &'a ModelArgs,
    disk: SimDisk,
    free_at: u64,
    written: u64,
    /// By time of completion; with whether the file system commits then.
    pending: BTreeMap<(u64, u64), (Completion, bool)>,
}

impl Drive<'_> {
    /// When a write that is issued at `now` completes.
    fn write(&mut self, now: u64, bytes: usize) -> u64 {
        let transfer = bytes as u64 * 1000 / u64::from(self.model.bandwidth);
        self.free_at = self.free_at.max(now) + transfer.max(1_000_000_000 / u64::from(self.model.iops));
        self.written += bytes as u64;
        self.free_at + u64::from(self.model.latency) * 1000
    }

    fn submit(&mut self, now: u64, op: OpId, what: DiskOp) -> Outcome<()> {
        let (at, result, commits) = match what {
            DiskOp::Write { bufs, sync, .. } => (
                self.write(now, bufs.iter().map(|buf| buf.len()).sum()),
                Ok(Done::Ok),
                sync,
            ),
            DiskOp::Sync { .. } | DiskOp::SyncAll | DiskOp::Allocate { .. } => (now, Ok(Done::Ok), true),
            other => (now, self.disk.run(vec![other])?.remove(0), false),
        };
        self.pending
            .insert((at, op.0), (Completion { op, result }, commits));
        Ok(())
    }

    fn next_at(&self) -> Option<u64> {
        self.pending.keys().next().map(|(at, _)| *at)
    }

    fn complete(&mut self, now: u64) -> Option<Completion> {
        while self.next_at()? <= now {
            match self.pending.pop_first()?.1 {
                (completion, false) => return Some(completion),
                (completion, true) => {
                    let at = self.write(now, METADATA_BYTES);
                    self.pending.insert((at, completion.op.0), (completion, false));
                }
            }
        }
        None
    }
}

/// Producers in a closed loop.
struct Simulation<'a> {
    drive: Drive<'a>,
    store: Store,
    out: Outbox,
    now: Now,
    batch: BufSlice,
    sent: u64,
    acknowledged: u64,
    /// Ends of the batches that are not yet durable, by partition.
    waiting: Vec<VecDeque<Offset>>,
}

impl<'a> Simulation<'a> {
    fn start(model: &'a ModelArgs) -> Outcome<Simulation<'a>> {
        let mut disk = SimDisk::new(1, SimConfig::default());
        let now = Now { mono: 0, wall_ms: 1 };
        // A quarter of the default sizes, because the simulated disk keeps the empty journal in memory.
        let defaults = StoreConfig::new(1, ShardId(0));
        let config = StoreConfig {
            journal_file_bytes: JOURNAL_FILE_BYTES,
            checkpoint_bytes: defaults.checkpoint_bytes / 4,
            memory_bytes: defaults.memory_bytes / 4,
            dirty_bytes: defaults.dirty_bytes / 4,
            burst_bytes: defaults.burst_bytes / 4,
            ..defaults
        };
        let (mut store, mut out) = (Store::recover(&mut disk, config, now)?.0, Outbox::default());
        for index in 0..model.partitions {
            let partition = PartitionId { topic: TOPIC, index };
            store.create(partition, "model", LogSettings::default());
            store.begin_epoch(now, 0, partition, EPOCH, &mut out);
        }
        Ok(Simulation {
            drive: Drive {
                model,
                disk,
                free_at: 0,
                written: 0,
                pending: BTreeMap::new(),
            },
            store,
            out,
            now,
            batch: batch(model.batch_bytes, 1000, 0),
            sent: 0,
            acknowledged: 0,
            waiting: vec![VecDeque::new(); model.partitions as usize],
        })
    }

    /// Acknowledges `bytes` more; returns the shares of the drive's bandwidth that went to them, and to all writes.
    fn measure(&mut self, bytes: u64) -> Outcome<(f64, f64)> {
        let size = self.batch.len() as u64;
        let (start, first, written) = (self.now.mono, self.acknowledged, self.drive.written);
        while self.acknowledged == first || (self.acknowledged - first) * size < bytes {
            self.turn()?;
        }
        let capacity = (self.now.mono - start) as f64 * f64::from(self.drive.model.bandwidth) / 1000.0;
        let payload = (self.acknowledged - first) * size;
        Ok((
            payload as f64 / capacity,
            (self.drive.written - written) as f64 / capacity,
        ))
    }

    fn turn(&mut self) -> Outcome<()> {
        while self.sent - self.acknowledged < u64::from(self.drive.model.in_flight) {
            self.send();
        }
        self.store.turn_end(self.now, &mut self.out);
        for (op, what) in self.out.ops.drain(..) {
            self.drive.submit(self.now.mono, op, what)?;
        }
        let wake = self.store.next_wake();
        let next = wake.into_iter().chain(self.drive.next_at()).min();
        self.now.mono = next.ok_or("the store waits for nothing")?.max(self.now.mono + 1);
        while let Some(completion) = self.drive.complete(self.now.mono) {
            self.store.handle(self.now, completion, &mut self.out);
        }
        if wake.is_some_and(|at| at <= self.now.mono) {
            self.store.tick(self.now, &mut self.out);
        }
        std::mem::take(&mut self.out.events)
            .into_iter()
            .try_for_each(|event| self.take(event))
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
        self.store.append(self.now, request, &mut self.out);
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

/// Runs the command. A missed target is not an error.
///
/// # Errors
/// When the store refuses the load.
pub fn run(args: &ModelArgs) -> Outcome<()> {
    let mut simulation = Simulation::start(args)?;
    simulation.measure(args.bytes)?;
    let (payload, written) = simulation.measure(args.bytes)?;
    let ModelArgs {
        bandwidth,
        iops,
        latency,
        partitions,
        batch_bytes,
        in_flight,
        ..
    } = args;
    let verdict = if TARGET.is_met_by(payload) {
        "met"
    } else {
        "MISSED"
    };
    println!("MODEL, not a measurement: a drive of {bandwidth} MB/s, {iops} IOPS and {latency} µs");
    println!("{batch_bytes} B batches to {partitions} partitions, {in_flight} in flight");
    println!("share of the bandwidth: {payload:.2}, target {TARGET}, {verdict}");
    println!("device bytes per payload byte: {:.2}", written / payload);
    Ok(())
}
