//! Latency against rate, and the knee of that curve.

use std::{fmt, io};

use serde::Serialize;

use super::measurement::{KEEPS_UP, Measurement, Produced};
use super::plan::Plan;

/// Past the knee, p99 is more than this many times the best p99.
const KNEE_FACTOR: f64 = 5.0;

#[derive(Debug, Serialize)]
pub(super) struct Sweep {
    saturation: Measurement,
    steps: Vec<Measurement>,
    knee: Option<Produced>,
}

pub(super) fn run(mut plan: Plan<'_>) -> io::Result<Sweep> {
    let saturation = plan.run()?;
    let limit = saturation
        .produce
        .as_ref()
        .map_or(0.0, |produced| produced.batches_per_s);
    let mut steps = Vec::new();
    for tenths in 1..=10 {
        eprintln!("measuring {tenths}0 % of {limit:.0} batches/s");
        plan.producers.rate = Some((limit * f64::from(tenths) / 10.0).max(1.0));
        steps.push(plan.run()?);
    }
    let knee = knee(steps.iter().filter_map(|step| step.produce.as_ref())).cloned();
    Ok(Sweep {
        saturation,
        steps,
        knee,
    })
}

/// The fastest step that keeps its rate without errors and with a p99 near the best of such steps.
pub(crate) fn knee<'a>(steps: impl Iterator<Item = &'a Produced>) -> Option<&'a Produced> {
    let mut kept = Vec::from_iter(steps.filter(|step| step.errors == 0 && step.share() >= Some(KEEPS_UP)));
    let best = kept.iter().map(|step| step.latency.p99_ms).reduce(f64::min)?;
    kept.retain(|step| step.latency.p99_ms <= KNEE_FACTOR * best);
    kept.into_iter()
        .max_by(|a, b| a.batches_per_s.total_cmp(&b.batches_per_s))
}

impl fmt::Display for Sweep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.steps.iter().try_for_each(|step| writeln!(f, "{step}"))?;
        writeln!(f, "saturation: {}", self.saturation)?;
        writeln!(f, "at saturation, {}", self.saturation.generator)?;
        match &self.knee {
            Some(knee) => write!(f, "knee: {knee}"),
            None => write!(f, "knee: none, the broker kept no rate"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Steps are offered rate, achieved rate and p99.
    fn knee_of(steps: &[(f64, f64, f64)]) -> Option<f64> {
        let steps: Vec<_> = steps
            .iter()
            .map(|&(offered, batches_per_s, p99_ms)| {
                let mut step = Produced {
                    offered_per_s: Some(offered),
                    batches_per_s,
                    ..Produced::default()
                };
                step.latency.p99_ms = p99_ms;
                step
            })
            .collect();
        knee(steps.iter())?.offered_per_s
    }

    #[test]
    fn knee_precedes_rising_latency_or_a_lost_rate() {
        assert_eq!(
            knee_of(&[(1.0, 1.0, 1.0), (2.0, 2.0, 4.0), (3.0, 3.0, 6.0)]),
            Some(2.0)
        );
        assert_eq!(knee_of(&[(1.0, 1.0, 1.0), (2.0, 1.5, 1.0)]), Some(1.0));
        assert_eq!(knee_of(&[(2.0, 1.0, 1.0)]), None);
    }

    #[test]
    fn an_outlier_at_a_low_rate_is_not_the_knee() {
        assert_eq!(
            knee_of(&[(1.0, 1.0, 1.0), (2.0, 2.0, 90.0), (3.0, 3.0, 2.0)]),
            Some(3.0)
        );
    }
}
