//! `ringfence-bench compare` against real brokers.

use std::fs;
use std::path::Path;

use ringfence_harness::process::{CliOutput, cli, program, scratch};
use serde_json::Value;

const QUICK: &str = "--replicas 1 --seconds 0.2 --memory-bytes 128MiB --ringfence-cores 1";

fn compare(dir: &Path, options: &str) -> CliOutput {
    let (dir, broker) = (dir.to_string_lossy(), program().to_string_lossy());
    let mut arguments = vec![
        "compare",
        "--data-dir",
        &dir,
        "--out",
        &dir,
        "--ringfence",
        &broker,
    ];
    arguments.extend(options.split(' '));
    cli(Path::new(env!("CARGO_BIN_EXE_ringfence-bench")), &arguments, &[])
}

#[test]
fn an_earlier_build_and_the_floors_are_measured() {
    let dir = scratch();
    let options = format!(
        "{QUICK} --systems ringfence --rounds 1 --repeats 0 --jvm-warm-up 1 --laps 0.01 --only small,deep,keyed-idempotent,keyed-steady-consumers --before {}",
        program().display()
    );
    let output = compare(dir.path(), &options);
    assert_eq!(output.code, 0, "{}", output.stderr);
    let report = fs::read_to_string(dir.path().join("comparison.md")).expect("a report");
    for line in [
        "160 in flight | 1 | rate / earlier build",
        "160 in flight | 1 | p99 / earlier build",
        "160 in flight | 1 | device bytes per payload byte",
        "160 in flight | 1 | CPU s per GB",
        "160 in flight | 1 | floor: MB/s",
        "200 connections | 1 | floor: records/s",
        "with consumers | 1 | end-to-end p99 ms",
        "with consumers | 1 | floor: p50 ms",
        "with consumers | 1 | floor: p99 ms",
        "idempotent | 1 | peak RSS / earlier build",
    ] {
        assert!(report.contains(line), "no '{line}' in\n{report}");
    }
}

#[test]
fn requests_are_counted_on_pretended_cores() {
    let dir = scratch();
    let output = compare(dir.path(), "--many-cores 8 --seconds 0.5 --instructions none");
    assert_eq!(output.code, 0, "{}", output.stderr);
    assert!(String::from_utf8_lossy(&output.stdout).contains("Instructions: not counted"));
    let json = fs::read(dir.path().join("many-cores.json")).expect("a report");
    let row = &serde_json::from_slice::<Value>(&json).expect("JSON")["rows"][0];
    assert!(
        row["pretended_cores"] == 8 && row["instructions"].is_null(),
        "{row}"
    );
    for (count, least) in [
        ("owners", 1.0),
        ("journal_writes", 0.0),
        ("device_bytes", 6400.0),
        ("wake_ups", 0.0),
    ] {
        assert!(row[count].as_f64() > Some(least), "{row}");
    }
}
