//! The targets of the security benchmark, as ratios of medians.

use super::{Sample, Samples, Side};
use crate::compare::workload::Workload;
use crate::figure::Figure;
use crate::figure::Target::{self, AtLeast, AtMost};
use crate::latency::median;

/// A unit, and how to read it.
type Metric = (&'static str, fn(&Sample) -> f64);
/// The first side is divided by the second.
type Ratio = (Side, Side, Metric, Option<Target>);

const THROUGHPUT: Metric = ("MB/s", |sample| sample.produced.mb_per_s);
const RECORDS: Metric = ("records/s", |sample| sample.produced.records_per_s);
const P99: Metric = ("ms p99", |sample| sample.produced.latency.p99_ms);
const CPU: Metric = ("µs of broker CPU per request", |sample| {
    sample.usage.cpu_cores * 1e6 / sample.produced.batches_per_s
});

fn ratios(workload: Workload) -> &'static [Ratio] {
    match workload {
        Workload::Large => &[
            (Side::Tls, Side::Plaintext, THROUGHPUT, Some(AtLeast(0.7))),
            (Side::Tls, Side::Plaintext, CPU, None),
            (Side::Tls, Side::KafkaTls, THROUGHPUT, Some(AtLeast(1.0))),
            (Side::Plaintext, Side::Before, THROUGHPUT, Some(AtLeast(1.0))),
        ],
        Workload::Small => &[
            (Side::Tls, Side::Plaintext, RECORDS, None),
            (Side::ManyAcls, Side::Tls, CPU, Some(AtMost(1.05))),
            (Side::Plaintext, Side::Before, RECORDS, Some(AtLeast(1.0))),
            (Side::Plaintext, Side::Before, CPU, None),
        ],
        Workload::Light => &[
            (Side::Handshakes, Side::Tls, P99, Some(AtMost(3.0))),
            (Side::Logins, Side::Tls, P99, Some(AtMost(3.0))),
        ],
        _ => &[],
    }
}

/// Leaves out the ratios of which a side was not measured.
pub(super) fn of(workload: Workload, samples: &Samples) -> Vec<Figure> {
    let figure = |&(side, baseline, metric, target): &Ratio| {
        let (ours, measured) = summary(samples.get(&side)?, metric);
        let (theirs, reference) = summary(samples.get(&baseline)?, metric);
        let slowest = samples[&side]
            .iter()
            .filter_map(|sample| sample.handshakes_per_s)
            .reduce(f64::min);
        Some(Figure {
            name: format!("{}: {} / {}", workload.title(), side.title(), baseline.title()),
            measured,
            reference,
            value: ours / theirs,
            target,
            notes: Vec::from_iter(slowest.map(|rate| format!("at least {rate:.0} handshakes/s in each run"))),
        })
    };
    ratios(workload).iter().filter_map(figure).collect()
}

fn summary(samples: &[Sample], (unit, read): Metric) -> (f64, String) {
    let values = Vec::from_iter(samples.iter().map(read));
    let median = median(&values);
    (median, format!("{median:.2} {unit}, the median of {values:.2?}"))
}
