//! The result of one run.

use std::fmt;
use std::ops::Range;
use std::time::{Instant, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::latency::Latencies;
use crate::threads::GeneratorUsage;

const CURVE: [f64; 12] = [
    10.0, 50.0, 75.0, 90.0, 95.0, 98.0, 99.0, 99.5, 99.8, 99.9, 99.95, 99.99,
];
/// The share of the offered rate that counts as keeping up.
pub(crate) const KEEPS_UP: f64 = 0.97;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) produce: Option<Produced>,
    pub(crate) consume: Option<Consumed>,
    pub(crate) end_to_end: Option<Distribution>,
    pub(crate) backlog: Option<Consumed>,
    #[serde(default)]
    pub(crate) generator: GeneratorUsage,
    #[serde(default)]
    pub(crate) period: Period,
}

/// When a measurement took place, by the wall clock.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Period {
    pub(crate) start_unix_s: f64,
    pub(crate) seconds: f64,
}

impl Period {
    pub(crate) fn of(past: Range<Instant>) -> Period {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        Period {
            start_unix_s: now.saturating_sub(past.start.elapsed()).as_secs_f64(),
            seconds: (past.end - past.start).as_secs_f64(),
        }
    }

    pub(super) fn rate(self, count: u64) -> f64 {
        if self.seconds > 0.0 { count as f64 / self.seconds } else { 0.0 }
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Produced {
    pub(crate) offered_per_s: Option<f64>,
    /// Acknowledged without an error during the measurement.
    pub(crate) batches: u64,
    pub(crate) batches_per_s: f64,
    pub(crate) records_per_s: f64,
    pub(crate) mb_per_s: f64,
    /// Responses with a retriable error, warm-up included.
    pub(crate) errors: u64,
    /// Due but not sent by the end. Their wait until then counts as their latency.
    pub(crate) unsent: u64,
    pub(crate) latency: Distribution,
}

impl Produced {
    /// The acknowledged share of the offered rate.
    pub(crate) fn share(&self) -> Option<f64> {
        Some(self.batches_per_s / self.offered_per_s?)
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Consumed {
    pub(crate) bytes: u64,
    pub(crate) mb_per_s: f64,
    /// How often a reader returned to the start of a partition.
    pub(crate) wraps: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Distribution {
    pub(crate) count: u64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
    /// Percentile and milliseconds.
    pub(crate) curve: Vec<(f64, f64)>,
    /// See [`Latencies::encode`]. Percentiles cannot be merged without it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) histogram: String,
}

impl Distribution {
    pub(crate) fn of(latencies: &Latencies) -> Distribution {
        Distribution {
            count: latencies.count(),
            p50_ms: latencies.percentile_ms(50.0),
            p99_ms: latencies.percentile_ms(99.0),
            max_ms: latencies.percentile_ms(100.0),
            curve: CURVE
                .map(|percentile| (percentile, latencies.percentile_ms(percentile)))
                .into(),
            histogram: String::new(),
        }
    }

    pub(crate) fn mergeable(latencies: &Latencies) -> Distribution {
        Distribution {
            histogram: latencies.encode(),
            ..Distribution::of(latencies)
        }
    }
}

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "p50 {:.2} ms, p99 {:.2}, max {:.1}",
            self.p50_ms, self.p99_ms, self.max_ms
        )
    }
}

impl fmt::Display for Produced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.1} MB/s, {:.0} records/s",
            self.mb_per_s, self.records_per_s
        )?;
        if let Some(offered) = self.offered_per_s {
            write!(f, ", {:.0} of {offered:.0} batches/s", self.batches_per_s)?;
        }
        write!(f, ", {}, {} errors", self.latency, self.errors)
    }
}

impl fmt::Display for Measurement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            self.produce
                .as_ref()
                .map(|produced| format!("produce {produced}")),
            self.consume
                .as_ref()
                .map(|read| format!("consume {:.1} MB/s", read.mb_per_s)),
            self.end_to_end
                .as_ref()
                .map(|latency| format!("end to end {latency}")),
            self.backlog
                .as_ref()
                .map(|read| format!("backlog {:.0} MB/s, {} wraps", read.mb_per_s, read.wraps)),
        ];
        f.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join("; "))
    }
}
