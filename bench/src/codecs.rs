//! What validating a batch costs per codec, beside trusting its header. One core, no I/O.

use std::error::Error;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use ringfence_engine::formats::batch::{self, BatchBuilder, NewRecord};
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::sim::Rng;
use ringfence_engine::store::AppendRequest;
use ringfence_engine::store::validation::{Rules, Validator};
use ringfence_engine::types::{LeaderEpoch, PartitionId};

use crate::figure::{Figure, Report};
use crate::flags;
use crate::host::Host;

/// By codec number.
const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];
const BATCH_KIB: [usize; 3] = [1, 16, 1024];
/// Zeros that every codec compresses to below the default `max.message.bytes`.
const ZERO_MIB: usize = 20;
/// Batches take turns until they add up to this, so that the branch predictor cannot learn one by heart.
const SAMPLE_KIB: usize = 2048;

/// Options of `ringfence-bench codecs`.
#[derive(Debug, clap::Args)]
pub(crate) struct CodecsArgs {
    /// Milliseconds per measurement
    #[arg(long, default_value_t = 300, value_parser = flags::duration::<u64, 1000>)]
    millis: u64,
    /// Print Markdown instead of text
    #[arg(long)]
    markdown: bool,
}

/// Measures and prints.
///
/// # Errors
/// When a generated batch does not pass validation.
pub(crate) fn run(args: &CodecsArgs) -> Result<(), Box<dyn Error>> {
    let period = Duration::from_millis(args.millis);
    let mut figures = Vec::new();
    for (what, batches) in samples()? {
        for (codec, name) in (0..).zip(CODECS) {
            figures.push(compare(format!("{name}, {what}"), &batches, codec, period)?);
        }
    }
    let report = Report {
        host: Host::of(Path::new(".")),
        figures,
    };
    print!(
        "{}",
        if args.markdown { report.markdown("Batch validation") } else { report.text() }
    );
    Ok(())
}

fn samples() -> io::Result<Vec<(String, Vec<Vec<u8>>)>> {
    let mut rng = Rng::new(1);
    let mut samples = Vec::new();
    for kib in BATCH_KIB {
        let batches = (0..SAMPLE_KIB / kib).map(|_| build(kib << 10, || event(&mut rng)));
        samples.push((
            format!("{kib} KiB of JSON events"),
            batches.collect::<io::Result<_>>()?,
        ));
    }
    samples.push((
        format!("{ZERO_MIB} MiB of zeros"),
        vec![build(ZERO_MIB << 20, || vec![0; 1 << 20])?],
    ));
    Ok(samples)
}

fn event(rng: &mut Rng) -> Vec<u8> {
    let event = serde_json::json!({
        "action": rng.pick(&["view", "search", "add_to_cart", "checkout"]),
        "country": rng.pick(&["BR", "DE", "IN", "JP", "US"]),
        "latency_ms": rng.below(900),
        "path": format!("/catalog/items/{}", rng.below(5_000)),
        "session": format!("{:016x}", rng.bits()),
        "user_id": rng.below(1_000_000),
    });
    event.to_string().into_bytes()
}

fn build(bytes: usize, mut value: impl FnMut() -> Vec<u8>) -> io::Result<Vec<u8>> {
    let mut builder = BatchBuilder::new();
    while builder.size() < bytes {
        let timestamp = 1_700_000_000_000 + i64::from(builder.count());
        builder
            .push(NewRecord {
                timestamp,
                value: Some(&value()),
                ..NewRecord::default()
            })
            .map_err(io::Error::other)?;
    }
    builder
        .finish()
        .ok_or_else(|| io::Error::other("a batch without records"))
}

fn compare(name: String, plain: &[Vec<u8>], codec: u16, period: Duration) -> io::Result<Figure> {
    let compressed = plain
        .iter()
        .map(|batch| batch::compress(batch, codec).map(|bytes| BufSlice::copy_of(&bytes)));
    let compressed: Vec<BufSlice> = compressed.collect::<Result<_, _>>().map_err(io::Error::other)?;
    let plain_bytes = plain.iter().map(Vec::len).sum::<usize>() as f64;
    let wire_bytes = compressed.iter().map(|batch| batch.len()).sum::<usize>() as f64;
    let mut trusting = Rules::default();
    trusting.decompress = false;
    let on = measure(&compressed, &Rules::default(), period)?;
    let off = measure(&compressed, &trusting, period)?;
    let describe = |pass: Pass| {
        let seconds = pass.total.as_secs_f64();
        format!(
            "{:.1} us per batch, {:.0} MB/s of records",
            seconds * 1e6 / plain.len() as f64,
            plain_bytes / seconds / 1e6
        )
    };
    Ok(Figure {
        name,
        measured: describe(on),
        reference: format!("log.validate.compressed.batches=false: {}", describe(off)),
        value: on.total.div_duration_f64(off.total),
        target: None,
        notes: vec![format!(
            "compression ratio {:.1}; longest slice {} us",
            plain_bytes / wire_bytes,
            on.longest_slice.as_micros()
        )],
    })
}

/// The time for all batches of a sample.
#[derive(Clone, Copy, Default)]
struct Pass {
    total: Duration,
    /// The longest that a shard's other clients would have waited.
    longest_slice: Duration,
}

impl Pass {
    fn time<T>(&mut self, slice: impl FnOnce() -> T) -> T {
        let start = Instant::now();
        let result = slice();
        let took = start.elapsed();
        self.total += took;
        self.longest_slice = self.longest_slice.max(took);
        result
    }
}

/// The median pass.
fn measure(batches: &[BufSlice], rules: &Rules, period: Duration) -> io::Result<Pass> {
    let start = Instant::now();
    let mut passes = Vec::new();
    while passes.is_empty() || start.elapsed() < period {
        passes.push(validate_all(batches, rules)?);
    }
    passes.sort_by_key(|pass| pass.total);
    Ok(passes[passes.len() / 2])
}

fn validate_all(batches: &[BufSlice], rules: &Rules) -> io::Result<Pass> {
    let mut validator = Validator::new(usize::MAX);
    let mut pass = Pass::default();
    for batch in batches {
        let request = AppendRequest {
            token: 0,
            partition: PartitionId::default(),
            epoch: LeaderEpoch(0),
            batch: batch.clone(),
            begins_anywhere: false,
            is_awaited: true,
        };
        let mut outcome = pass.time(|| validator.submit(request, rules.clone()));
        while outcome.is_none() {
            outcome = pass.time(|| validator.run().pop());
        }
        outcome
            .map(|outcome| outcome.result)
            .transpose()
            .map_err(io::Error::other)?;
    }
    Ok(pass)
}
