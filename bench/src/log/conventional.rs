//! The engine's shared journal beside a file per partition.

use std::path::Path;
use std::time::{Duration, Instant};

use super::per_partition::Log;
use super::{GIB, MIB, Outcome, config, folder};
use crate::batches::batch;
use crate::engine::{Done, Engine, Work};
use crate::figure::Figure;
use crate::latency::median;

const ROUNDS: usize = 3;
/// Ends a run of the baseline early; it defers no work, so its rate does not depend on the length.
const LIMIT: Duration = Duration::from_millis(1500);

pub(super) fn figures(dir: &Path) -> Outcome<Vec<Figure>> {
    // The kernel's workers do the baseline's writes and syncs, and may use every core.
    crate::subject::unpin()?;
    let work = Work {
        batches: vec![batch(4 << 10, 4 << 10, 0)],
        window: 256,
        total: 384 * MIB,
    };
    [1, 100, 10_000]
        .into_iter()
        .map(|partitions| compare(dir, partitions, &work))
        .collect()
}

fn compare(dir: &Path, partitions: u32, work: &Work) -> Outcome<Figure> {
    eprintln!("measuring with partitions: {partitions}");
    let dirs = [folder(dir)?, folder(dir)?];
    let mut engine = Engine::open(dirs[0].path(), config(32 * MIB, 16), partitions)?;
    let log = Log::create(dirs[1].path(), partitions, 2 * GIB)?;
    let size = work.batches[0].len() as u64;
    // Neither side is timed while it creates files.
    engine.run(&Work {
        total: size * u64::from(partitions),
        ..work.clone()
    })?;
    engine.settle()?;
    let rate = |done: &Done, time: Duration| (done.batches * size) as f64 / time.as_secs_f64() / 1e6;
    let (mut shared, mut separate, mut settled) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let (start, done) = (Instant::now(), engine.run(work)?);
        engine.settle()?;
        settled.push(rate(&done, start.elapsed()));
        shared.push(done);
        separate.push(log.run(work, LIMIT)?);
    }
    let [(ours, our_p99), (theirs, their_p99)] = [shared, separate].map(|runs| -> (Vec<_>, Vec<_>) {
        runs.iter()
            .map(|done| (rate(done, done.elapsed), done.latencies.percentile_ms(99.0)))
            .unzip()
    });
    Ok(Figure {
        name: format!(
            "log: partitions {partitions}, {} KiB batches, {} in flight",
            size.div_ceil(1024),
            work.window
        ),
        measured: format!("{:.0} MB/s, p99 {:.1} ms", median(&ours), median(&our_p99)),
        reference: format!(
            "file per partition on tokio-uring: {:.0} MB/s, p99 {:.1} ms",
            median(&theirs),
            median(&their_p99)
        ),
        value: median(&ours) / median(&theirs),
        target: None,
        notes: vec![
            format!("alternating runs: engine {ours:.0?}, tokio-uring {theirs:.0?}"),
            format!(
                "engine including write-back of everything and two checkpoints: {:.0} MB/s",
                median(&settled)
            ),
        ],
    })
}
