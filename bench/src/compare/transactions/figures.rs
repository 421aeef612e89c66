//! The targets of the transaction benchmark.

use super::failover::Failover;
use super::{Row, Samples};
use crate::compare::help;
use crate::compare::results::System;
use crate::figure::Figure;
use crate::figure::Target::{AtLeast, AtMost};
use crate::latency::median;

pub(super) fn unit(row: Row) -> &'static str {
    match row {
        Row::Rate => "transactions/s",
        Row::Latency => "ms",
        Row::Failover => "s",
    }
}

fn summary(row: Row, system: System, values: &[f64]) -> String {
    format!(
        "{}: {:.2} {}, the median of {values:.2?}",
        system.title(),
        median(values),
        unit(row)
    )
}

/// Ringfence's median by that of each other system; without one, the median itself.
pub(super) fn ratios(row: Row, replicas: i16, samples: &Samples) -> Vec<Figure> {
    let ours = &samples[&System::Ringfence];
    let alone = Figure {
        name: format!("{}, replicas {replicas}", help(&row)),
        measured: summary(row, System::Ringfence, ours),
        reference: String::new(),
        value: median(ours),
        target: None,
        notes: Vec::new(),
    };
    if samples.len() == 1 {
        return vec![alone];
    }
    let target = if row == Row::Rate {
        AtLeast(2.0)
    } else {
        AtMost(1.0)
    };
    let others = samples.iter().filter(|(system, _)| **system != System::Ringfence);
    Vec::from_iter(others.map(|(system, theirs)| Figure {
        name: format!("{} / {}", alone.name, system.title()),
        reference: summary(row, *system, theirs),
        value: alone.value / median(theirs),
        target: system.is_kafka().then_some(target),
        ..alone.clone()
    }))
}

pub(super) fn failover(system: System, runs: &[Failover]) -> Figure {
    let seconds = Vec::from_iter(runs.iter().map(|run| run.resumed.as_secs_f64()));
    Figure {
        name: format!("{}: {}", help(&Row::Failover), system.title()),
        measured: summary(Row::Failover, system, &seconds),
        reference: String::new(),
        value: median(&seconds),
        target: (system == System::Ringfence).then_some(AtMost(1.0)),
        notes: runs.iter().map(ToString::to_string).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_ratio_to_kafka_has_a_target() {
        let samples = Samples::from([
            (System::Ringfence, vec![90.0, 1.0, 6.0]),
            (System::Kafka, vec![2.0]),
            (System::Before, vec![12.0]),
        ]);
        for (row, target) in [(Row::Rate, AtLeast(2.0)), (Row::Latency, AtMost(1.0))] {
            let found = Vec::from_iter(
                ratios(row, 1, &samples)
                    .iter()
                    .map(|figure| (figure.value, figure.target)),
            );
            assert_eq!(found, [(3.0, Some(target)), (0.5, None)]);
        }
    }
}
