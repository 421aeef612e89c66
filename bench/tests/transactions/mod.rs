//! `torture --transactions`. `RINGFENCE_TORTURE_ROUNDS` repeats the faults, for a long run.

use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::process::{Child, Command};
use std::thread;
use std::time::Duration;

use ringfence_harness::kafka::Client;
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, Setup, cli, scratch, wait_until};
use ringfence_harness::transactions::{Producer, Protocol, Router};
use serde_json::Value;
use tempfile::TempDir;

use super::{Case, TOPIC, bench, number};

const PARTITIONS: u32 = 6;
const INJECTION: [&str; 1] = ["--enable-fault-injection"];

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    Pause,
    /// The arguments of `ringfence fault add`. A restart follows.
    Disk(&'static str),
}

const FAULTS: [Fault; 5] = [
    Fault::Kill,
    Fault::Pause,
    Fault::Disk("torn-write --class journal --operation write --times 1"),
    Fault::Disk("enospc --class journal --operation write --times 1"),
    Fault::Disk("stall --class journal --operation write --stall-ms 500 --times 2"),
];

fn faults() -> impl Iterator<Item = Fault> {
    let rounds = std::env::var("RINGFENCE_TORTURE_ROUNDS").map_or(1, |it| it.parse().expect("a number"));
    (0..rounds).flat_map(|_| FAULTS)
}

impl Fault {
    /// `hold` returns when the fault has lasted long enough.
    fn apply(self, broker: &mut Broker, hold: impl Fn()) {
        match self {
            Fault::Kill => broker.kill(),
            Fault::Pause => broker.signal("STOP"),
            Fault::Disk(rule) => {
                broker.run(&format!("fault add {rule}"), "");
                wait_until("the disk fault", || broker.output().contains("injected fault"));
            }
        }
        hold();
        match self {
            Fault::Pause => broker.signal("CONT"),
            Fault::Kill | Fault::Disk(_) => broker.kill_and_restart(),
        }
    }
}

/// A run that lasts until it is interrupted.
struct Run {
    child: Child,
    dir: TempDir,
}

impl Run {
    fn start(broker: &Broker, more: &str) -> Run {
        let (dir, address) = (scratch(), broker.setup.native);
        let args = format!(
            "torture --transactions --transaction-timeout 3 --bootstrap {address} --topic {TOPIC} \
             --partitions {PARTITIONS} --producers 8 --rate 1000 --minutes 600 --quiet 0 --history history --json {more}"
        );
        let report = File::create(dir.path().join("report")).expect("a writable folder");
        let child = Command::new(bench())
            .args(args.split_whitespace())
            .current_dir(dir.path())
            .stdout(report)
            .spawn();
        let run = Run {
            child: child.expect("torture starts"),
            dir,
        };
        wait_until("a history", || run.dir.path().join("history").exists());
        run.wait_for_commits();
        run
    }

    fn mark(&self, text: &str) {
        let marks = self.dir.path().join("torture.marks").display().to_string();
        assert_eq!(
            cli(bench(), &["torture", "mark", "--marks", &marks, text], b"").code,
            0
        );
    }

    fn wait_for_commits(&self) {
        let mut history = File::open(self.dir.path().join("history")).expect("a history");
        history.seek(SeekFrom::End(0)).expect("a plain file");
        let mut commits = 0;
        wait_until("more commits", || {
            commits += io::read_to_string(&history)
                .expect("text")
                .matches("txn: committed")
                .count();
            commits >= 30
        });
    }

    fn assert_passes(mut self) {
        assert_eq!(
            cli("kill".as_ref(), &["-INT", &self.child.id().to_string()], b"").code,
            0
        );
        let status = self.child.wait().expect("it is our child");
        let text = fs::read_to_string(self.dir.path().join("report")).expect("a report");
        println!("{text}");
        assert!(status.success());
        let report: Value = serde_json::from_str(&text).expect("JSON");
        let count = |name| number(&report, name);
        assert_eq!(
            count("final_reads"),
            count("acknowledged") + count("unknown_stored")
        );
        assert!(count("live_reads") > 0 && number(&report["transactions"], "aborted") > 0);
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn one_node_passes_under_kills_pauses_and_disk_faults() {
    let dir = scratch();
    let mut broker = Setup::new(dir.path())
        .small()
        .eight_cores()
        .args(&INJECTION)
        .start();
    let run = Run::start(&broker, "");
    for fault in faults() {
        run.mark(&format!("{fault:?}"));
        fault.apply(&mut broker, || thread::sleep(Duration::from_millis(200)));
        run.wait_for_commits();
    }
    run.assert_passes();
}

#[test]
fn a_cluster_passes_under_kills_pauses_and_disk_faults() {
    let Some(mut cluster) = Members::start("transactional torture", 3, |setup| {
        setup.eight_cores().args(&INJECTION)
    }) else {
        return;
    };
    let run = Run::start(
        &cluster.brokers[0],
        "--replication 3 --topic-config min.insync.replicas=2",
    );
    let topics = [(TOPIC, PARTITIONS), ("__transaction_state", 50)];
    for (fault, node) in faults().zip((1..=3).cycle()) {
        for (name, partitions) in topics {
            cluster.wait_in_sync(cluster.topic(name).expect("it exists"), partitions);
        }
        run.mark(&format!("node {node}: {fault:?}"));
        // The other two must take over.
        fault.apply(cluster.node(node), || run.wait_for_commits());
        run.wait_for_commits();
    }
    run.assert_passes();
}

#[test]
fn a_cluster_passes_beside_an_operator_and_rack_aware_consumers() {
    let in_rack = |setup: Setup| {
        let rack = format!("broker.rack={}", setup.native.port());
        setup.eight_cores().args(&["--set", &rack])
    };
    let Some(mut cluster) = Members::start("torture with an operator", 3, in_rack) else {
        return;
    };
    // The limit is no target here, because other tests compete for the cores.
    let run = Run::start(
        &cluster.brokers[0],
        "--replication 3 --rack-aware --consumers 3 --operator drain,rebalance,settings,quotas --operate-every 0.3 --recovery-limit 120",
    );
    let has_acted = |action| {
        let history = fs::read_to_string(run.dir.path().join("history")).expect("a history");
        history.contains(&format!("operator: {action} accepted"))
    };
    wait_until("each action", || {
        ["drain", "rebalance", "settings", "quotas"]
            .into_iter()
            .all(has_acted)
    });
    wait_until("a read from a follower", || {
        let serves = |broker: &Broker| broker.metric("ringfence_follower_read_bytes_total") > 0.0;
        cluster.brokers.iter().any(serves)
    });
    Fault::Kill.apply(cluster.node(3), || run.wait_for_commits());
    run.assert_passes();
}

/// The violations of a run in which `interfere` acts before the final read.
fn violations_after(interfere: impl Fn(&Broker)) -> Vec<String> {
    let mut case = Case::new();
    let meeting = case.meeting("final");
    let command = meeting.command();
    let args = "--transactions --records 200 --transaction-timeout 2 --ready-timeout 2 --final-command";
    case.torture(&args.split(' ').chain([&*command]).collect::<Vec<_>>());
    meeting.wait();
    wait_until("the end of all transactions", || {
        case.broker.run("transactions list --open --json", "").trim() == "[]"
    });
    interfere(&case.broker);
    meeting.done();
    let (code, report) = case.end();
    assert_eq!(code, 3, "{report}");
    case.check_again(3, &report);
    let violations = report["violations"].as_array().expect("a list").iter();
    let kinds = violations.map(|violation| {
        assert!(
            violation["excerpt"].to_string().contains("txn: drained"),
            "{report}"
        );
        violation["kind"].as_str().expect("a name").to_owned()
    });
    kinds.collect()
}

#[test]
fn deleted_records_are_lost_writes_and_torn_transactions() {
    let kinds = violations_after(|broker| {
        let mut client = Client::connect(broker.setup.kafka).expect("it listens");
        for partition in 0..2 {
            assert_eq!(client.delete_records(TOPIC, partition, -1).error_code, 0);
        }
    });
    assert_eq!(kinds, ["lost-write", "torn-transaction"]);
}

#[test]
fn a_transaction_that_stays_open_is_a_stuck_stable_offset() {
    let kinds = violations_after(|broker| {
        let mut producer = Producer::new(Router::to([broker]), "stranger", Protocol::V2);
        producer.init(Duration::from_secs(900)).unwrap();
        producer.send(TOPIC, 1, "open").unwrap();
    });
    assert_eq!(kinds, ["stuck-stable-offset"]);
}
