//! Brokers on real file systems that fail: power cuts of ext4 and XFS, full and read-only volumes, large sectors.
//!
//! Needs root for loop devices and mounts; each test says in one line what it could not do without.

mod cleaning;
mod drives;
mod faults;
mod freeing;
mod full_volume;
mod hung;
mod layout;
mod metadata_file;
mod power_cuts;
mod read_only;
mod transactions;
mod unmounted;

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use ringfence_engine::types::PartitionId;
use ringfence_protocol::error::WireError;
use ringfence_tests::native::Native;
use ringfence_tests::process::{Broker, PATIENCE, Setup, scratch, skip};
use ringfence_tests::stream::{Stop, Stream};
use ringfence_tests::volume::{FileSystem, Volume};
use ringfence_tests::writer::{TOPIC, Writer, new_producer};
use tempfile::TempDir;

/// Whether `test` can have a volume of this kind; says so if not.
fn can_have(kind: FileSystem, test: &str) -> bool {
    match kind.missing() {
        None => true,
        Some(reason) => {
            skip(test, &reason);
            false
        }
    }
}

const PARTITIONS: u32 = 4;

/// A broker with its data on something that may fail, and a load on one topic. They are dropped in this order.
struct Fixture<Ground = Volume> {
    broker: Broker,
    stream: Stream,
    ground: Ground,
    _dir: TempDir,
}

impl Fixture {
    /// On a small volume.
    fn new(kind: FileSystem) -> Fixture {
        let dir = scratch();
        let volume = Volume::new(kind, dir.path(), 512);
        let data = volume.path().join("data");
        Fixture::on(volume, data, dir, &[])
    }
}

impl<Ground> Fixture<Ground> {
    /// With the broker's files in `data`, all others in `dir`, and more arguments of `serve`.
    fn on(ground: Ground, data: PathBuf, dir: TempDir, args: &[&str]) -> Fixture<Ground> {
        let mut setup = Setup::new(dir.path()).small().args(args);
        setup.data = data;
        let broker = setup.start();
        let mut native = Native::connect(broker.setup.native, Some(0)).expect("it takes connections");
        let topic = native
            .create_topic("kept", PARTITIONS, &TOPIC)
            .expect("a good topic");
        let writer = |index| Writer::new(PartitionId { topic, index }, new_producer(&mut native));
        let stream = Stream::new((0..PARTITIONS).map(writer).collect(), 1);
        Fixture {
            broker,
            stream,
            ground,
            _dir: dir,
        }
    }

    fn connect(&self) -> Native {
        Native::connect(self.broker.setup.native, Some(0)).expect("it takes connections")
    }

    /// Everything promised is there.
    fn check(&mut self) {
        let mut native = self.connect();
        for writer in &mut self.stream.writers {
            writer.check(&mut native);
        }
    }

    /// Waits until what was refused, and `batches` more, are taken without anybody's help. A file system may hand room
    /// back little by little: XFS does.
    fn wait_for_service(&mut self, batches: u64) {
        let deadline = Instant::now() + PATIENCE;
        let mut native = self.connect();
        while let Err(stop) = self.stream.work(&mut native, batches) {
            assert_eq!(stop, Stop::Refused(WireError::DiskFull));
            assert!(
                Instant::now() < deadline,
                "service did not return: {}",
                self.broker.output()
            );
            thread::sleep(Duration::from_millis(20));
        }
    }
}

impl<Ground> Drop for Fixture<Ground> {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("the broker said:\n{}", self.broker.output());
        }
    }
}
