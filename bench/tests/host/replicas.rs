//! `host --production`, which starts three brokers of its own.

use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{fs, thread};

use ringfence_harness::etcd::Etcd;
use ringfence_harness::process::{scratch, skip, wait_until};
use rustix::process::{Pid, Signal, kill_process};

use super::{entries, local, written};

/// Long enough for an eviction, which takes 0.7 s.
const PAUSE: Duration = Duration::from_millis(1500);

fn children(parent: &Child) -> Vec<i32> {
    let line = format!("\nPPid:\t{}\n", parent.id());
    let processes = fs::read_dir("/proc").expect("procfs").flatten();
    processes
        .filter(|entry| fs::read_to_string(entry.path().join("status")).is_ok_and(|it| it.contains(&line)))
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

fn has_first_segment_open(pid: i32) -> bool {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten();
    descriptors
        .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .any(|path| path.to_string_lossy().contains("/00000000000000000000."))
}

fn is_controller(pid: i32) -> bool {
    let log = fs::read_to_string(format!("/proc/{pid}/fd/2")).expect("the broker logs to a file");
    log.contains("core::controller")
}

/// As a saturated host does, once the load has looked up its leaders.
fn pause_a_broker(bench: &Child) {
    let mut brokers = Vec::new();
    wait_until("the first records on three brokers", || {
        brokers = children(bench);
        brokers.retain(|&pid| has_first_segment_open(pid));
        brokers.len() == 3
    });
    // The session of the controller's own broker is shorter than the pause, whatever the settings.
    let broker = brokers.into_iter().find(|&pid| !is_controller(pid));
    let broker = broker.and_then(Pid::from_raw).expect("two of three brokers");
    kill_process(broker, Signal::STOP).expect("the broker runs");
    thread::sleep(PAUSE);
    kill_process(broker, Signal::CONT).expect("the broker is paused");
}

#[test]
fn three_local_replicas_are_measured_with_and_without_tls_through_a_pause() {
    if !Etcd::is_installed() {
        return skip("host_replicas", "there is no etcd in PATH");
    }
    let [data, out] = [(); 2].map(|()| scratch());
    let bench = Command::new(env!("CARGO_BIN_EXE_ringfence-bench"))
        .args(local(data.path(), out.path()).split(' '))
        .args("--production --cores 1 --only batches-consumers --seconds 0.5".split(' '))
        .args(["--memory-bytes", "128MiB", "--max-bytes", "16MiB"])
        .env_remove("RINGFENCE_COMMAND_CONFIG")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program starts");
    pause_a_broker(&bench);
    let output = bench.wait_with_output().expect("it is our child");
    assert!(output.status.success(), "{output:?}");
    let system = &written(out.path()).0["systems"][2];
    assert_eq!(system["title"], "Ringfence, 3 replicas × 1 core, TLS");
    assert!(
        system["runs"]["batches-consumers"][0]["end_to_end"]["count"].as_u64() > Some(0),
        "{system}"
    );
    assert_eq!(entries(data.path()), 0);
}
