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

/// Nothing may get over a tenth worse.
fn against_earlier_build(row: &Row) -> Vec<Check> {
    let ratio = |metric| Some(row.median(System::Ringfence, metric)? / row.median(System::Before, metric)?);
    match row.workload.metrics()[0] {
        Metric::EndToEndP99 => vec![(
            "end-to-end p50 / earlier build",
            ratio(Metric::EndToEndP50),
            AtMost(1.1),
        )],
        Metric::P99 => vec![("p50 / earlier build", ratio(Metric::P50), AtMost(1.1))],
        rate => vec![("rate / earlier build", ratio(rate), AtLeast(0.9))],
    }
}

fn own(results: &Results, row: &Row) -> Vec<Check> {
    let ours = |metric| row.median(System::Ringfence, metric);
    let versus = |system, metric| Some(ours(metric)? / row.median(system, metric)?);
    let against = |baseline, metric| {
        Some(
            ours(metric)?
                / results
                    .row(baseline, row.replicas)?
                    .median(System::Ringfence, metric)?,
        )
    };
    let keeps_rate = ("rate / offered", ours(Metric::Share), AtLeast(KEEPS_UP));
    match row.workload {
        Workload::BesideReaders | Workload::BesideCatchUp | Workload::BesideDeletion => vec![
            keeps_rate,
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
        ],
        Workload::Moderate => {
            let device = ours(Metric::P99)
                .zip(ours(Metric::DeviceP99))
                .map(|(ours, device)| ours / (2.0 * device));
            let ratio = versus(System::Kafka, Metric::P99)
                .into_iter()
                .chain(device)
                .reduce(f64::min);
            vec![
                keeps_rate,
                ("p99 / max(Kafka default, 2 x device)", ratio, AtMost(1.0)),
            ]
        }
        Workload::Batches | Workload::Partitions => vec![
            (
                "rate / Kafka default",
                versus(System::Kafka, Metric::Written),
                AtLeast(1.5),
            ),
            (
                "rate / Kafka synced",
                versus(System::KafkaSynced, Metric::Written),
                AtLeast(10.0),
            ),
        ],
        Workload::Medium | Workload::Deep => vec![
            (
                "device bytes / payload",
                ours(Metric::DeviceBytes),
                AtMost(if row.workload == Workload::Medium {
                    1.15
                } else {
                    1.3
                }),
            ),
            (
                "rate / Kafka default",
                versus(System::Kafka, Metric::Written),
                AtLeast(1.2),
            ),
        ],
        Workload::Large => {
            let share = ours(Metric::Written).zip(ours(Metric::FloorRate));
            vec![(
                "rate / device",
                share.map(|(ours, device)| ours / device),
                AtLeast(0.85),
            )]
        }
        Workload::Small => vec![(
            "rate / Kafka default",
            versus(System::Kafka, Metric::Records),
            AtLeast(3.0),
        )],
        Workload::Cold => vec![(
            "rate / Kafka default",
            versus(System::Kafka, Metric::Read),
            AtLeast(1.0),
        )],
        _ => Vec::new(),
    }
}

/// Memory is judged on the worst run.
pub(super) fn memory(results: &Results) -> Check {
    let runs = results.rows.iter().flat_map(|row| row.of(System::Ringfence));
    let ratios =
        runs.filter_map(|run| Some(run.usage.peak_rss_bytes as f64 / run.memory_limit_bytes? as f64));
    ("peak RSS / --memory-bytes", ratios.reduce(f64::max), AtMost(1.0))
}
