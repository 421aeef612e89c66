//! Ringfence's performance targets, judged on medians.

use super::results::{Metric, Results, Row, System};
use super::workload::Workload;
use crate::figure::Target::{self, AtLeast, AtMost};
use crate::kafka_load::measurement::KEEPS_UP;

/// Name, ratio and limit. The ratio is missing when one side was not measured.
pub(super) type Check = (&'static str, Option<f64>, Target);

pub(super) fn of(results: &Results, row: &Row) -> Vec<Check> {
    [own(results, row), against_earlier_build(row)].concat()
}

/// Nothing may get over a tenth worse than 0.2.0, and keyed traffic must be faster.
fn against_earlier_build(row: &Row) -> Vec<Check> {
    let ratio = |metric| versus(row, System::Before, metric);
    let speed = match row.workload.metrics()[0] {
        Metric::EndToEndP99 => (
            "end-to-end p50 / earlier build",
            ratio(Metric::EndToEndP50),
            AtMost(1.1),
        ),
        Metric::P99 => ("p50 / earlier build", ratio(Metric::P50), AtMost(1.1)),
        rate if row.workload == Workload::Keyed => ("rate / earlier build", ratio(rate), AtLeast(1.6)),
        rate => ("rate / earlier build", ratio(rate), AtLeast(0.9)),
    };
    vec![
        speed,
        ("p99 / earlier build", ratio(Metric::P99), AtMost(1.1)),
        (
            "device bytes / earlier build",
            ratio(Metric::DeviceBytes),
            AtMost(1.1),
        ),
        ("peak RSS / earlier build", ratio(Metric::Memory), AtMost(1.1)),
    ]
}

fn own(results: &Results, row: &Row) -> Vec<Check> {
    let versus_kafka = |metric, least| {
        (
            "rate / Kafka default",
            versus(row, System::Kafka, metric),
            AtLeast(least),
        )
    };
    let device_bytes = |most| {
        (
            "device bytes / payload",
            ours(row, Metric::DeviceBytes),
            AtMost(most),
        )
    };
    match row.workload {
        Workload::BesideReaders | Workload::BesideCatchUp | Workload::BesideDeletion => {
            disturbed(results, row)
        }
        Workload::Moderate => vec![keeps_rate(row), moderate_tail(row)],
        Workload::Batches | Workload::Partitions => {
            let synced = versus(row, System::KafkaSynced, Metric::Written);
            vec![
                versus_kafka(Metric::Written, 1.5),
                ("rate / Kafka synced", synced, AtLeast(10.0)),
            ]
        }
        Workload::Medium => vec![device_bytes(1.15), versus_kafka(Metric::Written, 1.2)],
        Workload::Deep => vec![device_bytes(1.3), versus_kafka(Metric::Written, 1.2)],
        Workload::Large => {
            let share = ratio(ours(row, Metric::Written), ours(row, Metric::FloorRate));
            vec![("rate / floor", share, AtLeast(0.85))]
        }
        Workload::Keyed => vec![(
            "rate / floor",
            ratio(ours(row, Metric::Written), ours(row, Metric::FloorRate)),
            AtLeast(0.9),
        )],
        Workload::KeyedSteady => vec![
            keeps_rate(row),
            (
                "p99 / floor",
                ratio(ours(row, Metric::P99), ours(row, Metric::FloorP99)),
                AtMost(3.0),
            ),
        ],
        Workload::Small => vec![versus_kafka(Metric::Records, 3.0)],
        Workload::Cold | Workload::ColdReaders | Workload::Readers => vec![versus_kafka(Metric::Read, 1.0)],
        _ => Vec::new(),
    }
}

fn disturbed(results: &Results, row: &Row) -> Vec<Check> {
    let against = |baseline, metric| {
        ratio(
            ours(row, metric),
            ours(results.row(baseline, row.replicas)?, metric),
        )
    };
    vec![
        keeps_rate(row),
        (
            "p50 / undisturbed",
            against(Workload::Light, Metric::P50),
            AtMost(3.0),
        ),
        (
            "p99 / undisturbed",
            against(Workload::Light, Metric::P99),
            AtMost(3.0),
        ),
        (
            "read rate / readers alone",
            against(Workload::Readers, Metric::Read),
            AtLeast(0.6),
        ),
    ]
}

fn keeps_rate(row: &Row) -> Check {
    ("rate / offered", ours(row, Metric::Share), AtLeast(KEEPS_UP))
}

fn moderate_tail(row: &Row) -> Check {
    let device = ratio(
        ours(row, Metric::P99),
        ours(row, Metric::DeviceP99).map(|p99| 2.0 * p99),
    );
    let ratios = versus(row, System::Kafka, Metric::P99).into_iter().chain(device);
    (
        "p99 / max(Kafka default, 2 x device)",
        ratios.reduce(f64::min),
        AtMost(1.0),
    )
}

fn ours(row: &Row, metric: Metric) -> Option<f64> {
    row.median(System::Ringfence, metric)
}

fn versus(row: &Row, system: System, metric: Metric) -> Option<f64> {
    ratio(ours(row, metric), row.median(system, metric))
}

fn ratio(value: Option<f64>, baseline: Option<f64>) -> Option<f64> {
    Some(value? / baseline?)
}

/// Memory is judged on the worst run.
pub(super) fn memory(results: &Results) -> Check {
    let runs = results.rows.iter().flat_map(|row| row.of(System::Ringfence));
    let ratios =
        runs.filter_map(|run| Some(run.usage.peak_rss_bytes as f64 / run.memory_limit_bytes? as f64));
    ("peak RSS / --memory-bytes", ratios.reduce(f64::max), AtMost(1.0))
}
