//! Encodes values and histograms in the Prometheus format.

use std::fmt;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use ringfence_core::stats::{BOUNDS, Histogram, Kind};

pub(super) fn encode_value(kind: Kind, value: u64, out: MetricEncoder<'_>) -> fmt::Result {
    match kind {
        Kind::Counter => ConstCounter::new(value).encode(out),
        Kind::Gauge => ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(out),
    }
}

pub(super) fn encode_histogram<'a>(
    histograms: impl Iterator<Item = &'a Histogram>,
    mut out: MetricEncoder<'_>,
) -> fmt::Result {
    let (mut counts, mut sum) = ([0u64; BOUNDS.len() + 1], 0u64);
    for (part, nanos) in histograms.map(Histogram::read) {
        counts.iter_mut().zip(part).for_each(|(total, n)| *total += n);
        sum += nanos;
    }
    let bounds = BOUNDS.iter().map(|nanos| *nanos as f64 / 1e9);
    let buckets: Vec<(f64, u64)> = bounds.chain([f64::INFINITY]).zip(counts).collect();
    out.encode_histogram::<NoLabelSet>(sum as f64 / 1e9, counts.iter().sum(), &buckets, None)
}
