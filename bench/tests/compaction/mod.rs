//! `ringfence-bench compare --compaction` against a real broker.

use std::fs;
use std::path::Path;

use ringfence_bench::figure::Figures;
use ringfence_harness::process::{CliOutput, cli, program, scratch};

pub(crate) fn compare(dir: &Path, options: &str) -> CliOutput {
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

/// The command fails unless the compacted log holds exactly the latest record of each key.
#[test]
fn compaction_is_measured_and_verified() {
    let dir = scratch();
    let output = compare(
        dir.path(),
        "--compaction zstd,latency --systems ringfence --keys 2000 --rounds 1 --repeats 0 --seconds 0.1 --memory-bytes 128MiB",
    );
    assert_eq!(output.code, 0, "{}", output.stderr);
    let json = fs::read(dir.path().join("compaction.json")).expect("a report");
    let Figures { figures } = serde_json::from_slice(&json).expect("figures");
    let with_target = Vec::from_iter(
        figures
            .iter()
            .filter(|figure| figure.target.is_some())
            .map(|figure| &figure.name),
    );
    assert_eq!(
        with_target,
        [
            "2000 keys written 4 times, compression zstd: Ringfence's memory",
            "2000 keys written 4 times, compression none: produce p99 during cleaning"
        ]
    );
}

#[test]
fn contradictory_options_are_refused() {
    let dir = scratch();
    for (options, cause) in [
        ("--compaction --systems kafka", "--systems"),
        ("--compaction --security", "--security"),
        ("--compaction --keys 0", "--keys"),
        ("--transactions --systems kafka", "--systems"),
        ("--transactions --compaction", "--compaction"),
        ("--keys 5", "--compaction"),
    ] {
        let output = compare(dir.path(), options);
        assert!(
            output.code != 0 && output.stderr.contains(cause),
            "{options}: {}",
            output.stderr
        );
    }
}
