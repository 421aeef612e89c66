//! The engine's shared journal beside a file per partition.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use rustix::process::{Resource, getrlimit, setrlimit};

use super::per_partition::Log;
use super::{GIB, MIB, Outcome, config, folder};
use crate::batches::batch;
use crate::engine::{Done, Engine, Work};
use crate::figure::Figure;
use crate::latency::median;

const ROUNDS: usize = 3;
/// Ends a run of the baseline early; it defers no work, so its rate does not depend on the length.
const LIMIT: Duration = Duration::from_secs(1);

pub(super) fn figures(dir: &Path) -> Outcome<Vec<Figure>> {
    // The kernel's workers do the baseline's writes and syncs, and may use every core.
    crate::subject::unpin()?;
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit)?;
    let work = Work {
        batches: vec![batch(4 << 10, 4 << 10, 0)],
        window: 256,
        total: 256 * MIB,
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
    let size = work.batches[0].len() as u64;
    // Neither side is timed while it creates files.
    engine.run(&Work {
        total: size * u64::from(partitions),
        ..work.clone()
    })?;
    engine.settle()?;
    let rate = |done: &Done, time: Duration| (done.batches * size) as f64 / time.as_secs_f64() / 1e6;
    let (mut shared, mut settled) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let (start, done) = (Instant::now(), engine.run(work)?);
        engine.settle()?;
        settled.push(rate(&done, start.elapsed()));
        shared.push(done);
    }
    // Both sides keep a file open per partition; together they can exceed the descriptor limit.
    drop(engine);
    let log = Log::create(dirs[1].path(), partitions, 2 * GIB)?;
    let separate = (0..ROUNDS)
        .map(|_| log.run(work, LIMIT))
        .collect::<io::Result<_>>()?;
    let [(ours, our_p99), (theirs, their_p99)] = [shared, separate].map(|runs| -> (Vec<_>, Vec<_>) {
        runs.iter()
            .map(|done| (rate(done, done.elapsed), done.latencies.percentile_ms(99.0)))
            .unzip()
    });
    eprintln!("  MB/s: engine {ours:.0?}, tokio-uring {theirs:.0?}");
    drop(log);
    empty(&dirs[0].path().join("logs"))?;
    empty(dirs[1].path())?;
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
            format!("runs: engine {ours:.0?}, tokio-uring {theirs:.0?}"),
            format!(
                "engine including write-back of everything and two checkpoints: {:.0} MB/s",
                median(&settled)
            ),
        ],
    })
}

/// In parallel, since a file system that discards freed blocks takes milliseconds per file.
fn empty(dir: &Path) -> io::Result<()> {
    let paths = Vec::from_iter(fs::read_dir(dir)?.flatten().map(|entry| entry.path()));
    thread::scope(|scope| {
        for chunk in paths.chunks(256) {
            // What a failure leaves goes with the temporary directory.
            scope.spawn(|| {
                chunk
                    .iter()
                    .try_for_each(|path| fs::remove_file(path).or_else(|_| fs::remove_dir_all(path)))
            });
        }
    });
    Ok(())
}
