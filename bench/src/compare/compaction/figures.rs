//! The targets of the compaction benchmark.

use super::Samples;
use super::dataset::Dataset;
use super::trial::{Latency, Sample};
use crate::figure::Figure;
use crate::figure::Target::{AtLeast, AtMost};
use crate::latency::median;

/// What the cleaner may take besides its key map.
const BUFFER_BYTES: u64 = 32 << 20;
const MIB: f64 = (1 << 20) as f64;

/// A name, and how to read it in seconds.
type Clock = (&'static str, fn(&Sample) -> f64);

const BUSY: Clock = ("the cleaner's own time", |sample| {
    sample.cleaning.progress.busy.as_secs_f64()
});
const WALL: Clock = ("wall time", |sample| sample.cleaning.wall.as_secs_f64());

pub(super) fn of(dataset: &Dataset, samples: &Samples, dedupe_buffer_bytes: u64) -> Vec<Figure> {
    let latencies = Vec::from_iter(
        samples
            .ringfence
            .iter()
            .filter_map(|sample| sample.latency.as_ref()),
    );
    let mut figures = match latencies.is_empty() {
        true => vec![
            speed(dataset, samples, BUSY),
            Figure {
                target: None,
                notes: vec![
                    "includes up to 0.1 s of polling, and 0.5 s until Ringfence updates its metrics".into(),
                ],
                ..speed(dataset, samples, WALL)
            },
            memory(&samples.ringfence, dedupe_buffer_bytes),
        ],
        false => {
            let mut speed = speed(dataset, samples, BUSY);
            speed.name += ", beside the producer";
            vec![p99(&latencies), speed]
        }
    };
    for figure in &mut figures {
        figure.name = format!("{}: {}", dataset.shape, figure.name);
    }
    figures
}

/// Ringfence's speed by Kafka's; without Kafka, in MB/s.
fn speed(dataset: &Dataset, samples: &Samples, (clock, read): Clock) -> Figure {
    let summary = |system: &str, samples: &[Sample]| {
        let seconds = Vec::from_iter(samples.iter().map(read));
        let [mb_per_s, records_per_s] =
            [dataset.megabytes(), dataset.shape.records() as f64].map(|amount| amount / median(&seconds));
        let text = format!(
            "{system}: {mb_per_s:.0} MB/s, {records_per_s:.0} records/s, the median of {seconds:.2?} s"
        );
        (mb_per_s, text)
    };
    let (ours, measured) = summary("Ringfence", &samples.ringfence);
    let kafka = (!samples.kafka.is_empty()).then(|| summary("Kafka", &samples.kafka));
    let mut notes = vec![format!("{:.0} MB as stored", dataset.megabytes())];
    notes.extend(conditions("Ringfence", &samples.ringfence));
    notes.extend(conditions("Kafka", &samples.kafka));
    Figure {
        name: format!("speed by {clock}"),
        measured,
        value: kafka.as_ref().map_or(ours, |(theirs, _)| ours / theirs),
        target: kafka.as_ref().map(|_| AtLeast(1.5)),
        reference: kafka.map(|(_, text)| text).unwrap_or_default(),
        notes,
    }
}

fn conditions(system: &str, samples: &[Sample]) -> Option<String> {
    let passes = samples
        .iter()
        .map(|sample| sample.cleaning.progress.passes)
        .max()?;
    let of = |read: fn(&Sample) -> f64| median(&Vec::from_iter(samples.iter().map(read)));
    Some(format!(
        "{system}: passes {passes}; read {:.0} MB/s from the device; cores: {:.2} used, {:.2} stolen",
        of(|sample| sample.usage.device_read_mb_per_s),
        of(|sample| sample.usage.cpu_cores),
        of(|sample| sample.usage.stolen_cores)
    ))
}

/// The worst run counts.
fn memory(samples: &[Sample], dedupe_buffer_bytes: u64) -> Figure {
    let most = |read: fn(&Sample) -> u64| samples.iter().map(read).max().unwrap_or(0) as f64 / MIB;
    let growth = most(|sample| sample.rss_growth_bytes);
    let budget = dedupe_buffer_bytes.saturating_add(BUFFER_BYTES) as f64 / MIB;
    Figure {
        name: "Ringfence's memory".into(),
        measured: format!(
            "peak RSS grew by {growth:.1} MiB; key map {:.1} MiB",
            most(|sample| sample.cleaning.progress.map_bytes)
        ),
        reference: format!(
            "{budget:.0} MiB: log.cleaner.dedupe.buffer.size and {} MiB of buffers",
            BUFFER_BYTES >> 20
        ),
        value: growth / budget,
        target: Some(AtMost(1.0)),
        notes: Vec::new(),
    }
}

fn p99(latencies: &[&Latency]) -> Figure {
    let of = |read: fn(&Latency) -> f64| Vec::from_iter(latencies.iter().map(|latency| read(latency)));
    let (cleaning, undisturbed) = (of(|run| run.cleaning.p99_ms), of(|run| run.undisturbed.p99_ms));
    let text = |values: &[f64]| format!("{:.2} ms, the median of {values:.2?}", median(values));
    Figure {
        name: "produce p99 during cleaning".into(),
        measured: text(&cleaning),
        reference: format!("undisturbed: {}", text(&undisturbed)),
        value: median(&cleaning) / median(&undisturbed),
        target: Some(AtMost(2.0)),
        notes: vec![format!(
            "p50 {:.2} ms, undisturbed {:.2}; requests during cleaning: {:.0?}",
            median(&of(|run| run.cleaning.p50_ms)),
            median(&of(|run| run.undisturbed.p50_ms)),
            of(|run| run.cleaning.count as f64)
        )],
    }
}
