//! `group-clients RINGFENCE MEMBER_PROGRAM CLIENT...`: a group of each client consumes from three brokers while members join, leave and
//! die and every broker is killed. Prints `ok` or `not ok` for each client and step; `scripts/clients` runs it.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use ringfence_tests::members::Members;
use ringfence_tests::process::{scratch, wait_until};
use rustix::process::{Pid, Signal, kill_process};

const PARTITIONS: u32 = 2;
const PATIENCE: Duration = Duration::from_secs(150);

/// A consumer process. The records that it prints are `PARTITION OFFSET`.
struct Member {
    child: Child,
    output: PathBuf,
}

impl Member {
    fn records(&self) -> BTreeSet<(u32, u64)> {
        let text = fs::read_to_string(&self.output).unwrap_or_default();
        let pairs = text.lines().filter_map(|line| line.split_once(' '));
        pairs
            .filter_map(|(partition, offset)| partition.parse().ok().zip(offset.parse().ok()))
            .collect()
    }

    /// The partitions of which it has read a record at `offset` or later.
    fn reading(&self, offset: u64) -> BTreeSet<u32> {
        self.records()
            .into_iter()
            .filter(|record| record.1 >= offset)
            .map(|record| record.0)
            .collect()
    }

    fn last_errors(&self) -> String {
        let text = fs::read_to_string(self.output.with_extension("err")).unwrap_or_default();
        text.lines().rev().take(8).collect::<Vec<_>>().join(" | ")
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// The client's name is also that of its group.
struct Group {
    name: String,
    members: Vec<Member>,
    committed: Vec<u64>,
}

struct Run {
    groups: Vec<Group>,
    cluster: Members,
    program: String,
    /// Records in each partition.
    end: u64,
    is_producing: bool,
    dir: tempfile::TempDir,
}

impl Run {
    fn start_members(&mut self) {
        for group in &mut self.groups {
            // Each group has members on both listeners.
            let address = |broker: &ringfence_tests::process::Broker| match group.members.len() % 2 {
                0 => broker.setup.shard_aware_address().to_string(),
                _ => broker.setup.kafka.to_string(),
            };
            let brokers: Vec<String> = self.cluster.brokers.iter().map(address).collect();
            let output = self
                .dir
                .path()
                .join(format!("{}-{}", group.name, group.members.len()));
            let [out, err] = ["", "err"]
                .map(|ending| File::create(output.with_extension(ending)).expect("a scratch file"));
            let child = Command::new(&self.program)
                .args([&group.name, &brokers.join(","), "t"])
                .env("MEMBER_NUMBER", group.members.len().to_string())
                .stdout(out)
                .stderr(err)
                .spawn();
            group.members.push(Member {
                child: child.expect("the member starts"),
                output,
            });
        }
    }

    fn signal_members(&self, number: usize, signal: Signal) {
        for group in &self.groups {
            kill_process(Pid::from_child(&group.members[number].child), signal).expect("it is our child");
        }
    }

    /// Stops members while no record is in flight: after SIGTERM, kcat commits the next record without printing it.
    fn stop_members(&mut self, number: usize) {
        self.is_producing = false;
        self.step("the backlog is read", PATIENCE, has_read_everything);
        self.signal_members(number, Signal::TERM);
        for group in &mut self.groups {
            let child = std::cell::RefCell::new(&mut group.members[number].child);
            wait_until(&format!("the exit of {}", group.name), || {
                matches!(child.borrow_mut().try_wait(), Ok(Some(_)))
            });
        }
        self.is_producing = true;
    }

    /// Runs the command line against a live broker.
    fn cli(&self, args: &[&str], input: &str) -> Vec<u8> {
        let is_up = |broker: &&ringfence_tests::process::Broker| {
            std::net::TcpStream::connect(broker.setup.admin).is_ok()
        };
        let output = self
            .cluster
            .brokers
            .iter()
            .find(is_up)
            .expect("a live broker")
            .cli(args, input.as_bytes());
        assert_eq!(output.code, 0, "{args:?}: {}", output.stderr);
        output.stdout
    }

    fn produce(&mut self) {
        for partition in 0..PARTITIONS {
            let lines: String = (self.end..self.end + 10)
                .map(|offset| format!("{partition} {offset}\n"))
                .collect();
            self.cli(&["produce", "t", "--partition", &partition.to_string()], &lines);
        }
        self.end += 10;
    }

    fn committed(&self, group: &Group) -> Vec<u64> {
        let described: serde_json::Value =
            serde_json::from_slice(&self.cli(&["groups", "describe", &group.name, "--json"], ""))
                .expect("JSON");
        let mut offsets = vec![0; PARTITIONS as usize];
        for row in described["partitions"].as_array().expect("a list") {
            offsets[row["partition"].as_u64().expect("a number") as usize] =
                row["offset"].as_u64().unwrap_or(0);
        }
        offsets
    }

    /// Waits until `holds` for each group, given the end when the step began. A group that fails takes no further part.
    fn step(&mut self, what: &str, patience: Duration, holds: impl Fn(&Run, &Group, u64) -> bool) {
        let (begin, end) = (Instant::now(), self.end);
        let mut waiting = std::mem::take(&mut self.groups);
        loop {
            for group in waiting
                .extract_if(.., |group| holds(self, group, end))
                .collect::<Vec<_>>()
            {
                println!("ok {}/{what} ({} s)", group.name, begin.elapsed().as_secs());
                self.groups.push(group);
            }
            if waiting.is_empty() || begin.elapsed() >= patience {
                break;
            }
            if self.is_producing {
                self.produce();
            }
            std::thread::sleep(Duration::from_millis(300));
        }
        for group in waiting {
            let errors: Vec<String> = group.members.iter().map(Member::last_errors).collect();
            println!("not ok {}/{what}: {errors:?}", group.name);
        }
    }

    fn kill_broker(&mut self, node: u32) {
        for at in 0..self.groups.len() {
            self.groups[at].committed = self.committed(&self.groups[at]);
        }
        self.cluster.node(node).kill();
        self.step(
            &format!("no commit goes back when broker {node} dies"),
            Duration::ZERO,
            |run, group, _| {
                run.committed(group)
                    .iter()
                    .zip(&group.committed)
                    .all(|(now, before)| now >= before)
            },
        );
        self.produce();
        self.cluster.restart(node);
        for (name, partitions) in [("t", PARTITIONS), ("__consumer_offsets", 50)] {
            self.cluster
                .wait_in_sync(self.cluster.topic(name).expect("it exists"), partitions);
        }
        self.step(
            &format!("commits go on after broker {node} died"),
            PATIENCE,
            has_committed_more,
        );
    }
}

fn has_committed_more(run: &Run, group: &Group, end: u64) -> bool {
    run.committed(group).iter().all(|offset| *offset > end)
}

fn has_read_everything(_: &Run, group: &Group, end: u64) -> bool {
    let read: BTreeSet<_> = group.members.iter().flat_map(Member::records).collect();
    read.into_iter()
        .eq((0..PARTITIONS).flat_map(|partition| (0..end).map(move |offset| (partition, offset))))
}

fn reads_all(member: usize) -> impl Fn(&Run, &Group, u64) -> bool {
    move |_, group, end| group.members[member].reading(end).len() == PARTITIONS as usize
}

fn main() {
    let mut args = std::env::args().skip(1);
    let (ringfence, program) = args
        .next()
        .zip(args.next())
        .expect("usage: group-clients RINGFENCE MEMBER_PROGRAM CLIENT...");
    let groups = args
        .map(|name| Group {
            name,
            members: Vec::new(),
            committed: Vec::new(),
        })
        .collect();
    let cluster = Members::start("group-clients", 3, |mut setup| {
        setup.program = ringfence.clone().into();
        setup
            .shard_aware("PLAINTEXT")
            .config("replica.lag.time.max.ms", "10000")
            .config("group.consumer.session.timeout.ms", "10000")
            .config("group.consumer.heartbeat.interval.ms", "1000")
    });
    let mut run = Run {
        groups,
        cluster: cluster.expect("etcd is installed"),
        program,
        end: 0,
        is_producing: true,
        dir: scratch(),
    };
    run.cluster
        .wait_in_sync(run.cluster.create("t", PARTITIONS, &[]), PARTITIONS);

    run.start_members();
    run.step("a member subscribes", PATIENCE, reads_all(0));
    run.start_members();
    run.step("a second member gets a share", PATIENCE, |_, group, end| {
        !group.members[1].reading(end).is_empty()
    });
    run.step("both commit", PATIENCE, has_committed_more);
    (1..=3).for_each(|node| run.kill_broker(node));
    run.signal_members(1, Signal::KILL);
    run.step("a dead member's share moves", PATIENCE, reads_all(0));
    run.start_members();
    run.stop_members(0);
    run.step("a member that leaves hands over", PATIENCE, reads_all(2));
    run.is_producing = false;
    run.step("no record is skipped", PATIENCE, has_read_everything);
}
