//! `cleaned-log-clients RINGFENCE READ_PROGRAM CLIENT...`: each client reads a heavily cleaned topic from several offsets and
//! times, with small and large fetches. Prints `ok` or `not ok` for each; `scripts/clients` runs it.

#![forbid(unsafe_code)]

use std::process::{Command, ExitCode, Output};
use std::thread;

use ringfence_harness::cleaned::{CleanedTopic, PARTITIONS, TOPIC};
use ringfence_harness::keyed::{self, Keyed, TIME};
use ringfence_harness::process::{Setup, scratch};

const PATIENCE_SECONDS: &str = "150";
const LARGE: u32 = 1 << 20;

/// One read of all partitions to their end.
struct Case {
    /// `FETCH_BYTES:OFFSET` or `FETCH_BYTES:@TIME`.
    name: String,
    start: u64,
}

fn cases(topic: &CleanedTopic, client: &str) -> Vec<Case> {
    // kafka-go stalls if a response ends with a compressed batch whose last record is removed. Kafka keeps such batches too.
    let [least, small] = if client == "kafka-go" { [LARGE; 2] } else { [1, 200] };
    let by_offset = |bytes: u32, start: u64| Case {
        name: format!("{bytes}:{start}"),
        start,
    };
    let by_time = |start: &u64| Case {
        name: format!("{small}:@{}", TIME + start.cast_signed()),
        start: *start,
    };
    let smallest = topic.starts.iter().map(|start| by_offset(least, *start));
    let timed = topic.starts.iter().skip(1).step_by(2).map(by_time);
    let whole = (least < LARGE).then(|| by_offset(LARGE, 0));
    smallest.chain(timed).chain(whole).collect()
}

/// The output has a line `CASE PARTITION OFFSET KEY VALUE` for each record.
fn judge(topic: &CleanedTopic, cases: &[Case], output: &Output) -> Result<(), String> {
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let errors: Vec<&str> = stderr.lines().rev().take(8).collect();
    let ending = format!("{}; {}", output.status, errors.join(" | "));
    for (case, partition) in cases
        .iter()
        .flat_map(|case| (0..PARTITIONS).map(move |at| (case, at)))
    {
        let prefix = format!("{} {partition} ", case.name);
        let found: Vec<&str> = stdout
            .lines()
            .filter_map(|line| line.strip_prefix(&prefix))
            .collect();
        let expected: Vec<String> = topic.from(case.start).iter().map(Keyed::line).collect();
        if found != expected {
            return Err(format!(
                "{prefix}should be {expected:?}, but is {found:?}; {ending}"
            ));
        }
    }
    output.status.success().then_some(()).ok_or(ending)
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [ringfence, program, clients @ ..] = &args[..] else {
        eprintln!("usage: cleaned-log-clients RINGFENCE READ_PROGRAM CLIENT...");
        return ExitCode::from(2);
    };
    let dir = scratch();
    let setup = keyed::eager(Setup::of(ringfence.into(), dir.path()).small().small_server());
    let broker = setup.config("group.initial.rebalance.delay.ms", "0").start();
    let topic = CleanedTopic::create(&broker);
    let bootstrap = broker.setup.kafka.to_string();
    let last = topic.survivors.last().map_or(0, |record| record.offset);
    let read = |client: &str| {
        let cases = cases(&topic, client);
        let output = Command::new("timeout")
            .args([PATIENCE_SECONDS, program, client, &bootstrap, TOPIC])
            .args([PARTITIONS.to_string(), last.to_string()])
            .args(cases.iter().map(|case| &case.name))
            .output();
        match judge(&topic, &cases, &output.expect("timeout is installed")) {
            Ok(()) => println!("ok {client}/cleaned-log"),
            Err(cause) => println!("not ok {client}/cleaned-log: {cause}"),
        }
    };
    thread::scope(|scope| {
        for client in clients {
            scope.spawn(|| read(client));
        }
    });
    ExitCode::SUCCESS
}
