//! A drive that hangs in the kernel affects only its own partitions.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use ringfence_engine::types::PartitionId;
use ringfence_tests::batch::{self, Producer};
use ringfence_tests::kafka::{Client, PRODUCE_VERSION, produce_request};
use ringfence_tests::members::Members;
use ringfence_tests::process::{Broker, http_get, scratch, skip, wait_until};
use ringfence_tests::volume::{FileSystem, Volume};

use super::can_have;

const PARTITIONS: u32 = 4;

/// Two brokers with the defaults of eight cores, without eviction. The first leads all partitions, and has two drives.
struct Pair {
    cluster: Members,
    /// The partitions on each drive.
    healthy: Vec<PartitionId>,
    hung: Vec<PartitionId>,
}

impl Pair {
    fn start(test: &str, drive: &Path) -> Option<Pair> {
        let cluster = Members::start(test, 2, |setup| {
            let mut setup = setup
                .small()
                .config("log.journal.bytes", "67108864")
                .without("message.max.bytes")
                .config("log.stall.limit.ms", "3000")
                .config("slow.broker.eviction.enable", "false");
            if setup.setting("node.id") == Some("1") {
                setup.data = format!("{},{}", setup.data.display(), drive.display()).into();
                setup = setup.eight_cores();
            }
            setup
        })?;
        let assignment = ["1:2"; PARTITIONS as usize].join(",");
        let create =
            format!("topics create t --replica-assignment {assignment} --config min.insync.replicas=1");
        cluster.brokers[0].run(&create, "");
        let topic = cluster.topic("t").expect("it was created");
        cluster.wait_in_sync(topic, PARTITIONS);
        let all = (0..PARTITIONS).map(|index| PartitionId { topic, index });
        all.clone().for_each(|at| write(&cluster.brokers[0], at));
        let (healthy, hung) = all.partition(|at| at.shard(2).0 == 0);
        Some(Pair {
            cluster,
            healthy,
            hung,
        })
    }

    fn broker(&self) -> &Broker {
        &self.cluster.brokers[0]
    }

    fn assert_isolated(&self, hung: &[PartitionId], problem: &str) {
        wait_until("the report", || {
            http_get(self.broker().setup.admin, "/readyz").is_ok_and(|(_, why)| why.contains(problem))
        });
        for at in hung {
            assert_eq!(self.cluster.wait_other_leader(*at, 1), 2);
        }
        (0..40).for_each(|_| write(self.broker(), self.healthy[0]));
        assert_eq!(self.broker().admin("/livez"), "ok\n");
    }

    fn await_recovery(&self) {
        wait_until("the recovery", || {
            http_get(self.broker().setup.admin, "/readyz").is_ok_and(|(status, _)| status == 200)
        });
        self.cluster.wait_in_sync(self.hung[0].topic, PARTITIONS);
    }
}

/// On a new connection.
fn write(broker: &Broker, at: PartitionId) {
    let mut client = Client::connect(broker.setup.kafka).expect("the broker listens");
    let record = batch::build(&[b"x"], 1, Producer::NONE);
    wait_until("an acknowledgement", || {
        client.produce("t", at.index.cast_signed(), &record).error_code == 0
    });
}

/// While it lives, the loop device whose image is on `below` completes no write.
struct Hang<'a> {
    below: &'a Volume,
    /// The file of the queue's depth, and its usual value.
    depth: (PathBuf, String),
}

impl<'a> Hang<'a> {
    fn begin(below: &'a Volume, depth: (PathBuf, String)) -> Hang<'a> {
        assert!(
            Command::new("fsfreeze")
                .arg("-f")
                .arg(below.path())
                .status()
                .is_ok_and(|it| it.success())
        );
        Hang { below, depth }
    }
}

impl Drop for Hang<'_> {
    fn drop(&mut self) {
        let _ = Command::new("fsfreeze").arg("-u").arg(self.below.path()).status();
        let _ = fs::write(&self.depth.0, &self.depth.1);
    }
}

fn shard_threads(broker: &Broker) -> impl Iterator<Item = (String, PathBuf)> {
    let tasks = fs::read_dir(format!("/proc/{}/task", broker.pid())).expect("it runs");
    tasks
        .flatten()
        .filter_map(|task| {
            Some((
                fs::read_to_string(task.path().join("comm"))
                    .ok()?
                    .trim()
                    .to_owned(),
                task.path(),
            ))
        })
        .filter(|(name, _)| name.starts_with("shard-"))
}

#[test]
fn a_frozen_device_blocks_no_shard_and_its_leaders_move() {
    let test = "a_frozen_device_blocks_no_shard_and_its_leaders_move";
    if !can_have(FileSystem::Ext4, test) {
        return;
    }
    let dir = scratch();
    let below = Volume::new(FileSystem::Ext4, dir.path(), 1200);
    let volume = Volume::new(FileSystem::Ext4, below.path(), 1024);
    let depth = volume.queue().join("nr_requests");
    let usual = fs::read_to_string(&depth).expect("a loop device has a queue");
    fs::write(&depth, "8").expect("it can be shortened");
    let Some(pair) = Pair::start(test, &volume.path().join("data")) else {
        return fs::write(depth, usual).expect("it had that depth");
    };
    let hang = Hang::begin(&below, (depth, usual));
    let large = batch::build(&[&vec![b'v'; 900_000]], 1, Producer::NONE);
    let _producers: Vec<_> = pair
        .hung
        .repeat(8)
        .into_iter()
        .map(|at| {
            let mut client = Client::connect(pair.broker().setup.kafka).expect("the broker listens");
            let request = produce_request("t", at.index.cast_signed(), &large);
            client.send(PRODUCE_VERSION, &request).expect("the broker reads");
            client
        })
        .collect();
    pair.assert_isolated(&pair.hung, "DISK_STALLED");
    assert!(!pair.broker().output().contains("blocked in the kernel"));
    drop(hang);
    pair.await_recovery();
}

/// Holds a thread in its next call of the ring, until it is dropped.
struct Tracer(Child);

impl Drop for Tracer {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

#[test]
fn a_shard_that_is_blocked_in_the_kernel_loses_its_leaders_and_its_connections() {
    let test = "a_shard_that_is_blocked_in_the_kernel_loses_its_leaders_and_its_connections";
    if !ringfence_tests::process::is_root() || Command::new("strace").arg("-V").output().is_err() {
        return skip(test, "needs root and strace");
    }
    let dir = scratch();
    let Some(pair) = Pair::start(test, &dir.path().join("data")) else {
        return;
    };
    let at = pair.hung[0];
    let name = format!("shard-{}", at.shard(8).0);
    let (_, task) = shard_threads(pair.broker())
        .find(|(found, _)| *found == name)
        .expect("the owner");
    let mut strace = Command::new("strace");
    strace.args([
        "-qq",
        "-o/dev/null",
        "--inject=io_uring_enter:delay_enter=600s",
        "-p",
    ]);
    let tracer = Tracer(
        strace
            .arg(task.file_name().expect("an id"))
            .spawn()
            .expect("it runs"),
    );
    pair.assert_isolated(&[at], "is blocked in the kernel");
    drop(tracer);
    pair.await_recovery();
    // Its listener takes a share of the connections again, and would keep them waiting if it did not accept.
    (0..40).for_each(|_| write(pair.broker(), pair.healthy[0]));
}
