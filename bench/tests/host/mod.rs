//! `ringfence-bench host` on real drives and brokers.

mod older;
mod replicas;

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use ringfence_harness::certificates::Authority;
use ringfence_harness::process::{Setup, free_address, program, scratch, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::kafka_load::{bench, refused};

fn local(data: &Path, out: &Path) -> String {
    format!(
        "host --data-dir {} --out {} --ringfence {}",
        data.display(),
        out.display(),
        program().display()
    )
}

fn entries(dir: &Path) -> usize {
    fs::read_dir(dir).expect("a directory").count()
}

fn written(out: &Path) -> (Value, String) {
    let read = |name| fs::read_to_string(out.join(name)).expect("a report");
    (
        serde_json::from_str(&read("host.json")).expect("JSON"),
        read("host.html"),
    )
}

#[test]
fn a_host_and_a_running_cluster_share_one_page() {
    let ([data, out, again, home], ca) = ([(); 4].map(|()| scratch()), Authority::new("tests"));
    let other = Setup::new(home.path()).small().secure(&ca).start();
    other.run("topics create theirs", "");
    fs::write(data.path().join("device.tmp"), "theirs").expect("a file");
    let output = bench(&format!(
        "{} --cores 1 --only deep,beside-readers --seconds 0.2 --memory-bytes 128MiB --max-bytes 16MiB --cluster <b>&={} {}",
        local(data.path(), out.path()),
        other.setup.kafka,
        other.setup.identity().args().join(" ")
    ));
    assert!(
        output.code == 0 && output.stderr.contains("[9/9,"),
        "{}",
        output.stderr
    );
    let (report, page) = written(out.path());
    for (index, kind) in ["floor", "ringfence", "cluster"].into_iter().enumerate() {
        let system = &report["systems"][index];
        assert_eq!(system["kind"], kind);
        let batches = system["runs"]["deep"][0]["produce"]["batches"].as_u64();
        assert!(
            batches.is_some_and(|batches| batches * 16_000 < 16 << 20),
            "{system}"
        );
    }
    let drained = |system: usize| &report["systems"][system]["runs"]["beside-readers"][0];
    assert!(drained(1)["backlog"]["mb_per_s"].is_number() && drained(1)["produce"].is_object());
    assert!(drained(0).is_null() && drained(2).is_null());
    let drive = &report["hosts"][0]["drives"][0];
    assert!(drive["results"][0]["mb_per_s"].as_f64() > Some(0.0));
    assert!(drive["doctor"][0]["check"].is_string());
    assert!(page.contains("&lt;b&gt;&amp;") && !page.contains("<b>") && !page.contains("NaN"));
    assert_eq!(entries(data.path()), 1);
    assert_eq!(fs::read(data.path().join("device.tmp")).expect("kept"), b"theirs");
    let topics = other.run("topics list", "");
    assert!(topics.contains("theirs") && !topics.contains("load-"), "{topics}");

    let render = format!(
        "host --render {0}/host.json {0}/host.json --out {1}",
        out.path().display(),
        again.path().display()
    );
    assert_eq!(bench(&render).code, 0);
    assert!(written(again.path()).1.contains("[2] Ringfence, 1 core"));
    refused(&render, "already holds results");
}

#[test]
fn bad_input_is_refused_before_anything_is_measured() {
    let data = scratch();
    let (command, dir) = (
        local(data.path(), &data.path().join("out")),
        data.path().display(),
    );
    for (options, cause) in [
        ("--max-bytes 1000000GiB".into(), "MiB free"),
        ("--cores 60000".into(), "lower it"),
        ("--only perf-test".into(), "possible values"),
        (format!("--data-dir {dir}/missing"), "an existing directory"),
        (format!("--data-dir {dir}/."), "twice"),
        (
            format!("--cores 1 --max-bytes 16MiB --cluster {}", free_address()),
            "is the broker running?",
        ),
    ] {
        refused(&format!("{command} {options}"), cause);
        assert_eq!(entries(data.path()), 0);
    }
}

#[test]
fn a_failed_or_interrupted_run_deletes_its_topic() {
    let [home, failed, interrupted] = [(); 3].map(|()| scratch());
    let broker = Setup::new(home.path()).small().start();
    let has_topic = || broker.run("topics list", "").contains("load-");
    let command = |out: &Path, workload| {
        format!(
            "host --cluster {} --seconds 5m --only {workload} --out {}",
            broker.setup.kafka,
            out.display()
        )
    };
    refused(&command(failed.path(), "large"), "incomplete");
    assert!(written(failed.path()).1.contains("MessageTooLarge") && !has_topic());

    let mut child = Command::new(env!("CARGO_BIN_EXE_ringfence-bench"))
        .env_remove("RINGFENCE_COMMAND_CONFIG")
        .args(command(interrupted.path(), "light").split(' '))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("the command starts");
    wait_until("the creation of a topic", has_topic);
    kill_process(Pid::from_child(&child), Signal::INT).expect("it is our child");
    assert_eq!(child.wait().expect("it is our child").code(), Some(1));
    assert!(written(interrupted.path()).1.contains("interrupted") && !has_topic());
}
