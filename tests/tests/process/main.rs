//! Brokers as real processes on the real kernel: bad input, bad days, kills, topics, the command line.
//!
//! Each test has a broker and a data directory of its own and leaves neither behind.

mod bad_days;
mod bad_input;
mod balancing;
mod batches;
mod cluster;
mod commands;
mod compaction;
mod configuration;
mod connections;
mod console;
mod daily_commands;
mod damage;
mod described_settings;
mod dev;
mod drives;
mod etcd;
mod exhaustion;
mod faults;
mod first_coordinators;
mod first_writes;
mod follower_reads;
mod gone;
mod group_settings;
mod groups;
mod habits;
mod health;
mod idle_memory;
mod isolation;
mod kafka;
mod kills;
mod layout;
mod leaderless;
mod live_settings;
mod log_start;
mod many_cores;
mod mirroring;
mod monitoring;
mod mounts;
mod networks;
mod pair;
mod probes;
mod returning;
mod scenario_filters;
mod scenarios;
mod second_site;
mod security;
mod setting_effects;
mod shard_aware;
mod share_groups;
mod shortfall;
mod slow_brokers;
mod space;
mod stale;
mod tiering;
mod tools;
mod topics;
mod traffic;
mod transaction_commands;
mod transactions;
mod typed_input;
mod unchosen;
mod unequal;

use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_tests::batch::{self, Producer};
use ringfence_tests::native::Native;
use ringfence_tests::process::{Broker, Setup, scratch};
use tempfile::TempDir;

/// The owners of a [`Setup::small_server`], which is the default in a cluster.
const OWNERS: u16 = 2;

/// A broker with its folder. The broker goes first when both are dropped.
struct Fixture {
    broker: Broker,
    dir: TempDir,
}

/// A single node with a journal small enough to be made at every start and to wrap in every second test.
///
/// It has one shard, so that all partitions and connections share the journal, memory and limits that a test fills or breaks.
fn setup(dir: &TempDir) -> Setup {
    Setup::new(dir.path())
        .config("log.journal.bytes", "134217728")
        .config("log.memory.bytes", "134217728")
}

impl Fixture {
    /// A fresh broker of one shard.
    fn new() -> Fixture {
        Fixture::with(|setup| setup)
    }

    /// A fresh broker with changed settings.
    fn with(change: impl FnOnce(Setup) -> Setup) -> Fixture {
        let dir = scratch();
        let broker = change(setup(&dir)).start();
        Fixture { broker, dir }
    }

    /// A connection to shard 0.
    fn connect(&self) -> Native {
        Native::connect(self.broker.setup.native, Some(0)).expect("the broker takes connections")
    }

    /// Resident memory of the broker in bytes.
    fn resident(&self) -> u64 {
        self.broker.memory("VmRSS").expect("the broker runs")
    }
}

/// Partition `index` of `topic`.
fn partition(topic: TopicId, index: u32) -> PartitionId {
    PartitionId { topic, index }
}

/// A batch without producer identity.
fn plain(values: &[&[u8]]) -> Vec<u8> {
    batch::build(values, 1_700_000_000_000, Producer::NONE)
}

/// Values of all records from offset 0.
fn values(native: &mut Native, partition: PartitionId) -> Vec<Vec<u8>> {
    values_of(&native.read_all(partition, 0))
}

/// Values of a log that starts at offset 0.
fn values_of(log: &[u8]) -> Vec<Vec<u8>> {
    let records = batch::records(log);
    for (expected, record) in records.iter().enumerate() {
        assert_eq!(record.offset, expected as i64, "offsets have no gap");
    }
    records
        .into_iter()
        .map(|record| record.value.expect("no null value was written"))
        .collect()
}

/// The result of a command that must succeed.
#[track_caller]
fn json(broker: &Broker, command: &str) -> serde_json::Value {
    serde_json::from_str(&broker.run(&format!("{command} --json"), "")).expect("JSON")
}

#[track_caller]
fn assert_refused(broker: &Broker, command: &str, cause: &str) {
    let output = broker.cli(&command.split(' ').collect::<Vec<_>>(), b"");
    assert!(
        output.code > 0 && output.stderr.contains(cause),
        "{command}: {output:?}"
    );
}
