//! Tests of the comparison and its reports.

use super::results::Run;
use super::*;

fn results(ringfence: [f64; 3]) -> Results {
    let mut results = Results::default();
    for (system, rates) in [(System::Ringfence, ringfence), (System::Kafka, [200.0; 3])] {
        for rate in rates {
            let mut run = Run::default();
            let produced = run.load.produce.insert(Default::default());
            produced.mb_per_s = rate;
            produced.latency.curve = vec![(50.0, 0.0), (99.0, 3.0)];
            results.add(Workload::Batches, 1, system, run);
        }
    }
    results
}

#[test]
fn medians_decide_targets_and_lost_rows() {
    let lost = render::markdown(&results([100.0, 900.0, 150.0]));
    assert!(
        lost.contains("| 150 (100–900) | 200 (200–200) |  | Kafka ahead |"),
        "{lost}"
    );
    assert!(lost.contains("| 0.75 | >= 1.5 | MISSED |"), "{lost}");
    assert!(
        !lost.contains("rate / Kafka synced"),
        "no verdict without a measurement"
    );
    let won = render::markdown(&results([100.0, 300.0, 310.0]));
    assert!(
        won.contains("| 1.50 | >= 1.5 | met |") && !won.contains("Kafka ahead"),
        "{won}"
    );
}

#[test]
fn page_escapes_text_and_is_the_same_from_json() -> Outcome<()> {
    let mut results = results([0.0; 3]);
    results.setup.push("<script>&".into());
    let page = render::html(&results);
    assert!(page.contains("&lt;script&gt;&amp;") && !page.contains("<script") && !page.contains("NaN"));
    let dir = tempfile::tempdir()?;
    render::write(&results, dir.path())?;
    let twice = vec![dir.path().join("comparison.json"); 2];
    assert_eq!(render::html(&Results::read(&twice)?), page);
    Ok(())
}

#[test]
fn workloads_bring_their_baselines() {
    let only = [Workload::BesideCatchUp];
    assert_eq!(
        Workload::select(&only, 3),
        [Workload::Light, Workload::BesideCatchUp]
    );
    assert_eq!(Workload::select(&only, 1), []);
}

#[test]
fn perf_test_counts_only_when_all_records_were_sent() {
    let line = "500 records sent, 2000.0 records/sec (1.91 MB/sec), 5.10 ms avg latency, 90.00 ms max latency, \
                4 ms 50th, 8 ms 95th, 9 ms 99th, 80 ms 99.9th.";
    let produced = kafka::parse_summary(line, 500).expect("a summary");
    assert_eq!((produced.mb_per_s, produced.latency.p99_ms), (2.0, 9.0));
    assert!(kafka::parse_summary(line, 600).is_none());
}
