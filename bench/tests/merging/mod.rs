//! `ringfence-bench load` on several threads, and `merge` of its results.

use std::fs;
use std::path::Path;
use std::time::UNIX_EPOCH;

use ringfence_harness::process::{Setup, scratch};
use serde_json::{Value, json};

use crate::kafka_load::{bench, refused};

fn json_of(arguments: &str) -> Value {
    let output = bench(&format!("{arguments} --json"));
    assert_eq!(output.code, 0, "{arguments}: {}", output.stderr);
    serde_json::from_slice(&output.stdout).expect("JSON")
}

/// Saves the results, and returns the command that merges them.
fn merge(dir: &Path, results: &[&Value]) -> String {
    let files = results.iter().enumerate().map(|(index, result)| {
        let path = dir.join(format!("{index}.json"));
        fs::write(&path, result.to_string()).expect("a file");
        format!(" {}", path.display())
    });
    format!("merge{}", String::from_iter(files))
}

/// Ten seconds in which every batch took `ms`.
fn result(host: &str, start: u64, batches: u64, ms: u64) -> Value {
    let period = json!({"start_unix_s": start, "seconds": 10});
    let generator = json!({"threads": 1, "running": 1, "waiting_for_core": 0, "was_limit": true});
    let (rate, histogram) = (batches / 10, format!("{ms}000000:{batches}"));
    json!({
        "workload": "same", "period": period, "generator": generator,
        "sources": [{"id": host, "host": host, "period": period, "generator": generator}],
        "produce": {
            "batches": batches, "batches_per_s": rate, "records_per_s": rate, "mb_per_s": rate, "errors": 0, "unsent": 0,
            "latency": {"count": batches, "p50_ms": ms, "p99_ms": ms, "max_ms": ms, "curve": [], "histogram": histogram},
        },
    })
}

#[test]
fn threads_divide_a_load_without_changing_it() {
    let dir = scratch();
    let broker = Setup::new(dir.path()).small().start();
    let kafka = format!("--kafka {} --idempotent --consumers 2", broker.setup.kafka);
    let native = format!("--bootstrap {}", broker.setup.native);
    for (target, consumer_threads) in [(kafka, 2), (native, 0)] {
        let load = format!("load {target} --partitions 3 --batch-bytes 4KiB --bytes 200KiB");
        let one = json_of(&format!("{load} --threads 1"));
        let start = UNIX_EPOCH.elapsed().expect("a clock").as_secs_f64() + 0.5;
        let five = json_of(&format!("{load} --threads 5 --rate 2000 --start-at {start}"));
        assert_eq!(five["generator"]["threads"], 5 + consumer_threads);
        assert_eq!(five["produce"]["batches"], one["produce"]["batches"]);
        assert_eq!(five["produce"]["latency"]["count"], one["produce"]["batches"]);
        assert_eq!(five["consume"]["bytes"], one["consume"]["bytes"]);
        let merged = json_of(&merge(dir.path(), &[&five]));
        assert_eq!(merged["produce"]["latency"], five["produce"]["latency"]);
        assert_eq!(merged["end_to_end"], five["end_to_end"]);
    }
}

#[test]
fn bad_load_options_are_refused() {
    // The name is resolved before the other options are checked.
    refused("load --bootstrap localhost:0 --producers 0", "--producers and");
    refused("load --bootstrap localhost", "expected HOST:PORT");
    refused("load --start-at 30", "Unix time");
    refused("load --shards 60000", "lower --shards");
}

#[test]
fn percentiles_are_those_of_all_requests() {
    let dir = scratch();
    for (slow_batches, p99) in [(50, 1.0), (500, 100.0)] {
        let hosts = [&result("a", 0, 10_000, 1), &result("b", 0, slow_batches, 100)];
        let merged = json_of(&merge(dir.path(), &hosts));
        let ms = ["p50_ms", "p99_ms", "max_ms"]
            .map(|key| merged["produce"]["latency"][key].as_f64().map(f64::round));
        assert_eq!(ms, [1.0, p99, 100.0].map(Some));
        assert_eq!(
            merged["produce"]["batches_per_s"],
            (1000 + slow_batches / 10) as f64
        );
    }
}

#[test]
fn a_partial_overlap_does_not_inflate_the_rate() {
    let dir = scratch();
    let output = bench(&merge(
        dir.path(),
        &[&result("a", 0, 300, 1), &result("b", 5, 300, 1)],
    ));
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        text.contains("40.0 MB/s") && text.contains("generator was the limit"),
        "{text}"
    );
    assert!(output.stderr.contains("only 33 %"), "{}", output.stderr);
}

#[test]
fn results_that_do_not_belong_together_are_refused() {
    let (dir, first) = (scratch(), result("a", 0, 10, 1));
    for (pointer, value, cause) in [
        ("/sources/0/id", json!("a"), "twice"),
        ("/sources/0/period/start_unix_s", json!(60), "--start-at"),
        ("/workload", json!("other"), "workloads differ"),
        ("/produce/latency/histogram", json!("1:9"), "histogram"),
        ("", json!({}), "load --json"),
    ] {
        let mut second = result("b", 0, 10, 1);
        *second.pointer_mut(pointer).expect("a key") = value;
        refused(&merge(dir.path(), &[&first, &second]), cause);
    }
}
