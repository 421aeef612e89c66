//! The broker under measurement: started on a folder of its own, pinned to its core, taken down with its data.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use ringfence_engine::types::{PartitionId, ShardId};
use ringfence_harness::native::Native;
use ringfence_harness::process::{Broker, Setup};
use tempfile::TempDir;

use crate::host::cpus;

/// Result of a benchmark's step; its error is printed and ends the run.
pub(crate) type Outcome<T> = Result<T, Box<dyn Error>>;

/// A larger number is probably a mistake, and each shard takes memory.
pub(crate) const MAX_PRETENDED_CORES: u16 = 256;

static BROKER_CORE: AtomicUsize = AtomicUsize::new(0);

/// Core of the broker's only shard. Where the device interrupts one core only, its best place is that core.
#[must_use]
pub(crate) fn broker_core() -> usize {
    BROKER_CORE.load(Ordering::Relaxed)
}

/// Moves the broker to another core; before anything is measured.
pub(crate) fn set_broker_core(core: usize) {
    BROKER_CORE.store(core, Ordering::Relaxed);
}

/// A broker with its folder. The broker goes first when both are dropped.
pub(crate) struct Subject {
    /// The process.
    pub(crate) broker: Broker,
    /// Its settings, data and output.
    _dir: TempDir,
}

/// The `ringfence` program beside this one.
///
/// # Errors
/// When it is not there.
pub(crate) fn program() -> Outcome<PathBuf> {
    let path = std::env::current_exe()?.with_file_name("ringfence");
    if path.exists() {
        return Ok(path);
    }
    Err(format!(
        "{} is missing; build it with: cargo build --release",
        path.display()
    )
    .into())
}

/// Lets the calling thread, and processes it starts, run on every core again.
pub(crate) fn unpin() -> Outcome<()> {
    let all: Vec<usize> = (0..cpus()).collect();
    affinity::set_thread_affinity(all).map_err(|error| format!("unpinning: {error}").into())
}

impl Subject {
    /// Starts a broker in a new folder below `parent`, with a shard on each of `cores` and settings in TOML.
    pub(crate) fn start_on(parent: &Path, settings: &[(&str, &str)], cores: &str) -> Outcome<Subject> {
        unpin()?;
        let dir = tempfile::Builder::new()
            .prefix("ringfence-bench-")
            .tempdir_in(parent)?;
        let mut setup = Setup::of(program()?, dir.path()).cores(cores);
        for (key, value) in settings {
            setup = setup.config(key, value);
        }
        Ok(Subject {
            broker: setup.start(),
            _dir: dir,
        })
    }

    /// A connection for administration.
    ///
    /// # Errors
    /// When the broker does not answer.
    pub(crate) fn connect(&self) -> Outcome<Native> {
        Ok(Native::connect(self.broker.setup.native, Some(0))?)
    }

    /// Creates a topic; its partitions with their shards.
    ///
    /// # Errors
    /// When the broker refuses.
    pub(crate) fn topic(
        &self,
        name: &str,
        partitions: u32,
        settings: &[(&str, &str)],
    ) -> Outcome<Vec<(PartitionId, ShardId)>> {
        let mut native = self.connect()?;
        let topic = native
            .create_topic(name, partitions, settings)
            .map_err(|refusal| refusal.message)?;
        let shards = native.hello.shards;
        let target = |index| {
            let partition = PartitionId { topic, index };
            (partition, partition.shard(shards))
        };
        Ok((0..partitions).map(target).collect())
    }
}
